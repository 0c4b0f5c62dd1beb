# Queues client requests until a leader accepts them: writes to propose or forward, and reads that
# need a read index. Also registers the session that writes require.
#
# store/writes.pxd tracks writes after they are sent, and reads.pxd tracks pending reads.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Waiter
from dengine._core.node.core cimport Core
from dengine._core.node.deadlines cimport Deadlines
from dengine._core.node.queue cimport Queue
from dengine._core.node.reads cimport Group
from dengine._core.node.renewals cimport Renewals
from dengine._core.node.space cimport Space
from dengine._core.raft.raft cimport Grant

cdef enum:
    RETRY_DELAY_US = 10000      # delay before retrying after the leader refused a request

# Layout of a ticket passed to Raft: u8 slot, u16 connection number, u40 the requester's ticket.
cdef enum:
    NUMBER_MASK = 0xFFFF
    SLOT_SHIFT = 56
    LOCAL_SLOT = 0xFF           # the request originated on this node


cdef bint has_piled_up(Core core) noexcept


cdef class Requests:
    cdef Core core
    cdef Space space
    cdef Queue inbox                        # any thread may push
    # Writes that wait for a leader, a session or free space, in order.
    cdef Queue backlog
    cdef readonly Deadlines deadlines
    cdef size_t backlog_bytes               # total size of the commands in the backlog
    cdef public size_t value_bytes          # maximum value size
    cdef size_t waiting_writes              # limits: backlog length, backlog bytes, pending reads
    cdef size_t waiting_bytes
    cdef size_t waiting_reads
    cdef uint64_t register_due_us
    cdef uint64_t sent_term                 # the leader that the session's writes were sent to
    cdef uint64_t sent_leader
    cdef uint64_t sent_link
    cdef uint64_t retention_ms              # how long results are kept under an Idempotency-Key
    cdef public uint64_t max_results        # new keys are refused once this many are kept
    cdef uint64_t keyed                     # index of this leader's last entry with such a key
    cdef uint64_t warn_due_us               # earliest time to report another refusal of a key
    cdef Renewals renewals                  # leader only
    cdef uint64_t stamped                   # index of the last entry that this leader timestamped
    cdef uint64_t retry_at_us               # earliest retry after a refusal by the leader
    cdef uint64_t expire_due_us
    cdef uint64_t stale_us                  # requests read before this time may predate a pause
    cdef readonly uint64_t forwarded        # counter

    # Called by the driver
    cdef int take_inbox(self, uint64_t now_us) except -1
    cdef bint has_work(self, uint64_t now_us) noexcept          # the backlog can be proposed now
    cdef int expire(self, uint64_t now_us) except -1            # fail requests past their deadline
    cdef int after_pause(self, uint64_t now_us) except -1
    cdef int advance_clock(self, uint64_t now_us) except -1
    # Call before appending a write with an Idempotency-Key, and before checking that it fits.
    cdef int tick_before_keyed_write(self, uint64_t now_us) except -1
    cdef int tick_before_closing(self, uint64_t now_us) except -1
    # Append a command to the leader's log, with a timestamp if the command needs one.
    cdef int append(self, const char *command, size_t n) except -1
    # Queue renewals forwarded by a follower. Return False if too many are pending.
    cdef bint renew(self, uint64_t ticket, const char *ids, size_t count) except -1
    # Grant the renewals whose entries are applied. Return whether another step must follow, to
    # report the commit to a follower or to append the next renewals.
    cdef bint grant_renewals(self) except -1
    cdef int register(self, uint64_t now_us) except -1          # this node's session
    cdef int drain(self, int status) except -1                  # fail all pending requests
    # Return OK, WAITING or KEYS_FULL for a command that this leader is about to append.
    cdef int admit_key(self, const char *command, size_t n) noexcept
    cdef int report_refused_key(self, uint64_t now_us) except -1
    cdef bint may_propose(self, uint64_t now_us) noexcept
    cdef uint64_t ticket(self, int slot, uint64_t own) noexcept
    cdef int deliver_grant(self, const Grant *g) except -1

    # private
    cdef bint is_refused(self, Waiter waiter) except -1
    cdef int end_deadlines(self) except -1
    cdef int take_write(self, Waiter waiter, uint64_t now_us) except -1
    cdef int propose_backlog(self, uint64_t now_us) except -1
    cdef int leader_slot(self, uint64_t now_us) noexcept        # -1: no connected leader
    cdef bint replay_result(self, Waiter waiter) except -1
    cdef int replay_results(self, uint64_t now_us) except -1
    cdef inline int admit(self, Waiter waiter) noexcept
    cdef bint has_next(self) noexcept
    cdef bint has_resend(self) noexcept
    cdef int end_late_writes(self) except -1
    cdef int propose_own(self, uint64_t now_us) except -1
    cdef bint is_fast_path(self) noexcept
    cdef int check_space(self) except -1
    cdef int refuse(self, Waiter waiter, int status) except -1
    cdef int resend_if_needed(self, uint64_t link) except -1
    cdef Waiter take_next(self)
    cdef int propose(self, Waiter waiter) except -1
    cdef int forward_some(self, int slot) except -1
    cdef bint may_count(self, uint64_t now_us) noexcept
    cdef uint64_t next_due_ms(self) noexcept
    cdef bint has_renewals_due(self, uint64_t now_us) noexcept
    cdef bint may_skip_tick(self, uint64_t now_us) noexcept
    cdef int append_tick(self, uint64_t now_us, bint is_urgent) except -1
    cdef int request_read_indexes(self, uint64_t now_us) except -1
    cdef int request_renewals(self, const Group *g, int slot) except -1
