# What is asked of a node, until a leader has it: writes that wait to be proposed or forwarded,
# reads that wait for an index, the session that writes need.
#
# Who leads is decided by raft, which write is whose by the session, which read may be answered by
# reads.
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Waiter
from dengine._core.node.core cimport Core
from dengine._core.node.cluster_version cimport Levels
from dengine._core.node.queue cimport Queue
from dengine._core.node.reads cimport Group
from dengine._core.node.renewals cimport Renewals
from dengine._core.raft.raft cimport Grant

cdef enum:
    ASK_AGAIN_US = 10000        # after a refusal; a leader that is gone is not asked in a loop

# a ticket of raft's: u8 slot, u16 number of the connection, u40 the asker's own
cdef enum:
    NUMBER_MASK = 0xFFFF
    SLOT_SHIFT = 56
    LOCAL_SLOT = 0xFF           # asked on this node


cdef class Requests:
    cdef Core core
    cdef Queue inbox                        # any thread adds to it
    # Writes that wait for a leader, a session, room or a higher cluster level, in their order.
    cdef Queue backlog
    cdef readonly Levels levels
    cdef size_t backlog_bytes               # of its commands
    cdef public size_t value_bytes          # limit: the largest value that a write may have
    cdef uint64_t looked_bytes              # log.bytes_written at the last look at the memory
    # What would need more is refused. True until the first look, which is the first turn's.
    cdef readonly bint short_of_memory
    cdef size_t waiting_writes              # limits: of the backlog, its bytes, and waiting reads
    cdef size_t waiting_bytes
    cdef size_t waiting_reads
    cdef uint64_t register_due_us
    cdef uint64_t sent_term                 # the leader that the session's writes were sent to
    cdef uint64_t sent_leader
    cdef uint64_t sent_link
    cdef uint64_t retention_ms              # of results under an Idempotency-Key
    cdef Renewals renewals                  # that this leader was asked for
    cdef uint64_t stamped                   # index of the newest entry that this leader gave a time
    cdef uint64_t ask_again_us              # the leader refused: it is not asked before
    cdef uint64_t expire_due_us
    cdef uint64_t stale_us                  # what arrives before may be as old as a pause was long
    cdef readonly uint64_t forwarded        # counter

    # For the turn
    cdef int take_inbox(self, uint64_t now_us) except -1
    cdef bint has_work(self, uint64_t now_us) noexcept          # may the backlog be proposed now?
    cdef int expire(self, uint64_t now_us) except -1            # whose deadline has passed is told
    cdef int wake_up(self, uint64_t now_us) except -1           # after a pause
    cdef int tell_time(self, uint64_t now_us) except -1
    # A command into the log of this leader, which says when, where that matters.
    cdef int append(self, const char *command, size_t n) except -1
    # Likewise, what another node was asked to renew. False: too much waits.
    cdef bint renew(self, uint64_t ticket, const char *ids, size_t count) except -1
    cdef int tell_renewed(self) except -1                       # whose entries are applied
    cdef int drain(self, int status) except -1                  # whoever waits is told
    # Refuses the writes in the backlog that need this cluster level or a higher one.
    cdef int refuse_level(self, uint8_t level, int status) except -1
    # Returns whether the disks allow a leader to append this command, whatever its size.
    cdef bint has_space_for(self, const char *command, size_t n) noexcept
    # Returns OK, WAITING or NO_SPACE for deletes of n bytes that the full log has no file for.
    cdef int room_for_deletes(self, size_t n) except -1
    cdef bint affords(self, size_t n) noexcept                  # commands of n bytes; see Supply
    cdef bint may_propose(self, uint64_t now_us) noexcept
    cdef uint64_t ticket(self, int slot, uint64_t own) noexcept
    cdef int give_grant(self, const Grant *g) except -1

    # private
    cdef int take_write(self, Waiter waiter, uint64_t now_us) except -1
    cdef int propose_backlog(self, uint64_t now_us) except -1
    cdef int leader_slot(self, uint64_t now_us) noexcept        # of a leader that is connected; -1
    cdef int admit(self, Waiter waiter) noexcept
    cdef bint has_next(self) noexcept
    cdef int propose_own(self) except -1
    cdef bint is_plain(self) noexcept
    cdef int verdict(self) except -1
    cdef bint fits(self, bytes command) except -1
    cdef int refuse(self, Waiter waiter, int status) except -1
    cdef int ask_for_level(self, uint64_t now_us) except -1
    cdef int look_at_memory(self) noexcept
    cdef int refuse_growth(self) except -1
    cdef int send_again(self, uint64_t link) except -1
    cdef Waiter number(self)
    cdef int propose(self, Waiter waiter) except -1
    cdef int forward_some(self, int slot) except -1
    cdef int register(self, uint64_t now_us) except -1
    cdef bint may_skip_tick(self, uint64_t now_us) noexcept
    cdef int append_tick(self, uint64_t now_us) except -1
    cdef int ask_reads(self, uint64_t now_us) except -1
    cdef int ask_renewals(self, const Group *g, int slot) except -1
