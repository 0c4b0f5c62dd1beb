# Encoding of leases in a snapshot, ordered by id.
#
# One lease, little-endian: u64 id, u64 TTL in ms, u64 deadline in ms of replicated time, u32 key
# size, and the key if it is a single-key lease (store/leases.pxd). The keys of a shared lease are
# rebuilt from the items.
from libc.stdint cimport int64_t, uint64_t

from dengine._core.store.leases cimport Leases, PinnedLeases

cdef enum:
    LEASE_BYTES = 28            # encoded size of a lease without a key

# Encode one frame of leases like items_encode, advancing `leases.next`.
cdef int64_t leases_encode(char *to, PinnedLeases leases) noexcept nogil
# Validate leases and add them to `into`, unless it is None. Return the number of single-key leases,
# or -1 if any is invalid or its id is not above `last`. Updates `last`.
cdef int64_t leases_load(const char *p, size_t n, uint64_t *last, Leases into) except -2
