"""What is asked of a node, until a leader has it. See requests.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy

from dengine._core.base.borders cimport (LEASE, NOT_PROPOSED, NO_MEMORY, NO_SPACE, OK, OVERLOADED,
                                         RENEWAL, UNAVAILABLE, UNKNOWN, likely, unlikely)
from dengine._core.base.fields cimport Reader
from dengine._core.base.memory cimport BESIDE, has_more, has_reserve
from dengine._core.disk.log cimport SMALL, has_file_for
from dengine._core.disk.record cimport ENTRY_COMMAND, ENTRY_TICK
from dengine._core.node.levels cimport WAITING
from dengine._core.node.queue cimport oldest, pop, push, queue_free
from dengine._core.node.reads cimport TICKET_BITS
from dengine._core.node.renewals cimport MOST_WAITING, Asked
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.quorum cimport slot_of
from dengine._core.raft.wire cimport (FRAME_ENTRIES, FRAME_FORWARD, FRAME_GRANTED, FRAME_READ,
                                      FRAME_RENEW, LEASE_READ, Outbox)
from dengine._core.store.clock cimport Clock
from dengine._core.store.command cimport (BATCH, DELETE, DELETE_IF, GET, KEYED, LEVEL, REVOKE, TXN,
                                          Command, carries_time, command_decode, encode_register,
                                          encode_tick, needs_level, stamp_time, take_change)
from dengine._core.store.steps cimport parts_only_delete
from dengine._core.store.tree cimport bytes_unused

cdef enum:
    EXPIRE_US = 50000           # deadlines are looked at this often
    REGISTER_US = 500000        # a registration that was not applied is sent again
    READ_US = 1000000           # after a pause: all that lay in the sockets was read
    LOOK_BYTES = 1 << 20        # of the log between two looks at the memory

cdef uint64_t FOREVER = 0xFFFFFFFFFFFFFFFF
cdef uint64_t LOCAL = <uint64_t>LOCAL_SLOT << SLOT_SHIFT
cdef uint64_t OWN = (<uint64_t>1 << TICKET_BITS) - 1


@cython.final
cdef class Requests:
    def __cinit__(self, Core core not None):
        self.core = core
        self.renewals = Renewals()
        self.held = []
        self.levels = Levels(core)
        self.short_of_memory = True

    def __dealloc__(self):
        queue_free(&self.inbox)
        queue_free(&self.backlog)

    cdef int take_inbox(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Waiter waiter
        if unlikely(core.log.bytes_written - self.looked_bytes >= LOOK_BYTES
                    or self.short_of_memory):
            self.look_at_memory()
        while self.inbox.count:
            waiter = pop(&self.inbox)
            if waiter.begun_us == 0:
                waiter.begun_us = now_us
            if waiter.op != GET:
                self.take_write(waiter, now_us)
            elif core.may_read(waiter.policy):
                core.results.tell(waiter, OK)
            elif core.reads.waiting < self.waiting_reads and core.reads.bytes < self.waiting_bytes:
                core.reads.add(waiter)
            else:
                core.results.tell(waiter, OVERLOADED)
        if unlikely(len(self.held) != 0):
            self.look_at_held(now_us)
        if not core.writes.ready:
            self.register(now_us)
        if self.backlog.count or (core.writes.id and core.writes.next > core.writes.floor):
            self.propose_backlog(now_us)
        if core.reads.count:
            self.ask_reads(now_us)
        return 0

    cdef int take_write(self, Waiter waiter, uint64_t now_us) except -1:
        cdef char op = PyBytes_AS_STRING(waiter.command)[0]
        if unlikely(now_us < self.stale_us) and op & KEYED:
            return self.core.results.tell(waiter, NOT_PROPOSED)
        if unlikely(self.backlog.count + len(self.held) >= self.waiting_writes
                    or self.backlog_bytes >= self.waiting_bytes):
            return self.core.results.tell(waiter, OVERLOADED)
        if unlikely(self.core.machine.level < LEVEL and needs_level(op)):
            self.held.append(waiter)
        else:
            push(&self.backlog, waiter)
        self.backlog_bytes += PyBytes_GET_SIZE(waiter.command)
        return 0

    cdef int look_at_held(self, uint64_t now_us) except -1:
        cdef int status = self.levels.look(self.leader_slot(now_us), now_us)
        if status == OK:
            for waiter in self.held:
                push(&self.backlog, waiter)
            self.held = []
        elif status != WAITING:
            self.refuse_held(status)
        return 0

    cdef int refuse_held(self, int status) except -1:
        cdef Waiter waiter
        for waiter in self.held:
            self.backlog_bytes -= PyBytes_GET_SIZE(waiter.command)
            self.core.results.tell(waiter, status)
        self.held = []
        return 0

    cdef bint has_work(self, uint64_t now_us) noexcept:
        return (self.core.writes.has_room() and self.may_propose(now_us)
                and self.core.supply.stalled_us == 0)

    cdef int expire(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef Waiter waiter
        cdef size_t _
        if now_us < self.expire_due_us:
            return 0
        self.expire_due_us = now_us + EXPIRE_US
        core.writes.expire(now_us, UNKNOWN, core.results)
        if core.reads.count:
            core.reads.expire(now_us, UNAVAILABLE, core.results)
        for _ in range(self.backlog.count):
            waiter = pop(&self.backlog)
            if not self.has_expired(waiter, now_us):
                push(&self.backlog, waiter)
        self.held = [waiter for waiter in self.held if not self.has_expired(waiter, now_us)]
        return 0

    cdef bint has_expired(self, Waiter waiter, uint64_t now_us) except -1:
        """If so, it is told: no leader was sent it."""
        if waiter.deadline_us > now_us:
            return False
        self.backlog_bytes -= PyBytes_GET_SIZE(waiter.command)
        self.core.results.tell(waiter, NOT_PROPOSED)
        return True

    cdef int wake_up(self, uint64_t now_us) except -1:
        """What lies in the sockets may be older than the nodes remember: a write under a key, sent
        again through another node meanwhile, would be applied twice, over newer ones.
        """
        self.stale_us = now_us + READ_US
        self.expire_due_us = 0
        return self.expire(now_us)

    cdef int drain(self, int status) except -1:
        """The node has stopped: whoever waits is told."""
        cdef Core core = self.core
        self.refuse_backlog(status)
        while self.inbox.count:
            core.results.tell(pop(&self.inbox), status)
        core.writes.expire(FOREVER, UNKNOWN, core.results)
        return core.reads.expire(FOREVER, status, core.results)

    cdef int tell_time(self, uint64_t now_us) except -1:
        """A leader tells how long it has led, while there is anything whose time ends."""
        cdef Core core = self.core
        cdef Clock clock = core.machine.clock
        cdef bint ends = (core.machine.idempotency.count() != 0 or core.machine.leases.count != 0
                          or self.renewals.count != 0)
        if not ends and core.machine.applied >= self.stamped:
            clock.stop()
            return 0
        if (core.machine.applied < core.raft.noop or not core.raft.leads(now_us)
                or core.raft.heir):
            clock.stop()
            return 0
        return self.append_tick(now_us) if ends and clock.is_due(now_us) else 0

    cdef int append_tick(self, uint64_t now_us) except -1:
        """With all that is to be renewed. A disk that has no room for that holds time back: else
        leases would end that somebody renews."""
        cdef Core core = self.core
        cdef uint64_t now_ms = core.machine.clock.tell(now_us)
        cdef bytes tick = encode_tick(now_ms, max(now_ms, self.retention_ms) - self.retention_ms)
        cdef int entries = 1
        if self.renewals.term != core.raft.term:
            self.renewals.clear()
        if not core.log.takes(SMALL + self.renewals.count * sizeof(uint64_t), False):
            return 0
        core.machine.clock.ticked_us = now_us
        if self.renewals.count:
            entries = self.renewals.append(core.log, tick)
        else:
            core.log.append(core.raft.term, ENTRY_TICK, tick, len(tick))
        return core.raft.propose(entries)

    cdef int append(self, const char *command, size_t n) except -1:
        cdef Core core = self.core
        cdef bytes stamped
        if likely(not carries_time(command)):
            core.log.append(core.raft.term, ENTRY_COMMAND, command, n)
            return 0
        stamped = stamp_time(command, n, core.machine.clock.tell(core.io.now_us(core.io.ctx)))
        self.stamped = core.log.append(core.raft.term, ENTRY_COMMAND, PyBytes_AS_STRING(stamped), n)
        return 0

    # ----------------------------------------------------------------------------------- writes
    cdef bint may_propose(self, uint64_t now_us) noexcept:
        cdef Core core = self.core
        if not core.writes.ready:
            return False
        if core.raft.role == LEADER:
            return core.raft.takes_writes(now_us)
        return self.leader_slot(now_us) >= 0

    cdef int leader_slot(self, uint64_t now_us) noexcept:
        cdef Core core = self.core
        cdef int slot = -1
        if core.raft.leader and core.raft.role != LEADER and now_us >= self.ask_again_us:
            slot = slot_of(&core.raft.config, core.raft.leader)
        return slot if slot >= 0 and core.contacts[slot].up else -1

    cdef int propose_backlog(self, uint64_t now_us) except -1:
        """What the leader of now has not been sent goes to it: first what one before it was."""
        cdef Core core = self.core
        cdef uint64_t proposed = 0
        cdef int slot
        if not self.may_propose(now_us):
            return 0
        if unlikely(self.short_of_memory):
            self.refuse_growth()
        if core.raft.role == LEADER:
            if core.writes.id:                  # else this node's own log keeps all
                self.send_again(0)
            if unlikely(core.raft.full_slots) and core.raft.no_space():
                return self.refuse_backlog(NO_SPACE)
            while (unlikely(core.writes.unsent != core.writes.next)
                   and core.writes.has_unsent() and not core.supply.full):
                self.propose(core.writes.next_unsent())
                proposed += 1
            while (self.backlog.count and core.writes.has_room() and not core.supply.full
                   and has_file_for(core.log, PyBytes_GET_SIZE(oldest(&self.backlog).command))):
                self.propose(self.number())
                proposed += 1
            if proposed:
                core.raft.propose(proposed)
        else:
            slot = self.leader_slot(now_us)
            self.send_again(core.contacts[slot].number)
            while core.writes.has_unsent() or (self.backlog.count and core.writes.has_room()):
                self.forward_some(slot)
        return 0

    cdef int refuse_backlog(self, int status) except -1:
        while self.backlog.count:
            self.core.results.tell(pop(&self.backlog), status)
        self.refuse_held(status)
        self.backlog_bytes = 0
        return 0

    cdef int look_at_memory(self) noexcept:
        self.looked_bytes = self.core.log.bytes_written
        self.short_of_memory = not (has_reserve() and (has_more() or bytes_unused() >= BESIDE))
        return 0

    cdef int refuse_growth(self) except -1:
        """Out of memory in the middle of a turn would end the node. So what would need more of it
        is refused before it is proposed; what deletes gives some back."""
        cdef Waiter waiter
        cdef size_t _
        for _ in range(self.backlog.count):
            waiter = pop(&self.backlog)
            if only_deletes(waiter.command):
                push(&self.backlog, waiter)
            else:
                self.backlog_bytes -= PyBytes_GET_SIZE(waiter.command)
                self.core.results.tell(waiter, NO_MEMORY)
        return 0

    cdef int send_again(self, uint64_t link) except -1:
        """Another leader, or another connection to it: what is not answered was lost, it may be."""
        cdef Core core = self.core
        if (core.raft.term != self.sent_term or core.raft.leader != self.sent_leader
                or link != self.sent_link):
            self.sent_term = core.raft.term
            self.sent_leader = core.raft.leader
            self.sent_link = link
            core.writes.send_again()
        return 0

    cdef Waiter number(self):
        """The oldest write leaves the backlog."""
        cdef Waiter waiter = pop(&self.backlog)
        self.backlog_bytes -= PyBytes_GET_SIZE(waiter.command)
        self.core.writes.assign(waiter)
        return waiter

    cdef int propose(self, Waiter waiter) except -1:
        return self.append(PyBytes_AS_STRING(waiter.command), PyBytes_GET_SIZE(waiter.command))

    cdef int forward_some(self, int slot) except -1:
        """One FORWARD frame of what the leader has not been sent."""
        cdef Core core = self.core
        cdef Outbox box = <Outbox>core.boxes[slot]
        cdef Waiter waiter
        cdef uint32_t count = 0
        cdef size_t at, size = 0
        box.begin(FRAME_FORWARD, 0, core.raft.term)
        at = box.size
        box.put_u32(0)
        while size < FRAME_ENTRIES:
            if core.writes.has_unsent():
                waiter = core.writes.next_unsent()
            elif self.backlog.count and core.writes.has_room():
                waiter = self.number()
            else:
                break
            box.put_u32(<uint32_t>PyBytes_GET_SIZE(waiter.command))
            box.put(PyBytes_AS_STRING(waiter.command), PyBytes_GET_SIZE(waiter.command))
            size += sizeof(uint32_t) + PyBytes_GET_SIZE(waiter.command)
            count += 1
        memcpy(box.data + at, &count, sizeof(count))        # at no multiple of 4
        self.forwarded += count
        return box.end()

    cdef int register(self, uint64_t now_us) except -1:
        """This node's session: asked for until its entry is applied. Repeats change nothing."""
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
        if core.raft.role == LEADER and (core.raft.heir or not core.log.takes(SMALL, False)):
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
    cdef int ask_reads(self, uint64_t now_us) except -1:
        """Every group without an index is asked for, once of each leader and connection."""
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
            if g.index or (g.asked_term == core.raft.term and g.asked_leader == core.raft.leader
                           and g.asked_link == link):
                continue
            g.asked_term = core.raft.term
            g.asked_leader = core.raft.leader
            g.asked_link = link
            g.renews = g.policy == RENEWAL and core.machine.leases.count != 0
            if unlikely(g.renews):
                self.ask_renewals(g, slot)
            elif core.raft.role == LEADER:
                core.raft.read(LOCAL | g.ticket, g.policy == LEASE, core.io.now_us(core.io.ctx))
            else:
                box = <Outbox>core.boxes[slot]
                box.begin(FRAME_READ, LEASE_READ if g.policy == LEASE else 0, core.raft.term)
                box.put_u64(g.ticket)
                box.end()
        core.reads.close_groups()               # until now they took what came
        return 0

    cdef int ask_renewals(self, const Group *g, int slot) except -1:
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
        if self.renewals.count + count > MOST_WAITING:
            return False
        self.renewals.begin(self.core.raft.term, ticket)
        self.renewals.add(ids, count)
        return True

    cdef int tell_renewed(self) except -1:
        cdef Core core = self.core
        cdef Asked asked
        cdef Grant grant
        if core.raft.role != LEADER or core.raft.term != self.renewals.term:
            self.renewals.clear()               # they are asked for again, of the next leader
        while self.renewals.take(core.machine.applied, &asked):
            grant.ticket = asked.ticket
            grant.index = asked.index
            self.give_grant(&grant)
        return 0

    cdef uint64_t ticket(self, int slot, uint64_t own) noexcept:
        return (<uint64_t>slot << SLOT_SHIFT
                | (self.core.contacts[slot].number & NUMBER_MASK) << TICKET_BITS | own)

    cdef int give_grant(self, const Grant *g) except -1:
        """Only to the connection that asked: a newer process may use the same ticket."""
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


cdef bint only_deletes(bytes command) noexcept:
    cdef Command c, change
    cdef Reader r
    cdef uint32_t _
    if command_decode(PyBytes_AS_STRING(command), PyBytes_GET_SIZE(command), &c):
        return False
    if c.op == TXN:
        return parts_only_delete(c.changes)
    if c.op != BATCH:
        return c.op == DELETE or c.op == DELETE_IF or c.op == REVOKE
    r = c.changes
    for _ in range(c.count):
        take_change(&r, &change)
        if change.op != DELETE:
            return False
    return True
