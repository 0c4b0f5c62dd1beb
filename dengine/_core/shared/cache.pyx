"""The read cache of an attached process. See cache.pxd."""
cimport cython

from dengine._core.store.changes cimport COUNTERS

from itertools import islice

cdef enum:
    ENTRY_BYTES = 220           # an entry, two bytes objects without their data, and a dict slot
    LARGEST_SHARE = 8           # a value above this fraction of the limit is not cached


@cython.final
@cython.no_gc
cdef class CachedValue:
    pass


@cython.final
cdef class ReadCache(MappedTable):
    def __cinit__(self, int fd=-1, size_t limit=0, bint pins_with_reads=False):
        self.pins_with_reads = pins_with_reads
        self.values = {}
        self.limit = limit
        if fd >= 0:
            self.map(fd, False)

    @property
    def revision(self):
        """The node's revision, or None if it has stopped."""
        if self.table == NULL or not is_alive(self.table):
            return None
        return load_acquire(&self.table.revision)

    cdef int add(self, bytes key, bytes value, const ResponseHead *head,
                 uint64_t sent_us) except -1:
        cdef size_t size = size_of(key, value)
        cdef bint is_new = not self.evict(key)
        self.draw = self.draw * 1664525 + 1013904223
        if size > self.limit // LARGEST_SHARE or (self.was_full and is_new and self.draw >> 30):
            return 0
        cdef CachedValue entry = CachedValue.__new__(CachedValue)
        entry.value = value
        entry.counter = &self.table.counters[head.counter % COUNTERS]
        entry.count = head.count
        entry.authoritative = head.authoritative
        entry.expires_us = (UINT64_MAX if head.lifetime_us == UINT64_MAX
                            else sent_us + head.lifetime_us)
        while self.values and self.size + size > self.limit:
            self.was_full = True
            for oldest in list(islice(self.values, len(self.values) // 4 + 1)):
                self.evict(oldest)
        self.values[key] = entry
        self.size += size
        return 0

    cdef int evict(self, bytes key) except -1:
        cdef CachedValue entry = self.values.pop(key, None)
        if entry is not None:
            self.size -= size_of(key, entry.value)
        return entry is not None


cdef inline size_t size_of(bytes key, bytes value) noexcept:
    return ENTRY_BYTES + len(key) + (0 if value is None else len(value))
