"""Calls of an Engine and of a Store for leases, and for all that is known of a key.

It decides what each is to the core, and what its outcome is in Python. When a lease is renewed is
its holder's (dengine/_recipes/leases.py).
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy

from dengine._core.base.interfaces cimport CONFLICT, OK, RENEWAL, Item, Outcome
from dengine._core.calls.engine cimport Failure, Gate, Task, policy_of
from dengine._core.calls.future cimport answered
from dengine._core.calls.store cimport Call, LocalStore
from dengine._core.http.request cimport under
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport (DELETE, GET, GRANT, encode_grant, encode_revoke, text)
from dengine._core.store.kv cimport KV, Pin, value_of
from dengine._core.store.leases cimport deadline_of, id_of, keys_of, ttl_of
from dengine._core.store.machine cimport Machine
from dengine._core.store.scan cimport KEYS, Scan, scan_of
from dengine._core.store.tree cimport Cursor, tree_next, tree_seek

from dengine.errors import ConflictError, RequestError

cdef enum:
    MOST_RENEWED = 100000       # by one request; the limit on its bytes comes first over HTTP
    RENEWED_IN_US = 5000000     # or a Store gives up: its disk is full, say


# ------------------------------------------------------------------------------- what is known
cdef tuple item_of(Machine machine, bytes key):
    """(value, create_revision, mod_revision, version, lease, ms that are left of it) of a key."""
    cdef const Item *item = machine.kv.get(PyBytes_AS_STRING(key), <uint32_t>PyBytes_GET_SIZE(key))
    if item == NULL:
        return None
    return (value_of(item), item.create_revision, item.mod_revision, item.version,
            item.lease or None, left(machine, machine.leases.find(item.lease)))


cdef tuple lease_of(Machine machine, uint64_t id):
    """(id, TTL in ms, ms that are left, keys) of a lease."""
    cdef const Item *lease = machine.leases.find(id)
    if lease == NULL:
        return None
    return id, ttl_of(lease), left(machine, lease), machine.leases.some_keys(id, b"", -1)


cdef list leases_of(Machine machine, uint64_t above, uint64_t most):
    """(id, TTL in ms, ms that are left, number of keys) of up to so many leases, by id."""
    cdef Cursor at
    cdef unsigned char name[8]
    cdef const Item *lease
    cdef int i
    cdef list out = []
    for i in range(8):
        name[i] = (above + 1) >> (56 - 8 * i) & 0xFF
    lease = tree_seek(machine.leases.root, &at, <const char *>name, 8)
    while lease != NULL and <uint64_t>len(out) < most:
        out.append((id_of(lease), ttl_of(lease), left(machine, lease), keys_of(lease)))
        lease = tree_next(&at)
    return out


cdef object left(Machine machine, const Item *lease):
    """0: it ends with the next tick; None: there is no lease."""
    if lease == NULL:
        return None
    return max(deadline_of(lease), machine.clock.now_ms) - machine.clock.now_ms


cdef list gone_of(Machine machine, bytes ids):
    """Those of these leases that have ended."""
    cdef const char *p = PyBytes_AS_STRING(ids)
    cdef uint64_t id
    cdef Py_ssize_t i
    cdef list out = []
    for i in range(0, PyBytes_GET_SIZE(ids), sizeof(id)):
        memcpy(&id, p + i, sizeof(id))
        if machine.leases.find(id) == NULL:
            out.append(id)
    return out


def predecessor(Driver driver not None, Pin pin not None, bytes prefix not None, bytes key not None,
                uint64_t token):
    """Returns the fields of a Place (dengine/_recipes/locks.py) for `key` in the queue of a lock."""
    cdef Scan scan = scan_of(pin.root, prefix, b"", None, None, False, KEYS)
    cdef const Item *item = scan.step()
    cdef const Item *found = NULL
    cdef uint64_t latest = 0
    cdef bint queued = False
    while item != NULL:
        if item.mod_revision == token:
            queued |= item.data[:item.key_size] == key
        elif latest < item.mod_revision < token:
            found, latest = item, item.mod_revision
        item = scan.step()
    if not queued or found == NULL:
        return b"" if queued else None, pin.revision, False
    # Below level 3 a write can take the key of a live holder off its lease.
    return (found.data[:found.key_size], pin.revision, driver.core.machine.level >= 3
            and found.lease == 0 and found.key_size == len(key))


cdef bytes packed(object ids):
    cdef list all = list(ids)
    cdef bytes out = PyBytes_FromStringAndSize(NULL, len(all) * sizeof(uint64_t))
    cdef uint64_t *to = <uint64_t *>PyBytes_AS_STRING(out)
    cdef Py_ssize_t i
    if len(all) > MOST_RENEWED:
        raise RequestError(f"{len(all)} leases are to be renewed at once, the limit is "
                           f"{MOST_RENEWED}: none was renewed; use several requests")
    for i in range(len(all)):
        to[i] = all[i]
    return out


cdef object exists(uint64_t lease):
    return ConflictError(f"lease {lease} exists: nothing was changed; choose another id, or none")


# ------------------------------------------------------------------------------------- Engine
cdef class Grant(Task):
    cdef uint64_t lease

    cdef int done(self, const Outcome *outcome) except -1:
        cdef Outcome told = outcome[0]
        if told.status == CONFLICT:
            return self.mailbox.add(self.future, Failure(exists(self.lease)))
        if told.status == OK:
            told.revision = told.number         # a Task gives the revision of a write
        return Task.done(self, &told)


cdef class Look(Task):
    """Reads one thing of the machine, once the policy lets it."""
    cdef object (*what)(Look self, Machine machine)
    cdef uint64_t lease
    cdef uint64_t most

    cdef object read(self, KV kv):
        return self.what(self, self.mailbox.driver.core.machine)


cdef object look_at_key(Look look, Machine machine):
    return item_of(machine, look.key)


cdef object look_at_lease(Look look, Machine machine):
    return lease_of(machine, look.lease)


cdef object look_at_keys(Look look, Machine machine):
    return machine.leases.some_keys(look.lease, b"", -1)


cdef object look_at_leases(Look look, Machine machine):
    return leases_of(machine, look.lease, look.most)


cdef object look_at_renewed(Look look, Machine machine):
    return gone_of(machine, look.key)


cdef object see(Gate gate, Look look, object consistency, object timeout):
    """As a `get` of that policy reads."""
    cdef Core core
    look.op = GET
    look.policy = gate.policy if consistency is None else policy_of(consistency)
    gate.check()
    core = gate.core
    if core.may_read(look.policy):
        value = look.what(look, core.machine)
        if core.may_read(look.policy):          # it may have stood still meanwhile
            return answered(gate.mailbox().loop, value)
    return gate.begin(look, timeout)


def grant(Gate gate not None, uint64_t ttl_ms, *, uint64_t lease=0, bytes once=None, timeout=None):
    """A future of the id of a new lease. `once`: the Idempotency-Key of the request."""
    cdef Grant task = Grant.__new__(Grant)
    cdef bytes command = encode_grant(lease, ttl_ms)
    task.op = GRANT
    task.lease = lease
    task.command = command if once is None else under(once, command)
    return gate.begin(task, timeout)


def revoke(Gate gate not None, uint64_t lease, *, bytes once=None, timeout=None):
    """Ends a lease, and deletes its keys. A future of whether there was one."""
    cdef bytes command = encode_revoke(lease)
    return gate.write(DELETE, command if once is None else under(once, command), timeout)


def renew(Gate gate not None, ids, *, timeout=None):
    """A future of those of these leases that have ended; the time of the others begins anew."""
    cdef Look look = Look.__new__(Look)
    look.what = look_at_renewed
    look.key = packed(ids)
    look.op = GET
    look.policy = RENEWAL
    if not look.key:
        gate.check()
        return answered(gate.mailbox().loop, [])
    return gate.begin(look, timeout)


def lease(Gate gate not None, uint64_t id, *, consistency=None, timeout=None):
    """A future of (id, TTL in ms, ms that are left, keys), or of None."""
    cdef Look look = Look.__new__(Look)
    look.what = look_at_lease
    look.lease = id
    return see(gate, look, consistency, timeout)


def keys(Gate gate not None, uint64_t id, *, timeout=None):
    """A future of the keys of a lease, which are none where there is no such lease."""
    cdef Look look = Look.__new__(Look)
    look.what = look_at_keys
    look.lease = id
    return see(gate, look, None, timeout)


def leases(Gate gate not None, uint64_t above, uint64_t most, *, consistency=None, timeout=None):
    """A future of (id, TTL in ms, ms that are left, number of keys) of up to `most` leases."""
    cdef Look look = Look.__new__(Look)
    look.what = look_at_leases
    look.lease = above
    look.most = most
    return see(gate, look, consistency, timeout)


def item(Gate gate not None, key, *, consistency=None, timeout=None):
    """A future of (value, create_revision, mod_revision, version, lease, ms that are left of it),
    or of None."""
    cdef Look look = Look.__new__(Look)
    look.what = look_at_key
    look.key = text(key)
    return see(gate, look, consistency, timeout)


# ------------------------------------------------------------------------------------- Store
def grant_here(LocalStore store not None, uint64_t ttl_ms, uint64_t lease=0) -> int:
    """As `grant`."""
    cdef Call call = store.write(GRANT, encode_grant(lease, ttl_ms))
    if call.outcome.status == CONFLICT:
        raise exists(lease)
    return call.outcome.number


def revoke_here(LocalStore store not None, uint64_t lease) -> bool:
    """As `revoke`."""
    return store.write(DELETE, encode_revoke(lease)).outcome.status == OK


def renew_here(LocalStore store not None, ids) -> list[int]:
    """As `renew`."""
    cdef Call call = Call.__new__(Call)
    call.op = GET
    call.policy = RENEWAL
    call.key = packed(ids)
    store.check()
    if call.key:
        call.deadline_us = store.core.io.now_us(store.core.io.ctx) + RENEWED_IN_US
        store.rest(call)
    return gone_of(store.core.machine, call.key)


def lease_here(LocalStore store not None, uint64_t id):
    """As `lease`."""
    store.check()
    return lease_of(store.core.machine, id)


def item_here(LocalStore store not None, key):
    """As `item`."""
    cdef bytes k = text(key)
    store.check()
    return item_of(store.core.machine, k)


def has_deadline(LocalStore store not None) -> bool:
    """Is there anything that ends by itself?"""
    return store.core.machine.leases.count != 0


def is_expiring(LocalStore store not None) -> bool:
    """Returns whether leases have expired that are still to be removed."""
    return store.core.machine.leases.due(store.core.machine.clock.now_ms) != NULL
