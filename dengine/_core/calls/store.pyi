from collections.abc import Mapping
from types import TracebackType
from typing import Any, Self, TypeVar, overload

from dengine._core.base.interfaces import Entry
from dengine._core.calls.writes import Write
from dengine._core.node.driver import Driver
from dengine._core.store.batch import Changes, _Bytes
from dengine._core.store.kv import Pin

T = TypeVar("T")

class LocalStore:
    """Point reads, writes and scans of one node in this process. Keys: bytes, or str as UTF-8.

    Every call may raise ClosedError, ForkedError or what stopped the node (StorageError).
    """

    driver: Driver
    def __init__(self, driver: Driver) -> None:
        """Takes over a started turn; returns when all that the log holds is applied."""
    @overload
    def get(self, key: _Bytes, default: None = None) -> bytes | None:
        """The value of `key` as bytes, or `default`."""
    @overload
    def get(self, key: _Bytes, default: T) -> bytes | T: ...
    def entry(self, key: _Bytes) -> Entry | None:
        """An Entry(value, mod_revision, revision), or None: what `if_revision` needs, in one."""
    def __getitem__(self, key: _Bytes) -> bytes: ...
    def __setitem__(self, key: _Bytes, value: _Bytes) -> None: ...
    def __delitem__(self, key: _Bytes) -> None: ...
    def __contains__(self, key: object) -> bool: ...
    def __len__(self) -> int: ...
    @property
    def revision(self) -> int:
        """The revision of the newest change; 0 in an empty store."""
    def pin(self) -> Pin:
        """All keys and values as they are now, for whoever reads more than one."""
    def put(
        self,
        key: _Bytes,
        value: _Bytes,
        *,
        if_revision: int | None = None,
        ttl: float | None = None,
        lease: Any = None,
        fence: Any = None,
    ) -> int:
        """Sets `key`; returns its revision once the write is durable by the strategy.

        if_revision: only if the key is at that revision, 0: only if it does not exist
        (ConflictError). ttl: the key ends after so many seconds; lease: with that one. fence: only
        while that lock is held (LeaseLostError). Raises TooLargeError; OutcomeUnknownError if the
        store stopped meanwhile.
        """
    def delete(self, key: _Bytes, *, if_revision: int | None = None, fence: Any = None) -> bool:
        """Deletes `key`; True if it existed. Raises like `put`."""
    def commit(self, write: Write[T]) -> T:
        """Writes what calls/writes has made, and gives what that is to the caller."""
    def batch(
        self, *, if_revisions: Mapping[_Bytes, int] | None = None, fence: Any = None
    ) -> Batch:
        """Many changes as one write: `with store.batch() as b: b[key] = value; del b[old]`.

        When the `with` ends all of them are as durable as a put, at one revision, `b.revision`; if
        its body raises, or the process dies, none is made. Of changes of one key the last counts;
        to delete what is not there is no error. A batch takes 10,000 changes and 16 MiB, then
        BatchFullError: what it has taken stays in it.

        It takes them inside its `with` only, from any thread, and is written once: anything else
        raises RuntimeError. Reads see nothing of it before it is written.

        if_revisions: only if each of these keys is at its revision, 0: does not exist; else
        ConflictError. fence: as of `put`.
        """
    def check(self) -> None:
        """Raises what a call would raise: ClosedError, ForkedError, what stopped the node."""
    ticking: bool
    def tick(self) -> bool:
        """Runs a turn because time goes on. False: nothing has a deadline any more."""
    def keep_time(self) -> None:
        """Something has a deadline. Its owner sets `ticking`, and calls `tick` every 100 ms while
        that says True."""
    def shut(self) -> None:
        """No call is answered from now on."""
    def after_fork(self) -> None:
        """In a child of the process that opened the store: every call raises ForkedError."""

class Batch(Changes):
    """Changes that a store writes together, at the end of the `with`: all of them, or none."""

    def __enter__(self) -> Self: ...
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

def rise(store: LocalStore) -> None:
    """Raises the store to the highest level that this version knows."""

def as_bytes(x: object) -> bytes:
    """What a key or value is stored as: TypeError for anything but bytes and str."""
