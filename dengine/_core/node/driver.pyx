"""The Ready loop of one node: see turn.pxd. What a frame changes is in inbound.pyx."""
cimport cython
from libc.errno cimport EIO
from libc.stdint cimport UINT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport malloc
from libc.string cimport strerror

from os import fsdecode

from dengine._core.base.interfaces cimport (JOB_META, JOB_READ, JOB_WRITE, JOB_ZEROS, PAGE,
                                         NO_SPACE, SPACE_AMPLE, SPACE_NONE, SPACE_RESERVE, STOPPED,
                                         DiskSpace, Link, likely, unlikely)
from dengine._core.base.fault cimport FAILPOINT
from dengine._core.base.histogram cimport count as count_time, count_instant
from dengine._core.base.stopwatch cimport start_stopwatch, stop_stopwatch
from dengine._core.disk.budget cimport is_due
from dengine._core.disk.jobs cimport fail, load_acquire
from dengine._core.disk.record cimport (ENTRY_COMMAND, ENTRY_CONFIG, ENTRY_NOOP, Record,
                                        records_check)
from dengine._core.disk.preallocation cimport FULL_RETRY_US, is_shortage
from dengine._core.disk.worker cimport has_finished_job
from dengine._core.node.queue cimport push
from dengine._core.raft.members cimport encode_members
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.raft cimport Raft
from dengine._core.raft.wire cimport FRAME_ENTRIES, Outbox
from dengine._core.snapshot.transfer cimport TRANSFER
from dengine._core.store.command cimport BATCH, encode_jump
from dengine._core.store.machine cimport JUMP, Machine
from dengine._core.store.machine_log cimport MAX_BACKLOG_BYTES

from dengine.errors import Error, InvariantError, StorageError, out_of_memory

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()
    unsigned long PyThread_get_thread_ident()

cdef enum:
    PIECES = 8                  # borrowed pieces in one append frame
    APPLY_RUN = 64 << 10        # bytes of records between two looks at the clock
    NOTES = 100                 # that nobody read yet
    # turns: what one schedules may run before the loop reads its sockets
    SKIP_TICKS = 2
    CUT_OFF_US = 3000000        # without a leader: longer than an ordinary leader election
    TICK_US = 1000              # a node alone owes nobody a heartbeat: it ticks so often at most


cdef object STOPPING = InvariantError("the node stops on an error: ask again, or look at its log")


