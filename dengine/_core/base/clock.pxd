# The clock of a node and the processes attached to it, which counts the time of a suspension.
from libc.stdint cimport uint64_t
from posix.time cimport clock_gettime, timespec

cdef extern from "system.h" nogil:
    int CLOCK_BOOTTIME


cdef inline uint64_t now_us() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_BOOTTIME, &now)
    return <uint64_t>now.tv_sec * 1000000 + <uint64_t>now.tv_nsec // 1000
