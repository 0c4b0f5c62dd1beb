"""Rebuilds an earlier state from the bytes of a snapshot and of the log, wherever they come from.

It applies the entries with the code that a node uses. Each record must continue the chain of
checksums from the snapshot, so files that do not belong together give an error and never a state.
The caller chooses the files, and knows up to which entry they are committed.
"""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.ref cimport PyObject
from libc.errno cimport EIO
from libc.stdint cimport UINT64_MAX, int32_t, int64_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

from dengine._core.base.fields cimport padded
from dengine._core.base.interfaces cimport PAGE, RECORD_HEADER, Io, Item, unlikely
from dengine._core.base.kernel cimport kernel
from dengine._core.disk.record cimport (ENTRY_COMMAND, ENTRY_CONFIG, ENTRY_NOOP, RECORD_CRC,
                                        RECORD_OK, RECORD_SHORT, Record, record_check)
from dengine._core.disk.segments cimport chain_start
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.raft.members cimport ConfigEntry
from dengine._core.raft.messages cimport LEADER
from dengine._core.snapshot.file cimport SnapshotHeader, SnapshotReader
from dengine._core.snapshot.metadata cimport engine_decode
from dengine._core.store.command cimport Command, command_decode
from dengine._core.store.history cimport Observer
from dengine._core.store.kv cimport KV
from dengine._core.store.state cimport ReplicatedState
from dengine._core.store.writes cimport Writes

cdef enum:
    REPORT_BYTES = 1 << 20      # of changes, after which they are passed on
    CHANGE_BYTES = 256          # about what the Python objects of one change take

NEEDS_MORE = RECORD_SHORT


@cython.final
cdef class Replay(Observer):
    """A state, and a position in the log that may still be before the state's last entry."""
    cdef readonly Driver driver         # it has no files, and cannot run
    cdef Core core
    cdef readonly list jumps            # the revisions before and after each jump so far
    # The number of state machine commands that were applied while changes were observed.
    cdef readonly uint64_t commands
    cdef uint64_t index                 # the entry before the position
    cdef uint64_t term
    cdef uint32_t crc

    cdef Io io                          # reads the snapshot with `read`
    cdef object read
    cdef int64_t size
    # The exception of a callback, kept for `raise_error` because its caller cannot raise.
    cdef object error

    cdef object on_changes              # see `observe`
    cdef list prefixes
    cdef uint64_t since
    cdef list changes                   # not passed on yet
    cdef size_t changes_size
    # The latest revisions that changed a key inside and outside of `prefixes`.
    cdef uint64_t inside, outside
    cdef bint is_expiry                 # the current entry is no command, so keys can only expire

    def __init__(self, uint64_t cluster):
        """Begin with the empty store at the start of a cluster's log."""
        self.driver = Driver()
        self.core = self.driver.core
        self.core.io = kernel()
        self.core.warnings = []
        self.core.meta.state.cluster = cluster
        self.core.kv = KV()
        self.core.writes = Writes(0, 0, 0, 0, False)    # no entry is this process's own
        self.core.state = ReplicatedState(self.core.kv, self.core.writes)
        # Pretend that state machines are running, so that their commands are kept. None is run.
        self.core.state.has_runner = True
        self.core.log.last_crc = chain_start(cluster)
        self.jumps = []
        self.changes = []

    @property
    def applied(self) -> int:
        return self.core.state.applied

    @property
    def revision(self) -> int:
        return self.core.kv.revision

    @property
    def has_machines(self) -> bool:
        return self.core.state.machine_log.count != 0

    def pin(self):
        return self.core.kv.pin()

    def load(self, bytes name not None, int64_t size, read) -> None:
        """Begin with a snapshot instead. `read(offset, n)` returns up to n of its bytes."""
        cdef SnapshotReader reader = SnapshotReader()
        cdef Core core = self.core
        self.io = kernel()[0]
        self.io.ctx = <void *>self
        self.io.open = open_snapshot
        self.io.close = close_snapshot
        self.io.size = size_of_snapshot
        self.io.pread = read_snapshot
        self.read = read
        self.size = size
        try:
            reader.open(&self.io, name, core.kv)
            while reader.step():
                pass
        finally:
            reader.close()
            self.read = None
            self.raise_error()
        self.driver.membership.configs = [engine_decode(reader, core.state)]
        core.state.applied = core.log.last = reader.header.index
        core.log.last_term = reader.header.term
        core.log.last_crc = reader.header.last_crc

    def observe(self, list prefixes not None, uint64_t since, on_changes) -> None:
        """Pass the changes after revision `since` of the keys with these prefixes to a function.

        It gets lists of (revision, key, old value, new value, old mod_revision, whether the old
        value had a lease, whether it has expired), where a missing value is None. A revision that
        has also changed other keys has one more change, whose key is None.
        """
        self.prefixes = prefixes
        self.since = since
        self.on_changes = on_changes

    def seek(self, uint64_t index, uint64_t term, uint32_t crc) -> None:
        """Move the position to the start of a segment with this anchor."""
        self.index = index
        self.term = term
        self.crc = crc

    def feed(self, bytes data not None, uint64_t last, uint64_t revision, bint is_exact) -> tuple:
        """Take the records at the position, up to entry `last` or until the state has `revision`.

        With `is_exact`, stop there even within an entry; then nothing more can be applied. Return
        how many bytes were used, and the fault of the next record if that was the reason to stop.
        """
        cdef ReplicatedState state = self.core.state
        cdef const char *start = PyBytes_AS_STRING(data)
        cdef const Record *r
        cdef size_t at = 0, size = PyBytes_GET_SIZE(data)
        cdef int fault = RECORD_OK
        state.last_revision = revision if is_exact else UINT64_MAX
        state.history.observer = <PyObject *>self
        state.history.limit = self.on_changes is not None
        try:
            while self.index < last and state.kv.revision < revision and self.error is None:
                r = <const Record *>(start + at)
                fault = RECORD_SHORT if size - at < RECORD_HEADER else record_check(
                    start + at, size - at, self.index + 1, self.term, self.crc)
                if fault == RECORD_OK and size - at < padded(r.length):
                    fault = RECORD_SHORT
                if self.index == state.applied and self.crc != self.core.log.last_crc:
                    fault = RECORD_CRC
                if fault != RECORD_OK:
                    break
                if self.index == state.applied:
                    self.apply(r)
                self.index, self.term, self.crc = r.index, r.term, r.crc
                at += padded(r.length)
        finally:
            state.history.observer = NULL
            state.history.limit = 0
        self.report()
        self.raise_error()
        return at, fault

    cdef int apply(self, const Record *r) except -1:
        cdef Core core = self.core
        cdef const char *payload = <const char *>r + RECORD_HEADER
        cdef uint64_t revision = core.kv.revision, commands = core.state.machine_log.count
        cdef Command c
        self.is_expiry = r.kind != ENTRY_COMMAND
        core.state.apply(<const char *>r, core.results)
        core.log.last, core.log.last_term, core.log.last_crc = r.index, r.term, r.crc
        if unlikely(r.kind == ENTRY_CONFIG):
            self.driver.membership.configs = [
                ConfigEntry(r.index, payload[:r.length - RECORD_HEADER])]
        elif unlikely(r.kind == ENTRY_NOOP) and core.kv.revision != revision:
            self.jumps.append((revision, core.kv.revision))
        elif unlikely(core.state.machine_log.count != commands) and revision >= self.since:
            command_decode(payload, r.length - RECORD_HEADER, &c)
            # The key of a command follows its length. Those that the nodes add begin with "@".
            self.commands += c.value_size > 1 and c.value[1] != c'@'
        return 0

    cdef void on_change(self, uint64_t revision, const Item *before, const char *key,
                        uint32_t key_size, const char *value, int32_t value_size) noexcept:
        cdef bint was_mixed = self.inside == self.outside == revision
        if revision <= self.since or self.error is not None:
            return
        try:
            if has_prefix(key, key_size, self.prefixes):
                self.inside = revision
                self.changes.append((
                    revision,
                    PyBytes_FromStringAndSize(key, key_size),
                    None if before == NULL else PyBytes_FromStringAndSize(
                        before.data + key_size, before.value_size),
                    None if value_size < 0 else PyBytes_FromStringAndSize(value, value_size),
                    0 if before == NULL else before.mod_revision,
                    before != NULL and before.lease != 0,
                    self.is_expiry))
                self.changes_size += (CHANGE_BYTES + key_size + max(value_size, 0)
                                      + (0 if before == NULL else before.value_size))
            else:
                self.outside = revision
            if self.inside == self.outside and not was_mixed:
                self.changes.append((revision, None, None, None, 0, False, False))
            if self.changes_size > REPORT_BYTES:    # one revision can delete gigabytes
                self.report()
        except BaseException as error:
            self.error = error

    cdef int report(self) except -1:
        cdef list changes = self.changes
        if changes and self.error is None:
            self.changes = []
            self.changes_size = 0
            self.on_changes(changes)
        return 0

    cdef int raise_error(self) except -1:
        error, self.error = self.error, None
        if error is not None:
            raise error from None
        return 0


