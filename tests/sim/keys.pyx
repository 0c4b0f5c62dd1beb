"""A Python wrapper for the table of results cached by Idempotency-Key."""
from libc.stdint cimport uint64_t
from libc.string cimport memset

from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport Command
from dengine._core.store.idempotency cimport CHUNK, CachedResult, Idempotency, PinnedResults


def fill(Driver driver not None, uint64_t count):
    """Add results to a node's table until it has this many."""
    cdef Idempotency table = driver.core.state.idempotency
    cdef CachedResult k
    memset(&k, 0, sizeof(k))
    k.clock_ms = driver.core.state.clock.now_ms
    while table.count() < count:
        k.key[0] = k.key[1] = table.next
        table.add(&k)


cdef class Keys:
    """Keys are integers. With `close`, they collide in eight adjacent slots of one table."""
    cdef Idempotency table

    def __init__(self, bint close=False):
        self.table = Idempotency()
        if close:
            self.table.seed[0] = self.table.seed[1] = 0
        else:
            # Real keys are digests. These are consecutive, and only some seeds spread them well.
            self.table.seed[0] = self.table.seed[1] = 0x9E3779B97F4A7C15ULL

    def __len__(self):
        return self.table.count()

    def find(self, uint64_t key):
        """(revision, time) or None."""
        cdef Command c
        cdef const CachedResult *k
        memset(&c, 0, sizeof(c))
        c.idempotency[0] = (key % 8) << 42
        c.idempotency[1] = key
        k = self.table.find(&c)
        return None if k == NULL else (k.revision, k.clock_ms)

    def add(self, uint64_t key, uint64_t revision, uint64_t clock):
        cdef CachedResult k
        memset(&k, 0, sizeof(k))
        k.key[0] = (key % 8) << 42
        k.key[1] = key
        k.revision = revision
        k.clock_ms = clock
        self.table.add(&k)

    def start_at(self, uint64_t number):
        """Number the results of an empty table from this multiple of the chunk size."""
        self.table.first = self.table.next = number

    def slots(self):
        return sum(self.table.tables[i].mask + 1 for i in range(1024))

    def has_room(self, uint64_t horizon, uint64_t limit):
        self.table.horizon_ms = horizon
        return self.table.has_room(limit)

    def drop(self, uint64_t horizon, uint64_t limit):
        self.table.horizon_ms = horizon
        self.table.drop(limit)

    def pin(self):
        return self.table.pin()

    def revisions(self, PinnedResults pin not None):
        """Return the revisions of all pinned results."""
        cdef const CachedResult *k
        cdef uint64_t n = pin.take(CHUNK, &k), i
        out = []
        while n:
            for i in range(n):
                out.append(k[i].revision)
            n = pin.take(1000, &k)
        return out
