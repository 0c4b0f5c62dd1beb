from libc.stdint cimport int64_t, uint32_t, uint64_t


cdef struct Place:      # sorted by group, then by rank, then by op
    int64_t rank
    uint32_t group
    uint32_t op


cdef class Order:
    """An array of entries, which is ordered after `sort`."""
    cdef Place *at
    cdef size_t n, capacity

    cdef int add(self, uint32_t group, int64_t rank, uint32_t op) except -1
    cdef Order sort(self)
    cdef size_t after(self, uint32_t group, int64_t rank) noexcept  # first greater entry
    cdef bint has(self, int64_t rank) noexcept                      # in group 0


# Assign each need i a distinct rank in needs.at[i].rank + 1 .. lasts[i] that is not in `taken`.
# Return the first need for which no rank is left, or -1.
cdef int64_t unplaced(Order needs, list lasts, Order taken) except -2

cdef uint64_t hash_of(str text) except? 0       # values are compared by this 64-bit hash
