# Leases <-> bytes, in the order of their ids, as a snapshot holds them.
#
# One lease, little-endian: u64 id, u64 TTL in ms, u64 deadline in ms of replicated time, u32 key
# size, the key of a single lease (store/leases.pxd). Which keys a common one has, the items say.
from libc.stdint cimport int64_t, uint64_t

from dengine._core.store.leases cimport Leases, PinnedLeases

cdef enum:
    TERM_BYTES = 28             # of a lease without a key

# As items_encode does it. `next` of the pin goes on.
cdef int64_t terms_encode(char *to, PinnedLeases leases) noexcept nogil
# How many of these leases are single. -1: they are not such as a node has, each above `last`, which
# the newest one replaces. They go into `into`, unless that is None.
cdef int64_t terms_load(const char *p, size_t n, uint64_t *last, Leases into) except -2
