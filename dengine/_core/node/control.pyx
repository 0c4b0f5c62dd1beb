"""Starts, controls and closes an opened node."""
from libc.stdint cimport uint64_t

from dengine._core.disk.jobs cimport load_acquire
from dengine._core.disk.worker cimport Worker
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Turn
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.quorum cimport stays_voter
from dengine._core.raft.raft cimport Raft

from dengine.errors import ClosedError, RequestError, UnavailableError

cdef extern from "Python.h":
    unsigned long PyThread_get_thread_ident()

cdef enum:
    WAIT_US = 100000            # how long to wait for a worker before checking again


def start(Turn turn not None, int event_fd):
    """Start the worker threads. They signal finished jobs on `event_fd`, unless it is -1."""
    turn.core.flusher.start("flusher", event_fd)
    turn.core.preparer.start("preparer", event_fd)
    turn.core.supply.maker.start("maker", event_fd)


def attach(Turn turn not None, loop):
    """Run the driver on `loop`, which must belong to the calling thread."""
    turn.loop = loop
    turn.thread = PyThread_get_thread_ident()


def ask_snapshot(Turn turn not None) -> int:
    """Request a snapshot in the next step, and return the minimum index that it will include.

    No snapshot is started if one is in progress or nothing was applied since the last one.
    """
    cdef Core core = turn.core
    core.checkpoint.asked = core.checkpoint.base.index != core.machine.applied
    core.checkpoint.again_us = 0
    turn.schedule()
    return core.machine.applied


def hand_over(Turn turn not None, uint64_t to=0) -> int:
    """Start a leadership transfer to voter `to` (0: the most up-to-date) and return the target.

    Raise RequestError or UnavailableError if the transfer cannot start.
    """
    cdef Core core = turn.core
    cdef Raft raft = core.raft
    cdef uint64_t leader = raft.known_leader()
    if raft.role != LEADER:
        raise UnavailableError(
            f"node {core.meta.state.node} is not the leader; "
            + (f"send the request to node {leader}" if leader else "no leader is known"))
    if raft.begin:                              # its no-op has not been appended yet
        raise UnavailableError(f"node {core.meta.state.node} has just become leader; try again")
    if to == 0:
        to = raft.best_heir()
    if to == 0:
        raise UnavailableError("no other voter is connected; start one first")
    if to == core.meta.state.node or not stays_voter(&raft.config, to):
        what = "already the leader" if stays_voter(&raft.config, to) else "not a voter"
        raise RequestError(f"node {to} is {what}; choose another node")
    if raft.heir:
        raise RequestError(f"a leadership transfer to node {raft.heir} is in progress; "
                           "wait for it to finish")
    raft.hand_over(to, core.io.now_us(core.io.ctx))
    turn.schedule()
    return to


def close(Turn turn not None):
    """Shut down cleanly: sync the log, update the sync watermark and complete all waiters."""
    cdef Core core = turn.core
    cdef bint broken = core.failed is not None
    turn.on_fatal = None
    turn.stop(ClosedError("the node was closed; open it again to continue"))
    try:
        if not broken:
            write_rest(turn)
            core.flusher.stop()
            if core.log.synced == core.log.last and not core.log.marks.failed:
                core.meta.end(turn.known())
    finally:
        core.flusher.stop()
        core.preparer.stop()
        core.supply.maker.stop()
        core.log.close()
        core.transfer.close()
        core.meta.close()
        turn.loop = None
        turn.run()                              # completes the remaining waiters
        turn.snapshots.on_snapshot = core.transfer.has_room = None    # break reference cycles


cdef int write_rest(Turn turn) except -1:
    """Write and sync every appended entry."""
    cdef Core core = turn.core
    cdef Worker worker
    cdef uint64_t number, now = core.io.now_us(core.io.ctx)
    while (core.raft.version == core.raft.saved and core.log.synced < core.log.last
           and load_acquire(&core.log.marks.stuck) == 0):        # disk full: not acknowledged
        core.log.write(core.flusher, core.raft.commit, now)
        core.flusher.hurry()
        worker = core.supply.awaited() or core.flusher
        if not worker.started:
            worker.run_inline()
        number = worker.ring.head
        with nogil:
            worker.wait(number, WAIT_US)
        turn.reap(now)
    return 0
