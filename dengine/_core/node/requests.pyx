"""Queues client requests until a leader accepts them. See requests.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.ref cimport Py_DECREF, Py_INCREF, PyObject
from libc.string cimport memcpy

from dengine._core.base.interfaces cimport (EVENTUAL, KEYS_FULL, LARGE_COMMAND, LEASE, MALFORMED,
                                            MAX_COMMAND, MAX_VALUE, NOT_PROPOSED, NO_MEMORY,
                                            NO_SPACE, OK, OVERLOADED, RENEWAL, TOO_LARGE,
                                            UNAVAILABLE, UNKNOWN, Outcome, likely, unlikely)
from dengine._core.base.memory cimport can_allocate
from dengine._core.disk.log cimport SMALL, fits_in_active, has_file_for, space_for
from dengine._core.disk.record cimport ENTRY_COMMAND, ENTRY_TICK
from dengine._core.node.queue cimport WAITING, front, oldest, pop, push, queue_free
from dengine._core.node.reads cimport TICKET_BITS
from dengine._core.node.renewals cimport MAX_PENDING_IDS, RenewalRequest
from dengine._core.node.space cimport (check_space_for_deletes, fits, fits_budget, has_space_for,
                                       is_delete, refusal, refuses_data)
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.wire cimport (FRAME_ENTRIES, FRAME_FORWARD, FRAME_GRANTED, FRAME_READ,
                                      FRAME_RENEW, LEASE_READ, Outbox)
from dengine._core.store.clock cimport MAX_TICK_US, Clock
from dengine._core.store.command cimport (GET, MACHINE_COMMAND, TOKEN, Command, carries_time,
                                          command_decode, encode_register, encode_tick, has_key,
                                          only_deletes, stamp_time)
from dengine._core.store.idempotency cimport V4_MAX_RESULTS, Idempotency
from dengine._core.store.leases cimport next_deadline_ms

cdef enum:
    UNCOMMITTED_BYTES = 64 << 20    # twice what the writes in flight can take
    EXPIRE_US = 50000           # interval between deadline checks
    SLOW_US = 500000            # a write that waits this long may be a retry
    REGISTER_US = 500000        # retry interval for session registration
    READ_US = 1000000           # time allowed for draining the sockets after a pause
    HISTORY_SHARE = 8           # the history takes at most this fraction of a memory limit
    COPIES = 4                  # in-memory copies of a large command: log, item, frames to peers
    # Twice FULL_TICK_US must be too short to make a write on an idle connection late; see
    # _server/http/idempotency.py.
    FULL_TICK_US = 8000000      # tick interval on a full disk while nothing expires
    WARN_US = 60000000          # interval between warnings of refused Idempotency-Keys

cdef uint64_t FOREVER = 0xFFFFFFFFFFFFFFFF
cdef uint64_t LOCAL = <uint64_t>LOCAL_SLOT << SLOT_SHIFT
cdef uint64_t OWN = (<uint64_t>1 << TICKET_BITS) - 1


@cython.final
cdef class Requests:
    def __cinit__(self, Core core not None, Space space not None):
        self.core = core
        self.space = space
        self.renewals = Renewals()
        self.value_bytes = MAX_VALUE
        self.max_results = V4_MAX_RESULTS
        self.deadlines = Deadlines(core)

    def __dealloc__(self):
        queue_free(&self.inbox)
        queue_free(&self.backlog)

    cdef int take_inbox(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Waiter waiter
        if unlikely(core.log.bytes_written >= core.memory.due_bytes
                    or now_us >= core.memory.due_us):
            core.memory.check(core.io, core.kv, core.log.bytes_written, now_us)
            core.raft.set_memory_full(core.memory.full)
            # Deletes add to the history, so it must not be able to fill the memory.
            core.state.history.ceiling = core.memory.limit // HISTORY_SHARE
        while self.inbox.count:
            waiter = pop(&self.inbox)
            if waiter.begun_us == 0:
                waiter.begun_us = now_us
            if unlikely(core.unavailable is not None) and self.is_refused(waiter):
                core.results.add_status(waiter, UNAVAILABLE if waiter.op == GET else NOT_PROPOSED)
            elif waiter.op != GET:
                self.take_write(waiter, now_us)
            elif core.may_read(waiter.policy):
                core.results.add_status(waiter, OK)
            elif core.reads.waiting < self.waiting_reads and core.reads.bytes < self.waiting_bytes:
                core.reads.add(waiter)
            elif (waiter.policy == RENEWAL and core.reads.waiting // 2 < self.waiting_reads
                  and core.reads.bytes // 2 < self.waiting_bytes):
                # Renewals may use twice the limits, so that a flood of reads lets no lease expire.
                core.reads.add(waiter)
            else:
                core.results.add_status(waiter, OVERLOADED)
        if not core.writes.ready:
            self.register(now_us)
        if self.backlog.count or (core.writes.id and core.writes.next > core.writes.floor):
            self.propose_backlog(now_us)
        if core.reads.count:
            self.request_read_indexes(now_us)
        if unlikely(self.renewals.count) and self.has_renewals_due(now_us):
            self.advance_clock(now_us)
        return 0

    cdef bint is_refused(self, Waiter waiter) except -1:
        """Return whether an unavailable node refuses this new request."""
        cdef Core core = self.core
        if waiter.op == GET:
            return waiter.can_fail_over and waiter.policy != EVENTUAL
        if (core.raft.dropping and core.raft.leader and is_delete(waiter)
                and self.space.fits_dropped()):
            # This follower drops entries, but has the space to catch up for a delete of its own. So
            # it keeps the delete; see Space.is_delete_blocked.
            waiter.can_fail_over = False
        return waiter.can_fail_over

    cdef int take_write(self, Waiter waiter, uint64_t now_us) except -1:
        cdef int status = self.admit(waiter)
        cdef size_t n = PyBytes_GET_SIZE(waiter.command)
        cdef bint keyed = is_keyed(waiter)
        if unlikely(status != OK):
            return self.core.results.add_status(waiter, status)
        if keyed and unlikely(now_us < self.stale_us):
            return self.core.results.add_status(waiter, NOT_PROPOSED)
        if keyed and self.replay_result(waiter):
            return 0
        if keyed and unlikely(self.deadlines.is_late(waiter)):
            return self.core.results.add_status(waiter, NOT_PROPOSED)
        if unlikely(self.core.lacks_files):
            return self.core.results.add_status(waiter, NO_SPACE)
        if unlikely(self.backlog.count >= self.waiting_writes
                    or self.backlog_bytes >= self.waiting_bytes
                    or (n > LARGE_COMMAND and self.backlog_bytes        # keep space for small ones
                        and self.backlog_bytes + n >= self.waiting_bytes - LARGE_COMMAND)):
            return self.core.results.add_status(waiter, OVERLOADED)
        push(&self.backlog, waiter)
        self.backlog_bytes += n
        return 0

    cdef bint replay_result(self, Waiter waiter) except -1:
        """Complete a retry whose first attempt is applied here. Return False for any other write.

        If a retry needed a commit of its own, none would succeed while commits take longer than the
        proxy's timeout.
        """
        cdef Command c
        cdef Outcome outcome
        command_decode(PyBytes_AS_STRING(waiter.command), PyBytes_GET_SIZE(waiter.command), &c)
        if not self.core.state.cached_result(&c, &outcome):
            return False
        Py_INCREF(waiter)
        self.core.results.add_outcome(<PyObject *>waiter, &outcome)
        return True

    cdef int replay_results(self, uint64_t now_us) except -1:
        """Complete the slow retries whose first attempt has been applied since they arrived."""
        cdef uint64_t sequence
        cdef PyObject *write
        for sequence in range(self.core.writes.floor, self.core.writes.next):
            if (write := self.core.writes.waiting(sequence)) == NULL:
                continue
            if now_us < (<Waiter>write).begun_us + SLOW_US:
                break
            if is_keyed(<Waiter>write) and self.replay_result(<Waiter>write):
                Py_DECREF(<object>self.core.writes.withdraw(sequence))
        return 0

    cdef inline int admit(self, Waiter waiter) noexcept:
        """Validate a write. Return OK or an error Status.

        Every write passes through here in its final encoding, and is checked with the same decoder
        that the leader and the state machine use. So no node can later refuse an appended entry.
        """
        cdef size_t n = PyBytes_GET_SIZE(waiter.command)
        cdef Command c
        if unlikely(command_decode(PyBytes_AS_STRING(waiter.command), n, &c)):
            return TOO_LARGE if n > MAX_COMMAND else MALFORMED
        if unlikely(c.value_size > self.value_bytes) and c.op != MACHINE_COMMAND and c.op != TOKEN:
            if not (c.keyed and c.in_session):      # the limit is not for attached processes
                return TOO_LARGE
        if unlikely(n > LARGE_COMMAND) and not (can_allocate(COPIES * n) and (
                self.core.memory.fits(COPIES * n)
                or only_deletes(PyBytes_AS_STRING(waiter.command), n, True))):
            return NO_MEMORY
        return OK

    cdef int admit_key(self, const char *command, size_t n) noexcept:
        """Refuse a new Idempotency-Key while the table of results is full.

        A refusal says that the write was not applied, so a retry must never get one. Its first
        attempt may be in an entry that is not applied yet, whose key is not in the table. No more
        keys are appended while the table is full, so the wait for those entries lasts one commit.
        """
        cdef Core core = self.core
        cdef Command c
        if not has_key(command) or likely(core.state.idempotency.has_room(self.max_results)):
            return OK
        command_decode(command, n, &c)
        if core.state.idempotency.find(&c) != NULL:
            return OK
        # A later leader may have truncated the entry `keyed`.
        if core.state.applied < max(core.raft.noop, min(self.keyed, core.log.last)):
            return WAITING
        return KEYS_FULL

    cdef int report_refused_key(self, uint64_t now_us) except -1:
        if now_us >= self.warn_due_us:
            self.warn_due_us = now_us + WARN_US
            self.core.warnings.append(
                "the table of idempotency results is full, so writes with a new Idempotency-Key "
                "are refused until older results expire; raise limits.idempotency_bytes, or write "
                "in batches")
        return 0

    cdef int refuse(self, Waiter waiter, int status) except -1:
        """Refuse a write that was removed from the backlog."""
        self.backlog_bytes -= PyBytes_GET_SIZE(waiter.command)
        return self.core.results.add_status(waiter, status)

    cdef bint has_next(self) noexcept:
        """Return whether the oldest write in the backlog may be sent to a leader."""
        return (self.backlog.count != 0 and self.core.writes.has_room()
                and may_send(self, front(&self.backlog)))

    cdef bint has_resend(self) noexcept:
        """Return whether the oldest write that the current leader lacks may be sent to it."""
        cdef Core core = self.core
        return core.writes.has_unsent() and may_send(self, core.writes.waiting(core.writes.unsent))

    cdef bint has_work(self, uint64_t now_us) noexcept:
        cdef Core core = self.core
        return (self.has_next() and self.may_propose(now_us) and core.prealloc.stalled_us == 0
                and not core.prealloc.full and not has_piled_up(core)
                and not (core.writes.has_unsent()
                         and (core.raft.role == LEADER or not self.has_resend()))
                and not (core.raft.role == LEADER and admit_next_key(self) == WAITING))

    cdef int expire(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Waiter waiter
        cdef size_t _
        if now_us < self.expire_due_us:
            return 0
        self.expire_due_us = now_us + EXPIRE_US
        if unlikely(core.unavailable is not None):
            self.end_deadlines()
        self.replay_results(now_us)
        self.end_late_writes()
        core.writes.expire(now_us, UNKNOWN, core.results)
        if core.reads.count:
            core.reads.expire(now_us, UNAVAILABLE, core.results)
        for _ in range(self.backlog.count):
            waiter = pop(&self.backlog)
            if waiter.deadline_us > now_us and not self.deadlines.is_late(waiter):
                push(&self.backlog, waiter)
            else:
                self.refuse(waiter, NOT_PROPOSED)
        return 0

    cdef int end_late_writes(self) except -1:
        """Let the writes expire now that would have to be resent, and are too late for that."""
        cdef uint64_t sequence
        cdef PyObject *write
        for sequence in range(max(self.core.writes.unsent, self.core.writes.floor),
                              self.core.writes.next):
            write = self.core.writes.waiting(sequence)
            if write != NULL and self.deadlines.is_late(<Waiter>write):
                (<Waiter>write).deadline_us = 0
        return 0

    cdef int end_deadlines(self) except -1:
        """Let the pending requests that can fail over expire now."""
        cdef Core core = self.core
        cdef uint64_t sequence
        cdef size_t i, j
        for sequence in range(core.writes.floor, core.writes.next):
            end_deadline(core.writes.waiting(sequence))
        for i in range(core.reads.count):
            for j in range(core.reads.groups[i].count):
                end_deadline(core.reads.groups[i].waiters[j])
        for i in range(self.backlog.count):
            end_deadline(self.backlog.waiters[self.backlog.first + i])
        return 0

    cdef int after_pause(self, uint64_t now_us) except -1:
        """Refuse writes with an idempotency key for a while after the process was paused.

        A write still in a socket buffer may be older than the retention period. If the client has
        retried it through another node, it would be applied twice and overwrite newer writes.
        """
        self.stale_us = now_us + READ_US
        self.expire_due_us = 0
        return self.expire(now_us)

    cdef int drain(self, int status) except -1:
        """Fail all pending requests because the node has stopped."""
        cdef Core core = self.core
        while self.backlog.count:
            self.refuse(pop(&self.backlog), status)
        while self.inbox.count:
            core.results.add_status(pop(&self.inbox), status)
        core.writes.expire(FOREVER, UNKNOWN, core.results)
        return core.reads.expire(FOREVER, status, core.results)

    cdef int advance_clock(self, uint64_t now_us) except -1:
        """On the leader, advance the replicated clock while anything can expire."""
        cdef Core core = self.core
        cdef Clock clock = core.state.clock
        cdef bint can_expire = (core.state.idempotency.count() != 0
                                or core.state.leases.count != 0 or self.renewals.count != 0)
        cdef bint overdue = core.state.overdue
        core.state.overdue = False
        if not core.single_node:
            clock.continuous = False
            clock.wall_offset_ms = 0
        clock.observe(now_us)
        if (not can_expire and core.state.applied >= self.stamped) or not self.may_count(now_us):
            clock.stop()
            return 0
        if not can_expire or self.may_skip_tick(now_us) or not (
                clock.is_due(now_us, self.next_due_ms()) or overdue
                or self.has_renewals_due(now_us)):
            return 0
        return self.append_tick(now_us, False)

    cdef bint may_count(self, uint64_t now_us) noexcept:
        """Time counts only while this node leads, so that holders can renew their leases."""
        cdef Core core = self.core
        return (core.state.applied >= core.raft.noop and core.raft.has_valid_lease(now_us)
                and not core.raft.transfer_target)

    cdef uint64_t next_due_ms(self) noexcept:
        """Return the replicated time at which a tick next has something to do."""
        cdef Idempotency results = self.core.state.idempotency
        cdef uint64_t lease_ms = next_deadline_ms(self.core.state.leases)
        if self.renewals.count or not results.has_room(self.max_results):
            return 0
        if results.count() == 0:
            return lease_ms
        return min(lease_ms, results.oldest_ms() + self.retention_ms + 1)

    cdef int tick_before_keyed_write(self, uint64_t now_us) except -1:
        """An idempotency result counts from the last tick, so an old tick would end it early."""
        cdef Clock clock = self.core.state.clock
        if clock.is_stale(now_us) and (clock.continuous or self.may_count(now_us)):
            # A continuous clock cannot stop, so its tick may use the space that deletes may use.
            self.append_tick(now_us, clock.continuous and self.core.prealloc.full)
        # If no tick could be appended, the time since the last one must not count.
        if clock.is_stale(now_us):
            clock.stop()
        return 0

    cdef int tick_before_closing(self, uint64_t now_us) except -1:
        """Record the time of a continuous clock, since the next start may not count downtime."""
        cdef Clock clock = self.core.state.clock
        if (clock.continuous and self.core.state.leases.count and self.may_count(now_us)
                and now_us - clock.ticked_us > MAX_TICK_US):
            self.append_tick(now_us, False)
        return 0

    cdef bint has_renewals_due(self, uint64_t now_us) noexcept:
        """Return whether to append renewals before the next tick, which a full disk rules out."""
        cdef Core core = self.core
        return (self.renewals.is_due(now_us - core.state.clock.ticked_us)
                and not core.prealloc.full and not core.raft.no_space())

    cdef bint may_skip_tick(self, uint64_t now_us) noexcept:
        """On a full disk, save the remaining space for deletes and ticks that expire a lease."""
        cdef Core core = self.core
        return (unlikely(core.prealloc.full) and self.renewals.count == 0
                and now_us < core.state.clock.ticked_us + FULL_TICK_US
                and core.state.leases.due(core.state.clock.stamp(now_us)) == NULL)

    cdef int append_tick(self, uint64_t now_us, bint is_urgent) except -1:
        """Append a tick entry with all pending renewals.

        If they do not fit on the disk, the clock is held back so that renewed leases do not expire.
        """
        cdef Core core = self.core
        cdef uint64_t now_ms = core.state.clock.stamp(now_us)
        cdef bytes tick = encode_tick(now_ms, max(now_ms, self.retention_ms) - self.retention_ms)
        cdef int entries = 1
        cdef size_t size
        if self.renewals.term != core.raft.term:
            self.renewals.clear()
        size = SMALL + self.renewals.count * sizeof(uint64_t)
        if not (core.log.can_append(size, False)
                or (is_urgent and core.log.can_append_urgent(size, False))):
            return 0
        core.state.clock.ticked_us = now_us
        if self.renewals.count:
            entries = self.renewals.append(core.log, tick)
        else:
            core.log.append(core.raft.term, ENTRY_TICK, tick, len(tick))
        return core.raft.propose(entries)

    cdef int append(self, const char *command, size_t n) except -1:
        cdef Core core = self.core
        cdef bytes stamped
        if has_key(command):
            self.keyed = core.log.last + 1
        if likely(not carries_time(command)):
            core.log.append(core.raft.term, ENTRY_COMMAND, command, n)
            return 0
        stamped = stamp_time(command, n, core.state.clock.stamp(core.io.now_us(core.io.ctx)))
        self.stamped = core.log.append(core.raft.term, ENTRY_COMMAND, PyBytes_AS_STRING(stamped), n)
        return 0

    # ----------------------------------------------------------------------------------- writes
    cdef bint may_propose(self, uint64_t now_us) noexcept:
        cdef Core core = self.core
        if not core.writes.ready:
            return False
        if core.raft.role == LEADER:
            return core.raft.accepts_writes(now_us)
        return self.leader_slot(now_us) >= 0 and not core.has_old_version()

    cdef int leader_slot(self, uint64_t now_us) noexcept:
        return self.core.leader_slot() if now_us >= self.retry_at_us else -1

    cdef int propose_backlog(self, uint64_t now_us) except -1:
        """Send pending writes to the current leader, starting with those sent to an earlier one."""
        cdef Core core = self.core
        cdef int slot
        if not self.may_propose(now_us):
            return 0
        if core.raft.role == LEADER:
            # Session 0 is that of a single node, which has no other leader to resend writes to.
            if core.writes.id:
                self.resend_if_needed(0)
            return self.propose_own(now_us)
        slot = self.leader_slot(now_us)
        self.resend_if_needed(core.contacts[slot].number)
        while can_forward(self):
            self.forward_some(slot)
        return 0

    cdef int propose_own(self, uint64_t now_us) except -1:
        """Append the leader's own writes in order, and refuse those that there is no room for."""
        cdef Core core = self.core
        cdef uint64_t proposed = 0
        cdef PyObject *waiter
        cdef int status
        while unlikely(core.writes.unsent != core.writes.next) and core.writes.has_unsent():
            if not self.has_resend():
                break
            waiter = core.writes.waiting(core.writes.unsent)
            prepare_clock(self, waiter, now_us)
            if fits(core, (<Waiter>waiter).command):
                self.propose(core.writes.next_unsent())
                proposed += 1
            elif (core.raft.is_majority_full() and not is_delete(<Waiter>waiter)
                  and core.writes.refused(core.writes.unsent, True) != NULL):
                core.results.add(waiter, refusal(core), 0)
            else:
                # The write waits. It cannot be refused if an earlier leader may have appended it.
                break
        while self.has_next():
            prepare_clock(self, front(&self.backlog), now_us)
            status = OK if likely(self.is_fast_path()) else self.check_space()
            if status == OK and unlikely((status := admit_next_key(self)) == KEYS_FULL):
                self.report_refused_key(now_us)
            if status == OK:
                self.propose(self.take_next())
                proposed += 1
            elif status == WAITING:
                break
            else:
                self.refuse(pop(&self.backlog), status)
        return core.raft.propose(proposed) if proposed else 0

    cdef bint is_fast_path(self) noexcept:
        """Return whether no node is full and the next write fits in the active segment."""
        cdef PyObject *next = front(&self.backlog)
        return (not self.core.prealloc.full and self.core.raft.full_slots == 0
                and self.core.writes.unsent == self.core.writes.next
                and fits_in_active(self.core.log,
                                   space_for(PyBytes_GET_SIZE((<Waiter>next).command))))

    cdef int check_space(self) except -1:
        """Return OK, WAITING, NO_SPACE or NO_MEMORY for the next write."""
        cdef Core core = self.core
        cdef bytes command = oldest(&self.backlog).command
        if not fits_budget(core, PyBytes_GET_SIZE(command)):
            return NO_SPACE
        if has_piled_up(core) or not has_file_for(core.log, PyBytes_GET_SIZE(command)):
            return WAITING
        if core.writes.unsent == core.writes.next and fits(core, command):
            return OK
        if (core.prealloc.full and core.writes.unsent == core.writes.next
                and only_deletes(command, len(command), True)):
            return check_space_for_deletes(core, len(command))
        if core.prealloc.full and not core.raft.is_majority_full():
            # This leader is about to step down in favor of a node with space.
            return WAITING
        return refusal(core) if refuses_data(core) else WAITING

    cdef int resend_if_needed(self, uint64_t link) except -1:
        """Resend unacknowledged writes if the leader or the connection to it has changed."""
        cdef Core core = self.core
        if (core.raft.term != self.sent_term or core.raft.leader != self.sent_leader
                or link != self.sent_link):
            self.sent_term = core.raft.term
            self.sent_leader = core.raft.leader
            self.sent_link = link
            core.writes.mark_unsent()
        return 0

    cdef Waiter take_next(self):
        """Pop the oldest write from the backlog and assign its sequence number."""
        cdef Waiter waiter = pop(&self.backlog)
        self.backlog_bytes -= PyBytes_GET_SIZE(waiter.command)
        self.core.writes.assign(waiter)
        return waiter

    cdef int propose(self, Waiter waiter) except -1:
        return self.append(PyBytes_AS_STRING(waiter.command), PyBytes_GET_SIZE(waiter.command))

    cdef int forward_some(self, int slot) except -1:
        """Queue one FORWARD frame of writes that the leader has not been sent."""
        cdef Core core = self.core
        cdef Outbox box = <Outbox>core.boxes[slot]
        cdef Waiter waiter
        cdef uint32_t count = 0
        cdef size_t at, size = 0
        box.begin(FRAME_FORWARD, 0, core.raft.term)
        at = box.size
        box.put_u32(0)
        while size < FRAME_ENTRIES and can_forward(self):
            waiter = core.writes.next_unsent() if core.writes.has_unsent() else self.take_next()
            box.put_u32(<uint32_t>PyBytes_GET_SIZE(waiter.command))
            box.put(PyBytes_AS_STRING(waiter.command), PyBytes_GET_SIZE(waiter.command))
            size += sizeof(uint32_t) + PyBytes_GET_SIZE(waiter.command)
            count += 1
        memcpy(box.data + at, &count, sizeof(count))        # may be unaligned
        self.forwarded += count
        return box.end()

    cdef int register(self, uint64_t now_us) except -1:
        """Register this node's session, retrying until it is applied. Duplicates are harmless."""
        cdef Core core = self.core
        cdef int slot = self.leader_slot(now_us)
        cdef Outbox box
        cdef bytes command
        if now_us < self.register_due_us or core.raft.begin or core.raft.config_index == 0:
            return 0
        if core.raft.role != LEADER and slot < 0:
            return 0
        self.register_due_us = now_us + REGISTER_US
        command = encode_register(core.writes.node, core.writes.incarnation, core.writes.nonce)
        if core.raft.role == LEADER and (core.raft.transfer_target
                                         or not core.log.can_append(SMALL, False)):
            return 0
        if core.raft.role == LEADER:
            core.log.append(core.raft.term, ENTRY_COMMAND, command, len(command))
            return core.raft.propose(1)
        box = <Outbox>core.boxes[slot]
        box.begin(FRAME_FORWARD, 0, core.raft.term)
        box.put_u32(1)
        box.put_u32(<uint32_t>len(command))
        box.put(PyBytes_AS_STRING(command), len(command))
        return box.end()

    # ------------------------------------------------------------------------------------ reads
    cdef int request_read_indexes(self, uint64_t now_us) except -1:
        """Request a read index for each group that lacks one, once per leader and connection."""
        cdef Core core = self.core
        cdef int slot = self.leader_slot(now_us)
        cdef uint64_t link = 0 if slot < 0 else core.contacts[slot].number
        cdef Outbox box
        cdef Group *g
        cdef size_t i
        if core.raft.role != LEADER and slot < 0:
            return 0
        for i in range(core.reads.count):
            g = core.reads.groups[i]
            if g.index or (g.sent_term == core.raft.term and g.sent_leader == core.raft.leader
                           and g.sent_link == link):
                continue
            g.sent_term = core.raft.term
            g.sent_leader = core.raft.leader
            g.sent_link = link
            g.renews = g.policy == RENEWAL and core.state.leases.count != 0
            if unlikely(g.renews):
                self.request_renewals(g, slot)
            elif core.raft.role == LEADER:
                core.raft.read(LOCAL | g.ticket, g.policy == LEASE, core.io.now_us(core.io.ctx))
            else:
                box = <Outbox>core.boxes[slot]
                box.begin(FRAME_READ, LEASE_READ if g.policy == LEASE else 0, core.raft.term)
                box.put_u64(g.ticket)
                box.end()
        core.reads.close_groups()               # later reads need a new read index
        return 0

    cdef int request_renewals(self, const Group *g, int slot) except -1:
        cdef Core core = self.core
        cdef Outbox box = None
        cdef bytes ids
        cdef size_t i
        if core.raft.role == LEADER:
            self.renewals.begin(core.raft.term, LOCAL | g.ticket)
        else:
            box = <Outbox>core.boxes[slot]
            box.begin(FRAME_RENEW, 0, core.raft.term)
            box.put_u64(g.ticket)
        for i in range(g.count):
            ids = (<Waiter>g.waiters[i]).key
            if box is None:
                self.renewals.add(PyBytes_AS_STRING(ids), PyBytes_GET_SIZE(ids) // sizeof(uint64_t))
            else:
                box.put(PyBytes_AS_STRING(ids), PyBytes_GET_SIZE(ids))
        return 0 if box is None else box.end()

    cdef bint renew(self, uint64_t ticket, const char *ids, size_t count) except -1:
        if self.renewals.count + count > MAX_PENDING_IDS:
            return False
        self.renewals.begin(self.core.raft.term, ticket)
        self.renewals.add(ids, count)
        return True

    cdef bint grant_renewals(self) except -1:
        cdef Core core = self.core
        cdef RenewalRequest request
        cdef Grant grant
        cdef bint granted = False
        if core.raft.role != LEADER or core.raft.term != self.renewals.term:
            self.renewals.clear()               # they are retried with the next leader
        while self.renewals.take(core.state.applied, &request):
            grant.ticket = request.ticket
            grant.index = request.index
            self.deliver_grant(&grant)
            granted = True
        return granted and not (core.single_node and self.renewals.count == 0)

    cdef uint64_t ticket(self, int slot, uint64_t own) noexcept:
        return (<uint64_t>slot << SLOT_SHIFT
                | (self.core.contacts[slot].number & NUMBER_MASK) << TICKET_BITS | own)

    cdef int deliver_grant(self, const Grant *g) except -1:
        """Deliver a grant, but only on the requesting connection: a restart may reuse tickets."""
        cdef Core core = self.core
        cdef int slot = <int>(g.ticket >> SLOT_SHIFT)
        cdef Outbox box
        if g.ticket & LOCAL == LOCAL:
            core.reads.granted(g.ticket & OWN, g.index)
        elif core.contacts[slot].up and g.ticket == self.ticket(slot, g.ticket & OWN):
            box = <Outbox>core.boxes[slot]
            box.begin(FRAME_GRANTED, 0, core.raft.term)
            box.put_u64(g.ticket & OWN)
            box.put_u64(g.index)
            box.end()
            core.raft.want(slot, g.index)
        return 0


cdef void end_deadline(PyObject *waiter) noexcept:
    if waiter != NULL and (<Waiter>waiter).can_fail_over:
        (<Waiter>waiter).deadline_us = 0


cdef inline bint is_keyed(Waiter write) noexcept:
    return has_key(PyBytes_AS_STRING(write.command))


cdef inline bint may_send(Requests self, PyObject *write) noexcept:
    return (<Waiter>write).expires_ms == 0 or self.deadlines.may_send(<Waiter>write)


cdef inline bint can_forward(Requests self) noexcept:
    """Writes keep their order, so new ones wait behind those that must be resent."""
    return self.has_resend() if self.core.writes.has_unsent() else self.has_next()


cdef inline int prepare_clock(Requests self, PyObject *write, uint64_t now_us) except -1:
    """Append the tick that a write needs. Call before looking for space for the write itself."""
    if is_keyed(<Waiter>write) and has_space_for(
            self.core, PyBytes_AS_STRING((<Waiter>write).command),
            PyBytes_GET_SIZE((<Waiter>write).command)):
        self.tick_before_keyed_write(now_us)
    return 0


cdef inline int admit_next_key(Requests self) noexcept:
    cdef PyObject *next = front(&self.backlog)
    if not is_keyed(<Waiter>next):
        return OK
    return self.admit_key(PyBytes_AS_STRING((<Waiter>next).command),
                          PyBytes_GET_SIZE((<Waiter>next).command))


cdef bint has_piled_up(Core core) noexcept:
    """Return whether a hung disk has left so much in memory that no new segment should begin.

    A write that times out stays in the log.
    """
    return (core.raft.commit < core.raft.last
            and core.log.segments.bytes_after(core.raft.commit) > UNCOMMITTED_BYTES)
