# Decides what a node does about a full disk: which writes and entries it still takes, when a
# snapshot frees space, and what it tells Raft and the operator. A leader also refuses data here for
# lack of memory. The files and their budget belong to disk/preallocation and disk/budget.
#
# A full disk does not stop a node, lose acknowledged writes or require a restart. The node retries
# its allocations every second, and is in one of these states:
#
#   DiskSpace       Entered when                        The node
#   SPACE_AMPLE     The next segment and the reserve    Accepts all writes
#                   exist
#   SPACE_RESERVE   Either file cannot be allocated     Accepts only deletes, expiry and renewals,
#                                                       and reports FULL to the leader
#   SPACE_SPENT     Not even the first entries of a     Also stops campaigning, unless it is a
#                   new term fit                        single node
#   SPACE_NONE      Overwriting existing bytes fails    Writes nothing, not even hard state
#
# `Log.update_disk_space` finds the state, and `Space.check_disk_space` acts on it.
#
# A leader rejects new data while its own disk or those of a majority are full. A follower that
# cannot store entries drops them and reports DROPPED. It then gets only heartbeats until it has
# space again, or a snapshot once most of the data has been deleted.
#
# The inline functions are on the path of a write even while there is space.
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport LARGE_COMMAND, Waiter, likely, unlikely
from dengine._core.disk.log cimport space_for
from dengine._core.node.core cimport Core
from dengine._core.node.queue cimport Queue
from dengine._core.node.snapshots cimport Snapshots
from dengine._core.raft.messages cimport Message


cdef class Space:
    cdef Core core
    cdef Snapshots snapshots
    cdef uint64_t full_us                   # when the disk last became full
    cdef bint full_reported                 # the full disk has been logged
    cdef uint64_t help_due_us               # earliest time to take a snapshot for a full follower
    # For a follower with a full disk: the leader's commit index, the time since which it has been
    # stuck below the leader's last index, and the size of the entries most recently dropped.
    cdef uint64_t stalled_commit
    cdef uint64_t stalled_us
    cdef size_t dropped_bytes

    # Update Raft and the warnings when the disk is full or has just recovered. `has_renewals` is
    # whether any lease renewal is waiting for an entry.
    cdef int check_disk_space(self, bint has_renewals, uint64_t now_us) except -1
    # Return whether a snapshot is due because the disk is filling up. Queries the file system.
    cdef bint needs_space(self, uint64_t now_us) except -1
    # Call when a snapshot has ended. It deletes the older one unless there is space for both.
    cdef int after_snapshot(self, uint64_t now_us) except -1
    cdef int help_full_followers(self, uint64_t now_us) except -1       # leader only
    # Return whether the free space could hold the entries that this follower dropped last.
    cdef bint fits_dropped(self) noexcept

    # private
    cdef int retract(self, bint has_renewals) except -1
    cdef bint frees_space(self, uint64_t next) except -1
    cdef bint is_commit_blocked(self, const Message *m, uint64_t now) noexcept
    cdef bint is_delete_blocked(self, const Queue *backlog, size_t size) except -1


# Return whether a leader refuses new data because of the members' disks or memory.
cdef bint refuses_data(Core core) noexcept
cdef int refusal(Core core) noexcept        # the Status for a write that finds no room
cdef bint is_lasting(Core core) noexcept
# Return OK, WAITING or `Core.shortage_status` for n bytes of deletes when the full log has no
# segment left.
cdef int check_space_for_deletes(Core core, size_t n) except -1
cdef bint is_delete(Waiter waiter) except -1
cdef bint accepts_when_full(Core core, const char *command, size_t n) noexcept      # private


cdef inline bint has_space_for(Core core, const char *command, size_t n) noexcept:
    """Return whether the members have room for a leader to append a command, ignoring its size."""
    if likely(not core.prealloc.full and core.raft.full_slots == 0):
        return True
    return accepts_when_full(core, command, n)


cdef inline bint fits(Core core, bytes command) except -1:
    """Return whether the members have room for this command, and the leader's log can take it."""
    cdef size_t n = PyBytes_GET_SIZE(command)
    return (has_space_for(core, PyBytes_AS_STRING(command), n)
            and core.log.can_append(space_for(n), False))


cdef inline bint fits_budget(Core core, size_t n) noexcept:
    """Return whether n bytes fit in the disk budget."""
    return n <= LARGE_COMMAND or core.prealloc.can_afford(space_for(n), core.log.segments.active())


cdef inline int drop_if_full(Core core, Space space, const Queue *backlog, Message *m, size_t size,
                             uint64_t now) except -1:
    """Turn an append into a heartbeat if its entries do not fit on the full disk."""
    cdef bint needed = unlikely(core.prealloc.full) and (
        space.is_commit_blocked(m, now)
        or space.is_delete_blocked(backlog, size or space.dropped_bytes))
    cdef bint cut = core.raft.conflicts(m)
    if needed and core.raft.dropping and space.fits_dropped():
        # Stop reporting DROPPED, so that the leader resends the dropped entries.
        core.raft.dropping = False
    if m.count == 0 or not (cut or m.index + m.count > core.raft.last):
        return 0
    if not core.log.can_append(size, cut) and not (
            needed and core.log.can_append_urgent(size, cut)):
        core.raft.dropping = True
        space.dropped_bytes = size
        space.stalled_us = now if needed else space.stalled_us
        m.count = 0
        m.run_count = 0
    return 0
