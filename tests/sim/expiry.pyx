"""Applies lease commands and time ticks to a ReplicatedState without a log, for tests of expiry."""
from libc.stdint cimport uint64_t
from libc.string cimport memset

from dengine._core.base.interfaces cimport Item
from dengine._core.disk.record cimport (ENTRY_COMMAND, ENTRY_RENEWAL, ENTRY_TICK, record_encode)
from dengine._core.store.command cimport (DELETE, PUT, Command, encode_grant, encode_revoke,
                                          encode_tick, stamp_time)
from dengine._core.store.kv cimport KV
from dengine._core.store.results cimport Results
from dengine._core.store.state cimport ReplicatedState, change_one
from dengine._core.store.tree cimport Cursor, tree_next, tree_seek
from dengine._core.store.writes cimport Writes
from tests.sim.leases cimport Table

cdef enum:
    SWITCH = 5                  # kind of the version switch entry that enables leases


cdef class Expiry:
    cdef ReplicatedState state
    cdef Results results

    def __init__(self):
        self.state = ReplicatedState(KV(), Writes(1, 1, 1, 0, True))
        self.results = Results()
        self.apply(SWITCH, (2).to_bytes(4, "little"))

    cdef int apply(self, int kind, bytes payload) except -1:
        cdef bytearray record = bytearray(len(payload) + 40)
        record_encode(record, 1, self.state.applied + 1, kind, payload, len(payload), 0)
        return self.state.apply(record, self.results)

    def grant(self, uint64_t ttl, uint64_t now, uint64_t id=0):
        cdef bytes command = encode_grant(id, ttl)
        self.apply(ENTRY_COMMAND, stamp_time(command, len(command), now))

    def revoke(self, uint64_t id):
        self.apply(ENTRY_COMMAND, encode_revoke(id))

    def tick(self, uint64_t now, renewed=()) -> int:
        """Apply a time tick, and return the amount of work done."""
        cdef bytes ids = b"".join([int(id).to_bytes(8, "little") for id in renewed])
        return self.apply(ENTRY_RENEWAL if ids else ENTRY_TICK, encode_tick(now, 0) + ids)

    def put(self, bytes key not None, uint64_t lease=0, uint64_t ttl=0):
        cdef Command c
        memset(&c, 0, sizeof(c))
        c.op = PUT
        c.key, c.key_size = key, <unsigned>len(key)
        c.value = b""
        c.lease = lease
        c.ttl = ttl
        change_one(self.state, &c)

    def delete(self, bytes key not None) -> bool:
        cdef Command c
        memset(&c, 0, sizeof(c))
        c.op = DELETE
        c.key, c.key_size = key, <unsigned>len(key)
        return change_one(self.state, &c)

    def takes(self, uint64_t id) -> bool:
        return self.state.leases.can_attach(id, 1)

    @property
    def revision(self) -> int:
        return self.state.kv.revision

    @property
    def now(self) -> int:
        return self.state.clock.now_ms

    def keys(self) -> dict[bytes, int]:
        """Return the lease of each key."""
        cdef Cursor at
        cdef const Item *item = tree_seek(self.state.kv.root, &at, b"", 0)
        out = {}
        while item != NULL:
            out[item.data[:item.key_size]] = item.lease
            item = tree_next(&at)
        return out

    def table(self) -> Table:
        """Return a live view of the lease table."""
        cdef Table table = Table()
        table.leases = self.state.leases
        return table
