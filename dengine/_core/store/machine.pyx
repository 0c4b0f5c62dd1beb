"""Apply: what a committed entry does to the store, and whom it answers.

It knows commands and the store; it does not know how an entry was committed.
"""
cimport cython
from cpython.ref cimport PyObject
from libc.stdint cimport int32_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from dengine._core.base.interfaces cimport (CONFLICT, KEYS_FULL, LOCK_KEY, MAX_KEY, MISMATCH, MISSING,
                                         OK, RECORD_HEADER, Item, Waiter, unlikely)
from dengine._core.base.fault cimport FAILPOINT
from dengine._core.base.fields cimport Reader, padded
from dengine._core.disk.record cimport (ENTRY_COMMAND, ENTRY_CONFIG, ENTRY_NOOP, ENTRY_RENEWAL,
                                        ENTRY_TICK, Record, is_switch)
from dengine._core.store.command cimport (BATCH, COMPACT, DELETE, DELETE_IF, EXISTS, GRANT, LEVEL,
                                          MAX_CHANGES, ORDER, PUT, PUT_IF, REGISTER, REVOKE, RISE,
                                          TOKEN, TXN, command_decode, jump_decode,
                                          renewal_decode, switch_decode, take_change, tick_decode)
from dengine._core.store.history cimport NONE, Edit, History
from dengine._core.store.idempotency cimport Kept
from dengine._core.store.leases cimport id_of, keys_of
from dengine._core.store.locks cimport is_lock_key
from dengine._core.store.sessions cimport Applied, Registered
from dengine._core.store.txn cimport LEVEL2_GIVEN, LEVEL3_GIVEN

from dengine.errors import FormatError, InvariantError

cdef extern from "native.h" nogil:
    void prefetch_all(const void *at, size_t n)

cdef enum:
    AHEAD = 16                  # entries between asking the memory for something and using it
    DROPPED = 1000              # results that go with one tick at most: 10,000 a second


