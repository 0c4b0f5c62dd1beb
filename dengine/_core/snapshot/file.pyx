"""Writes, verifies and loads snapshot files. See file.pxd for the format."""
import re
from os import fsdecode

from lz4.block import LZ4BlockError, compress, decompress

from cython cimport final
from cpython.buffer cimport PyBUF_READ
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.memoryview cimport PyMemoryView_FromMemory
from libc.errno cimport EIO
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memcpy, memset, strerror

from dengine._core.base.crc cimport crc32c
from dengine._core.base.fault cimport FAILPOINT, FORMAT
from dengine._core.base.fields cimport Reader, read_from
from dengine._core.base.interfaces cimport (MAX_KEY, O_CLOEXEC, O_CREAT, O_EXCL, O_NOFOLLOW,
                                            O_RDONLY, O_WRONLY, PAGE, iovec, unlikely)
from dengine._core.base.invariant cimport invariant
from dengine._core.base.memory cimport grown
from dengine._core.disk.jobs cimport write_all
from dengine._core.snapshot.items cimport (SNAPSHOT_FRAME, SNAPSHOT_FRAME_MAX, encoded_size,
                                           item_take, items_check, items_encode)
from dengine._core.snapshot.leases cimport leases_encode, leases_load
from dengine._core.store.idempotency cimport CachedResult
from dengine._core.store.tree cimport tree_drop, tree_hold, tree_seek

from dengine._system import unpatched
from dengine.errors import CorruptionError, FormatError, InvariantError, StorageError

cdef enum:
    HEADER_CRC_FROM = 16
    FRAME_CRC_FROM = 4
    MODE = 0o600
    BUFFER = 2 * SNAPSHOT_FRAME     # initial size of a frame buffer, in bytes
    BYTES_PER_KEY = 16              # the table is sized for at most one key per this many bytes
    UNNUMBERED = 48                 # size of a stored result in format 1, which lacks `number`

cdef enum Stage:                # of a writer, in this order
    CREATING
    WRITING
    VERIFYING
    VERIFIED
    COMPLETE
    FAILED                      # or closed before it was complete

cdef uint64_t SNAPSHOT_MAGIC = 0x70616E73656E6764   # "dgnesnap"


# ---------------------------------------------------------------------------------------- names
def has_foreign_header(path) -> bool:
    """Return whether the file is long enough for a header, but does not begin like a snapshot."""
    with unpatched.open(path, "rb") as file:
        page = file.read(PAGE)
    return len(page) == PAGE and int.from_bytes(page[:8], "little") != SNAPSHOT_MAGIC


def snapshot_name(uint64_t index) -> str:
    """Return the file name of the snapshot that covers the log up to `index`."""
    return f"{index:016x}.snap"


def sort_names(list names not None) -> tuple[list[str], list[str]]:
    """Return (snapshots, newest first; files that a crash has left unfinished)."""
    found = sorted((n for n in names if re.fullmatch(r"[0-9a-f]{16}\.snap", n)), reverse=True)
    return found, [n for n in names if re.fullmatch(r"[0-9a-f]{16}\.snap\.new", n)]


cdef int remove(const Io *io, bytes directory, list names) except -1:
    cdef bytes name
    cdef const char *path
    for each in names:
        name = directory + b"/" + each.encode()
        path = name
        with nogil:
            io.discard(io.ctx, path, -1)
    return 0


