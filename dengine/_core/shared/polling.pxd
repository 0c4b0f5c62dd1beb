# Waking a process takes longer than serving most requests. While requests follow each other
# closely, both ends of a connection therefore poll briefly before they sleep.
#
# Polling in vain keeps the other end from a core that they share, so each miss doubles the number
# of waits that sleep at once.
from libc.stdint cimport uint32_t

cdef enum:
    POLL_US = 80                # the longest poll, and the longest pause between close requests
    MAX_PENALTY = 2048

ctypedef struct Polling:
    uint32_t penalty
    uint32_t skips              # waits before the next poll


cdef inline bint may_poll(Polling *p) noexcept:
    if p.skips:
        p.skips -= 1
        return False
    return True


cdef inline void count_poll(Polling *p, bint hit) noexcept:
    if hit:
        p.penalty = p.penalty * 3 // 4
    else:
        p.skips = p.penalty
        p.penalty = min(2 * p.penalty + 1, <uint32_t>MAX_PENALTY)