cdef bint has_prefix(const char *key, uint32_t key_size, list prefixes) except -1:
    cdef bytes prefix
    for prefix in prefixes:
        if PyBytes_GET_SIZE(prefix) <= key_size and memcmp(
                key, PyBytes_AS_STRING(prefix), PyBytes_GET_SIZE(prefix)) == 0:
            return True
    return False


# ------------------------------------------------------------------- the snapshot, as a file of Io
cdef int open_snapshot(void *ctx, const char *path, int flags, int mode) noexcept nogil:
    return 0


cdef int close_snapshot(void *ctx, int fd) noexcept nogil:
    return 0


cdef int64_t size_of_snapshot(void *ctx, int fd) noexcept nogil:
    with gil:
        return (<Replay>ctx).size


cdef int64_t read_snapshot(void *ctx, int fd, void *to, size_t n, int64_t offset) noexcept nogil:
    with gil:
        return copy_from(<Replay>ctx, to, n, offset)


cdef int64_t copy_from(Replay replay, void *to, size_t n, int64_t offset) noexcept:
    cdef bytes data
    try:
        data = replay.read(offset, n)
        n = min(n, <size_t>len(data))
    except BaseException as error:
        replay.error = error
        return -EIO
    memcpy(to, PyBytes_AS_STRING(data), n)
    return n


# ------------------------------------------------------------------------ for choosing the files
def snapshot_header(bytes page not None) -> tuple:
    """Return the last index and the revision that a snapshot claims. Loading it verifies them."""
    cdef SnapshotHeader h
    if len(page) != PAGE:
        return 0, 0
    memcpy(&h, PyBytes_AS_STRING(page), sizeof(h))
    return h.index, h.revision


def position(Driver driver not None) -> dict:
    """Return which part of a running node's log is in its files, and how far it has applied it."""
    cdef Core core = driver.core
    return {
        "cluster": core.meta.state.cluster,
        "incarnation": core.meta.state.incarnation,
        "first": core.log.first(),
        "snapshot": core.checkpoint.base.index,
        "keep": core.checkpoint.keep,
        "written": core.log.written,
        "applied": core.state.applied,
        "commit": core.raft.commit if core.raft.role == LEADER else core.raft.leader_commit,
        "revision": core.kv.revision,
        "keys": core.kv.count,
        "bytes": core.kv.bytes,
    }
