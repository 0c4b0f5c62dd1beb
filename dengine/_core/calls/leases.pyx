"""Lease calls and key metadata lookups, for Engine and Store.

The holder of a lease chooses when to renew it; see dengine/_api/leases/threads.py.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy

from dengine._core.base.interfaces cimport CONFLICT, OK, RENEWAL, Item, Outcome
from dengine._core.calls.arguments cimport check_read
from dengine._core.calls.engine cimport AsyncCall, LocalEngine, Failure, NumberCall
from dengine._core.calls.future cimport done_future
from dengine._core.calls.store cimport Call, LocalStore
from dengine._core.store.command cimport DELETE, GET, GRANT, encode_grant, encode_revoke, text
from dengine._core.store.kv cimport KV, Pin, value_of
from dengine._core.store.leases cimport deadline_of, id_of, keys_of, ttl_of
from dengine._core.store.scan cimport KEYS, Scan, scan_of
from dengine._core.store.state cimport ReplicatedState
from dengine._core.store.tree cimport Cursor, tree_next, tree_seek

from dengine._core.store.txn_builder import with_idempotency_key
from dengine.errors import ConflictError, RequestError

cdef enum:
    MAX_RENEWED_PER_CALL = 100000       # over HTTP, the body size limit is reached first
    RENEW_TIMEOUT_US = 5000000          # a Store gives up after this, e.g. on a full disk


# --------------------------------------------------------------------------------------- lookups
cdef tuple item_of(Core core, bytes key):
    """Return (value, create_revision, mod_revision, version, lease, remaining ms), or None."""
    cdef const Item *item = core.kv.get(PyBytes_AS_STRING(key), <uint32_t>PyBytes_GET_SIZE(key))
    if item == NULL:
        return None
    return (value_of(item), item.create_revision, item.mod_revision, item.version,
            item.lease or None, remaining_ms(core, core.state.leases.find(item.lease)))


cdef tuple lease_of(Core core, uint64_t id):
    """Return (id, TTL in ms, remaining ms, keys), or None."""
    cdef const Item *lease = core.state.leases.find(id)
    if lease == NULL:
        return None
    return id, ttl_of(lease), remaining_ms(core, lease), core.state.leases.list_keys(id, b"", -1)


cdef list leases_of(Core core, uint64_t above, uint64_t limit):
    """Return (id, TTL in ms, remaining ms, key count) of up to `limit` leases, ordered by ID."""
    cdef Cursor at
    cdef unsigned char tree_key[8]
    cdef const Item *lease
    cdef int i
    cdef list out = []
    for i in range(8):
        tree_key[i] = (above + 1) >> (56 - 8 * i) & 0xFF
    lease = tree_seek(core.state.leases.root, &at, <const char *>tree_key, 8)
    while lease != NULL and <uint64_t>len(out) < limit:
        out.append((id_of(lease), ttl_of(lease), remaining_ms(core, lease), keys_of(lease)))
        lease = tree_next(&at)
    return out


cdef object remaining_ms(Core core, const Item *lease):
    """Return the remaining TTL (at least 1, which a put accepts), or None if `lease` is NULL."""
    if lease == NULL:
        return None
    cdef uint64_t now_ms = core.time_ms()
    return max(deadline_of(lease), now_ms + 1) - now_ms


cdef list ended_leases(ReplicatedState state, bytes ids):
    """Return the packed IDs whose leases no longer exist."""
    cdef const char *p = PyBytes_AS_STRING(ids)
    cdef uint64_t id
    cdef Py_ssize_t i
    cdef list out = []
    for i in range(0, PyBytes_GET_SIZE(ids), sizeof(id)):
        memcpy(&id, p + i, sizeof(id))
        if state.leases.find(id) == NULL:
            out.append(id)
    return out


def predecessor(Pin pin not None, bytes prefix not None, bytes key not None, uint64_t token):
    """Return the fields of a QueuePosition (_api/locks/) for `key` in a lock's queue."""
    cdef Scan scan = scan_of(pin.root, prefix, b"", None, None, False, KEYS)
    cdef const Item *item = scan.step()
    cdef const Item *found = NULL
    cdef uint64_t latest = 0
    cdef bint queued = False
    while item != NULL:
        if item.mod_revision == token:
            queued |= item.data[:item.key_size] == key
        elif latest < item.mod_revision < token:
            found = item
            latest = item.mod_revision
        item = scan.step()
    if not queued or found == NULL:
        return b"" if queued else None, pin.revision, False
    cdef bint is_abandoned = found.lease == 0 and found.key_size == len(key)
    return found.data[:found.key_size], pin.revision, is_abandoned


