# Growable arrays and hash maps of 64-bit words, for the checks.
from libc.stdint cimport uint64_t

ctypedef struct Words:          # a growable array
    uint64_t *at
    size_t count
    size_t room

ctypedef struct Pair:           # a hash map slot; key 0: free
    uint64_t key
    uint64_t value

# Appends.
cdef int push(Words *w, uint64_t word) except -1


cdef class Map:
    cdef Pair *pairs
    cdef size_t mask, count
    # Returns the key's value, after setting it to `value` if it had none.
    cdef uint64_t first(self, uint64_t key, uint64_t value) except? 0
    cdef uint64_t get(self, uint64_t key) noexcept
    cdef int put(self, uint64_t key, uint64_t value) except -1
    cdef Pair *place(self, uint64_t key) noexcept
    cdef int widen(self) except -1
