"""The deadlines of writes with an Idempotency-Key. See deadlines.pxd."""
cimport cython

from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.wire cimport FRAME_READ, LEASE_READ, Outbox


@cython.final
cdef class Deadlines:
    def __cinit__(self, Core core not None):
        self.core = core

    cdef void on_append(self, uint64_t term, uint64_t link, uint64_t commit) noexcept:
        if term != self.term or link != self.link:
            self.term = term
            self.link = link
            self.commit = commit
            self.request_due_us = 0

    cdef bint end_step(self, uint64_t now_us) except -1:
        if now_us >= self.sample_due_us and (self.sample_due_us or self.has_caught_up()):
            self.take_sample(now_us)
        if not self.holds_writes:
            return False
        self.holds_writes = False
        if self.has_caught_up():
            return True
        self.request_commit(now_us)
        return False

    cdef bint has_caught_up(self) noexcept:
        """Return whether this node's replicated time is as recent as its leader's.

        That leader may have been replaced without knowing it. This is safe, because it can then
        commit nothing.
        """
        cdef Core core = self.core
        cdef int slot = core.leader_slot()
        if core.raft.terms.at(core.state.applied) != core.raft.term:
            return False
        return core.raft.role == LEADER or (
            slot >= 0 and core.raft.term == self.term and core.contacts[slot].number == self.link
            and core.state.applied >= self.commit)

    cdef int request_commit(self, uint64_t now_us) except -1:
        """Send a read that nothing waits for, in order to learn the commit index sooner.

        A leader announces a commit before its next heartbeat only to a follower that reads.
        """
        cdef Core core = self.core
        cdef int slot = core.leader_slot()
        if slot < 0 or now_us < self.request_due_us:
            return 0
        self.request_due_us = now_us + core.raft.opt.timeout_us
        cdef Outbox box = <Outbox>core.boxes[slot]
        box.begin(FRAME_READ, LEASE_READ, core.raft.term)
        box.put_u64(core.reads.new_ticket())
        return box.end()

    cdef uint64_t now_ms(self) noexcept:
        """A single node ticks rarely, and reads the replicated time from its own clock."""
        return self.core.time_ms() if self.core.single_node else self.core.state.clock.now_ms

    cdef bint is_late(self, Waiter write) noexcept:
        return 0 < write.expires_ms <= self.core.state.clock.now_ms

    cdef bint may_send(self, Waiter write) noexcept:
        if self.core.single_node or self.has_caught_up():
            return not self.is_late(write)
        self.holds_writes = True
        return False

    cdef void take_sample(self, uint64_t now_us) noexcept:
        """The first sample fills all places, since no connection is older than the process."""
        cdef uint64_t now_ms = self.now_ms()
        cdef int i
        # This leader may have been a single node until now, whose last tick can be minutes old.
        if self.sample_due_us == 0 and self.core.raft.role == LEADER:
            now_ms = self.core.time_ms()
        for i in range(SAMPLES - 1):
            self.samples[i] = self.samples[i + 1] if self.sample_due_us else now_ms
        self.samples[SAMPLES - 1] = now_ms
        self.sample_due_us = now_us + SAMPLE_MS * 1000

    cpdef uint64_t connected_ms(self) noexcept:
        """The handshake may have begun before a pause, so a recent jump of the time is left out."""
        cdef uint64_t now_ms = self.now_ms()
        if self.sample_due_us == 0:
            return now_ms
        return min(now_ms, self.samples[0] + (SAMPLES - 1) * SAMPLE_MS)

    def current_ms(self):
        """Return the replicated time, or None if this node's may be far behind."""
        cdef Core core = self.core
        cdef uint64_t now_us = core.io.now_us(core.io.ctx)
        if core.single_node or (
                self.has_caught_up() and core.unavailable is None
                and now_us < core.raft.last_contact_us(now_us) + core.raft.opt.timeout_us):
            return core.time_ms()
        return None
