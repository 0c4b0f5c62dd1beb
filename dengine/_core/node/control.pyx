"""Starts, controls and closes an opened node."""
from libc.errno cimport EIDRM
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport CACHE_INTACT
from dengine._core.base.native cimport PyThread_get_thread_ident, load_acquire, store_release
from dengine._core.disk.hard_state cimport rivals_in
from dengine._core.disk.worker cimport Worker
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.quorum cimport stays_voter
from dengine._core.raft.raft cimport Raft

from dengine.errors import ClosedError, InvariantError, RequestError, StorageError, UnavailableError

cdef enum:
    WAIT_US = 100000            # how long to wait for a worker before checking again


def rivals(Driver driver not None) -> set:
    """Return the peers that were recorded as running another cluster."""
    return set(rivals_in(&driver.core.meta.refusal))


def record_rivals(Driver driver not None, set nodes not None):
    """Replace those peers in `meta`. Call it before `start`."""
    if nodes != rivals(driver):
        driver.core.meta.set_rivals(sorted(nodes))


def record_serving(Driver driver not None):
    """Forget those peers, and that the directory was restored. Call it before `start`."""
    if driver.core.meta.refusal.is_restored or rivals(driver):
        driver.core.meta.refusal.is_restored = 0
        driver.core.meta.set_rivals([])


def start(Driver driver not None, int event_fd):
    """Start the worker threads. They signal finished jobs on `event_fd`, unless it is -1."""
    driver.core.flusher.start("flusher", event_fd)
    driver.core.background.start("background", event_fd)
    driver.core.prealloc.allocator.start("allocator", event_fd)


def attach(Driver driver not None, loop):
    """Run the driver on `loop`, which must belong to the calling thread."""
    driver.loop = loop
    driver.thread = PyThread_get_thread_ident()


def start_segment(Driver driver not None) -> int:
    """Put the next entry into a new segment, and return the last index of the old ones."""
    driver.core.log.must_roll = True
    return driver.core.log.last


def drop_past(Driver driver not None, uint64_t index) -> bool:
    """Delete the older snapshots, and the segments up to `index`. Return whether they are gone.

    The newest snapshot must include that entry. A peer that lacks it then needs the snapshot.
    """
    cdef Core core = driver.core
    cdef uint64_t keep_bytes = driver.snapshots.keep_bytes
    if driver.in_step or core.failed is not None:
        return False
    driver.snapshots.keep_bytes = 0
    try:
        core.checkpoint.keep_newest_only()
        driver.snapshots.compact(driver.last_us)
    except InvariantError as error:
        driver.stop(error)
        raise
    finally:
        driver.snapshots.keep_bytes = keep_bytes
    return (core.log.first() > index and core.checkpoint.keep == core.checkpoint.base.index
            and core.log.segments.dead_count == 0 and core.background.is_drained()
            and core.prealloc.allocator.is_drained())


def request_snapshot(Driver driver not None, bint is_missing=False) -> int:
    """Request a snapshot in the next step, and return the minimum index that it will include.

    No snapshot is started if one is in progress, or if nothing was applied since the last one and
    that is not missing.
    """
    cdef Core core = driver.core
    core.checkpoint.is_missing |= is_missing
    core.checkpoint.requested = (core.checkpoint.is_missing
                                 or core.checkpoint.base.index != core.state.applied)
    core.checkpoint.retry_us = 0
    driver.schedule()
    return core.state.applied


def rewrite_meta(Driver driver not None):
    """Write `meta` again after it was deleted, unless a step is running. Raise StorageError."""
    cdef Core core = driver.core
    cdef int old = core.meta.fd
    if driver.in_step or core.failed is not None or not core.flusher.has_slots(1):
        return
    try:
        core.meta.save_as_new()
    finally:
        if core.meta.fd != old:
            core.io.set_cache_state(core.io.ctx, core.meta.fd, CACHE_INTACT)
            # The flusher closes the old descriptor, after the saves that are still using it.
            core.flusher.close(old)


