"""Loads a closed single-node store without writing to its directory, and saves a backup of it."""
from libc.errno cimport EROFS
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memset

from dengine._core.base.interfaces cimport O_ACCMODE, O_CREAT, O_RDONLY, Io, iovec
from dengine._core.base.kernel cimport kernel, kernel_at
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.node.open cimport open_read_only
from dengine._core.snapshot.file cimport TOKENS, SnapshotHeader, SnapshotWriter
from dengine._core.snapshot.metadata cimport engine_encode

from os import fsencode


cdef class ReadOnlyIo:
    cdef Io io


cdef dict IOS = {}              # by descriptor; never freed, like those of `kernel_at`


cdef int open_to_read(void *ctx, const char *path, int flags, int mode) noexcept nogil:
    return -EROFS if flags & O_CREAT else kernel().open(ctx, path, flags & ~O_ACCMODE | O_RDONLY, 0)


cdef int64_t no_write(void *ctx, int fd, const iovec *parts, int n, int64_t offset) noexcept nogil:
    return -EROFS


cdef int no_sync(void *ctx, int fd) noexcept nogil:
    """Do not sync: the kernel reports a failed sync only once, and the next writer must see it."""
    return 0


cdef int no_sync_dir(void *ctx, const char *path) noexcept nogil:
    return 0


cdef int no_unshare(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    return 0


def load(files, list segments, list snapshots, setup) -> Driver:
    """Recover the state as a normal open does. The driver has no open files, and cannot run."""
    cdef Driver driver = Driver()
    cdef Core core = driver.core
    cdef ReadOnlyIo kept = IOS.setdefault(files.fd, ReadOnlyIo())
    cdef Io *io = &kept.io
    io[0] = kernel_at(files)[0]
    io.open = open_to_read
    io.pwritev = no_write
    io.unshare = no_unshare
    io.fdatasync = no_sync
    io.sync_dir = no_sync_dir
    try:
        open_read_only(driver, io, fsencode(files.path), segments, snapshots, setup)
        core.state.applied = core.checkpoint.base.index
        # Pretend that state machines are running, so that their commands are kept. None is run.
        core.state.has_runner = True
        while core.state.applied < core.log.last:
            core.state.apply(core.log.record(core.state.applied + 1), core.results)
            if core.state.applied % 4096 == 0:
                setup.progress(0)               # lets signal handlers and other threads run
    finally:
        core.log.close()
        core.meta.close()
        core.io = kernel()
    return driver


def expire(Driver driver not None, uint64_t now_ms) -> None:
    """End the leases that are due at this replicated time, or at that of the last entry."""
    driver.core.state.expire(now_ms, 0)
    while driver.core.state.overdue:
        driver.core.state.expire(now_ms, 0)
    # Stop the clock. The keys of a read-only store do not expire, so their TTLs must not run out.
    driver.core.state.clock.since_us = 0


def is_formed(Driver driver not None) -> bool:
    return bool(driver.membership.configs)


def save(Driver driver not None, bytes directory not None) -> None:
    """Write the loaded state as a snapshot, into an empty directory."""
    cdef Core core = driver.core
    cdef SnapshotWriter writer = SnapshotWriter()
    cdef SnapshotHeader h
    memset(&h, 0, sizeof(h))
    h.cluster = core.meta.state.cluster
    h.incarnation = core.meta.state.incarnation
    h.index = core.log.last
    h.term = core.log.last_term
    h.last_crc = core.log.last_crc
    writer.open(kernel(), directory, &h, engine_encode(driver.membership.newest(), core.state),
                core.state.idempotency.pin(), core.kv.pin())
    writer.leases = core.state.leases.pin()
    writer.commands = core.state.machine_log.pin()
    writer.tables = [(TOKENS, core.state.tokens.encode())]
    try:
        while writer.step():
            pass
    finally:
        writer.close()
