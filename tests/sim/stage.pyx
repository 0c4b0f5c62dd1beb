"""A cluster without random timing for tests/scenarios, whose scripts control frames and timers."""
from collections import deque

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint64_t

from dengine._core.base.fields cimport padded
from dengine._core.disk.record cimport Record
from dengine._core.raft.raft cimport Raft
from dengine._core.raft.wire cimport Frame, frame_check
from tests.sim.cluster cimport Cluster
from tests.sim.disk_tracker cimport entry_of
from tests.sim.network cimport MemLink
from tests.sim.nodes cimport SimNode
from tests.sim.frame_text cimport describe

from dengine._core.node import status


cdef class Stage(Cluster):
    """A frame takes 1 ms and a sync 2 ms, and timers tick every 10 ms."""

    def __init__(self, nodes=3, strategy=0, **options):
        """`options` override fields of datadir.Setup."""
        super().__init__(1, nodes, strategy, **options)
        self.make_steady()
        self.delay_us, self.sync_us, self.tick_us = 1_000, 2_000, 10_000
        self.strict = False
        self.event_log = []

    def log_event(self, text):
        self.event_log.append(text)

    # ------------------------------------------------------------------------------------ frames
    def hold(self, int a, int b):
        """Hold back frames from a to b until `heal`, without breaking the connection."""
        if not 0 <= a < len(self.nodes) or not 0 <= b < len(self.nodes):
            raise IndexError(f"no link from {a} to {b}")
        self.cuts[a][b] = True

    def held(self, int a, int b):
        """Return (description, bytes) for each frame in flight from a to b, oldest first."""
        cdef MemLink link = self.nodes[a].alive and (<SimNode>self.nodes[a]).links[b] or None
        cdef bytes data = b"" if link is None else b"".join(link.queue)
        cdef Frame f
        cdef size_t used, at = 0
        cdef const char *p = data
        out = []
        while at < <size_t>len(data):
            frame_check(p + at, len(data) - at, &f, &used)
            out.append((describe(&f), data[at:at + used]))
            at += used
        return out

    def keep(self, int a, int b, list frames not None):
        """Replace the data in flight from a to b with these encoded frames."""
        cdef MemLink link = (<SimNode>self.nodes[a]).links[b]
        link.queue = deque(frames)
        link.stuck = len(frames)

    def hand(self, int a, int b, bytes frame not None):
        """Deliver a frame from a to b now. Return the reason if it is refused."""
        why = self.receive(b, a, frame)
        self.after_step(<SimNode>self.nodes[b])
        return why

    def assume_leader(self, int i, uint64_t term):
        """Make the checks accept node i as the leader of `term` without an election; -1: undo."""
        self.checks.leaders.put(term, i + 1)

    # -------------------------------------------------------------------------------------- time
    def primary(self, int i):
        """Return whether the running node i is the leader and has a valid lease."""
        return status.is_primary((<SimNode>self.nodes[i]).driver)

    def time_out(self, int i):
        """Expire the node's election timeout as early as the minimum election timeout allows."""
        cdef Raft raft = (<SimNode>self.nodes[i]).driver.core.raft
        raft.election_due_us = max(self.clock(i), raft.no_vote_until_us)

    def jump(self, int i, int64_t us):
        """Shift the node's clock, as after a suspend."""
        (<SimNode>self.nodes[i]).disk.state.clock.offset_us += us

    # -------------------------------------------------------------------------------------- logs
    def record(self, int i, uint64_t index):
        """Return an entry of node i in its on-disk encoding."""
        cdef const Record *r = entry_of((<SimNode>self.nodes[i]).driver.core.log, index)
        return PyBytes_FromStringAndSize(<const char *>r, padded(r.length))
