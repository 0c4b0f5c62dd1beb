# Growable arrays and out-of-memory handling.
#
# A proposed entry must be applied, so the core holds a memory reserve: untouched address space that
# uses no physical pages. When an allocation fails, the reserve is released and the allocation is
# retried. Proposers check for the reserve first, and reject writes that would need more.
cdef enum:
    MEMORY_RESERVE = 64 << 20   # bytes: twice what one node may have in flight
    HEADROOM = 32 << 20         # extra bytes that a step may need for log copies and Python

# Return `array`, reallocated if necessary to hold `needed` elements of `size` bytes. `capacity`
# starts at `first` and doubles until they fit.
cdef void *grown(void *array, size_t needed, size_t *capacity, size_t size,
                 size_t first) except NULL

# Return whether the process-wide reserve is held, reacquiring it if it was released.
cdef bint has_reserve() noexcept nogil
# Return whether n more bytes can be allocated. Makes system calls, so do not call it per write.
cdef bint can_allocate(size_t n) noexcept nogil
# Call after a failed allocation. Return False if no reserve was held, so a retry is pointless.
cdef bint release_reserve() noexcept nogil