cdef bytes pack_ids(object ids):
    cdef list all = list(ids)
    cdef bytes out = PyBytes_FromStringAndSize(NULL, len(all) * sizeof(uint64_t))
    cdef uint64_t *to = <uint64_t *>PyBytes_AS_STRING(out)
    cdef Py_ssize_t i
    if len(all) > MAX_RENEWED_PER_CALL:
        raise RequestError(f"cannot renew {len(all)} leases in one request, the limit is "
                           f"{MAX_RENEWED_PER_CALL}; use several requests")
    for i in range(len(all)):
        to[i] = all[i]
    return out


cdef object lease_exists_error(uint64_t lease):
    return ConflictError(f"lease {lease} already exists; choose another ID or omit it")


# ------------------------------------------------------------------------------------- Engine
cdef class GrantCall(NumberCall):
    cdef uint64_t lease

    cdef int done(self, const Outcome *outcome) except -1:
        if outcome.status == CONFLICT:
            return self.mailbox.add(self.future, Failure(lease_exists_error(self.lease)))
        return NumberCall.done(self, outcome)


cdef class StateRead(AsyncCall):
    """A read that runs `reader` on the replicated state once its consistency requirement is met."""
    cdef object (*reader)(StateRead self, Core core)
    cdef uint64_t lease
    cdef uint64_t limit

    cdef object read(self, KV kv):
        return self.reader(self, self.mailbox.driver.core)


cdef object read_item(StateRead call, Core core):
    return item_of(core, call.key)


cdef object read_lease(StateRead call, Core core):
    return lease_of(core, call.lease)


cdef object read_keys(StateRead call, Core core):
    return core.state.leases.list_keys(call.lease, b"", -1)


cdef object read_leases(StateRead call, Core core):
    return leases_of(core, call.lease, call.limit)


cdef object read_ended(StateRead call, Core core):
    return ended_leases(core.state, call.key)


cdef object submit_read(LocalEngine engine, StateRead call, object consistency, object timeout):
    """Serve `call` with the same guarantees as a `get` of that consistency."""
    cdef Core core
    call.op = GET
    call.policy = engine.begin_read(consistency)
    core = engine.core
    if core.may_read(call.policy):
        value = call.reader(call, core)
        # Check again, since the leader lease may have run out if the process was paused meanwhile.
        if core.may_read(call.policy):
            return done_future(engine.mailbox().loop, value)
    return engine.begin(call, timeout)


def grant(LocalEngine engine not None, uint64_t ttl_ms, *, uint64_t lease=0, bytes idempotency=None,
          timeout=None):
    """Grant a lease and resolve to its ID. `idempotency` is the request's Idempotency-Key."""
    cdef GrantCall call = GrantCall.__new__(GrantCall)
    cdef bytes command = encode_grant(lease, ttl_ms)
    call.op = GRANT
    call.lease = lease
    call.command = command if idempotency is None else with_idempotency_key(command, idempotency)
    return engine.begin(call, timeout)


def revoke(LocalEngine engine not None, uint64_t lease, *, timeout=None):
    """Revoke a lease and delete its keys. Resolves to whether the lease existed."""
    return engine.write(DELETE, encode_revoke(lease), timeout)