def allow_rewrites(Driver driver not None, may_rewrite not None):
    """Let steps write deleted files of the log again, as long as `may_rewrite()` is true."""
    driver.core.prealloc.may_rewrite = may_rewrite


def rewrite_log(Driver driver not None):
    """Suspend writes until a step has replaced the deleted ones among `writable_files`."""
    cdef Core core = driver.core
    if core.failed is None and load_acquire(&core.log.sync_state.stuck) == 0:
        store_release(&core.log.sync_state.stuck, EIDRM)
        core.flusher.hurry()


def stop(Driver driver not None, error not None):
    """Stop the node with this error."""
    driver.stop(error)
    driver.schedule()


def transfer_leadership(Driver driver not None, uint64_t to=0) -> int:
    """Start a leadership transfer to voter `to` (0: the most up-to-date) and return the target.

    Raise RequestError or UnavailableError if the transfer cannot start.
    """
    cdef Core core = driver.core
    cdef Raft raft = core.raft
    cdef uint64_t leader = raft.known_leader()
    if raft.role != LEADER:
        raise UnavailableError(
            f"node {core.meta.state.node} is not the leader; "
            + (f"send the request to node {leader}" if leader else "no leader is known"))
    if raft.begin:                              # its no-op has not been appended yet
        raise UnavailableError(f"node {core.meta.state.node} has just become leader; try again")
    if to == 0:
        to = raft.best_transfer_target()
    if to == 0:
        raise UnavailableError("no other voter is connected; start one first")
    if to == core.meta.state.node or not stays_voter(&raft.config, to):
        what = "already the leader" if stays_voter(&raft.config, to) else "not a voter"
        raise RequestError(f"node {to} is {what}; choose another node")
    if raft.transfer_target:
        raise RequestError(f"a leadership transfer to node {raft.transfer_target} is in progress; "
                           "wait for it to finish")
    try:
        raft.transfer_leadership(to, core.io.now_us(core.io.ctx))
    except InvariantError as error:
        driver.stop(error)
        raise
    driver.schedule()
    return to


def close(Driver driver not None):
    """Shut down cleanly: sync the log, update the sync watermark and complete all waiters."""
    cdef Core core = driver.core
    driver.on_fatal = None
    if driver.mark is not None:
        # A step checks the holder's mark, and stops the node if another process has taken over.
        driver.run()
    cdef bint broken = core.failed is not None
    driver.stop(ClosedError("the node was closed; open it again to continue"))
    try:
        if not broken:
            flush_log(driver)
            try:
                driver.requests.tick_before_closing(core.io.now_us(core.io.ctx))
                flush_log(driver)
            except StorageError:
                # Only the closing tick is lost, and no write. The directory may have been deleted.
                return
            core.flusher.stop()
            if core.log.synced == core.log.last and not core.log.sync_state.failed:
                core.meta.end(driver.durable_commit())
    finally:
        core.flusher.stop()
        core.background.stop()
        core.prealloc.allocator.stop()
        core.log.close()
        core.transfer.close()
        core.meta.close()
        driver.loop = None
        driver.run()                            # completes the remaining waiters
        # Each of these refers back to the driver, which would keep the data until a collection.
        driver.on_role = driver.on_results = driver.on_commands = driver.mailboxes = None
        driver.membership.on_members = driver.snapshots.on_snapshot = None
        core.transfer.has_space = core.prealloc.may_rewrite = None


cdef int flush_log(Driver driver) except -1:
    """Write and sync every appended entry."""
    cdef Core core = driver.core
    cdef Worker worker
    cdef uint64_t number, now = core.io.now_us(core.io.ctx)
    # Give up if the disk is full. The entries that it did not take were not acknowledged.
    while (core.raft.version == core.raft.saved and core.log.synced < core.log.last
           and load_acquire(&core.log.sync_state.stuck) == 0):
        core.log.write(core.flusher, core.raft.commit, now)
        core.flusher.hurry()
        worker = core.prealloc.blocking_worker() or core.flusher
        if not worker.started:
            worker.run_inline()
        number = worker.ring.head
        with nogil:
            worker.wait(number, WAIT_US)
        driver.reap(now)
    return 0
