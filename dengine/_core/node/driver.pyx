"""The node's main loop. See driver.pxd; incoming frames are handled in inbound.pyx."""
cimport cython
from libc.errno cimport EIO
from libc.stdint cimport int64_t
from libc.stdlib cimport malloc

from os import fsdecode

from dengine._core.base.fault cimport FAILPOINT
from dengine._core.base.histogram cimport count_instant, count as count_time
from dengine._core.base.interfaces cimport (DISK_FIRST, JOB_META, JOB_READ, JOB_WRITE, JOB_ZEROS,
                                            PAGE, SPACE_AMPLE, STOPPED, Link, likely, unlikely)
from dengine._core.base.invariant cimport invariant
from dengine._core.base.native cimport (PyGC_Disable, PyGC_Enable, PyThread_get_thread_ident,
                                        load_acquire, store_release)
from dengine._core.base.stopwatch cimport start_stopwatch, stop_stopwatch
from dengine._core.disk.budget cimport is_due
from dengine._core.disk.hard_state cimport MetaSlot
from dengine._core.disk.jobs cimport ENOTRECOVERABLE, fail
from dengine._core.disk.preallocation cimport is_shortage
from dengine._core.disk.record cimport (ENTRY_COMMAND, ENTRY_CONFIG, ENTRY_NOOP, ENTRY_SWITCH5,
                                        Record, records_check)
from dengine._core.disk.segments cimport count_read_ahead
from dengine._core.disk.worker cimport has_finished_job
from dengine._core.node.core cimport MAX_WARNINGS
from dengine._core.node.queue cimport push
from dengine._core.node.snapshots cimport live_bytes
from dengine._core.raft.members cimport ConfigEntry, encode_members
from dengine._core.raft.messages cimport LEADER, MSG_TIMEOUT_NOW, MSG_VOTE
from dengine._core.raft.progress cimport SNAPSHOT
from dengine._core.raft.raft cimport Raft
from dengine._core.raft.wire cimport FRAME_ENTRIES, Outbox
from dengine._core.snapshot.checkpoint cimport may_be_due, track_size
from dengine._core.snapshot.transfer cimport TRANSFER
from dengine._core.store.command cimport BATCH, encode_jump, encode_switch
from dengine._core.store.machine_log cimport MAX_BACKLOG_BYTES
from dengine._core.store.published cimport hold_readers
from dengine._core.store.state cimport ReplicatedState
from dengine._core.store.versions cimport LIVE_VERSION

from dengine.errors import Error, InvariantError, LockedError, StorageError, out_of_memory

cdef enum:
    PIECES = 8                  # maximum borrowed buffers in one append frame
    APPLY_RUN = 64 << 10        # bytes of records applied between clock checks
    FIRST_SWITCH_INDEX = 3      # in a new cluster, after its configuration and first no-op
    MAX_STALL = 8               # election timeouts; a leader then steps down in any case
    MAX_LAG = 3                 # election timeouts; followers that took longer were probably away
    SKIP_TICKS = 2              # two, as the next step may run before the loop reads its sockets
    TICK_US = 1000              # minimum tick interval of a single node, which sends no heartbeats


cdef str SAVE_HARD_STATE = "written (saving the hard state)"    # "the log could not be ..."
cdef object STOPPING = InvariantError("the node is stopping after an error; see its log")