# --------------------------------------------------------------------------------------- writing
@final
cdef class SnapshotWriter(Work):
    """Writes one pinned generation of the store, step by step."""

    def __cinit__(self):
        self.fd = -1
        self.temporary = b""
        self.old = []
        self.raw = <char *>grown(NULL, BUFFER, &self.capacity, 1, BUFFER)

    def __dealloc__(self):
        tree_drop(self.root)
        free(self.raw)

    cdef int open(self, const Io *io, bytes directory, const SnapshotHeader *header, bytes engine,
                  PinnedResults cached_results, Pin pin) except -1:
        cdef SnapshotHeader *h = <SnapshotHeader *>self.raw
        if unlikely(PyBytes_GET_SIZE(engine) > SNAPSHOT_ENGINE):
            raise InvariantError(
                f"snapshot metadata has {len(engine)} bytes; the limit is {SNAPSHOT_ENGINE}")
        self.io = io
        self.directory = directory
        self.path = directory + b"/" + snapshot_name(header.index).encode()
        self.temporary = self.path + b".new"
        self.engine = engine
        self.cached_results = cached_results
        self.index = header.index
        self.term = header.term
        self.last_crc = header.last_crc
        self.root = pin.root
        tree_hold(self.root)
        self.item = tree_seek(self.root, &self.at, b"", 0)
        memset(h, 0, PAGE)
        h[0] = header[0]
        h.magic = SNAPSHOT_MAGIC
        h.format = FORMAT(SNAPSHOT_FORMAT)
        h.zero = 0
        h.revision = pin.revision
        h.keys = pin.count
        h.engine_bytes = PyBytes_GET_SIZE(engine)
        self.crc = header_crc(self.raw, h.format)
        h.crc = self.header_crc = self.crc
        return 0

    cpdef bint step(self) except -1:
        if unlikely(self.stage >= COMPLETE):
            raise InvariantError("step() called on a complete, failed or closed snapshot")
        try:
            if self.stage == CREATING:
                self.create()
            elif self.stage == WRITING:
                self.write_next()
            elif self.stage == VERIFYING:
                if not self.reader.step():
                    self.stage = VERIFIED
            else:
                self.publish()
        except BaseException as error:
            if isinstance(error, InvariantError):
                self.violation = error
            self.close()
            raise
        return self.stage != COMPLETE

    cpdef int close(self) except -1:
        cdef const char *temporary = self.temporary
        cdef Node *root = self.root
        cdef Node *leases = NULL
        cdef int fd = self.fd
        self.root = NULL
        if self.leases is not None:
            leases = self.leases.root
            self.leases.root = NULL
        self.fd = -1
        if self.reader is not None:
            self.reader.close()
        # Unlinking a large file is slow, and so is dropping the last reference to a generation.
        with nogil:
            if fd >= 0:
                self.io.close(self.io.ctx, fd)
                if self.stage != COMPLETE:
                    self.io.discard(self.io.ctx, temporary, -1)
            tree_drop(root)
            tree_drop(leases)
        if self.stage != COMPLETE:
            self.stage = FAILED
        return 0

    # ------------------------------------------------------------------------------------- steps
    cdef int create(self) except -1:
        cdef const char *temporary = self.temporary
        cdef iovec part
        cdef int error
        part.iov_base = self.raw                # `open` left the header in this buffer
        part.iov_len = self.size = PAGE
        with nogil:
            FAILPOINT(b"snapshot.create")
            self.io.unlink(self.io.ctx, temporary)
            self.fd = self.io.open(self.io.ctx, temporary,
                                   O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC | O_NOFOLLOW, MODE)
        self.check(-self.fd if self.fd < 0 else 0, "created")
        with nogil:
            error = write_all(self.io, self.fd, &part, 1, 0)
        self.stage = WRITING
        return self.check(error, "written")

    cdef int write_next(self) except -1:
        cdef int64_t n = PyBytes_GET_SIZE(self.engine) - self.engine_at
        cdef uint64_t keys = 0, results
        cdef const CachedResult *batch
        cdef bytes piece
        if n > 0:
            n = min(n, SNAPSHOT_FRAME)
            self.write_frame(ENGINE, PyBytes_AS_STRING(self.engine) + self.engine_at, n)
            self.engine_at += n
            return 0
        results = 0 if self.cached_results is None else (
            self.cached_results.take(SNAPSHOT_FRAME // sizeof(CachedResult), &batch))
        if results:
            memcpy(self.raw, batch, results * sizeof(CachedResult))
            return self.write_frame(RESPONSES, self.raw, results * sizeof(CachedResult))
        if self.leases is not None and self.leases.next != NULL:
            with nogil:
                n = leases_encode(self.raw, self.leases)
            return self.write_frame(LEASES, self.raw, n)
        if self.commands is not None:
            piece = self.commands.take_state(SNAPSHOT_FRAME)
            if piece:
                return self.write_frame(STATES, PyBytes_AS_STRING(piece), PyBytes_GET_SIZE(piece))
            piece = self.commands.take_commands(SNAPSHOT_FRAME)
            if piece:
                return self.write_frame(COMMANDS, PyBytes_AS_STRING(piece), PyBytes_GET_SIZE(piece))
        while self.tables:
            kind, table = self.tables[0]
            piece = table[self.table_at:self.table_at + SNAPSHOT_FRAME]
            self.table_at += PyBytes_GET_SIZE(piece)
            if piece:
                return self.write_frame(kind, PyBytes_AS_STRING(piece), PyBytes_GET_SIZE(piece))
            self.tables = self.tables[1:]
            self.table_at = 0
        if self.item != NULL:
            self.raw = <char *>grown(self.raw, encoded_size(self.item), &self.capacity, 1, BUFFER)
        with nogil:
            n = items_encode(self.raw, self.capacity, &self.at, &self.item, &keys)
        self.counted.keys += keys
        if unlikely(n < 0):
            raise InvariantError("the store contains a key or value above the size limit")
        return self.write_frame(MACHINE, self.raw, n) if n else self.finish()

    cdef int write_frame(self, uint8_t kind, const char *raw, size_t n) except -1:
        cdef bytes packed = compress(PyMemoryView_FromMemory(<char *>raw, n, PyBUF_READ),
                                     store_size=False)
        cdef bint smaller = <size_t>PyBytes_GET_SIZE(packed) < n
        cdef SnapshotFrame f
        cdef iovec parts[2]
        cdef int error
        parts[0].iov_base = &f
        parts[0].iov_len = sizeof(f)
        parts[1].iov_base = PyBytes_AS_STRING(packed) if smaller else <char *>raw
        parts[1].iov_len = PyBytes_GET_SIZE(packed) if smaller else n
        f.stored = parts[1].iov_len
        f.raw = n
        f.kind = kind
        f.flags = LZ4 if smaller else 0
        f.zero = 0
        with nogil:
            f.crc = frame_crc(&f, parts[1].iov_base, self.crc)
            error = FAILPOINT(b"snapshot.write") or write_all(self.io, self.fd, parts, 2, self.size)
        self.check(error, "written")
        self.crc = f.crc
        self.size += sizeof(f) + f.stored
        self.counted.frames += 1
        self.counted.raw_bytes += n
        if self.size - self.synced >= SNAPSHOT_SYNC:
            self.sync()
        return 0

    cdef int finish(self) except -1:
        """Write the footer and start verifying the file from disk, bypassing the page cache."""
        cdef SnapshotFooter footer = self.counted
        cdef int error
        self.write_frame(FOOTER, <const char *>&footer, sizeof(footer))
        self.sync()
        with nogil:
            error = FAILPOINT(b"snapshot.read") or -self.io.drop(self.io.ctx, self.fd, 0, self.size)
        self.check(error, "read back")
        self.reader = SnapshotReader()
        self.reader.open(self.io, self.temporary, None)
        self.stage = VERIFYING
        return 0

    cdef int sync(self) except -1:
        cdef int error = 0
        with nogil:
            error = FAILPOINT(b"snapshot.sync") or -self.io.fdatasync(self.io.ctx, self.fd)
        self.check(error, "synced")
        self.synced = self.size
        return 0

    cdef int publish(self) except -1:
        cdef const char *temporary = self.temporary
        cdef const char *path = self.path
        cdef const char *directory = self.directory
        cdef int error
        invariant(self.synced == self.size, "a snapshot is synced before it is renamed")
        invariant(self.reader.crc == self.crc, "a snapshot is verified before it is renamed")
        with nogil:
            error = FAILPOINT(b"snapshot.rename") or -self.io.rename(self.io.ctx, temporary, path)
            if error == 0:
                error = FAILPOINT(b"snapshot.renamed") or -self.io.sync_dir(self.io.ctx, directory)
            FAILPOINT(b"snapshot.named")
        self.check(error, "renamed")
        self.stage = COMPLETE
        self.complete = True
        remove(self.io, self.directory, self.old)
        return self.close()

    cdef int check(self, int error, str what) except -1:
        if unlikely(error):
            raise StorageError(
                f"{fsdecode(self.temporary)} could not be {what}: {strerror(error).decode()}; the "
                "log and earlier snapshots are intact; free up space or repair the disk")
        return 0


cdef inline uint32_t header_crc(const char *page, uint32_t format) noexcept nogil:
    return crc32c(page + HEADER_CRC_FROM, PAGE - HEADER_CRC_FROM, format)


cdef uint32_t frame_crc(const SnapshotFrame *f, const void *stored, uint32_t before) noexcept nogil:
    cdef uint32_t crc = crc32c(<const char *>f + FRAME_CRC_FROM,
                               sizeof(SnapshotFrame) - FRAME_CRC_FROM, before)
    return crc32c(stored, f.stored, crc)


# --------------------------------------------------------------------------------------- reading
@final
cdef class SnapshotReader:
    """Verifies a snapshot step by step, or loads it into a new store."""

    def __cinit__(self):
        self.fd = -1
        self.parts = []
        self.states = []
        self.commands = []
        self.tokens = []
        self.clients = []
        self.stored = <char *>grown(NULL, BUFFER, &self.capacity, 1, BUFFER)
        self.last_key = <char *>malloc(MAX_KEY)
        if self.stored == NULL or self.last_key == NULL:
            raise MemoryError

    def __dealloc__(self):
        free(self.stored)
        free(self.last_key)

    cdef int open(self, const Io *io, bytes path, KV into) except -1:
        cdef const char *name = path
        cdef int64_t size
        if unlikely(into is not None and (into.count or into.revision)):
            raise InvariantError("cannot load a snapshot into a non-empty store")
        self.io = io
        self.path = path
        self.into = into
        self.idempotency = Idempotency()
        self.leases = None if into is None else Leases()
        with nogil:
            self.fd = io.open(io.ctx, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW, 0)
            size = io.size(io.ctx, self.fd) if self.fd >= 0 else 0
        self.check(-self.fd if self.fd < 0 else 0, "opened")
        try:
            self.check(<int>-size if size < 0 else 0, "read")
            self.size = size
            self.read_header()
        except BaseException:
            self.close()
            raise
        return 0

    cpdef bint step(self) except -1:
        cdef SnapshotFrame f
        cdef const char *raw
        self.read_frame(&f)
        raw = self.stored
        if f.flags & LZ4:
            self.unpacked = self.unpack(&f)
            raw = PyBytes_AS_STRING(self.unpacked)
        elif f.stored != f.raw:
            self.corrupt("an uncompressed frame has inconsistent lengths")
        if f.kind == FOOTER:
            self.finish(&f, raw)
            return False
        self.counted.frames += 1
        self.counted.raw_bytes += f.raw
        if f.kind == MACHINE:
            self.items(raw, f.raw)
        elif self.counted.keys:
            self.corrupt("a metadata frame follows the store's items")
        elif f.kind == RESPONSES:
            self.load_results(raw, f.raw)
        elif f.kind == LEASES:
            self.load_leases(raw, f.raw)
        elif f.kind >= STATES:
            if self.into is not None:
                # The first part is kept even if no store is loaded, since it has the configuration.
                (self.states, self.commands, self.tokens, self.clients)[f.kind - STATES].append(
                    PyBytes_FromStringAndSize(raw, f.raw))
        else:
            self.engine_bytes += f.raw
            if self.into is not None or not self.parts:     # the first has the configuration
                self.parts.append(PyBytes_FromStringAndSize(raw, f.raw))
        self.at += sizeof(f) + f.stored
        return True

    cpdef int close(self) except -1:
        cdef int fd = self.fd
        self.fd = -1
        self.unpacked = self.bulk_load = None
        if fd >= 0:
            with nogil:
                self.io.close(self.io.ctx, fd)
        return 0

    # ------------------------------------------------------------------------------------ frames
    cdef int read_header(self) except -1:
        cdef SnapshotHeader *h = &self.header
        cdef char *page = self.stored
        cdef size_t i
        if self.size < PAGE:
            self.corrupt("the file is shorter than a header")
        self.read(page, PAGE, 0)
        memcpy(h, page, sizeof(SnapshotHeader))
        if h.magic != SNAPSHOT_MAGIC:
            self.corrupt("the header is not that of a snapshot")
        self.crc = header_crc(page, h.format)
        if h.format == 0 or h.crc != self.crc:
            self.corrupt("the header does not match its checksum")
        if h.format > FORMAT(SNAPSHOT_FORMAT):
            self.raise_newer(f"format {h.format}")
        for i in range(sizeof(SnapshotHeader), <size_t>PAGE):
            if page[i] != 0:
                h.zero = 1
        if h.zero != 0:
            self.raise_newer("unknown header fields")
        if h.engine_bytes > SNAPSHOT_ENGINE:
            self.corrupt("the header has an invalid length")
        self.at = PAGE
        return 0

    cdef int read_frame(self, SnapshotFrame *f) except -1:
        """Read the next frame's data into `stored`, validating every field before it is used."""
        cdef uint64_t left = self.size - self.at
        cdef uint32_t crc
        if left < sizeof(SnapshotFrame):
            self.corrupt("the file ends without a footer")
        self.read(f, sizeof(SnapshotFrame), self.at)
        if f.stored == 0 or f.stored > f.raw or f.raw > SNAPSHOT_FRAME_MAX:
            self.corrupt("a frame has an invalid length")
        if f.stored > left - sizeof(SnapshotFrame):
            self.corrupt("the file ends within a frame")
        self.stored = <char *>grown(self.stored, f.stored, &self.capacity, 1, BUFFER)
        self.read(self.stored, f.stored, self.at + sizeof(SnapshotFrame))
        with nogil:
            crc = frame_crc(f, self.stored, self.crc)
        if crc != f.crc:
            self.corrupt("a frame does not match its checksum")
        if f.kind < ENGINE or f.kind > CLIENTS or f.flags & ~LZ4 or f.zero:
            self.raise_newer(f"frame type {f.kind} with flags {f.flags} at offset {self.at}")
        self.crc = crc
        return 0

    cdef bytes unpack(self, const SnapshotFrame *f):
        cdef bytes raw
        try:
            raw = decompress(PyMemoryView_FromMemory(self.stored, f.stored, PyBUF_READ),
                             uncompressed_size=f.raw)
        except LZ4BlockError:
            raw = b""
        if <size_t>PyBytes_GET_SIZE(raw) != f.raw:
            self.corrupt("a frame cannot be decompressed")
        return raw

    cdef int items(self, const char *raw, size_t n) except -1:
        cdef int64_t keys
        with nogil:
            keys = items_check(raw, n, self.header.revision, self.last_key, &self.last_size,
                               self.counted.keys == 0)
        if keys < 0:
            self.corrupt("a frame contains invalid items")
        self.counted.keys += keys
        if self.into is None:
            return 0
        # A damaged header could claim any number of keys, so the file's size limits the count.
        if self.bulk_load is None:
            self.bulk_load = BulkLoad(self.into, min(self.header.keys, self.size // BYTES_PER_KEY))
        return self.load(raw, n)

    cdef int load(self, const char *raw, size_t n) except -1:
        """Append already validated items to the store."""
        cdef Reader r
        cdef ItemFields x
        cdef Item *item
        read_from(&r, raw, n)
        while r.at != r.end:
            item_take(&r, &x)
            item = self.bulk_load.append(x.key, x.key_size, x.value, x.value_size)
            item.create_revision = x.create_revision
            item.mod_revision = x.mod_revision
            item.version = x.version
            item.lease = x.lease
            if unlikely(x.lease != 0):
                self.attach_lease(&x)
        return 0

    cdef int attach_lease(self, const ItemFields *x) except -1:
        """Attach an item's key to its lease."""
        cdef const Item *lease = self.leases.find(x.lease)
        self.pending_lease_keys -= lease != NULL and lease.value_size != 0
        try:
            return self.leases.attach(x.lease, x.key, x.key_size)
        except InvariantError as error:
            self.corrupt(str(error))

    cdef int load_results(self, const char *raw, size_t n) except -1:
        cdef CachedResult k
        cdef size_t i, size = UNNUMBERED if self.header.format == 1 else sizeof(CachedResult)
        if n % size:
            self.corrupt("a frame of idempotency results has an invalid length")
        k.number = 0
        for i in range(n // size if self.into is not None else 0):
            memcpy(&k, raw + i * size, size)
            self.idempotency.add(&k)
        return 0

    cdef int load_leases(self, const char *raw, size_t n) except -1:
        cdef int64_t single = leases_load(raw, n, &self.last_lease, self.leases)
        if single < 0:
            self.corrupt("a frame contains invalid leases")
        self.pending_lease_keys += single
        return 0

    cdef int finish(self, const SnapshotFrame *f, const char *raw) except -1:
        cdef SnapshotFooter footer
        if f.raw != sizeof(footer):
            self.corrupt("the footer has an invalid length")
        memcpy(&footer, raw, sizeof(footer))
        if memcmp(&footer, &self.counted, sizeof(footer)) != 0:
            self.corrupt("the footer's frame, byte or key count does not match the contents")
        if self.counted.keys != self.header.keys or self.engine_bytes != self.header.engine_bytes:
            self.corrupt("the header's key or byte count does not match the contents")
        self.size = self.at + sizeof(SnapshotFrame) + f.stored      # ignore any trailing bytes
        if self.into is not None:
            if self.pending_lease_keys:
                self.corrupt("a lease refers to a key that is not in the store")
            if self.bulk_load is not None:
                self.bulk_load.finish()
            self.into.revision = self.header.revision
        self.engine = b"".join(self.parts)
        return 0

    # ------------------------------------------------------------------------------------ errors
    cdef int read(self, void *to, size_t n, uint64_t offset) except -1:
        cdef size_t have = 0
        cdef int64_t got
        while have < n:
            with nogil:
                got = self.io.pread(self.io.ctx, self.fd, <char *>to + have, n - have,
                                    offset + have)
            # 0 means that the file has shrunk since it was opened.
            self.check(EIO if got == 0 else <int>-got if got < 0 else 0, "read")
            have += got
        return 0

    cdef int corrupt(self, str what) except -1:
        # dengine.cli.fsck extracts `what` from between the first ": " and the next ";".
        error = CorruptionError(
            f"{fsdecode(self.path)}, offset {self.at}: {what}; nothing was changed; check the "
            "disk, then use the previous snapshot or a backup")
        error.cause = what
        raise error

    cdef int raise_newer(self, str what) except -1:
        raise FormatError(
            f"{fsdecode(self.path)} has a newer format ({what}); nothing was changed; use the "
            "dengine version that wrote it, or a later one")

    cdef int check(self, int error, str what) except -1:
        if unlikely(error):
            raise StorageError(
                f"{fsdecode(self.path)} could not be {what}: {strerror(error).decode()}; nothing "
                "was changed; check the disk, then use the previous snapshot or a backup")
        return 0
