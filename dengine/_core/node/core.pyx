"""The components of one node. See core.pxd."""
from libc.stdint cimport int64_t

from dengine._core.base.interfaces cimport (EVENTUAL, LEASE, LINEARIZABLE, NOT_PROPOSED, NO_SPACE,
                                            OVERLOADED, UNAVAILABLE, UNKNOWN, unlikely)
from dengine._core.base.native cimport store_release
from dengine._core.disk.hard_state cimport Start
from dengine._core.raft.members cimport index_of, slot_in
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.quorum cimport slot_of
from dengine._core.raft.wire cimport FRAME_PING, Outbox
from dengine._core.store.clock cimport TICK_US, Clock
from dengine._core.store.leases cimport Leases, next_deadline_ms
from dengine._core.store.published cimport Roots, end_write
from dengine._core.store.tree cimport heap_end
from dengine._core.store.versions cimport LIVE_VERSION

cdef enum:
    MIN_ELECTION_US = 2000000   # short election timeouts do not make a busy machine any faster


cdef class Core:
    def __cinit__(self):
        self.meta = Meta()
        self.log = Log()
        self.memory = MemoryLimit()
        self.reads = Reads()
        self.results = Results()
        self.watchers = Watchers()
        self.boxes = [Outbox() for _ in range(MAX_MEMBERS)]
        self.links = [None] * MAX_MEMBERS
        self.bulks = [None] * MAX_MEMBERS
        self.bulk_boxes = [Outbox() for _ in range(MAX_MEMBERS)]
        self.live_version = LIVE_VERSION

    cdef bint update_availability(self, uint64_t now_us) except -1:
        """A node can serve as long as it keeps applying what a leader commits.

        That test covers every cause of unavailability except a diverged log. The tests after it
        only choose the explanation.
        """
        cdef uint64_t commit = (self.raft.commit if self.raft.role == LEADER
                                else self.raft.leader_commit)
        cdef uint64_t contact_us = self.raft.last_contact_us(now_us)
        cdef bint was_available = self.unavailable is None
        if self.state.applied >= min(commit, self.target):
            self.is_empty &= not 0 < (self.target or commit) <= self.state.applied
            self.current_us = max(self.current_us or now_us,
                                  contact_us if self.state.applied >= commit else self.target_us)
            self.target = commit
            self.target_us = contact_us
        if self.raft.diverged:
            self.unavailable = "its log has diverged from the leader's"
        elif now_us <= self.current_us + self.election_us():
            self.unavailable = None
        elif now_us > contact_us + self.raft.opt.timeout_us:
            self.unavailable = ("it has no leader" if self.raft.config_index
                                else "it has no leader and is not yet a member of a cluster")
        elif self.prealloc.full:
            self.unavailable = self.prealloc.shortage()
        elif self.raft.stalled:
            self.unavailable = "its disk has stalled"
        elif self.memory.critical:
            self.unavailable = "its memory is full"
        else:
            self.unavailable = "it is behind the leader"
        return was_available and self.unavailable is not None

    cdef bint has_old_version(self) noexcept:
        return unlikely(self.state.cluster_version < self.live_version)

    cdef uint64_t election_us(self) noexcept:
        # Two timeouts leave time for one split vote.
        return max(<uint64_t>MIN_ELECTION_US, 2 * self.raft.opt.timeout_us)

    cdef bint may_read(self, uint8_t policy) noexcept:
        if unlikely(self.failed is not None):
            return False
        if policy >= EVENTUAL:
            # The policy above EVENTUAL is RENEWAL, which needs a log entry.
            return policy == EVENTUAL
        if policy != LEASE and not self.single_node:
            return False
        if self.state.applied < self.raft.commit:
            return False
        return self.raft.has_valid_lease(self.io.now_us(self.io.ctx))

    cdef void publish(self, uint64_t now_us) noexcept:
        cdef Table *table = self.table
        cdef Leases leases = self.state.leases
        store_release(&table.applied, self.state.applied)
        store_release(&table.revision, self.kv.revision)
        update(&table.authoritative, self.single_node and self.may_read(LINEARIZABLE))
        if leases.count:
            update(&table.clock_offset_us, clock_offset_us(self.state.clock, leases, now_us))
        if table.sequence & 1 and self.failed is None and not self.kv.torn:
            table.roots = Roots(self.kv.revision, heap_end(), <uint64_t>self.kv.directory,
                                self.kv.depth, self.kv.seed, <uint64_t>self.kv.root,
                                <uint64_t>leases.root,
                                next_deadline_ms(leases))
            end_write(&table.sequence)

    cdef uint64_t time_ms(self) noexcept:
        return self.state.clock.estimate_ms(self.io.now_us(self.io.ctx),
                                            next_deadline_ms(self.state.leases))

    cdef uint8_t remote_policy(self, uint8_t policy) noexcept:
        return LEASE if unlikely(self.is_empty) and policy == EVENTUAL else policy

    cdef int shortage_status(self) noexcept:
        return OVERLOADED if self.prealloc.full and not self.prealloc.has_full_disk() else NO_SPACE

    cdef str error_detail(self, int status):
        if status == UNKNOWN and self.prealloc is not None and self.prealloc.full:
            return f"this node could not confirm the write because {self.prealloc.shortage()}"
        if status == NO_SPACE and self.lacks_files:
            return "files of this store were deleted, and it cannot write them again"
        if status == NO_SPACE and self.members.count > 1 and not self.prealloc.full and (
                self.raft.role != LEADER or self.raft.no_space()):
            return "other nodes have run out of disk space or of memory"
        if status == OVERLOADED and self.prealloc is not None and self.shortage_status() == status:
            return f"this node cannot extend its log because {self.prealloc.shortage()}"
        if (status == NOT_PROPOSED or status == UNAVAILABLE) and self.unavailable is not None:
            return f"this node is unavailable because {self.unavailable}"
        return ""

    cdef int slot_by_id(self, uint64_t node) noexcept:
        return slot_in(&self.members, node)

    cdef void remember_start(self, int slot, uint64_t number) noexcept:
        cdef const Contact *peer = &self.contacts[slot]
        cdef Start *place = place_for(self, peer.incarnation)
        if place != NULL and (place.incarnation != peer.incarnation or place.number < number):
            place[0] = Start(peer.incarnation, number, peer.nonce)
            self.meta.is_unsaved = True

    cdef int send_skip(self, int slot) except -1:
        cdef Outbox box = <Outbox>self.boxes[slot]
        if not (self.meta.is_skip_saved and self.contacts[slot].up):
            return 0
        box.begin(FRAME_PING, 0, 0)
        box.put_u64(self.meta.skipped_to)
        return box.end()

    cdef bint is_leader_link(self, int slot) noexcept:
        return self.contacts[slot].up and self.contacts[slot].incarnation == self.leader_incarnation

    cdef int leader_slot(self) noexcept:
        cdef int slot = -1
        if self.raft.leader and self.raft.role != LEADER:
            slot = slot_of(&self.raft.config, self.raft.leader)
        return slot if slot >= 0 and self.is_leader_link(slot) else -1


cdef Start *place_for(Core core, uint64_t incarnation) noexcept:
    """Return a directory's entry in `meta`, or else a free one, or else that of a non-member."""
    cdef Start *starts = core.meta.peers.starts
    cdef Start *place = NULL
    cdef int i
    for i in range(MAX_MEMBERS):                # the free entries come last
        if starts[i].incarnation in (incarnation, 0):
            return &starts[i]
        if index_of(core.members.incarnation, core.members.count, starts[i].incarnation) < 0:
            place = &starts[i]
    return place


cdef inline void update(uint64_t *word, uint64_t value) noexcept:
    # Skip an unchanged word, since writing it would evict it from the readers' CPU caches.
    if word[0] != value:
        store_release(word, value)


cdef int64_t clock_offset_us(Clock clock, Leases leases, uint64_t now_us) noexcept:
    """Return how far the replicated time may be ahead of the local clock."""
    cdef int64_t offset = clock.estimate_ms(now_us, next_deadline_ms(leases)) * 1000 - now_us
    if clock.since_us:                          # a leader's exact offset, which stays constant
        offset = max(offset, <int64_t>(clock.since_ms * 1000 - clock.since_us))
    # Add one tick interval, because a follower learns of each tick late.
    return offset + TICK_US
