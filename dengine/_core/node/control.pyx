"""Starts the workers of a node that was opened, takes commands for it, and closes it."""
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
    WAIT_US = 100000            # for a worker, before it is looked at again


def start(Turn turn not None, int event_fd):
    """Starts the workers; all tell `event_fd` (or -1: nobody)."""
    turn.core.flusher.start("flusher", event_fd)
    turn.core.background.start("background", event_fd)
    turn.core.prealloc.allocator.start("allocator", event_fd)


def attach(Turn turn not None, loop):
    """`loop`, which runs in the calling thread, runs the turn from now on."""
    turn.loop = loop
    turn.thread = PyThread_get_thread_ident()


def ask_snapshot(Turn turn not None) -> int:
    """A snapshot is begun in the next turn, unless one is under way or nothing is new. Returns the
    entry that it will hold at least."""
    cdef Core core = turn.core
    core.checkpoint.requested = core.checkpoint.base.index != core.machine.applied
    core.checkpoint.retry_us = 0
    turn.schedule()
    return core.machine.applied


def hand_over(Turn turn not None, uint64_t to=0) -> int:
    """Begins to hand the lead over to that voter, 0: to the one that is ahead; who it is. Raises
    RequestError, UnavailableError."""
    cdef Core core = turn.core
    cdef Raft raft = core.raft
    cdef uint64_t leader = raft.known_leader()
    if raft.role != LEADER:
        raise UnavailableError(
            f"node {core.meta.state.node} does not lead, so nothing was changed; "
            + (f"ask node {leader}, which does" if leader else "no leader is known now"))
    if raft.begin:                              # its first entry is still to be written
        raise UnavailableError(f"node {core.meta.state.node} begins to lead at this moment: "
                               "nothing was changed; ask again")
    if to == 0:
        to = raft.best_heir()
    if to == 0:
        raise UnavailableError("no other voter is connected: nothing was changed; start one")
    if to == core.meta.state.node or not stays_voter(&raft.config, to):
        what = "the leader" if stays_voter(&raft.config, to) else "no voter"
        raise RequestError(f"node {to} is {what}: nothing was changed; name another")
    if raft.heir:
        raise RequestError(f"the lead is being handed over to node {raft.heir}: nothing was "
                           "changed; wait for that")
    raft.hand_over(to, core.io.now_us(core.io.ctx))
    turn.schedule()
    return to


def close(Turn turn not None):
    """A clean stop: what was written is synced, the mark says so, every waiter is told."""
    cdef Core core = turn.core
    cdef bint broken = core.failed is not None
    turn.on_fatal = None
    turn.stop(ClosedError("the node was closed; open it again to go on"))
    try:
        if not broken:
            write_rest(turn)
            core.flusher.stop()
            if core.log.synced == core.log.last and not core.log.sync_state.failed:
                core.meta.end(turn.known())
    finally:
        core.flusher.stop()
        core.background.stop()
        core.prealloc.allocator.stop()
        core.log.close()
        core.transfer.close()
        core.meta.close()
        turn.loop = None
        turn.run()                              # tells who still waits
        turn.snapshots.on_snapshot = core.transfer.has_space = None    # they hold the turn


cdef int write_rest(Turn turn) except -1:
    """Everything that was appended reaches the disk."""
    cdef Core core = turn.core
    cdef Worker worker
    cdef uint64_t number, now = core.io.now_us(core.io.ctx)
    while (core.raft.version == core.raft.saved and core.log.synced < core.log.last
           and load_acquire(&core.log.sync_state.stuck) == 0):        # no room: nobody was told of it
        core.log.write(core.flusher, core.raft.commit, now)
        core.flusher.hurry()
        worker = core.prealloc.blocking_worker() or core.flusher
        if not worker.started:
            worker.run_inline()
        number = worker.ring.head
        with nogil:
            worker.wait(number, WAIT_US)
        turn.reap(now)
    return 0
