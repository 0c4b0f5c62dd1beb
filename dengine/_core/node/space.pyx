"""Decides what a node does about a full disk. See space.pxd."""
cimport cython
from cpython.ref cimport PyObject
from libc.errno cimport EMFILE, ENFILE, ENOMEM
from libc.stdint cimport UINT64_MAX
from libc.string cimport strerror

from os import fsdecode

from dengine._core.base.interfaces cimport (NO_MEMORY, NO_SPACE, OK, PAGE, SPACE_AMPLE, SPACE_NONE,
                                            SPACE_RESERVE, DiskSpace)
from dengine._core.disk.budget cimport Budget
from dengine._core.disk.log cimport SMALL, fits_in_active
from dengine._core.disk.preallocation cimport FULL_RETRY_US, Segment
from dengine._core.node.core cimport MAX_WARNINGS
from dengine._core.node.queue cimport WAITING, oldest
from dengine._core.node.snapshots cimport NEW_FILE
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.progress cimport SNAPSHOT
from dengine._core.store.command cimport only_deletes

cdef enum:
    HELP_INTERVAL_US = 10000000     # minimum interval between snapshots for a full follower
    IN_FLIGHT = 32 << 20        # bytes that a leader may append before it learns of a full disk
    USEFUL = 8                  # a snapshot taken for space must free 1/USEFUL of its own size
    FULL_CHECK_US = 50000       # interval between free space checks on a full disk
    LOG_MARGIN = 128 << 20      # what the log's files may take besides two snapshot intervals


