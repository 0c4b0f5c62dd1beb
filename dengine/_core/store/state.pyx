"""Applies committed entries to the replicated state, and reports results to their waiters."""
cimport cython
from cpython.ref cimport PyObject
from libc.stdint cimport int32_t, uint8_t
from libc.string cimport memcmp, memcpy

from dengine._core.base.fault cimport FAILPOINT
from dengine._core.base.fields cimport NEWER_FORMAT, Reader, padded
from dengine._core.base.interfaces cimport (CONFLICT, KEYS_FULL, LEASE_GONE, LOCK_KEY, MAX_KEY,
                                            MISMATCH, MISSING, OK, RECORD_HEADER, Item, Waiter,
                                            unlikely)
from dengine._core.base.invariant cimport invariant
from dengine._core.base.native cimport prefetch_all
from dengine._core.disk.record cimport (ENTRY_COMMAND, ENTRY_CONFIG, ENTRY_NOOP, ENTRY_RENEWAL,
                                        ENTRY_TICK, is_switch)
from dengine._core.store.clients cimport ClientSession
from dengine._core.store.command cimport (BATCH, COMPACT, DELETE, DELETE_IF, EXISTS, GRANT, LOCK,
                                          MACHINE_COMMAND, MAX_CHANGES, PUT, PUT_IF, REGISTER,
                                          REVOKE, TOKEN, TXN, UPGRADE, command_decode, jump_decode,
                                          renewal_decode, switch_decode, take_change, tick_decode)
from dengine._core.store.history cimport NONE, Edit
from dengine._core.store.idempotency cimport V4_MAX_RESULTS, CachedResult
from dengine._core.store.leases cimport (LOCK_ID_DIGITS, has_lock_suffix, id_of, is_lock_key,
                                         keys_of)
from dengine._core.store.scope cimport is_in_scope
from dengine._core.store.sessions cimport Session, WriteResult
from dengine._core.store.tree cimport Cursor, tree_seek
from dengine._core.store.txn cimport V2_RESULT_BYTES, V3_RESULT_BYTES
from dengine._core.store.versions cimport (EXTENDED_OPS_VERSION, FIRST_VERSION,
                                           LARGE_RESULTS_VERSION, LEADER_ADMITS_KEYS_VERSION,
                                           LIVE_VERSION, PROTECTED_LOCKS_VERSION,
                                           SETTLED_COMMANDS_VERSION)

from dengine.errors import FormatError, InvariantError

cdef enum:
    PREFETCH_DISTANCE = 16                  # entries between a prefetch and the use of its data
    BYTES_PER_CHANGE = 4096                 # of results, so that one step builds only a few MB
    # How many expired idempotency results are evicted at a time. A retry still finds those that
    # remain, so all nodes must use the same numbers.
    DROPS_PER_ADD = 2                       # more than 1, so that the cache shrinks
    DROPS_PER_TICK = 10000
    V4_DROPS_PER_TICK = 1000                # below LEADER_ADMITS_KEYS_VERSION


