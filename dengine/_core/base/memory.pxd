# Arrays that grow, and what happens when memory is out.
#
# What was proposed has to be applied. So some memory is set aside for that: addresses that nothing
# uses, and that cost no page of the machine. An allocation of the core that fails gives it up and
# is tried again; whoever proposes asks first whether it is there, and refuses what would need more.
cdef enum:
    HELD_BACK = 64 << 20          # bytes: twice what one node may have under way
    BESIDE = 32 << 20           # what a turn may need beside it: for the log's copies, and Python

# `array`, moved to where it has room for `needed` elements of `size` bytes: `capacity`, at first
# `first`, is doubled until they fit.
cdef void *grown(void *array, size_t needed, size_t *capacity, size_t size,
                 size_t first) except NULL

# Is the reserve there? Sets it aside where it was given up. Of all stores of this process.
cdef bint has_reserve() noexcept nogil
# Can so many bytes be had? Some system calls: not for each write.
cdef bint has_more(size_t n) noexcept nogil
# After an allocation has failed. False: there is no reserve, another attempt is useless.
cdef bint give_up_reserve() noexcept nogil