@cython.final
cdef class Machine:
    def __cinit__(self, KV kv not None, Writes writes not None):
        self.kv = kv
        self.sessions = Sessions()
        self.idempotency = Idempotency()
        self.clock = Clock()
        self.txn = Txn()
        self.leases = Leases()
        self.orders = Orders()
        self.tokens = Tokens()
        self.history = History()
        self.level = 1
        self.writes = writes

    cdef int apply(self, const char *record, Results to) except -1:
        cdef Entry e
        decode(record, &e)
        if e.fault == 0 and e.command.key != NULL:
            self.kv.locate(e.command.key, e.command.key_size, &e.place)
        return self.apply_entry(&e, to)

    cdef void look_ahead(self) noexcept:
        cdef size_t size = self.kv.coming_size
        self.kv.draw_near()
        prefetch_all(self.history.at, sizeof(Edit) + 2 * size)

    cdef int apply_all(self, const char *records, uint64_t count, int most, Results to) except -1:
        cdef Entry entries[2 * AHEAD]
        cdef Entry *e
        cdef uint64_t i, sought = 0, near = 0
        cdef int changes = 0
        if count == 1:
            return self.apply(records, to)
        for i in range(count):
            while sought < min(count, i + 2 * AHEAD):
                e = &entries[sought % (2 * AHEAD)]
                decode(records, e)
                if e.fault == 0 and e.command.key != NULL:
                    self.kv.seek(e.command.key, e.command.key_size, &e.place)
                records += padded(e.record.length)
                sought += 1
            while near < min(count, i + AHEAD):
                e = &entries[near % (2 * AHEAD)]
                if e.place.bucket != NULL:
                    self.kv.approach(&e.place, e.command.key_size + e.command.value_size)
                near += 1
            changes += self.apply_entry(&entries[i % (2 * AHEAD)], to)
            if changes >= most:
                break
        return changes

    cdef int apply_entry(self, const Entry *e, Results to) except -1:
        cdef const Record *r = e.record
        cdef const Command *c = &e.command
        cdef const char *payload = <const char *>r + RECORD_HEADER
        cdef PyObject *waiter
        cdef Applied *result = NULL
        cdef Outcome outcome
        cdef uint64_t jump
        cdef int changes = 1
        FAILPOINT(b"turn.apply")
        if unlikely(r.index != self.applied + 1):
            raise InvariantError(f"entry {r.index} applied after {self.applied}")
        if r.kind == ENTRY_COMMAND:
            if unlikely(e.fault == -2):
                raise FormatError(f"entry {r.index} holds a command of a newer version: this node "
                                  "stops and its data is untouched; upgrade it and start again")
            if unlikely(e.fault):
                raise InvariantError(f"entry {r.index} holds no command")
            if c.op == BATCH:
                changes = c.count
            if c.op == REGISTER:
                self.register(c, r.index)
            elif c.session != 0 and (result := self.sessions.admit(c)) == NULL:
                pass                            # a copy of one that was applied, or given up
            else:
                outcome.number = 0
                if unlikely(c.keyed):
                    self.execute_once(c, &e.place, &outcome)
                elif c.op == PUT and self.leases.locks == 0:        # most are
                    change(self, c, &e.place)
                    outcome.status = OK
                    outcome.revision = self.kv.revision
                else:
                    self.execute(c, &e.place, &outcome)
                if result != NULL:
                    result.status = <uint8_t>outcome.status
                    result.revision = outcome.revision
                    result.number = outcome.number
                waiter = self.writes.resolve(c.session, c.sequence, r.index)
                if waiter != NULL:
                    if unlikely(c.op == TXN):
                        self.txn.tell(<Waiter>waiter)
                    to.add_outcome(waiter, &outcome)
                if unlikely(c.op == TXN):
                    changes = <int>(1 + self.txn.changes + self.txn.walked)
        elif unlikely(r.kind == ENTRY_NOOP and r.length > RECORD_HEADER):
            if jump_decode(payload, r.length - RECORD_HEADER, &jump):
                raise InvariantError(f"entry {r.index} holds no jump of the revision")
            self.leave_out(jump)
            self.history.begin_anew(self.kv.revision)
        elif unlikely(r.kind == ENTRY_CONFIG):
            self.reconfigure(payload, r.length - RECORD_HEADER)
        elif r.kind == ENTRY_TICK:
            changes = self.tick(payload, r.length - RECORD_HEADER, r.index)
        elif r.kind == ENTRY_RENEWAL:
            changes = self.renew(payload, r.length - RECORD_HEADER, r.index)
        elif is_switch(r.kind):
            self.rise(payload, r.length - RECORD_HEADER, r.index)
        self.applied = r.index
        return changes

    cdef int register(self, const Command *c, uint64_t index) except -1:
        cdef const Registered *began = self.sessions.register(c, index)
        if began != NULL and self.writes.is_own(began):
            self.writes.begin(index)
        return 0

    cdef int reconfigure(self, const char *payload, size_t n) except -1:
        self.sessions.reconfigure(payload, n)
        if self.writes.id != 0 and self.sessions.find(self.writes.id) == NULL:
            self.writes.end()                   # 0 is the session of a node alone
        return 0

    cdef int tick(self, const char *payload, size_t n, uint64_t index) except -1:
        cdef uint64_t clock, horizon
        if tick_decode(payload, n, &clock, &horizon):
            raise InvariantError(f"entry {index} holds no time")
        return self.expire(clock, horizon)

    cdef int renew(self, const char *payload, size_t n, uint64_t index) except -1:
        """A tick, before which these leases are renewed."""
        cdef uint64_t clock, horizon, id
        cdef const char *ids
        cdef size_t i, count
        if renewal_decode(payload, n, &clock, &horizon, &ids, &count):
            raise InvariantError(f"entry {index} renews no leases")
        self.clock.advance(clock)
        for i in range(count):
            memcpy(&id, ids + i * sizeof(id), sizeof(id))
            self.leases.renew(id, self.clock.now_ms)
        return <int>count + self.expire(clock, horizon)

    cdef int expire(self, uint64_t clock_ms, uint64_t horizon_ms) except -1:
        """What is due ends, the earliest first. An entry changes so many keys at most, and what is
        left goes with the next tick."""
        cdef const Item *lease
        cdef uint64_t ended = 0
        self.clock.advance(clock_ms)
        self.idempotency.horizon_ms = max(self.idempotency.horizon_ms, horizon_ms)
        self.idempotency.drop(DROPPED)
        lease = self.leases.due(self.clock.now_ms)
        while lease != NULL and ended + max(<uint64_t>1, keys_of(lease)) <= MAX_CHANGES:
            ended += max(<uint64_t>1, keys_of(lease))
            self.end_lease(id_of(lease))
            self.leases.expired += 1
            lease = self.leases.due(self.clock.now_ms)
        self.overdue = lease != NULL
        return <int>ended + 1

    cdef int rise(self, const char *payload, size_t n, uint64_t index) except -1:
        cdef uint32_t level
        if switch_decode(payload, n, &level):
            raise InvariantError(f"entry {index} holds no level")
        if level > LEVEL:
            raise FormatError(f"from entry {index} on the cluster uses what this version does not "
                              "know: this node stops and its data is untouched; upgrade it and "
                              "start again")
        if self.level == 1 and self.kv.revision >= JUMP:    # an earlier switch may have been lost
            self.leases.made = self.kv.revision
        self.level = max(self.level, level)
        return 0

    cdef void leave_out(self, uint64_t count) noexcept:
        self.kv.revision += count
        if self.level > 1:                      # no snapshot of level 1 keeps it: see `rise`
            self.leases.made += count

    cdef int execute_once(self, const Command *c, const Place *at, Outcome *out) except -1:
        """Under an Idempotency-Key: a copy is told what the first was told, and changes nothing."""
        cdef const Kept *before = self.idempotency.find(c)
        cdef Kept k
        out.revision = 0
        self.txn.forget()
        if before != NULL:
            if before.print != c.print:
                out.status = MISMATCH
                return 0
            out.revision = before.revision
            out.number = before.number
            out.status = <int>before.status
            return 0
        if not self.idempotency.has_room():
            out.status = KEYS_FULL
            return 0
        self.execute(c, at, out)
        k.status = out.status
        k.key[0] = c.idempotency[0]
        k.key[1] = c.idempotency[1]
        k.print = c.print
        k.revision = out.revision
        k.number = out.number
        k.clock_ms = self.clock.now_ms
        self.idempotency.add(&k)
        return 0

    cdef int execute(self, const Command *c, const Place *at, Outcome *out) except -1:
        if unlikely(c.op >= BATCH):
            assert self.level > 1 or c.op == BATCH, "a new operation stands behind the switch"
            return self.execute_more(c, out)
        if (c.op == PUT_IF or c.op == DELETE_IF) and not self.holds(c, out):
            return 0
        if unlikely(self.leases.locks) and self.protects(c.key, c.key_size):
            out.status = LOCK_KEY
        else:
            out.status = OK if change(self, c, at) else MISSING
        out.revision = self.kv.revision
        return 0

    cdef int execute_more(self, const Command *c, Outcome *out) except -1:
        """What is more than one change of one key."""
        if c.op == BATCH:
            return self.execute_all(c, out)
        if c.op == TXN:
            self.clock.advance(c.time_ms)
            self.txn.has_locks = self.level >= 3 and self.leases.locks != 0
            self.txn.most_given = LEVEL3_GIVEN if self.level >= 3 else LEVEL2_GIVEN
            return self.txn.run(self, change_one, has_lease, self.kv, c,
                                self.writes.awaits(c.session, c.sequence), out)
        if c.op == GRANT:
            return self.grant(c, out)
        if c.op == COMPACT:
            return self.compact(c, out)
        out.status = OK
        if c.op == ORDER:
            return self.order(c, out)
        if c.op == TOKEN:
            out.number = self.tokens.change(
                c.compare, c.key[:c.key_size], c.value[:c.value_size])
        elif c.op == REVOKE:
            if self.leases.find(c.lease) == NULL:
                out.status = MISSING
            self.end_lease(c.lease)
        else:
            assert c.op == RISE, "every op has its branch"
        out.revision = self.kv.revision
        return 0

    cdef bint holds(self, const Command *c, Outcome *out) noexcept:
        cdef const Item *item = self.kv.get(c.key, c.key_size)
        out.status = CONFLICT
        out.revision = 0 if item == NULL else item.mod_revision
        return item != NULL if c.compare == EXISTS else out.revision == c.revision

    cdef bint protects(self, const char *key, uint32_t key_size) noexcept:
        cdef const Item *item
        if self.level < 3 or key_size <= 17 or key[key_size - 17] != c'@':
            return False
        item = self.kv.get(key, key_size)
        return item != NULL and is_lock_key(key, key_size, item.lease)

    cdef bint protects_any(self, const Command *batch) noexcept:
        cdef Reader r = batch.changes
        cdef Command c
        cdef uint32_t _
        for _ in range(batch.count):
            if take_change(&r, &c) == 0 and self.protects(c.key, c.key_size):
                return True
        return False

    cdef int grant(self, const Command *c, Outcome *out) except -1:
        """A lease counts from when its leader appended the entry, which may be after a tick."""
        self.clock.advance(c.time_ms)
        out.revision = self.kv.revision
        if c.lease != 0 and self.leases.find(c.lease) != NULL:
            out.status = CONFLICT
            return 0
        out.status = OK
        out.number = self.leases.make(c.lease, c.ttl, self.clock.now_ms, b"", 0)
        return 0

    cdef int compact(self, const Command *c, Outcome *out) except -1:
        out.status = OK
        out.revision = self.kv.revision
        if c.revision <= self.compacted:
            out.number = ALREADY
        elif c.revision > self.kv.revision + 1:
            out.number = TO_COME
        else:
            self.compacted = c.revision
        return 0

    cdef int order(self, const Command *c, Outcome *out) except -1:
        if not self.runs:
            raise FormatError(f"entry {self.applied + 1} is for a state machine, and this program "
                              "has none: this node stops and its data is untouched; start it with "
                              "the program that has the machines of its cluster")
        out.number = (self.orders.add_settled(c.value, c.value_size) if self.level >= 3 else
                      self.orders.add(c.value, c.value_size))
        out.revision = self.kv.revision
        return 0

    cdef int end_lease(self, uint64_t id) except -1:
        cdef KV kv = self.kv
        cdef uint64_t before = kv.revision
        cdef char key[MAX_KEY]
        cdef Command c
        cdef int ended = 0
        c.op = DELETE
        c.key = key
        c.ttl = 0
        kv.torn = True                          # as in `execute_all`
        c.key_size = self.leases.first_key(id, key)
        while c.key_size:
            change_one(self, &c)
            kv.revision = before
            ended += 1
            c.key_size = self.leases.first_key(id, key)
        kv.revision += ended != 0
        self.leases.end(id)
        kv.torn = False
        return ended

    cdef int execute_all(self, const Command *c, Outcome *out) except -1:
        """A batch: each change is made at the revision that the first one takes."""
        cdef KV kv = self.kv
        cdef uint64_t before = kv.revision
        cdef Reader r = c.changes
        cdef Entry changes[2 * AHEAD]
        cdef Entry *e
        cdef uint32_t i, sought = 0, near = 0
        cdef bint changed = False
        if unlikely(self.leases.locks) and self.protects_any(c):
            out.status = LOCK_KEY
            out.revision = before
            return 0
        kv.torn = True                          # for good, where memory runs out before its end
        for i in range(c.count):
            while sought < min(c.count, i + 2 * AHEAD):
                e = &changes[sought % (2 * AHEAD)]
                take_change(&r, &e.command)
                kv.seek(e.command.key, e.command.key_size, &e.place)
                sought += 1
            while near < min(c.count, i + AHEAD):
                e = &changes[near % (2 * AHEAD)]
                kv.approach(&e.place, e.command.key_size + e.command.value_size)
                near += 1
            e = &changes[i % (2 * AHEAD)]
            changed |= change(self, &e.command, &e.place)
            kv.revision = before
        kv.revision += changed
        kv.torn = False
        out.status = OK if changed else MISSING
        out.revision = kv.revision
        return 0