@cython.final
cdef class Space:
    def __cinit__(self, Core core not None, Snapshots snapshots not None):
        self.core = core
        self.snapshots = snapshots

    cdef int check_disk_space(self, bint has_renewals, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef DiskSpace disk_space = core.log.update_disk_space()
        if disk_space != SPACE_AMPLE and core.raft.disk_space == SPACE_AMPLE:
            core.prealloc.full_count += 1
            self.full_us = now_us
            # The log is also full for lack of descriptors or memory, which deleting an older
            # snapshot would not cure.
            if core.prealloc.has_full_disk():
                core.checkpoint.keep_newest_only()
            # A snapshot may free space, so consider one at once, even if the last one failed.
            core.prealloc.budget.due_us = 0
            core.checkpoint.retry_us = 0
        if disk_space == SPACE_NONE and core.single_node:
            self.retract(has_renewals)
        # Delay the warning, because a snapshot may free space in a moment.
        if self.full_reported != core.prealloc.full and len(core.warnings) < MAX_WARNINGS and (
                not core.prealloc.full or now_us > self.full_us + FULL_RETRY_US):
            self.full_reported = core.prealloc.full
            core.warnings.append(f"{fsdecode(core.prealloc.directory)}: {space_report(core)}")
        # A single node must stay leader however full its disk is, since no other can take over.
        if core.single_node and disk_space > SPACE_RESERVE:
            disk_space = SPACE_RESERVE
        return core.raft.set_disk_space(disk_space)

    cdef int retract(self, bint has_renewals) except -1:
        """Refuse the writes that a single node appended but could not write to its full disk.

        No other node has seen their entries, so they can be withdrawn.
        """
        cdef Core core = self.core
        if (core.raft.role != LEADER or core.writes.id or has_renewals
                or core.state.applied != core.log.written or not core.flusher.is_drained()
                or not core.log.retract()):
            return 0
        core.raft.retract(core.log.last)
        return core.writes.expire(UINT64_MAX, NO_SPACE, core.results)

    # ----------------------------------------------------------------------------------- snapshots
    cdef bint needs_space(self, uint64_t now_us) except -1:
        """A snapshot is also due when a single node's log nears its documented maximum size."""
        cdef Core core = self.core
        cdef Budget budget = core.prealloc.budget
        cdef uint64_t next = self.snapshots.next_snapshot()
        cdef uint64_t segment = self.snapshots.segment_size()
        cdef uint64_t written = 0, was_free = budget.free
        if core.checkpoint.writer is not None:
            written = min(next, core.checkpoint.writer.size)
        budget.floor = 0 if core.single_node else <uint64_t>IN_FLIGHT
        # The margin includes the entries that are not applied yet, since they will become data too.
        budget.reserve(next - written,
                       segment + core.log.segments.bytes_after(core.state.applied),
                       core.checkpoint.writer is None and core.background.idle(),
                       core.log.bytes_written, now_us)
        if core.prealloc.full:
            budget.due_us = now_us + FULL_CHECK_US
            if budget.free > was_free and not core.prealloc.dropping_reserve:
                core.prealloc.retry_us = 0              # space was freed, so the log can retry now
        if core.prealloc.has_full_disk() or budget.rejected_record:
            # The older snapshot and its log are the first to go when space is short.
            core.checkpoint.keep_newest_only()
        if core.single_node and core.state.applied < core.checkpoint.replayed:
            # A single node completes an overdue snapshot before it serves (see status.is_starting),
            # so it checks again in every step of the replay.
            budget.due_bytes = 0
        if (core.checkpoint.writer is not None or now_us < core.checkpoint.retry_us
                or core.state.applied <= core.checkpoint.base.index
                or core.state.applied < min(core.checkpoint.replayed, core.log.last)):
            return False
        if core.prealloc.has_full_disk() or budget.rejected_record:
            budget.rejected_record = False
            return self.frees_space(next)
        if core.single_node and is_log_near_bound(core):
            return True
        return (core.log.bytes_written - core.checkpoint.written >= max(segment, next // USEFUL)
                and budget.is_low(next, segment) and budget.free >= next)

    cdef bint frees_space(self, uint64_t next) except -1:
        """Return whether a snapshot of `next` bytes fits on the full disk and frees more than that.

        If it would only fit without the reserve, release the reserve.
        """
        cdef Core core = self.core
        cdef const Segment *reserve = core.prealloc.reserve
        cdef uint64_t free = core.prealloc.budget.free, replaced = core.checkpoint.size
        cdef int i
        for i in range(core.log.segments.count - 1):
            if core.log.segments.live[i + 1].first <= core.state.applied + 1:
                replaced += core.log.segments.live[i].size
        if replaced < next + min(next // USEFUL, self.snapshots.segment_size()):
            return False
        if (core.prealloc.full and reserve != NULL and free < next + NEW_FILE
                and free + reserve.size >= next
                and (core.prealloc.prepared != NULL or fits_in_active(core.log, PAGE))):
            core.prealloc.drop_reserve()
            return False
        return free >= next

    cdef int after_snapshot(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        core.prealloc.budget.refresh()
        if core.prealloc.has_full_disk() or not core.prealloc.budget.fits_two_snapshots(
                self.snapshots.next_snapshot(), self.snapshots.segment_size()):
            core.checkpoint.keep_newest_only()
            core.checkpoint.retry_us = min(core.checkpoint.retry_us, now_us + FULL_RETRY_US // 4)
        self.needs_space(now_us)                # reserve space for the next snapshot
        return 0

    cdef int help_full_followers(self, uint64_t now_us) except -1:
        """Send a full follower a new snapshot, if that is less than half of what it is missing.

        Such a follower cannot reach the deletes that come after the entries that it dropped.
        """
        cdef Core core = self.core
        cdef uint64_t missing, match
        cdef int i
        if now_us < self.help_due_us or core.state.applied < core.raft.noop:
            return 0
        for i in range(core.raft.config.count):
            match = core.raft.peers[i].match
            if not core.raft.peers[i].dropping or match >= core.state.applied:
                continue
            missing = core.log.segments.bytes_after(max(match, core.raft.peers[i].next - 1)) + (
                core.checkpoint.size if core.raft.peers[i].state == SNAPSHOT else 0)
            if 2 * self.snapshots.next_snapshot() < missing:
                self.help_due_us = now_us + HELP_INTERVAL_US
                return self.snapshots.skip_to_snapshot(core.state.applied - 1)
        return 0

    # ------------------------------------------------------------------------ a follower's appends
    cdef bint is_commit_blocked(self, const Message *m, uint64_t now) noexcept:
        """Return whether the leader has been waiting for a quorum for too long.

        No delete can commit before the pending entries do, so a full follower then accepts them for
        as long as its file system allows.
        """
        if m.commit >= m.last or m.commit != self.stalled_commit or self.stalled_us == 0:
            self.stalled_commit = m.commit
            self.stalled_us = now if m.commit < m.last else 0
            return False
        return now > self.stalled_us + 2 * self.core.raft.opt.heartbeat_us

    cdef bint is_delete_blocked(self, const Queue *backlog, size_t size) except -1:
        """Return whether a full follower should accept `size` bytes to reach a delete of its own.

        It responds to a delete by applying it, which needs all earlier entries. They may take half
        of the next snapshot's space. The rest is kept for a snapshot from the leader, in case they
        are too many.
        """
        cdef Core core = self.core
        cdef uint64_t sequence
        cdef PyObject *waiter
        if core.checkpoint.writer is not None or not core.background.idle():
            return False                            # space is about to be freed
        if core.prealloc.budget.free < size + self.snapshots.next_snapshot() // 2:
            return False
        for sequence in range(core.writes.floor, core.writes.next):
            waiter = core.writes.waiting(sequence)
            if waiter != NULL and is_delete(<Waiter>waiter):
                return True
        # After a restart, writes stay in the backlog until the session's registration is applied.
        return backlog.count != 0 and is_delete(oldest(backlog))

    cdef bint fits_dropped(self) noexcept:
        return self.core.prealloc.budget.free > 2 * SMALL + self.dropped_bytes


# ------------------------------------------------------------------------------- a leader's writes
cdef bint accepts_when_full(Core core, const char *command, size_t n) noexcept:
    """Deletes are accepted even by full nodes, because only they can free space."""
    return not (core.prealloc.full or refuses_data(core)) or only_deletes(command, n, True)


cdef bint refuses_data(Core core) noexcept:
    """A leader that is the only node short of memory still accepts data.

    Stepping down would not help it, since a follower has to apply the same writes. The exception is
    while it writes a snapshot, whose pin keeps every value that is overwritten.
    """
    return core.raft.no_space() or (core.memory.critical and core.checkpoint.writer is not None)


cdef int refusal(Core core) noexcept:
    """Guess from this node's own memory which shortage to report.

    Peers do not say whether their disk or their memory is full. But they hold the same data, so
    this node's memory is probably nearly full if theirs is.
    """
    return NO_MEMORY if core.memory.nearly_full and not core.prealloc.full else (
        core.shortage_status())


cdef bint is_lasting(Core core) noexcept:
    """Return whether a lack of space would outlast this leader.

    If only the leader lacks space, it steps down, and its successor can take the write.
    """
    return core.raft.is_majority_full() or not (core.prealloc.full or refuses_data(core))


cdef int check_space_for_deletes(Core core, size_t n) except -1:
    if (core.checkpoint.writer is not None or not core.background.idle()
            or not core.prealloc.allocator.is_drained()):
        return WAITING                          # space is about to be freed
    return OK if core.log.can_append_urgent(space_for(n), False) else core.shortage_status()


cdef bint is_delete(Waiter waiter) except -1:
    return only_deletes(waiter.command, len(waiter.command), True)


# ----------------------------------------------------------------------------------------- helpers
cdef bint is_log_near_bound(Core core) noexcept:
    """Return whether the next segment would take the log beyond the size in docs/production.md.

    Segments are deleted whole, so two intervals of entries can occupy two segments more. This is
    not for members of a cluster, which would all take their snapshots at the same entry.
    """
    cdef uint64_t interval = max(core.checkpoint.bytes, core.checkpoint.regular_size)
    cdef uint64_t files = 2 * core.prealloc.segment_bytes      # the prepared one and its successor
    cdef int i
    if core.log.bytes_written - core.checkpoint.written < max(interval // 2, files):
        return False
    for i in range(core.log.segments.count):
        files += core.log.segments.live[i].size
    if core.prealloc.reserve != NULL:
        files += core.prealloc.reserve.size
    return files > 2 * interval + LOG_MARGIN


cdef str space_report(Core core):
    if core.prealloc.has_full_disk():
        return (f"disk is full ({strerror(core.prealloc.full_errno).decode()}); the log is using "
                "its reserve, and writes are refused unless a majority has free space; free some "
                "space (no restart needed)")
    if core.prealloc.full:
        return f"this node takes no new data because {core.prealloc.shortage()}"
    return ("this node takes new data again" if core.prealloc.full_errno in (EMFILE, ENFILE, ENOMEM)
            else "disk space is available again")
