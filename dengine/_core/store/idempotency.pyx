"""The cache of write results by Idempotency-Key. See idempotency.pxd."""
import os

from cpython.bytes cimport PyBytes_AS_STRING
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy
from posix.mman cimport MAP_ANON, MAP_FAILED, MAP_PRIVATE, PROT_READ, PROT_WRITE, mmap, munmap

from dengine._core.base.memory cimport release_reserve
from dengine._core.base.native cimport add_acq_rel, add_relaxed

cdef enum:
    MIN_SLOTS = 8                       # size of a new index table


cdef Chunk *new_chunk() noexcept:
    """Not from malloc, which would keep the memory after a burst of writes."""
    cdef void *at = mmap(NULL, sizeof(Chunk), PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANON, -1, 0)
    if at == MAP_FAILED:
        return new_chunk() if release_reserve() else NULL
    return <Chunk *>at


cdef void drop_chunk(Chunk *c) noexcept nogil:
    if c != NULL and add_acq_rel(&c.refs, -1) == 0:
        munmap(c, sizeof(Chunk))


cdef class PinnedResults:
    def __dealloc__(self):
        cdef uint64_t i
        for i in range(self.count):
            drop_chunk(self.chunks[i])
        free(self.chunks)

    cdef uint64_t take(self, uint64_t limit, const CachedResult **out) noexcept:
        cdef uint64_t n = min(min(self.next - self.at, CHUNK - self.at % CHUNK), limit)
        if n:
            out[0] = &self.chunks[self.at // CHUNK].results[self.at % CHUNK]
            self.at += n
        return n


cdef class Idempotency:
    def __cinit__(self):
        cdef bytes seed = os.urandom(sizeof(self.seed))
        memcpy(self.seed, PyBytes_AS_STRING(seed), sizeof(self.seed))

    def __dealloc__(self):
        cdef uint64_t i
        for i in range(self.ring_size):
            drop_chunk(self.chunks[i])
        free(self.chunks)
        for i in range(<uint64_t>TABLES):
            free(self.tables[i].slots)

    cdef uint64_t count(self) noexcept:
        return self.next - self.first

    cdef inline CachedResult *result_at(self, uint64_t number) noexcept:
        """The low 32 bits of `number` suffice."""
        return &self.chunks[number // CHUNK & (self.ring_size - 1)].results[number % CHUNK]

    cdef inline uint64_t hash(self, const uint64_t *key) noexcept:
        return (key[0] * (self.seed[0] | 1) + key[1] * (self.seed[1] | 1)) >> 32

    cdef const CachedResult *find(self, const Command *c) noexcept:
        cdef uint64_t h = self.hash(c.idempotency), wanted = slot_of(h, 0)
        cdef Table *t = &self.tables[h % TABLES]
        cdef uint32_t i = home_of(t, wanted)
        cdef CachedResult *k
        while t.count and t.slots[i]:
            if t.slots[i] >> 32 == wanted >> 32:
                k = self.result_at(<uint32_t>t.slots[i])
                if k.key[0] == c.idempotency[0] and k.key[1] == c.idempotency[1]:
                    return k
            i = (i + 1) & t.mask
        return NULL

    cdef bint has_room(self, uint64_t limit) noexcept:
        return (self.next - self.first < limit
                or self.result_at(self.next - limit).clock_ms < self.horizon_ms)

    cdef uint64_t oldest_ms(self) noexcept:
        return self.result_at(self.first).clock_ms

    cdef int add(self, const CachedResult *k) except -1:
        cdef uint64_t h = self.hash(k.key)
        cdef Table *t = &self.tables[h % TABLES]
        if 4 * (t.count + 1) > 3 * (t.mask + 1) and not resize(t, max(MIN_SLOTS, 2 * (t.mask + 1))):
            raise MemoryError
        if self.next % CHUNK == 0:
            self.add_chunk()
        self.result_at(self.next)[0] = k[0]
        insert(t, slot_of(h, self.next))
        self.next += 1
        return 0

    cdef int add_chunk(self) except -1:
        cdef uint64_t i, size, first = self.first // CHUNK, next = self.next // CHUNK
        cdef Chunk **ring
        cdef Chunk *chunk
        if next - first == self.ring_size:
            size = max(<uint64_t>1, 2 * self.ring_size)
            if (ring := <Chunk **>calloc(size, sizeof(Chunk *))) == NULL:
                raise MemoryError
            for i in range(first, next):
                ring[i % size] = self.chunks[i % self.ring_size]
            free(self.chunks)
            self.chunks = ring
            self.ring_size = size
        if (chunk := new_chunk()) == NULL:
            raise MemoryError
        chunk.refs = 1
        self.chunks[next % self.ring_size] = chunk
        return 0

    cdef int drop(self, uint64_t limit) noexcept:
        cdef Chunk **chunk
        while (limit and self.first < self.next
               and self.result_at(self.first).clock_ms < self.horizon_ms):
            self.unindex_first()
            self.first += 1
            if self.first % CHUNK == 0:
                chunk = &self.chunks[(self.first // CHUNK - 1) % self.ring_size]
                drop_chunk(chunk[0])
                chunk[0] = NULL
            limit -= 1
        return 0

    cdef int unindex_first(self) noexcept:
        """Remove the oldest result from the index, shifting later slots back to close the gap."""
        cdef uint64_t h = self.hash(self.result_at(self.first).key), slot = slot_of(h, self.first)
        cdef Table *t = &self.tables[h % TABLES]
        cdef uint32_t i = home_of(t, slot), j
        while t.slots[i] != slot:
            i = (i + 1) & t.mask
        j = (i + 1) & t.mask
        while t.slots[j]:
            if (j - home_of(t, t.slots[j])) & t.mask >= (j - i) & t.mask:
                t.slots[i] = t.slots[j]
                i = j
            j = (j + 1) & t.mask
        t.slots[i] = 0
        t.count -= 1
        if t.mask >= MIN_SLOTS and 8 * t.count < t.mask:
            # If there is no memory for the smaller table, the table just keeps its size.
            resize(t, (t.mask + 1) // 2)
        return 0

    cdef PinnedResults pin(self):
        cdef PinnedResults out = PinnedResults()
        cdef uint64_t i, first = self.first // CHUNK
        cdef uint64_t count = (self.next + CHUNK - 1) // CHUNK - first
        out.chunks = <Chunk **>calloc(count + 1, sizeof(Chunk *))
        if out.chunks == NULL:
            raise MemoryError
        out.count = count
        out.at = self.first - first * CHUNK
        out.next = self.next - first * CHUNK
        for i in range(count):
            out.chunks[i] = self.chunks[(first + i) % self.ring_size]
            add_relaxed(&out.chunks[i].refs, 1)
        return out


cdef inline uint64_t slot_of(uint64_t hash, uint64_t number) noexcept:
    """The hash's lowest bit only chooses the table, so it can keep the slot from being 0."""
    return (hash | 1) << 32 | <uint32_t>number


cdef inline uint32_t home_of(const Table *t, uint64_t slot) noexcept:
    return <uint32_t>((slot >> 32) // TABLES) & t.mask


cdef inline void insert(Table *t, uint64_t slot) noexcept:
    cdef uint32_t i = home_of(t, slot)
    while t.slots[i]:
        i = (i + 1) & t.mask
    t.slots[i] = slot
    t.count += 1


cdef bint resize(Table *t, uint32_t size) noexcept:
    """Return False, and change nothing, if there is no memory."""
    cdef Table resized = Table(<uint64_t *>calloc(size, sizeof(uint64_t)), size - 1, 0)
    cdef uint32_t i
    if resized.slots == NULL:
        return release_reserve() and resize(t, size)
    for i in range(t.mask + 1 if t.count else 0):
        if t.slots[i]:
            insert(&resized, t.slots[i])
    free(t.slots)
    t[0] = resized
    return True