cdef inline bint change(Machine self, const Command *c, const Place *at) except -1:
    """Every change of a key is made here, and nowhere else. False: there was nothing to delete."""
    if c.op != PUT and c.op != PUT_IF:
        return remove(self, c, at)
    set_item(self, c, at, c.lease)
    if unlikely(self.kv.left != c.lease):
        move(self, c, c.lease)
    return True


cdef inline int set_item(Machine self, const Command *c, const Place *at,
                         uint64_t lease) except -1:
    """The key has this value from now on, and the history what was there before."""
    cdef const Item *before
    if self.history.limit:
        before = self.kv.find(at, c.key, c.key_size)
        self.history.add(self.kv.revision + 1, before, c.key, c.key_size, c.value,
                         <int32_t>c.value_size, lease)
        if before != NULL and self.kv.rewrite(<Item *>before, c.value, c.value_size, lease):
            return 0
    elif self.kv.overwrite(at, c.key, c.key_size, c.value, c.value_size, lease):
        return 0
    return self.kv.put_at(at, c.key, c.key_size, c.value, c.value_size, lease)


cdef bint remove(Machine self, const Command *c, const Place *at) except -1:
    cdef const Item *before
    if self.history.limit:
        before = self.kv.find(at, c.key, c.key_size)
        if before != NULL:
            self.history.add(self.kv.revision + 1, before, c.key, c.key_size, b"", NONE, 0)
    if self.kv.delete(c.key, c.key_size) == 0:
        return False
    if unlikely(self.kv.left != 0):
        move(self, c, 0)
    return True