cdef class Turn:
    def __cinit__(self):
        self.core = Core()
        self.requests = Requests(self.core)
        self.membership = Membership(self.core)
        self.snapshots = Snapshots(self.core, self.membership)

    cdef int submit(self, Waiter waiter) except -1:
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
        except RuntimeError:                    # the loop was closed: the next call hears so too
            self.scheduled = False
            raise
        return 0

    cpdef int snapshot_ended(self, Work work) except -1:
        work.ended = True
        return self.schedule()

    cpdef int go_on(self) except -1:
        return self.schedule()

    cpdef int wake(self) except -1:
        self.scheduled = False
        return self.run()

    # --------------------------------------------------------------------------------- the loop
    cpdef int run(self) except -1:
        cdef Core core = self.core
        cdef Requests requests = self.requests
        cdef uint64_t now = core.io.now_us(core.io.ctx)
        cdef bint more = False, collects
        if self.in_turn:
            return 0
        self.in_turn = True
        collects = PyGC_Disable()               # a finalizer might write, and wait for this turn
        self.turns += 1
        start_stopwatch(&self.stopwatch, core.io, now, core.prealloc.blocked_us)
        try:
            if likely(core.failed is None):
                # a quarter of the retention: half is a request's own time
                if unlikely(now - self.began_us > 250 * requests.retention_ms and self.began_us):
                    requests.wake_up(now)
                self.began_us = now
                self.notice_pause(now)
                self.reap(now)
                if self.skip_ticks == 0 and (now >= self.tick_due_us or core.prealloc.full
                                             or core.raft.room != SPACE_AMPLE):
                    self.tick(now)
                requests.take_inbox(now)
                if core.kv.hint_size:
                    core.machine.prefetch_hinted()
                if unlikely(core.transfer.requesting):
                    self.snapshots.serve_pieces(now)
                if unlikely(core.transfer.unusable.index):
                    self.snapshots.renew(now)
                if unlikely(self.membership.under_way):
                    self.membership.steer(now)
                if unlikely(self.membership.visited):
                    self.membership.dismiss(now)
                more = self.ready(now) and self.ready(now)
                more |= self.apply()
                if unlikely(core.machine.level != self.seen_level):
                    self.seen_level = core.machine.level
                    self.membership.leave_behind()
                if unlikely(core.checkpoint.due(core.machine.applied, core.log.last,
                                                core.log.bytes_written, now)
                            or (is_due(core.prealloc.budget, core.log.bytes_written, now)
                                and self.snapshots.needs_room(now))):
                    self.snapshots.begin_snapshot()
                if unlikely(self.requests.renewals.waiting):
                    self.requests.tell_renewed()
                if core.reads.count:
                    more |= core.reads.admit(core.machine.applied, core.machine.leases.count != 0,
                                             core.results)
                if core.members.count > 1:
                    self.flush_links()
                more |= self.skip_ticks | core.machine.overdue
                more |= requests.backlog.count != 0 and requests.has_work(now)
            else:
                requests.drain(STOPPED)
        except Exception as error:
            self.stop(error)
        finally:
            self.in_turn = False
            if collects:
                PyGC_Enable()
        self.last_us = core.io.now_us(core.io.ctx)
        stop_stopwatch(&self.stopwatch, core.io, self.last_us - now, core.prealloc.blocked_us)
        self.notice_role()
        self.tell()
        if more or requests.inbox.count:
            self.schedule()
        if unlikely(len(self.snapshots.begun) != 0):
            self.snapshots.start_works()
        return 0

    @cython.final
    cdef void notice_pause(self, uint64_t now_us) noexcept:
        if self.skip_ticks:
            self.skip_ticks -= 1
        elif self.last_us and now_us - self.last_us > self.core.raft.opt.timeout_us // 2:
            self.skip_ticks = 0 if self.core.alone else SKIP_TICKS

    @cython.final
    cdef int tell(self) except -1:
        """All who wait for a result or for a change."""
        cdef Core core = self.core
        cdef size_t told
        FAILPOINT(b"turn.tell")
        if unlikely(core.kv.torn):
            core.results.refuse_reads(STOPPED)
        told = core.results.deliver(self.last_us)
        if unlikely(core.machine.machine_log is not self.orders
                    or core.machine.machine_log.count != core.machine.machine_log.released):
            self.orders = core.machine.machine_log
            self.orders.released = self.orders.count
            if self.on_orders is not None:
                self.on_orders()
        if unlikely(core.watchers.waiting):
            told += core.watchers.notify() if core.failed is None else core.watchers.wake_all()
            if self.is_cut_off():
                told += core.watchers.wake_all()
        if told and self.on_results is not None:
            self.on_results()
        return 0

    cpdef bint is_cut_off(self) noexcept:
        if likely(self.seen_leader != 0) or self.core.alone or self.loop is None:
            return False
        self.leaderless_us = self.leaderless_us or self.last_us         # it never had a leader
        return self.last_us - self.leaderless_us > max(
            <uint64_t>CUT_OFF_US, 3 * <uint64_t>self.core.raft.opt.timeout_us)

    @cython.final
    cdef int reap(self, uint64_t now_us) except -1:
        """Takes back what the workers finished."""
        if has_finished_job(self.core.flusher.ring):
            self.take_flushed(now_us)
        if unlikely(load_acquire(&self.core.flusher.ring.failed)):
            self.core.prealloc.check(<int>self.core.flusher.ring.failed, "synced")
        if unlikely(has_finished_job(self.core.prealloc.allocator.ring)):
            self.core.prealloc.reap()
        if unlikely(has_finished_job(self.core.background.ring)):
            self.take_prepared(now_us)
        if unlikely(self.core.checkpoint.writer is not None and self.core.checkpoint.writer.ended):
            self.end_snapshot(now_us)
        if unlikely(self.core.transfer.loader is not None and self.core.transfer.loader.ended):
            self.snapshots.install(now_us)
        return self.count_durable(now_us) if self.core.raft.durable < self.core.log.written else 0

    cdef int take_flushed(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Job *job = core.flusher.take()
        while job != NULL:
            if job.kind & JOB_META:
                if unlikely(job.error and load_acquire(&core.log.sync_state.stuck)):
                    core.prealloc.on_shortage(job.error, "kept beside its hard state", True)
                    core.raft.save_again()
                    core.flusher.free_slot()
                    job = core.flusher.take()
                    continue
                core.prealloc.check(job.error, "kept beside its hard state")
                if job.owned == NULL:           # slot 0
                    core.raft.persisted(job.version, 0, 0, now_us)
            else:
                core.log.finished(job, now_us)
            core.flusher.free_slot()
            job = core.flusher.take()
        return 0

    cdef int take_prepared(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Job *job = core.background.take()
        while job != NULL:
            if job.kind & JOB_ZEROS:
                core.prealloc.on_zeroed(job)
            elif job.kind & JOB_READ and job.tag == TRANSFER:
                self.snapshots.send_piece(job)
            elif job.kind & JOB_READ:
                self.was_read_back(job)
            elif job.kind & JOB_WRITE:
                if core.transfer.on_written(job, now_us):
                    self.snapshots.fetch_piece()
                elif core.transfer.complete():
                    self.snapshots.begin_load()
            core.background.free_slot()
            job = core.background.take()
        return 0

    cdef int end_snapshot(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        core.checkpoint.end(now_us)
        core.prealloc.budget.refresh()
        if core.prealloc.full or not core.prealloc.budget.fits_two_snapshots(self.snapshots.next_snapshot(),
                                                              self.snapshots.segment_size()):
            core.checkpoint.keep_newest_only()
            core.checkpoint.retry_us = min(core.checkpoint.retry_us, now_us + FULL_RETRY_US // 4)
        self.snapshots.needs_room(now_us)       # what the next one needs is kept from now on
        return self.snapshots.pass_over(0)

    @cython.final
    cdef int count_durable(self, uint64_t now_us) except -1:
        cdef uint64_t index = self.core.log.durable(now_us)
        if index > self.core.raft.durable:
            self.core.raft.persisted(0, self.core.raft.terms.at(index), index, now_us)
        return 0

    cdef int tick(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef uint64_t saved = core.raft.saved
        if saved != self.saved or saved == core.raft.version:
            self.saved = saved
            self.saved_us = now_us
        if not core.alone:
            core.raft.stalled = now_us > core.raft.opt.timeout_us + min(
                core.log.unsynced_us or now_us, core.prealloc.stalled_us or now_us, self.saved_us)
        elif core.raft.role == LEADER:
            self.tick_due_us = now_us + TICK_US
        if unlikely(core.prealloc.full or core.raft.room != SPACE_AMPLE):
            self.look_at_room(now_us)
        core.raft.tick(now_us)
        if unlikely(core.raft.full_slots) and core.raft.role == LEADER:
            self.snapshots.relieve(now_us)
        self.requests.tell_time(now_us)
        return self.requests.expire(now_us)

    cdef int look_at_room(self, uint64_t now_us) except -1:
        """The disk is full, or was: consensus acts on it."""
        cdef Core core = self.core
        cdef DiskSpace room = core.log.update_disk_space()
        if room != SPACE_AMPLE and core.raft.room == SPACE_AMPLE:
            core.prealloc.full_count += 1
            self.full_us = now_us
            core.checkpoint.keep_newest_only()
            core.prealloc.budget.due_us = 0       # a snapshot may make room
        if room == SPACE_NONE and core.alone:
            self.retract()
        # A snapshot may make room within a moment: that is none of the operator's business.
        if self.full_told != core.prealloc.full and len(core.notes) < NOTES and (
                not core.prealloc.full or now_us > self.full_us + FULL_RETRY_US):
            self.full_told = core.prealloc.full
            core.notes.append(
                f"{fsdecode(core.prealloc.directory)}: no room "
                f"({strerror(core.prealloc.full_errno).decode()}): the log goes on in its reserve, writes "
                "are refused where a majority has none; make room, no restart is needed"
                if core.prealloc.full else
                f"{fsdecode(core.prealloc.directory)}: there is room again")
        if core.alone and room > SPACE_RESERVE:  # it leads without room too: nobody else can
            room = SPACE_RESERVE
        return core.raft.room_changed(room)

    cdef int retract(self) except -1:
        """Refuses the writes that a single node has appended and its full disk did not take. No
        other node has seen them, so their entries can be withdrawn."""
        cdef Core core = self.core
        if (core.raft.role != LEADER or core.writes.id or self.requests.renewals.waiting
                or core.machine.applied != core.log.written or not core.flusher.is_drained()
                or not core.log.retract()):
            return 0
        core.raft.retract(core.log.last)
        self.requests.levels.proposed_term = 0
        return core.writes.expire(UINT64_MAX, NO_SPACE, core.results)

    cdef int stop(self, object error) except -1:
        """A fatal error stops the node, not the process."""
        cdef Core core = self.core
        cdef object cause = error
        if core.failed is not None:
            return 0
        core.failed = STOPPING                  # first: what follows may let other threads read
        if isinstance(error, MemoryError) and not isinstance(error, Error):
            error = out_of_memory()
            error.__cause__ = cause
        if not isinstance(error, Error):
            try:
                error = InvariantError("the node stopped on an error that nobody expected: "
                                       f"{cause!r}; what was acknowledged is in the log; please "
                                       "report it")
                error.__cause__ = cause
            except MemoryError:                 # it may be why
                error = STOPPING
        core.failed = error
        if type(error) is StorageError:
            self.distrust()
        self.requests.drain(STOPPED)
        if self.on_fatal is not None:
            self.on_fatal(error)
        return 0

    cdef int distrust(self) except -1:
        """Whatever call a disk fails, it may have lost what was acknowledged from the page cache:
        the next start has to know. A disk without room loses nothing."""
        cdef Core core = self.core
        if is_shortage(core.prealloc.error):
            return 0
        fail(&core.log.sync_state, core.io, core.prealloc.error or EIO)
        if core.flusher.has_slots(1):           # else a job that waits there saves it
            core.flusher.slot()
            core.flusher.submit()
        return 0

    @cython.final
    cdef int notice_role(self) except -1:
        cdef Raft raft = self.core.raft
        cdef uint64_t leader = raft.known_leader()
        if (raft.saved_term == self.seen_term and leader == self.seen_leader
                and raft.role == self.seen_role):
            return 0
        if leader != self.seen_leader:
            self.leaderless_us = self.last_us
            self.requests.register_due_us = 0
            self.requests.ask_again_us = 0
        self.seen_term = raft.saved_term
        self.seen_leader = leader
        self.seen_role = raft.role
        if self.on_role is not None:
            self.on_role()
        return 0

    # ------------------------------------------------------------------------------------ Ready
    @cython.final
    cdef bint ready(self, uint64_t now_us) except -1:
        """Takes Ready once: saves, sends, writes. True: there is more to take."""
        cdef Core core = self.core
        cdef Raft raft = core.raft
        cdef Message *m
        cdef size_t i
        cdef int slot
        cdef bint stuck = (unlikely(load_acquire(&core.log.sync_state.stuck) != 0)
                           and core.log.is_stuck(core.flusher, now_us))
        if raft.begin:
            self.begin_term()
        if unlikely(core.meta.state.known == 0) and not raft.save and self.known():
            raft.save_again()                           # once: a lost log is then missed
        # else it waits; so does what relies on it
        if raft.save and core.flusher.has_slots(2) and not stuck:
            self.save()
        for i in range(raft.grant_count):
            self.requests.give_grant(&raft.grants[i])
        if raft.round_due or not core.alone:
            raft.start_round(now_us)
        for i in range(raft.out_count):
            m = &raft.out[i]
            slot = core.slot_by_id(m.peer)
            if slot >= 0 and core.contacts[slot].up:
                (<Outbox>core.boxes[slot]).message(m)
        raft.taken()
        if raft.role == LEADER and not core.alone:
            for slot in range(raft.config.count):
                self.serve(slot)
            self.flush_links()
        # no record of a term before the term itself is saved
        if raft.version == raft.saved:
            assert core.log.last == raft.last and core.log.last_term == raft.terms.last_term(), (
                "log and consensus end with the same entry")
            assert core.log.last_term <= raft.saved_term, (
                "no record of a term is written before the term is saved")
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
        """The no-op of a term; before the first, the configuration of the cluster."""
        cdef Core core = self.core
        cdef bytes payload
        cdef uint64_t index, n = 1
        if core.raft.config_index == 0:
            core.members.promise_ms = self.membership.promise_ms
            payload = encode_members(&core.members)
            index = core.log.append(core.raft.term, ENTRY_CONFIG, payload, len(payload))
            self.membership.adopt((index, payload))
            n = 2 + self.requests.levels.form()
        payload = encode_jump(JUMP) if core.raft.by_all else b""
        core.log.append(core.raft.term, ENTRY_NOOP, payload, len(payload))
        return core.raft.begun(n)

    cdef int save(self) except -1:
        """Slot 0, then slot 1: messages may rely on the save once slot 0 is synced."""
        cdef Core core = self.core
        cdef char *page
        cdef Job *job
        cdef int slot
        core.meta.state.recovering = core.raft.doubt
        core.meta.state.known = max(self.known(), core.meta.state.known)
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

    cdef uint64_t known(self) noexcept:
        return min(self.core.raft.commit, self.core.log.synced)

    # ------------------------------------------------------------------------ appends, for peers
    cdef int serve(self, int slot) except -1:
        """Appends for one peer, as many as its window takes, without copying a record."""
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
                continue                        # what is due besides goes without entries
            m.count = n
            try:
                crc = core.log.crc_at(m.index)          # of an old entry: read from its file
            except StorageError:
                return self.lacks(slot, m.index, m.index, "cannot be read")
            box.append(&m, crc)
            for i in range(pieces):
                box.borrow(piece[i], size[i])
            box.end()
            core.raft.sent(slot, n, total)
            if unlikely(core.raft.peers[slot].compacted):
                self.snapshots.offer_snapshot(slot)
            if n == 0:
                return 0
        return 0

    cdef int read_back(self, int slot, const Message *m) except -1:
        """Entries not in memory are read by the preparer: the peer waits, not the turn."""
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

    cdef int lacks(self, int slot, uint64_t first, uint64_t last, str why) except -1:
        """This disk does not return entries as they were: whoever needs them gets a snapshot."""
        cdef Core core = self.core
        if len(core.notes) < NOTES:
            core.notes.append(
                f"{fsdecode(core.prealloc.directory)}: entries {first} to {last} {why}: a node that "
                "needs them gets a snapshot; look at this disk")
        core.raft.peers[slot].reading_back = True           # not again, before it has a snapshot
        return self.snapshots.pass_over(last)

    cdef int was_read_back(self, const Job *job) except -1:
        cdef Core core = self.core
        cdef ReadBack *f = <ReadBack *>job.owned
        cdef Outbox box = <Outbox>core.boxes[f.slot]
        cdef Message m
        cdef uint32_t crc
        if (core.raft.role != LEADER or core.raft.term != f.term
                or core.contacts[f.slot].number != f.number):
            return 0
        core.raft.peers[f.slot].reading_back = False
        if core.raft.peers[f.slot].next != f.prev + 1:      # compacted meanwhile, it may be
            return 0
        try:
            crc = core.log.crc_at(f.prev)
        except StorageError:
            return self.lacks(f.slot, f.prev, f.prev, "cannot be read")
        if job.error or not records_check(f.bytes, job.iov[0].iov_len, f.prev + 1,
                                          core.raft.terms.at(f.prev), crc):
            return self.lacks(f.slot, f.prev + 1, f.prev + f.count,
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
                    FAILPOINT(b"turn.send")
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
        """One slice of what is committed. True: there is more."""
        cdef Core core = self.core
        cdef Machine machine = core.machine
        cdef uint64_t end = core.raft.commit
        cdef uint64_t began, now, until = 0
        cdef uint64_t next, last, count
        cdef const char *records
        cdef int n = 0
        if unlikely(machine.machine_log.backlog_bytes > MAX_BACKLOG_BYTES):      # who takes them calls `go_on`
            return False
        assert end <= core.raft.commit, "only committed entries are applied"
        if machine.applied == end:
            return False
        if core.raft.role != LEADER:
            self.flush_links()                  # an acknowledgement does not wait for the apply
        if machine.applied + 1 == end:
            records = core.log.record(end)
            if is_slight(<const Record *>records):
                machine.apply(records, core.results)
                count_instant(&self.applies)
                return False
        began = now = core.io.now_us(core.io.ctx)
        while machine.applied < end and n < APPLY_ENTRIES:
            next = machine.applied + 1
            last = min(end, machine.applied + APPLY_ENTRIES)
            if next == last or core.log.span(next, last, APPLY_RUN, &records, &count) == 0:
                records, count = core.log.record(next), 1
            n += machine.apply_all(records, count, APPLY_ENTRIES - n, core.results)
            now = core.io.now_us(core.io.ctx)
            if until == 0:
                until = now + APPLY_US
            elif now > until:
                break
        count_time(&self.applies, now - began)
        return machine.applied < end


cdef inline bint is_slight(const Record *r) noexcept:
    """Is it one small change of one key? To time that takes as long as to apply it."""
    return r.kind == ENTRY_COMMAND and sizeof(Record) < r.length <= PAGE and (
        (<const uint8_t *>(r + 1))[0] < BATCH)