def revocation(uint64_t lease, bytes idempotency) -> bytes:
    """Return the command of `revoke`, for `submit_revocation`."""
    cdef bytes command = encode_revoke(lease)
    return command if idempotency is None else with_idempotency_key(command, idempotency)


def submit_revocation(LocalEngine engine not None, bytes command not None):
    return engine.write(DELETE, command, None)


def ended(LocalEngine engine not None, ids) -> list[int]:
    """Return the IDs whose leases this node does not have."""
    engine.check()
    return ended_leases(engine.core.state, pack_ids(ids))


def renew(LocalEngine engine not None, ids, *, timeout=None):
    """Renew leases, and resolve to the IDs of those that no longer exist."""
    cdef StateRead call = StateRead.__new__(StateRead)
    call.reader = read_ended
    call.key = pack_ids(ids)
    call.op = GET
    call.policy = RENEWAL
    if not call.key:
        engine.check()
        return done_future(engine.mailbox().loop, [])
    return engine.begin(call, timeout)


def lease(LocalEngine engine not None, uint64_t id, *, consistency=None, timeout=None):
    """Resolve to (id, TTL in ms, remaining ms, keys), or to None if there is no such lease."""
    cdef StateRead call = StateRead.__new__(StateRead)
    call.reader = read_lease
    call.lease = id
    return submit_read(engine, call, consistency, timeout)


def keys(LocalEngine engine not None, uint64_t id, *, timeout=None):
    """Resolve to the keys attached to a lease; empty if there is no such lease."""
    cdef StateRead call = StateRead.__new__(StateRead)
    call.reader = read_keys
    call.lease = id
    return submit_read(engine, call, "linearizable", timeout)


def leases(LocalEngine engine not None, uint64_t above, uint64_t limit, *, consistency=None,
           timeout=None):
    """Resolve to (id, TTL in ms, remaining ms, key count) of up to `limit` leases after `above`."""
    cdef StateRead call = StateRead.__new__(StateRead)
    call.reader = read_leases
    call.lease = above
    call.limit = limit
    return submit_read(engine, call, consistency, timeout)


def item(LocalEngine engine not None, key, *, consistency=None, timeout=None):
    """Resolve to (value, create_revision, mod_revision, version, lease, remaining ms), or None."""
    cdef StateRead call = StateRead.__new__(StateRead)
    call.reader = read_item
    call.key = text(key)
    return submit_read(engine, call, consistency, timeout)


# ------------------------------------------------------------------------------------- Store
def grant_sync(LocalStore store not None, uint64_t ttl_ms, uint64_t lease=0, timeout=None) -> int:
    """Blocking version of `grant`."""
    cdef Call call = store.write(GRANT, encode_grant(lease, ttl_ms), timeout)
    if call.outcome.status == CONFLICT:
        raise lease_exists_error(lease)
    return call.outcome.number


def revoke_sync(LocalStore store not None, uint64_t lease, timeout=None) -> bool:
    """Blocking version of `revoke`."""
    return store.write(DELETE, encode_revoke(lease), timeout).outcome.status == OK


def renew_sync(LocalStore store not None, ids) -> list[int]:
    """Blocking version of `renew`."""
    cdef Call call = Call.__new__(Call)
    call.op = GET
    call.policy = RENEWAL
    call.key = pack_ids(ids)
    store.check()
    if call.key:
        call.deadline_us = store.core.io.now_us(store.core.io.ctx) + RENEW_TIMEOUT_US
        store.wait_ticking(call)
    return ended_leases(store.core.state, call.key)


def lease_sync(LocalStore store not None, uint64_t id):
    """Blocking version of `lease`."""
    store.check()
    return lease_of(store.core, id)


def item_sync(LocalStore store not None, key, consistency=None, timeout=None):
    """Blocking version of `item`."""
    cdef bytes k = text(key)
    check_read(consistency, timeout)
    store.check()
    return item_of(store.core, k)


def is_expiring(LocalStore store not None) -> bool:
    """Return whether expired leases are waiting to be removed."""
    return store.core.state.leases.due(store.core.state.clock.now_ms) != NULL
