"""A Python wrapper for the lease table, with a check of every invariant in leases.pxd."""
import time

from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.crc cimport crc32c
from dengine._core.base.interfaces cimport MAX_KEY, Item
from dengine._core.store.leases cimport (AUTO_LEASE_IDS, Leases, PinnedLeases, deadline_of, id_of,
                                         keys_of, ttl_of)
from dengine._core.store.tree cimport FANOUT, Cursor, Node, item_bytes, tree_next, tree_seek

FIRST_OWN = AUTO_LEASE_IDS


cdef class Table:
    """A lease table whose keys are attached and detached without a store."""

    def __init__(self):
        self.leases = Leases()

    def make(self, uint64_t ttl, uint64_t now, bytes key=b"", uint64_t id=0) -> int:
        return self.leases.create(id, ttl, now, key, <uint32_t>len(key))

    def renew(self, uint64_t id, uint64_t now) -> bool:
        return self.leases.renew(id, now)

    def end(self, uint64_t id):
        """Detach all keys of the lease, and delete it."""
        cdef char key[MAX_KEY]
        cdef uint32_t size = self.leases.first_key(id, key)
        while size:
            self.leases.detach(id, key, size)
            size = self.leases.first_key(id, key)
        self.leases.end(id)

    def takes(self, uint64_t id, uint64_t keys=1) -> bool:
        return self.leases.can_attach(id, keys)

    def attach(self, uint64_t id, bytes key not None):
        self.leases.attach(id, key, <uint32_t>len(key))

    def detach(self, uint64_t id, bytes key not None):
        self.leases.detach(id, key, <uint32_t>len(key))

    def due(self, uint64_t now) -> int:
        """Return the ID of the next expired lease, or 0."""
        cdef const Item *lease = self.leases.due(now)
        return 0 if lease == NULL else id_of(lease)

    def keys(self, uint64_t id, bytes above=b"", size_t most=1 << 30) -> list[bytes]:
        return self.leases.list_keys(id, above, most)

    def pin(self) -> Pinned:
        cdef Pinned out = Pinned()
        out.pin = self.leases.pin()
        return out

    def digest(self) -> int:
        return leases_digest(self.leases)

    def check(self) -> dict[int, tuple[int, int, int]]:
        """Assert all invariants, and return (TTL, deadline, key count) by ID."""
        cdef Cursor at
        cdef const Item *lease = tree_seek(self.leases.root, &at, b"", 0)
        cdef uint64_t place, single = 0, keys = 0
        out = {}
        while lease != NULL:
            place = lease.lease
            assert place < self.leases.count and self.leases.queue[place].lease == lease
            assert self.leases.queue[place].id == id_of(lease)
            assert self.leases.queue[place].deadline_ms == deadline_of(lease)
            out[id_of(lease)] = ttl_of(lease), deadline_of(lease), keys_of(lease)
            single += lease.value_size != 0
            keys += keys_of(lease)
            lease = tree_next(&at)
        assert len(out) == self.leases.count
        queue = [(self.leases.queue[place].deadline_ms, self.leases.queue[place].id)
                 for place in range(self.leases.count)]
        assert all(queue[(i - 1) // 2] < queue[i] for i in range(1, len(queue)))
        lease = tree_seek(self.leases.keys, &at, b"", 0)
        while lease != NULL:
            assert id_of(lease) in out
            single += 1
            lease = tree_next(&at)
        assert single == keys, "the key counts differ from the attached keys"
        return out

    def bytes_used(self) -> int:
        """Return the memory used by all leases."""
        return (node_bytes(self.leases.root) + node_bytes(self.leases.keys)
                + self.leases.capacity * sizeof(self.leases.queue[0]))


cdef class Pinned:
    cdef PinnedLeases pin

    def contents(self) -> dict[int, tuple[int, int, bytes]]:
        """Return (TTL, deadline, inline key) by ID. This consumes the pin."""
        cdef const Item *lease = self.pin.next
        out = {}
        while lease != NULL:
            out[id_of(lease)] = (ttl_of(lease), deadline_of(lease),
                                 lease.data[8:8 + lease.value_size])
            lease = tree_next(&self.pin.at)
        return out


cdef size_t node_bytes(const Node *node) noexcept:
    cdef size_t total
    cdef int i
    if node == NULL:
        return 0
    total = sizeof(Node) + (FANOUT * sizeof(Node *) if node.height else 0)
    for i in range(node.count):
        if node.item[i] != NULL:
            total += item_bytes(node.item[i].key_size, node.item[i].value_size)
        if node.height:
            total += node_bytes(node.child[i])
    return total


def measure(uint64_t n) -> dict[str, float]:
    """Return the ns per operation and bytes per lease, for n one-key leases with mixed TTLs."""
    cdef Table t = Table()
    cdef Leases leases = t.leases
    cdef char key[32]
    cdef uint64_t i, id
    out = {}
    began = time.perf_counter()
    for i in range(n):
        leases.create(0, 10_000 + i * 7919 % 100_000, i // 100, <const char *>&i, 16 - 8)
    out["make"] = time.perf_counter() - began
    out["bytes"] = t.bytes_used() / 1e9
    began = time.perf_counter()
    for i in range(n):
        leases.renew(AUTO_LEASE_IDS + i * 7919 % n, n // 100)
    out["renew"] = time.perf_counter() - began
    began = time.perf_counter()
    pin = leases.pin()
    out["pin"] = (time.perf_counter() - began) * n
    del pin
    began = time.perf_counter()
    while leases.count:
        id = id_of(leases.due(1 << 62))
        leases.detach(id, key, leases.first_key(id, key))
    out["expire"] = time.perf_counter() - began
    return {name: round(value / n * 1e9, 1) for name, value in out.items()}


cdef uint64_t leases_digest(Leases leases) noexcept:
    """Hash the IDs, TTLs, deadlines and keys, which all nodes have alike at the same entry."""
    cdef Cursor at
    cdef const Item *lease = tree_seek(leases.root, &at, b"", 0)
    cdef uint32_t crc = <uint32_t>leases.next_id
    cdef uint64_t keys = 0
    while lease != NULL:
        crc = crc32c(<const char *>&lease.create_revision, 2 * sizeof(uint64_t), crc)
        crc = crc32c(lease.data, lease.key_size + lease.value_size, crc)
        keys += keys_of(lease)
        lease = tree_next(&at)
    return keys << 32 | crc