cdef bint put_for(Machine self, const Command *c, const Place *at) except -1:
    """A put with a time of its own, which a lease of this one key has."""
    cdef uint64_t lease = self.leases.make(0, c.ttl, self.clock.now_ms, c.key, c.key_size)
    set_item(self, c, at, lease)
    if self.kv.left:
        self.leases.detach(self.kv.left, c.key, c.key_size)
    return True


cdef int move(Machine self, const Command *c, uint64_t lease) except -1:
    """The key has left its old lease for this one."""
    if self.kv.left:
        self.leases.detach(self.kv.left, c.key, c.key_size)
    if lease:
        self.leases.attach(lease, c.key, c.key_size)
    return 0


cdef bint change_one(object machine, const Command *c) except -1:
    """One that a transaction makes."""
    cdef Place at
    (<Machine>machine).kv.seek(c.key, c.key_size, &at)
    if c.ttl != 0:
        return put_for(<Machine>machine, c, &at)
    return change(<Machine>machine, c, &at)


cdef bint has_lease(object machine, uint64_t id, uint64_t keys) noexcept:
    return (<Machine>machine).leases.takes(id, keys)


cdef inline void decode(const char *record, Entry *to) noexcept:
    to.record = <const Record *>record
    to.fault = 0
    to.command.key = NULL
    to.place.bucket = NULL
    if to.record.kind == ENTRY_COMMAND:
        to.fault = command_decode(record + RECORD_HEADER, to.record.length - RECORD_HEADER,
                                  &to.command)