@cython.final
cdef class ReplicatedState:
    def __cinit__(self, KV kv not None, Writes writes not None):
        self.kv = kv
        self.sessions = Sessions()
        self.idempotency = Idempotency()
        self.clients = ClientSessions()
        self.clock = Clock()
        self.txn = Txn()
        self.leases = Leases()
        self.machine_log = MachineLog()
        self.tokens = Tokens()
        self.history = History()
        self.cluster_version = FIRST_VERSION
        self.last_revision = <uint64_t>-1
        self.writes = writes

    cdef int apply(self, const char *record, Results to) except -1:
        cdef DecodedEntry e
        decode(record, &e)
        if e.error == 0 and e.command.key != NULL:
            self.kv.locate(e.command.key, e.command.key_size, &e.lookup)
        return self.apply_entry(&e, to)

    cdef void prefetch_hinted(self) noexcept:
        cdef size_t size = self.kv.hint_size
        self.kv.prefetch_hinted()
        prefetch_all(self.history.at, sizeof(Edit) + 2 * size)

    cdef int apply_all(self, const char *records, uint64_t count, int limit, Results to) except -1:
        cdef DecodedEntry entries[2 * PREFETCH_DISTANCE]
        cdef DecodedEntry *e
        cdef uint64_t i, decoded = 0, prefetched = 0
        cdef int changes = 0
        if count == 1:
            return self.apply(records, to)
        for i in range(count):
            while decoded < min(count, i + 2 * PREFETCH_DISTANCE):
                e = &entries[decoded % (2 * PREFETCH_DISTANCE)]
                decode(records, e)
                if e.error == 0 and e.command.key != NULL:
                    self.kv.seek(e.command.key, e.command.key_size, &e.lookup)
                records += padded(e.record.length)
                decoded += 1
            while prefetched < min(count, i + PREFETCH_DISTANCE):
                e = &entries[prefetched % (2 * PREFETCH_DISTANCE)]
                if e.lookup.bucket != NULL:
                    self.kv.prefetch_item(&e.lookup, e.command.key_size + e.command.value_size)
                prefetched += 1
            changes += self.apply_entry(&entries[i % (2 * PREFETCH_DISTANCE)], to)
            if changes >= limit:
                break
        return changes

    cdef int apply_entry(self, const DecodedEntry *e, Results to) except -1:
        cdef const Record *r = e.record
        cdef const Command *c = &e.command
        cdef const char *payload = <const char *>r + RECORD_HEADER
        cdef PyObject *waiter
        cdef WriteResult *result = NULL
        cdef Outcome outcome
        cdef uint64_t jump, before = self.kv.revision
        cdef int changes = 1
        FAILPOINT(b"step.apply")
        if unlikely(r.index != self.applied + 1):
            raise InvariantError(f"entry {r.index} applied after {self.applied}")
        if r.kind == ENTRY_COMMAND:
            if unlikely(e.error == NEWER_FORMAT):
                raise FormatError(f"entry {r.index} contains a command from a newer version; the "
                                  "node is stopping with its data intact; upgrade and restart it")
            if unlikely(e.error):
                raise InvariantError(f"entry {r.index} contains a malformed command")
            if c.op == BATCH:
                changes = c.count
            if c.op == REGISTER:
                self.register(c, r.index)
            elif c.session != 0 and (result := self.sessions.admit(c)) == NULL:
                # The command is not executed. Either it was applied before, or its sender has
                # stopped waiting for it (it is below the session's floor, or the session has
                # ended).
                pass
            else:
                outcome.number = 0
                if unlikely(c.keyed):
                    self.execute_once(c, &e.lookup, &outcome)
                elif c.op == PUT and self.leases.locks == 0:        # the common case
                    change(self, c, &e.lookup)
                    outcome.status = OK
                    outcome.revision = self.kv.revision
                else:
                    self.execute(c, &e.lookup, &outcome)
                if result != NULL:
                    result.status = <uint8_t>outcome.status
                    result.revision = outcome.revision
                    result.number = outcome.number
                waiter = self.writes.resolve(c.session, c.sequence, r.index)
                if waiter != NULL:
                    if unlikely(c.op == TXN):
                        self.txn.move_results(<Waiter>waiter)
                    (<Waiter>waiter).has_run = not (c.keyed and self.is_retry)
                    if self.kv.revision != before:
                        (<Waiter>waiter).changed_at = self.kv.revision
                    to.add_outcome(waiter, &outcome)
                if unlikely(c.op == TXN):
                    changes = <int>(1 + self.txn.changes + self.txn.scanned
                                    + self.txn.result_bytes // BYTES_PER_CHANGE)
        elif unlikely(r.kind == ENTRY_NOOP and r.length > RECORD_HEADER):
            if jump_decode(payload, r.length - RECORD_HEADER, &jump):
                raise InvariantError(f"entry {r.index} contains a malformed revision jump")
            self.skip_revisions(jump)
            self.history.reset(self.kv.revision)
        elif unlikely(r.kind == ENTRY_CONFIG):
            self.reconfigure(payload, r.length - RECORD_HEADER)
        elif r.kind == ENTRY_TICK:
            changes = self.tick(payload, r.length - RECORD_HEADER, r.index)
        elif r.kind == ENTRY_RENEWAL:
            changes = self.renew(payload, r.length - RECORD_HEADER, r.index)
        elif is_switch(r.kind):
            self.apply_switch(payload, r.length - RECORD_HEADER, r.index)
        self.applied = r.index
        return changes

    cdef int register(self, const Command *c, uint64_t index) except -1:
        cdef const Session *session = self.sessions.register(c, index)
        if session != NULL and self.writes.is_own(session):
            self.writes.begin(index)
        return 0

    cdef int reconfigure(self, const char *payload, size_t n) except -1:
        self.sessions.reconfigure(payload, n)
        if self.writes.id != 0 and self.sessions.find(self.writes.id) == NULL:
            # This node's session was removed. ID 0 is exempt, since a single-node cluster uses it
            # without registering.
            self.writes.end()
        return 0

    cdef int tick(self, const char *payload, size_t n, uint64_t index) except -1:
        cdef uint64_t clock, horizon
        if tick_decode(payload, n, &clock, &horizon):
            raise InvariantError(f"entry {index} contains a malformed tick")
        return self.expire(clock, horizon)

    cdef int renew(self, const char *payload, size_t n, uint64_t index) except -1:
        """Renew the entry's leases, then apply it as a tick."""
        cdef uint64_t clock, horizon, id
        cdef const char *ids
        cdef size_t i, count
        if renewal_decode(payload, n, &clock, &horizon, &ids, &count):
            raise InvariantError(f"entry {index} contains a malformed lease renewal")
        self.clock.advance(clock)
        for i in range(count):
            memcpy(&id, ids + i * sizeof(id), sizeof(id))
            self.leases.renew(id, self.clock.now_ms)
        return <int>count + self.expire(clock, horizon)

    cdef int expire(self, uint64_t clock_ms, uint64_t horizon_ms) except -1:
        """End expired leases, earliest first, and return the number of changes.

        One entry deletes at most MAX_CHANGES keys. The rest waits for the next tick.
        """
        cdef const Item *lease
        cdef uint64_t ended = 0
        self.clock.advance(clock_ms)
        self.idempotency.horizon_ms = max(self.idempotency.horizon_ms, horizon_ms)
        if self.cluster_version >= LEADER_ADMITS_KEYS_VERSION:
            self.idempotency.drop(DROPS_PER_TICK)
        else:
            self.idempotency.drop(V4_DROPS_PER_TICK)
        lease = self.leases.due(self.clock.now_ms)
        while (lease != NULL and ended + max(<uint64_t>1, keys_of(lease)) <= MAX_CHANGES
               and self.kv.revision < self.last_revision):
            ended += max(<uint64_t>1, keys_of(lease))
            self.end_lease(id_of(lease))
            self.leases.expired += 1
            lease = self.leases.due(self.clock.now_ms)
        self.overdue = lease != NULL
        return <int>ended + 1

    cdef int apply_switch(self, const char *payload, size_t n, uint64_t index) except -1:
        cdef uint32_t version
        if switch_decode(payload, n, &version):
            raise InvariantError(f"entry {index} contains a malformed cluster version")
        if version > LIVE_VERSION:
            raise FormatError(f"entry {index} raises the cluster to a version that this release "
                              "does not support; the node is stopping with its data intact; "
                              "upgrade and restart it")
        # An earlier switch may have been lost.
        if self.cluster_version == FIRST_VERSION and self.kv.revision >= JUMP:
            self.leases.next_id = self.kv.revision
        if version > self.cluster_version:
            self.cluster_version = version
            self.switched_at = index
        return 0

    cdef void skip_revisions(self, uint64_t count) noexcept:
        self.kv.revision += count
        # Lease ids jump with the revision, so that none is used twice. The first cluster version
        # did not do this: see `apply_switch`.
        if self.cluster_version > FIRST_VERSION:
            self.leases.next_id += count

    cdef int execute_once(self, const Command *c, const Lookup *at, Outcome *out) except -1:
        """Execute a command with an Idempotency-Key. A retry only gets the cached result."""
        cdef CachedResult k
        out.revision = 0
        self.txn.reset()
        self.is_retry = True
        if c.in_session:
            return self.execute_in_session(c, at, out)
        if self.cached_result(c, out):
            return 0
        self.idempotency.drop(DROPS_PER_ADD)
        if (self.cluster_version < LEADER_ADMITS_KEYS_VERSION
                and self.idempotency.count() >= V4_MAX_RESULTS):
            out.status = KEYS_FULL
            return 0
        self.is_retry = False
        self.execute(c, at, out)
        k.status = out.status
        k.key[0] = c.idempotency[0]
        k.key[1] = c.idempotency[1]
        k.fingerprint = c.fingerprint
        k.revision = out.revision
        k.number = out.number
        k.clock_ms = self.clock.now_ms
        self.idempotency.add(&k)
        return 0

    cdef bint cached_result(self, const Command *c, Outcome *out) noexcept:
        cdef const CachedResult *before = self.idempotency.find(c)
        if before == NULL:
            return False
        if before.fingerprint != c.fingerprint:
            out.status = MISMATCH
            out.revision = 0
            out.number = 0
            return True
        out.revision = before.revision
        out.number = before.number
        out.status = <int>before.status
        return True

    cdef int execute_in_session(self, const Command *c, const Lookup *at, Outcome *out) except -1:
        cdef list earlier = []
        cdef ClientSession session = self.clients.admit(c, out, earlier)
        if session is None:
            self.txn.results = earlier[0] if earlier else None
            return 0
        self.is_retry = False
        self.execute(c, at, out)
        return self.clients.record(session, c, self.applied + 1, out, self.txn.results)

    cdef int execute(self, const Command *c, const Lookup *at, Outcome *out) except -1:
        if unlikely(c.op >= BATCH):
            assert self.cluster_version >= EXTENDED_OPS_VERSION or c.op == BATCH, (
                "newer ops must follow the version switch")
            return self.execute_extended(c, out)
        if (c.op == PUT_IF or c.op == DELETE_IF) and not self.holds(c, out):
            return 0
        if unlikely(self.leases.locks) and self.is_protected(c.key, c.key_size):
            out.status = LOCK_KEY
        else:
            out.status = OK if change(self, c, at) else MISSING
        out.revision = self.kv.revision
        return 0

    cdef int execute_extended(self, const Command *c, Outcome *out) except -1:
        """Execute any command other than a single-key put or delete."""
        if c.op == BATCH:
            return self.execute_batch(c, out)
        if unlikely(c.key_size) and c.op in (TXN, REVOKE) and not is_in_scope(self.leases, c):
            out.status = LEASE_GONE
            out.revision = self.kv.revision
            return self.txn.reset()
        if c.op == TXN:
            self.clock.advance(c.time_ms)
            self.txn.has_locks = (self.cluster_version >= PROTECTED_LOCKS_VERSION
                                  and self.leases.locks != 0)
            self.txn.max_result_bytes = (
                V3_RESULT_BYTES if self.cluster_version >= LARGE_RESULTS_VERSION
                else V2_RESULT_BYTES)
            return self.txn.run(self, change_one, has_lease, self.kv, c,
                                self.writes.is_awaited(c.session, c.sequence)
                                or (c.keyed and c.in_session), out)
        if c.op == GRANT:
            return self.grant(c, out)
        if c.op == LOCK:
            return self.lock(c, out)
        if c.op == COMPACT:
            return self.compact(c, out)
        out.status = OK
        if c.op == MACHINE_COMMAND:
            return self.append_machine_command(c, out)
        if c.op == TOKEN:
            out.number = self.tokens.change(
                c.compare, c.key[:c.key_size], c.value[:c.value_size])
        elif c.op == REVOKE:
            if self.leases.find(c.lease) == NULL:
                out.status = MISSING
            self.end_lease(c.lease)
        else:
            invariant(c.op == UPGRADE, "every command that decodes is applied")
        out.revision = self.kv.revision
        return 0

    cdef bint holds(self, const Command *c, Outcome *out) noexcept:
        cdef const Item *item = self.kv.get(c.key, c.key_size)
        out.status = CONFLICT
        out.revision = 0 if item == NULL else item.mod_revision
        return item != NULL if c.compare == EXISTS else out.revision == c.revision

    cdef bint is_protected(self, const char *key, uint32_t key_size) noexcept:
        cdef const Item *item
        if self.cluster_version < PROTECTED_LOCKS_VERSION or not has_lock_suffix(key, key_size):
            return False
        item = self.kv.get(key, key_size)
        return item != NULL and is_lock_key(key, key_size, item.lease)

    cdef bint has_protected_key(self, const Command *batch) noexcept:
        cdef Reader r = batch.changes
        cdef Command c
        cdef uint32_t _
        for _ in range(batch.count):
            if take_change(&r, &c) == 0 and self.is_protected(c.key, c.key_size):
                return True
        return False

    cdef int grant(self, const Command *c, Outcome *out) except -1:
        """Grant a lease. Its TTL starts at the entry's time, which may be after the last tick."""
        self.clock.advance(c.time_ms)
        out.revision = self.kv.revision
        if c.lease != 0 and self.leases.find(c.lease) != NULL:
            out.status = CONFLICT
            return 0
        out.status = OK
        out.number = self.leases.create(c.lease, c.ttl, self.clock.now_ms, b"", 0)
        return 0

    cdef int lock(self, const Command *c, Outcome *out) except -1:
        cdef const Item *item = self.kv.get(c.key, c.key_size)
        cdef uint32_t prefix_size = c.key_size - LOCK_ID_DIGITS
        cdef Command put = c[0]
        cdef Cursor at
        self.clock.advance(c.time_ms)
        # The key already exists for this lease, so this is a retry. It gets the same position.
        if item != NULL and item.lease == c.lease:
            out.status = OK
            out.revision = item.mod_revision
            out.number = 1
            return 0
        if item != NULL or self.leases.find(c.lease) != NULL:
            out.status = CONFLICT
            out.revision = self.kv.revision
            return 0
        item = tree_seek(self.kv.root, &at, c.key, prefix_size)
        out.number = (item != NULL and item.key_size >= prefix_size
                      and memcmp(item.data, c.key, prefix_size) == 0)
        self.leases.create(c.lease, c.ttl, self.clock.now_ms, b"", 0)
        put.op = PUT
        put.ttl = 0
        change_one(self, &put)
        out.status = OK
        out.revision = self.kv.revision
        return 0

    cdef int compact(self, const Command *c, Outcome *out) except -1:
        out.status = OK
        out.revision = self.kv.revision
        if c.revision <= self.compacted:
            out.number = ALREADY_COMPACTED
        elif c.revision > self.kv.revision + 1:
            out.number = FUTURE_REVISION
        else:
            self.compacted = c.revision
        return 0

    cdef int append_machine_command(self, const Command *c, Outcome *out) except -1:
        if not self.has_runner:
            raise FormatError(f"entry {self.applied + 1} is for a state machine, but this program "
                              "defines none; the node is stopping with its data intact; start it "
                              "from the program that defines the cluster's state machines")
        if self.cluster_version >= SETTLED_COMMANDS_VERSION:
            out.number = self.machine_log.add_settled(c.value, c.value_size)
        else:
            out.number = self.machine_log.add(c.value, c.value_size)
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
        # The flag stays set if memory runs out when only some of the keys have been deleted.
        kv.torn = True
        c.key_size = self.leases.first_key(id, key)
        while c.key_size:
            change_one(self, &c)
            kv.revision = before
            ended += 1
            c.key_size = self.leases.first_key(id, key)
        if ended:
            kv.revision += 1
        self.leases.end(id)
        kv.torn = False
        return ended

    cdef int execute_batch(self, const Command *c, Outcome *out) except -1:
        """Apply all changes of a batch at one revision."""
        cdef KV kv = self.kv
        cdef uint64_t before = kv.revision
        cdef Reader r = c.changes
        cdef DecodedEntry changes[2 * PREFETCH_DISTANCE]
        cdef DecodedEntry *e
        cdef uint32_t i, decoded = 0, prefetched = 0
        cdef bint changed = False
        if unlikely(self.leases.locks) and self.has_protected_key(c):
            out.status = LOCK_KEY
            out.revision = before
            return 0
        # The flag stays set if memory runs out when only a part of the batch has been applied.
        kv.torn = True
        for i in range(c.count):
            while decoded < min(c.count, i + 2 * PREFETCH_DISTANCE):
                e = &changes[decoded % (2 * PREFETCH_DISTANCE)]
                take_change(&r, &e.command)
                kv.seek(e.command.key, e.command.key_size, &e.lookup)
                decoded += 1
            while prefetched < min(c.count, i + PREFETCH_DISTANCE):
                e = &changes[prefetched % (2 * PREFETCH_DISTANCE)]
                kv.prefetch_item(&e.lookup, e.command.key_size + e.command.value_size)
                prefetched += 1
            e = &changes[i % (2 * PREFETCH_DISTANCE)]
            changed |= change(self, &e.command, &e.lookup)
            kv.revision = before
        if changed:
            kv.revision += 1
        kv.torn = False
        out.status = OK if changed else MISSING
        out.revision = kv.revision
        return 0


cdef inline bint change(ReplicatedState self, const Command *c, const Lookup *at) except -1:
    """Apply a put or delete of one key. Return False for a delete of a missing key."""
    if c.op != PUT and c.op != PUT_IF:
        return remove(self, c, at)
    set_item(self, c, at, c.lease)
    if unlikely(self.kv.previous_lease != c.lease):
        move_lease(self, c, c.lease)
    return True


cdef inline int set_item(ReplicatedState self, const Command *c, const Lookup *at,
                         uint64_t lease) except -1:
    """Set the key's value, and record the change in the history."""
    cdef const Item *before
    if self.history.limit:
        before = self.kv.find(at, c.key, c.key_size)
        self.history.add(self.kv.revision + 1, before, c.key, c.key_size, c.value,
                         <int32_t>c.value_size, lease)
        # A new key is allocated next, and taking the allocator's lock waits for pending stores to
        # memory. Prefetching the history's next bytes keeps that wait short.
        if before == NULL:
            prefetch_all(self.history.at, sizeof(Edit) + c.key_size + c.value_size)
        elif self.kv.rewrite(<Item *>before, c.value, c.value_size, lease):
            return 0
    elif self.kv.overwrite(at, c.key, c.key_size, c.value, c.value_size, lease):
        return 0
    return self.kv.put_at(at, c.key, c.key_size, c.value, c.value_size, lease)


cdef bint remove(ReplicatedState self, const Command *c, const Lookup *at) except -1:
    cdef const Item *before
    if self.history.limit:
        before = self.kv.find(at, c.key, c.key_size)
        if before != NULL:
            self.history.add(self.kv.revision + 1, before, c.key, c.key_size, b"", NONE, 0)
    if self.kv.delete(c.key, c.key_size) == 0:
        return False
    if unlikely(self.kv.previous_lease != 0):
        move_lease(self, c, 0)
    return True


cdef bint put_with_ttl(ReplicatedState self, const Command *c, const Lookup *at) except -1:
    """Apply a put with a TTL by creating a single-key lease for it."""
    cdef uint64_t lease = self.leases.create(0, c.ttl, self.clock.now_ms, c.key, c.key_size)
    set_item(self, c, at, lease)
    if self.kv.previous_lease:
        self.leases.detach(self.kv.previous_lease, c.key, c.key_size)
    return True


cdef int move_lease(ReplicatedState self, const Command *c, uint64_t lease) except -1:
    """Move the key from its previous lease, if any, to `lease`, if any."""
    if self.kv.previous_lease:
        self.leases.detach(self.kv.previous_lease, c.key, c.key_size)
    if lease:
        self.leases.attach(lease, c.key, c.key_size)
    return 0


cdef bint change_one(object state, const Command *c) except -1:
    """Apply one change of a transaction or of an ending lease."""
    cdef Lookup at
    (<ReplicatedState>state).kv.seek(c.key, c.key_size, &at)
    if c.ttl != 0:
        return put_with_ttl(<ReplicatedState>state, c, &at)
    return change(<ReplicatedState>state, c, &at)


cdef bint has_lease(object state, uint64_t id, uint64_t keys) noexcept:
    return (<ReplicatedState>state).leases.can_attach(id, keys)


cdef inline void decode(const char *record, DecodedEntry *to) noexcept:
    to.record = <const Record *>record
    to.error = 0
    to.command.key = NULL
    to.lookup.bucket = NULL
    if to.record.kind == ENTRY_COMMAND:
        to.error = command_decode(record + RECORD_HEADER, to.record.length - RECORD_HEADER,
                                  &to.command)
