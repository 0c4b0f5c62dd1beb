from collections.abc import Callable

from dengine._model.log_records import LogRecord

PAGE: int
SEGMENT_DATA: int
SLOT_BYTES: int
EXTENSION_START: int
EXTENSION_END: int
HEADER_BYTES: int
MARK_BYTES: int

class Reader:
    """Reads data files, with a cursor over one segment's records. Methods may raise OSError."""

    @property
    def fault(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def index(self) -> int: ...
    @property
    def term(self) -> int: ...
    @property
    def crc(self) -> int: ...
    @property
    def padding(self) -> int: ...
    @property
    def config(self) -> int: ...
    def voters(self) -> set[int]: ...
    @property
    def bad_payload(self) -> int: ...
    @property
    def bad_payload_at(self) -> int: ...
    @property
    def newer(self) -> bool: ...
    def open(self, path: bytes) -> int:
        """Open a file read-only, without following symlinks or blocking. Return its descriptor."""
    def close(self, fd: int) -> None: ...
    def file_size(self, fd: int) -> int:
        """Return the file's size in bytes."""
    def drop(self, fd: int, size: int) -> None:
        """Evict the file's clean pages from the page cache, so that reads come from the disk."""
    def snapshot(self, path: bytes, progress: Callable[[int], None]) -> dict[str, int]:
        """Verify a whole snapshot and return its metadata. Raise StorageError or a subclass."""
    def read(self, fd: int, n: int, offset: int) -> bytes:
        """Return n bytes (at most 4 MiB), padded with zeros past the end of the file."""
    def first_not_zero(self, fd: int, at: int, end: int) -> int:
        """Return the offset of the first non-zero byte in [at, end), or -1."""
    def find(self, fd: int, size: int, index: int, term: int, crc: int) -> int:
        """Search the file for the record that follows this entry. Return its offset, or 0."""
    def start(self, fd: int, size: int, index: int, term: int, crc: int, offset: int = ...) -> None:
        """Move the cursor to `offset` in a segment of `size` bytes anchored at this entry."""
    def follow(self, until: int, budget: int) -> bool:
        """Verify records up to entry `until` or about `budget` bytes. Return False on a `fault`."""
    def next(self) -> LogRecord | None:
        """Decode and return the next record, or return None and set `fault`."""

def slot(page: bytes) -> tuple[int, dict[str, int]]:
    """Decode a `meta` slot as (status, fields). Status 0: valid, 1: damaged, 2: newer format."""

def header(page: bytes) -> tuple[int, dict[str, int]]:
    """Decode a segment header as (status, fields). 0: valid, 1: blank, 2: damaged, 3: newer."""

def mark(page: bytes) -> dict[str, int] | None:
    """Return the fields of a sync watermark, or None if it is invalid."""

def first_crc(cluster: int) -> int:
    """Return the checksum that seeds the first record of a cluster's log."""
