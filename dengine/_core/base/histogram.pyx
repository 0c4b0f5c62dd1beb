"""How many took how long: see histogram.pxd. It does not know what is measured, or by which clock.
"""
from libc.stdint cimport UINT64_MAX, uint8_t

cdef extern from *:
    int __builtin_clzll(unsigned long long) noexcept nogil

cdef enum:
    BITS = 25                   # of a time from which on the last counter has it

cdef uint64_t[BOUNDS + 1] BOUNDS_US = [
    10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000,
    500_000, 1_000_000, 2_000_000, 5_000_000, 10_000_000, UINT64_MAX]
# The counter for the shortest time of so many bits. A bound is at least twice the one before it, so
# that the longest one is at most one further.
cdef uint8_t[BITS + 1] PLACES


cdef int find_places() except -1:
    cdef int bits, place = 0
    for bits in range(BITS + 1):
        while BOUNDS_US[place] < <uint64_t>1 << bits >> 1:
            place += 1
        PLACES[bits] = place
    return 0


find_places()


cdef size_t place_of(uint64_t us) noexcept nogil:
    cdef size_t place = PLACES[min(64 - __builtin_clzll(us | 1), BITS)]
    return place + (us > BOUNDS_US[place])


cdef dict told(const Histogram *h):
    cdef int i
    return {"bounds_s": [BOUNDS_US[i] / 1e6 for i in range(BOUNDS)],
            "counts": [h.counts[i] for i in range(BOUNDS + 1)],
            "sum_s": h.sum_us / 1e6}