cdef class Driver:
    def __cinit__(self):
        self.core = Core()
        self.membership = Membership(self.core)
        self.snapshots = Snapshots(self.core, self.membership)
        self.space = Space(self.core, self.snapshots)
        self.requests = Requests(self.core, self.space)

    cdef int submit(self, Waiter waiter) except -1:
        if (likely(self.audit is None) or waiter.command is None
                or self.audit.admit(self.core, waiter)):
            push(&self.requests.inbox, waiter)
        return 0 if self.scheduled or self.loop is None else self.schedule()

    cdef int schedule(self) except -1:
        if self.scheduled or self.loop is None:
            return 0
        self.scheduled = True
        try:
            if PyThread_get_thread_ident() == self.thread:
                self.loop.call_soon(self.wake)
            else:
                self.loop.call_soon_threadsafe(self.wake)
        except RuntimeError:
            # The loop is closed. Clear the flag, so that the next call raises too.
            self.scheduled = False
            # A node that has closed meanwhile has no loop and has ended its calls, so the caller
            # needs no error.
            if self.loop is not None:
                raise
        return 0

    cpdef int snapshot_ended(self, Work work) except -1:
        work.ended = True
        return self.schedule()

    cpdef int resume(self) except -1:
        return self.schedule()

    cpdef int wake(self) except -1:
        self.scheduled = False
        return self.run()

    # --------------------------------------------------------------------------------- the loop
    cpdef int run(self) except -1:
        """Run one step. Its phases are numbered as in docs/internals/architecture.md."""
        cdef Core core = self.core
        cdef uint64_t now = core.io.now_us(core.io.ctx)
        cdef bint more = False, gc_was_enabled
        if self.in_step:
            return 0
        self.in_step = True
        gc_was_enabled = PyGC_Disable()         # a finalizer that writes would deadlock this step
        self.steps += 1
        start_stopwatch(&self.stopwatch, core.io, now, core.prealloc.blocked_us)
        try:
            if likely(core.failed is None):
                self.detect_pause(now)
                # Another process may have taken over the directory, so check before writing.
                if unlikely(self.mark is not None):
                    self.mark.check()
                self.reap(now)                  # 1
                self.tick_if_due(now)           # 2
                self.take_requests(now)         # 3
                more = self.process_ready(now)  # 4
                # Check again before acknowledging, as the process may have been paused meanwhile.
                if unlikely(self.mark is not None):
                    self.mark.check()
                more |= self.apply()            # 5
                if unlikely(core.state.switched_at):
                    self.report_switch()
                track_size(core.checkpoint, live_bytes(core), core.state.applied, now)
                if unlikely(may_need_snapshot(core, now)):
                    self.snapshot_if_due(now)
                more |= self.release_reads()    # 6, with deliver_results
                if not core.single_node:
                    more |= self.requests.deadlines.end_step(now)
                if core.members.count > 1:
                    self.flush_links()
                more |= self.has_deferred_work(now)
            else:
                self.requests.drain(STOPPED)
        except Exception as error:
            self.stop(error)
        finally:
            self.in_step = False
            if gc_was_enabled:
                PyGC_Enable()
        self.last_us = core.io.now_us(core.io.ctx)
        stop_stopwatch(&self.stopwatch, core.io, self.last_us - now, core.prealloc.blocked_us)
        self.check_role()
        # Results are delivered outside the step, because their callbacks may start another one.
        self.deliver_results()
        if more or self.requests.inbox.count:
            self.schedule()
        if unlikely(len(self.snapshots.unstarted) != 0):
            self.snapshots.start_threads()
        return 0

    @cython.final
    cdef inline int detect_pause(self, uint64_t now_us) except -1:
        """After a pause of the process, refuse stale writes and read input before any timeout."""
        # A pause may use up a quarter of the idempotency retention, and the request another half.
        cdef uint64_t limit_us = self.requests.retention_ms * (1000 // 4)
        if unlikely(now_us - self.began_us > limit_us and self.began_us):
            self.requests.after_pause(now_us)
        self.began_us = now_us
        if self.skip_ticks:
            self.skip_ticks -= 1
        elif self.last_us and now_us - self.last_us > self.core.raft.opt.timeout_us // 2:
            self.skip_ticks = 0 if self.core.single_node else SKIP_TICKS
            # The pause does not count towards unavailability, since the peers may have been paused
            # too.
            if self.core.current_us:
                self.core.current_us += now_us - self.last_us
        return 0

    @cython.final
    cdef inline int tick_if_due(self, uint64_t now_us) except -1:
        if self.skip_ticks == 0 and (now_us >= self.tick_due_us or self.core.prealloc.full
                                     or self.core.raft.disk_space != SPACE_AMPLE):
            self.tick(now_us)
        return 0

    @cython.final
    cdef inline int take_requests(self, uint64_t now_us) except -1:
        self.requests.take_inbox(now_us)
        if self.core.kv.hint_size:
            self.core.state.prefetch_hinted()
        return self.serve_peers(now_us)

    @cython.final
    cdef inline bint process_ready(self, uint64_t now_us) except -1:
        """Process Raft's output in up to two passes. Return whether there is still more."""
        if not self.ready(now_us):
            return False
        # Entries that count as durable once written (MemFirst) produce more output at once, such as
        # a follower's acknowledgement. It should not wait for the next step.
        return self.ready(now_us)

    cdef int report_switch(self) except -1:
        """Report a switch entry, unless it was replayed or is that of a new cluster."""
        cdef ReplicatedState state = self.core.state
        if state.switched_at > max(self.core.checkpoint.replayed, <uint64_t>FIRST_SWITCH_INDEX):
            self.core.warnings.append(
                f"the cluster version was raised to {state.cluster_version}, so releases before "
                "0.6 can no longer open this data")
        state.switched_at = 0
        return 0

    cdef int snapshot_if_due(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef uint64_t written = core.log.bytes_written
        if core.checkpoint.due(core.state.applied, core.log.last, written, now_us):
            self.snapshots.begin_snapshot()
        elif is_due(core.prealloc.budget, written, now_us) and self.space.needs_space(now_us):
            core.checkpoint.needs_space = True
            self.snapshots.begin_snapshot()
            # If the snapshot did not begin, the next one may be for a backup, and must not count as
            # one that frees space.
            core.checkpoint.needs_space = False
        return 0

    @cython.final
    cdef inline bint release_reads(self) except -1:
        """Complete renewals and reads whose index is applied. Return whether to step again."""
        cdef bint more = False
        if unlikely(self.requests.renewals.waiting):
            more = self.requests.grant_renewals()
        if self.core.reads.count:
            more |= self.core.reads.admit(self.core.state.applied,
                                          self.core.state.leases.count != 0, self.core.results)
        return more

    @cython.final
    cdef inline bint has_deferred_work(self, uint64_t now_us) noexcept:
        """Return whether this step left a tick, expired leases or writes for the next one."""
        return (self.skip_ticks != 0 or self.core.state.overdue
                or (self.requests.backlog.count != 0 and self.requests.has_work(now_us)))

    @cython.final
    cdef inline int serve_peers(self, uint64_t now_us) except -1:
        """Continue snapshot transfers and membership changes, and announce new watches."""
        cdef Core core = self.core
        if unlikely(core.transfer.requesting):
            self.snapshots.serve_pieces(now_us)
        if unlikely(core.log.last == core.checkpoint.base.index) and core.log.segments.dead_count:
            self.request_entry(now_us)
        if unlikely(core.transfer.unusable.index):
            self.snapshots.retake(now_us)
        if unlikely(self.membership.in_progress):
            self.membership.advance_change(now_us)
        if unlikely(self.membership.has_non_members):
            self.membership.notify_removed(now_us)
        if unlikely(core.raft.watched != (core.watchers.count != 0)):
            core.raft.set_watched(core.watchers.count != 0)
        return 0

    cdef int request_entry(self, uint64_t now_us) except -1:
        """Get an entry that changes nothing into the log.

        Without one, old files would stay, since the log that an installed snapshot replaces is
        removed only once a new segment is synced.
        """
        if self.core.raft.role == LEADER:
            return self.snapshots.append_noop()
        # A follower with a full disk would drop the entry, and so ask for another one for ever.
        if self.core.prealloc.full:
            return 0
        # The leader appends this duplicate registration, which changes nothing.
        return self.requests.register(now_us)

    @cython.final
    cdef inline int deliver_results(self) except -1:
        """Deliver results, and notify state machines and watchers."""
        cdef Core core = self.core
        cdef size_t delivered
        cdef bint became_unavailable = (not core.single_node
                                        and core.update_availability(self.last_us))
        FAILPOINT(b"step.deliver")
        if unlikely(core.kv.torn):
            core.results.refuse_reads(STOPPED)
        if unlikely(core.table != NULL):
            core.publish(self.last_us)
        if unlikely(self.audit is not None):
            self.audit.record_results(self)
        delivered = core.results.deliver(self.last_us)
        if unlikely(core.state.machine_log is not self.machine_log
                    or core.state.machine_log.count != core.state.machine_log.released):
            self.machine_log = core.state.machine_log
            self.machine_log.released = self.machine_log.count
            if self.on_commands is not None:
                self.on_commands()
        if unlikely(core.watchers.waiting):
            delivered += core.watchers.notify() if core.failed is None else core.watchers.wake_all()
            if became_unavailable or self.is_cut_off():
                delivered += core.watchers.wake_all()
        if delivered and self.on_results is not None:
            self.on_results()
        if unlikely(core.memory.has_news):
            core.memory.report()
        return 0

    cdef bint is_cut_off(self) noexcept:
        return (unlikely(self.core.unavailable is not None) and self.seen_leader == 0
                and self.last_us > self.core.current_us + 2 * self.core.election_us())

    @cython.final
    cdef inline int reap(self, uint64_t now_us) except -1:
        """Process the jobs that the workers have finished."""
        if has_finished_job(self.core.flusher.ring):
            self.reap_flusher(now_us)
        if unlikely(load_acquire(&self.core.flusher.ring.failed)):
            self.core.log.check_flusher()
            self.core.prealloc.check(<int>self.core.flusher.ring.failed, "synced")
        if unlikely(has_finished_job(self.core.prealloc.allocator.ring)):
            self.core.prealloc.reap()
        if unlikely(has_finished_job(self.core.background.ring)):
            self.reap_background(now_us)
        if unlikely(self.core.checkpoint.writer is not None and self.core.checkpoint.writer.ended):
            self.end_snapshot(now_us)
        if unlikely(self.core.transfer.loader is not None):
            self.core.transfer.loader.only_verify |= self.core.memory.critical
            if self.core.transfer.loader.ended:
                self.snapshots.install(now_us)
        return self.count_durable(now_us) if self.core.raft.durable < self.core.log.written else 0

    cdef int reap_flusher(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Job *job = core.flusher.take()
        cdef int slot
        while job != NULL:
            if unlikely(job.error):
                core.log.check_flusher()
            if job.kind & JOB_META:
                if unlikely(job.error and load_acquire(&core.log.sync_state.stuck)):
                    core.prealloc.on_shortage(job.error, SAVE_HARD_STATE, True)
                    core.raft.save_again()
                    core.flusher.free_slot()
                    job = core.flusher.take()
                    continue
                core.prealloc.check(job.error, SAVE_HARD_STATE)
                if job.owned == NULL:           # slot 0; the job for slot 1 owns the page
                    core.raft.persisted(job.version, 0, 0, now_us)
                elif not core.meta.is_skip_saved and (
                        0 < core.meta.skipped_to < (<MetaSlot *>job.owned).sequence):
                    core.meta.is_skip_saved = True
                    for slot in range(core.members.count):
                        core.send_skip(slot)
            else:
                core.log.finished(job, now_us)
            core.flusher.free_slot()
            job = core.flusher.take()
        return 0

    cdef int reap_background(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Job *job = core.background.take()
        while job != NULL:
            if job.kind & JOB_ZEROS:
                core.prealloc.on_zeroed(job)
            elif job.kind & JOB_READ and job.tag == TRANSFER:
                self.snapshots.send_piece(job)
            elif job.kind & JOB_READ:
                self.on_read_back(job)
            elif job.kind & JOB_WRITE:
                if core.transfer.on_written(job, now_us):
                    self.snapshots.fetch_pieces(now_us)
                elif core.transfer.complete():
                    self.snapshots.begin_load()
            core.background.free_slot()
            job = core.background.take()
        return 0

    cdef int end_snapshot(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        if core.checkpoint.writer.violation is not None:
            raise core.checkpoint.writer.violation
        core.checkpoint.end(now_us)
        # The values that only the snapshot's pin kept are free now, so a trim is worthwhile at
        # once.
        core.memory.trim_due_us = 0
        self.space.after_snapshot(now_us)
        return self.snapshots.skip_to_snapshot(0)

    @cython.final
    cdef inline int count_durable(self, uint64_t now_us) except -1:
        cdef uint64_t index = self.core.log.durable(now_us)
        if index <= self.core.raft.durable:
            return 0
        if index == self.core.log.last:
            return self.core.raft.persisted(0, self.core.log.last_term, index, now_us)
        return self.core.raft.persisted(0, self.core.raft.terms.at(index), index, now_us)

    cdef int tick(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef uint64_t saved = core.raft.saved
        if saved != self.saved or saved == core.raft.version:
            self.saved = saved
            self.saved_us = now_us
        if not core.single_node:
            core.raft.stalled = self.is_stalled(now_us, min(
                core.log.unsynced_us or now_us, core.prealloc.stalled_us or now_us, self.saved_us))
        elif core.raft.role == LEADER:
            self.tick_due_us = now_us + TICK_US
        if unlikely(core.prealloc.full or core.raft.disk_space != SPACE_AMPLE):
            self.space.check_disk_space(self.requests.renewals.waiting != 0, now_us)
        core.raft.tick(now_us)
        if unlikely(core.raft.full_slots) and core.raft.role == LEADER:
            self.space.help_full_followers(now_us)
        self.requests.advance_clock(now_us)
        return self.requests.expire(now_us)

    @cython.final
    cdef bint is_stalled(self, uint64_t now_us, uint64_t since_us) noexcept:
        """Return whether a disk that has been busy since then rules this node out as the leader.

        A leader stays unless the others commit without it, and in less than half its time. With
        equal disks, an entry waits for one sync on some nodes and for two on others.
        """
        cdef Raft raft = self.core.raft
        cdef uint64_t timeout_us = raft.opt.timeout_us
        if likely(raft.role != LEADER or now_us < since_us + raft.opt.heartbeat_us):
            self.awaited_index = 0
            # In MemFirst, a slow follower goes on acknowledging for this long.
            self.lag_us = 0 if self.core.log.strategy == DISK_FIRST else (
                self.core.log.max_unflushed_us)
            return now_us > since_us + timeout_us
        # This leader's disk may be the reason why a follower cannot catch up. The others would then
        # never commit without it, so the wait has a limit.
        if now_us > since_us + MAX_STALL * timeout_us:
            return True
        cdef uint64_t stored = raft.stored_by_others()
        if stored >= self.awaited_index:
            self.awaited_index = raft.last
            self.awaited_us = now_us
        self.lag_us = min(max(self.lag_us, now_us - self.awaited_us), MAX_LAG * timeout_us)
        return (now_us > since_us + timeout_us + 2 * self.lag_us
                and now_us < self.awaited_us + timeout_us and stored != 0)

    cdef int stop(self, object error) except -1:
        """Stop the node after a fatal error. The process keeps running."""
        cdef Core core = self.core
        cdef object cause = error
        if core.failed is not None:
            return 0
        # Mark the node as failed first, because the code below may release the GIL.
        core.failed = STOPPING
        hold_readers(core.table)
        if isinstance(error, (InvariantError, LockedError)) and (
                load_acquire(&core.log.sync_state.failed) == 0):
            store_release(&core.log.sync_state.failed, ENOTRECOVERABLE)     # drop queued writes
        if isinstance(error, MemoryError) and not isinstance(error, Error):
            error = out_of_memory()
            error.__cause__ = cause
        if not isinstance(error, Error):
            try:
                error = InvariantError(f"the node stopped on an unexpected error: {cause!r}; "
                                       "acknowledged writes are safe in the log; please report "
                                       "this bug")
                error.__cause__ = cause
            except MemoryError:
                # Memory may be too short even for the message, so use the error made in advance.
                error = STOPPING
        core.failed = error
        if type(error) is StorageError:
            self.record_disk_failure()
        self.requests.drain(STOPPED)
        if self.on_fatal is not None:
            self.on_fatal(error)
        return 0

    cpdef int stop_outdated(self, uint64_t witness) except -1:
        cdef Core core = self.core
        if core.failed is not None:
            return 0
        self.stop(core.meta.outdated_error(witness))
        # The flusher may be saving the hard state, so stop it before writing `meta` from here.
        core.flusher.stop()
        try:
            core.meta.mark_outdated(witness)
        except StorageError as error:
            core.failed.__cause__ = error
        return 0

    cdef int record_disk_failure(self) except -1:
        """Record a disk error, so that the next start knows that it may have lost data.

        Any failed call may have dropped acknowledged writes from the page cache, unless the disk
        was merely full.
        """
        cdef Core core = self.core
        if is_shortage(core.prealloc.error):
            return 0
        fail(&core.log.sync_state, core.io, core.prealloc.error or EIO)
        # An empty job makes the flusher record the failure. If its queue is full, one of the queued
        # jobs does that.
        if core.flusher.has_slots(1):
            core.flusher.slot()
            core.flusher.submit()
        return 0

    @cython.final
    cdef inline int check_role(self) except -1:
        cdef Raft raft = self.core.raft
        cdef uint64_t leader = raft.known_leader()
        if (raft.saved_term == self.seen_term and leader == self.seen_leader
                and raft.role == self.seen_role):
            return 0
        if leader != self.seen_leader:
            self.requests.register_due_us = 0
            self.requests.retry_at_us = 0
        self.seen_term = raft.saved_term
        self.seen_leader = leader
        self.seen_role = raft.role
        if self.on_role is not None:
            self.on_role()
        return 0

    # ------------------------------------------------------------------------------------ Ready
    @cython.final
    cdef bint ready(self, uint64_t now_us) except -1:
        """Process one Ready: save, send and write. Return whether there is more to process."""
        cdef Core core = self.core
        cdef Raft raft = core.raft
        cdef size_t i
        cdef int slot
        cdef bint stuck = (unlikely(load_acquire(&core.log.sync_state.stuck) != 0)
                           and core.log.is_stuck(core.flusher, now_us))
        if raft.begin:
            self.begin_term()
        if unlikely(core.meta.state.known == 0) and not raft.save and self.durable_commit():
            # Record the first committed index in `meta`, so that a start can detect a lost log.
            raft.save_again()
        # If the save has to wait, so do the messages that depend on it.
        if (raft.save or log_is_unrecorded(self) or unlikely(core.meta.is_unsaved)) and (
                core.flusher.has_slots(2) and not stuck):
            self.save()
        for i in range(raft.grant_count):
            self.requests.deliver_grant(&raft.grants[i])
        if raft.round_due or not core.single_node:
            raft.start_round(now_us)
        if raft.out_count:
            queue_messages(self)
        raft.clear_ready()
        if raft.role == LEADER and not core.single_node:
            for slot in range(raft.config.count):
                self.send_appends(slot)
            self.flush_links()
        # Save a term before writing any of its records.
        if raft.version == raft.saved:
            invariant(core.log.last == raft.last and core.log.last_term == raft.terms.last_term(),
                      "the log and Raft agree on the last entry")
            invariant(core.log.last_term <= raft.saved_term,
                      "a term is saved before its records are written")
            if likely(not stuck):
                core.log.write(core.flusher, raft.commit, now_us)
            core.log.segments.plan()
        if unlikely(core.log.first() <= core.checkpoint.keep):
            self.snapshots.compact(now_us)
        if unlikely(core.log.segments.dead_count):
            core.log.segments.remove_dead(core.log.marked_epoch)
        self.count_durable(now_us)
        return (raft.out_count or raft.grant_count or raft.begin or raft.round_due
                or (raft.save and core.flusher.has_slots(2) and not stuck))

    cdef int begin_term(self) except -1:
        """Append the term's no-op, preceded by the initial configuration during bootstrap.

        Below the live cluster version, a switch entry follows at once, so that all later entries
        are applied at that version. If the log already has one, it changes nothing. It must not
        begin the term: it can be acknowledged before it is synced, and has no revision jump.
        """
        cdef Core core = self.core
        cdef bytes payload
        cdef uint64_t index, n = 1
        if core.raft.config_index == 0:
            core.members.min_timeout_ms = self.membership.min_timeout_ms
            payload = encode_members(&core.members)
            index = core.log.append(core.raft.term, ENTRY_CONFIG, payload, len(payload))
            self.membership.adopt(ConfigEntry(index, payload))
            n += 1
        payload = encode_jump(self.jump) if core.raft.elected_by_all else b""
        core.log.append(core.raft.term, ENTRY_NOOP, payload, len(payload))
        if core.has_old_version():
            payload = encode_switch(LIVE_VERSION)
            core.log.append(core.raft.term, ENTRY_SWITCH5, payload, len(payload))
            n += 1
        return core.raft.term_begun(n)

    cdef int save(self) except -1:
        """Write both copies of the hard state. Messages may rely on it once slot 0 is synced."""
        cdef Core core = self.core
        cdef char *page
        cdef Job *job
        cdef int slot
        core.meta.state.recovering = core.raft.recovering
        core.meta.state.known = max(self.durable_commit(), core.meta.state.known)
        page = core.meta.page(core.raft.term, core.raft.vote)
        for slot in range(2):
            job = core.flusher.slot()
            job.kind = JOB_META
            job.fd = core.meta.fd
            job.iov[0].iov_base = page
            job.iov[0].iov_len = PAGE
            job.parts = 1
            job.offset = slot * PAGE
            job.version = core.raft.version
            job.owned = page if slot else NULL
            core.flusher.submit()
        core.raft.save = False
        return 0

    cdef uint64_t durable_commit(self) noexcept:
        return min(self.core.raft.commit, self.core.log.synced)

    # ------------------------------------------------------------------------------- replication
    cdef int send_appends(self, int slot) except -1:
        """Queue as many appends for one peer as its window allows, without copying records."""
        cdef Core core = self.core
        cdef Outbox box = <Outbox>core.boxes[slot]
        cdef const char *piece[PIECES]
        cdef size_t size[PIECES]
        cdef Message m
        cdef uint64_t n, count
        cdef size_t total, got
        cdef uint32_t crc
        cdef int pieces, i
        while core.raft.next_append(slot, &m):
            n = 0
            total = 0
            pieces = 0
            while (n < m.count and pieces < PIECES and total < FRAME_ENTRIES
                   and box.has_room(PIECES)):
                got = core.log.span(m.index + 1 + n, m.index + m.count, FRAME_ENTRIES - total,
                                    &piece[pieces], &count)
                if got == 0 or (total and total + got > FRAME_ENTRIES):
                    break
                size[pieces] = got
                pieces += 1
                total += got
                n += count
            if m.count and n == 0:
                if not box.has_room(PIECES) or not core.background.has_slots(1):
                    return 0
                self.read_back(slot, &m)
                continue                        # a due heartbeat is still sent, without entries
            m.count = n
            try:
                crc = core.log.crc_at(m.index)  # reads the file if the entry is old
            except StorageError:
                return self.on_unreadable(slot, m.index, m.index, "cannot be read")
            box.append(&m, crc)
            for i in range(pieces):
                box.borrow(piece[i], size[i])
            box.end()
            core.raft.sent(slot, n, total)
            if unlikely(core.raft.peers[slot].state == SNAPSHOT):
                self.snapshots.offer_snapshot(slot)
            if n == 0:
                return 0
        return 0

    cdef int read_back(self, int slot, const Message *m) except -1:
        """Read old entries from disk on a worker thread, so that the step does not block."""
        cdef Core core = self.core
        cdef ReadBack *f
        cdef Job *job
        cdef int64_t offset
        cdef uint64_t count
        cdef size_t size
        cdef int fd
        core.raft.peers[slot].reading_back = True
        size = core.log.locate(m.index + 1, m.index + m.count, FRAME_ENTRIES, &fd, &offset, &count)
        if size == 0:
            raise InvariantError(f"entry {m.index + 1} is not in the log")
        f = <ReadBack *>malloc(sizeof(ReadBack) + size)
        if f == NULL:
            raise MemoryError
        f.slot = slot
        f.number = core.contacts[slot].number
        f.term = core.raft.term
        f.prev = m.index
        f.count = count
        job = core.background.slot()
        job.kind = JOB_READ
        job.fd = fd
        job.offset = offset
        job.iov[0].iov_base = f.bytes
        job.iov[0].iov_len = size
        job.owned = f
        core.background.submit()
        return 0

    cdef int on_unreadable(self, int slot, uint64_t first, uint64_t last, str why) except -1:
        """Report unreadable entries, and send a snapshot to any follower that needs them."""
        cdef Core core = self.core
        if len(core.warnings) < MAX_WARNINGS:
            core.warnings.append(
                f"{fsdecode(core.prealloc.directory)}: entries {first} to {last} {why}; followers "
                "that need them will get a snapshot; check this disk")
        # The flag stays set, so that the read is not tried again before the peer has a snapshot.
        core.raft.peers[slot].reading_back = True
        return self.snapshots.skip_to_snapshot(last)

    cdef int on_read_back(self, const Job *job) except -1:
        cdef Core core = self.core
        cdef ReadBack *f = <ReadBack *>job.owned
        cdef Outbox box = <Outbox>core.boxes[f.slot]
        cdef Message m
        cdef uint32_t crc
        if (core.raft.role != LEADER or core.raft.term != f.term
                or core.contacts[f.slot].number != f.number):
            return 0
        core.raft.peers[f.slot].reading_back = False
        # The peer needs other entries by now, and those that were read may have been compacted.
        if core.raft.peers[f.slot].next != f.prev + 1:
            return 0
        try:
            crc = core.log.crc_at(f.prev)
        except StorageError:
            return self.on_unreadable(f.slot, f.prev, f.prev, "cannot be read")
        if job.error or not records_check(f.bytes, job.iov[0].iov_len, f.prev + 1,
                                          core.raft.terms.at(f.prev), crc):
            return self.on_unreadable(f.slot, f.prev + 1, f.prev + f.count,
                                      "cannot be read" if job.error else "are damaged")
        if not core.raft.next_append(f.slot, &m):
            return 0
        if m.count < f.count:
            return 0
        m.count = f.count
        box.append(&m, crc)
        box.put(f.bytes, job.iov[0].iov_len)
        box.end()
        core.raft.sent(f.slot, f.count, job.iov[0].iov_len)
        return 0

    cdef int flush_links(self) except -1:
        cdef Core core = self.core
        cdef Outbox box
        cdef int slot
        for slot in range(core.members.count):
            box = <Outbox>core.boxes[slot]
            if box.total:
                if core.contacts[slot].up:
                    FAILPOINT(b"step.send")
                    (<Link>core.links[slot]).send(box.parts, box.gather())
                box.clear()
            box = <Outbox>core.bulk_boxes[slot]
            if unlikely(box.total):
                if core.bulks[slot] is not None:
                    (<Link>core.bulks[slot]).send(box.parts, box.gather())
                box.clear()
        return 0

    # ------------------------------------------------------------------------------------ apply
    @cython.final
    cdef bint apply(self) except -1:
        """Apply a bounded batch of committed entries. Return whether more remain."""
        cdef Core core = self.core
        cdef ReplicatedState state = core.state
        cdef uint64_t end = core.raft.commit
        cdef uint64_t began, now, until = 0
        cdef uint64_t next, last, count
        cdef const char *records
        cdef int n = 0
        if unlikely(state.machine_log.backlog_bytes > MAX_BACKLOG_BYTES):
            return False                        # the state machine runner will call resume()
        if unlikely(core.memory.critical) and core.raft.role != LEADER and (
                core.checkpoint.writer is not None):
            # Wait for the snapshot to end, since its pin would keep every replaced value in memory.
            return False
        invariant(end <= core.raft.commit, "only committed entries are applied")
        if state.applied == end:
            return False
        if core.raft.role != LEADER:
            self.flush_links()                  # send acknowledgements before applying
        hold_readers(core.table)
        if state.applied + 1 == end:
            records = core.log.record(end)
            if is_small_command(<const Record *>records):
                state.apply(records, core.results)
                count_instant(&self.applies)
                return False
        began = now = core.io.now_us(core.io.ctx)
        while state.applied < end and n < APPLY_ENTRIES:
            next = state.applied + 1
            last = min(end, state.applied + APPLY_ENTRIES - n)
            if next == last or core.log.span(next, last, APPLY_RUN, &records, &count) == 0:
                records = core.log.record(next)
                count = count_read_ahead(core.log.segments, records, last, APPLY_RUN)
            n += state.apply_all(records, count, APPLY_ENTRIES - n, core.results)
            now = core.io.now_us(core.io.ctx)
            if until == 0:
                until = now + APPLY_US
            elif now > until:
                break
        count_time(&self.applies, now - began)
        return state.applied < end


cdef int queue_messages(Driver driver) except -1:
    """Encode Raft's messages. Requests go only to members, and responses to any connected peer."""
    cdef Core core = driver.core
    cdef const Message *m
    cdef size_t i
    cdef int slot
    for i in range(core.raft.out_count):
        m = &core.raft.out[i]
        slot = core.slot_by_id(m.peer)
        if slot < 0 or not core.contacts[slot].up:
            continue
        if (m.kind != MSG_VOTE and m.kind != MSG_TIMEOUT_NOW) or driver.membership.counts(slot):
            (<Outbox>core.boxes[slot]).message(m)
    return 0


cdef inline bint log_is_unrecorded(Driver driver) noexcept:
    """Return whether the log has passed the newest snapshot, but its loss would go unnoticed."""
    cdef uint64_t snapshot = driver.core.checkpoint.base.index
    return unlikely(driver.core.meta.state.known <= snapshot) and driver.durable_commit() > snapshot


cdef inline bint may_need_snapshot(Core core, uint64_t now_us) noexcept:
    return (may_be_due(core.checkpoint, core.state.applied, core.log.bytes_written)
            or is_due(core.prealloc.budget, core.log.bytes_written, now_us))


cdef inline bint is_small_command(const Record *r) noexcept:
    """Return whether this is a small single-key change, which is too cheap to be worth timing."""
    return r.kind == ENTRY_COMMAND and sizeof(Record) < r.length <= PAGE and (
        (<const uint8_t *>(r + 1))[0] < BATCH)
