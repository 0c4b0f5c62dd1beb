# Leases, which limit the lifetime of keys.
#
# A shared lease is granted on its own and lives until it expires or is revoked; keys are attached
# and detached. A put with a TTL creates a single-key lease, which ends with its key. When a lease
# expires, all its keys are deleted. Deadlines are in replicated time (clock.pxd).
#
# Each lease is an Item in a separate tree (tree.pxd), so pinning is O(1) even with a million
# leases. The item's key is the big-endian ID. Its value is the key of a single-key lease, or empty
# for a shared lease. The other Item fields are reused:
#    create_revision    TTL in ms
#    mod_revision       deadline in ms of replicated time
#    version            number of attached keys
#    lease              index in the queue
# The last two are local to this node and updated in place, so readers of a pin must ignore them.
#
# Invariants (checked by tests):
# - the queue is a min-heap of all leases by (deadline, id);
# - `keys` holds exactly the keys of shared leases, each prefixed with its lease ID. It is derived
#   from the store's items, and rebuilt from them when a snapshot is loaded.
from libc.stdint cimport UINT64_MAX, uint32_t, uint64_t
from libc.string cimport memcmp

from dengine._core.base.interfaces cimport Item
from dengine._core.store.tree cimport Cursor, Node

cdef enum:
    LEASE_KEYS = 10000          # per lease, since one entry deletes them all

cdef extern from *:
    """
    #define LEASE_TTL_MAX 10000000000000ULL
    #define AUTO_LEASE_IDS (1ULL << 52)
    """
    const uint64_t LEASE_TTL_MAX        # ms: 317 years, so sums of times cannot overflow
    # Generated IDs range from this value to twice this value, which JavaScript represents exactly.
    const uint64_t AUTO_LEASE_IDS

ctypedef struct HeapEntry:
    uint64_t deadline_ms
    uint64_t id
    Item *lease                 # borrowed from the tree

# Return whether a caller may choose this lease ID.
cdef inline bint is_valid_custom_id(uint64_t id) noexcept nogil:
    return 0 < id < <uint64_t>1 << 63 and not AUTO_LEASE_IDS <= id < 2 * AUTO_LEASE_IDS

cdef inline uint64_t ttl_of(const Item *lease) noexcept nogil:
    return lease.create_revision

cdef inline uint64_t deadline_of(const Item *lease) noexcept nogil:
    return lease.mod_revision

cdef inline uint64_t keys_of(const Item *lease) noexcept nogil:
    return lease.version

cdef uint64_t id_of(const Item *lease) noexcept nogil

# A lock key has the form NAME/lock@ID, where ID is the key's own lease in hexadecimal (see
# dengine/_api/locks/). From cluster version 3 on, it is removed only when its lease ends.
cdef enum:
    LOCK_SEPARATOR_BYTES = 6
    LOCK_ID_DIGITS = 16
    LOCK_SUFFIX_BYTES = LOCK_SEPARATOR_BYTES + LOCK_ID_DIGITS

cdef const char *LOCK_SEPARATOR         # WAITERS in dengine/_model/names.py

cdef inline bint has_lock_suffix(const char *key, uint32_t size) noexcept nogil:
    """Return whether this may be a lock key, without looking up its lease."""
    return size > LOCK_SUFFIX_BYTES and memcmp(
        key + size - LOCK_SUFFIX_BYTES, LOCK_SEPARATOR, LOCK_SEPARATOR_BYTES) == 0

cdef inline bint is_lock_key(const char *key, uint32_t size, uint64_t lease) noexcept nogil:
    cdef const char *digits = b"0123456789abcdef"
    cdef uint32_t i
    if lease == 0 or not has_lock_suffix(key, size):
        return False
    for i in range(<uint32_t>LOCK_ID_DIGITS):
        if key[size - 1 - i] != digits[(lease >> (4 * i)) & 0xF]:
            return False
    return True


cdef class Leases:
    cdef readonly uint64_t count
    cdef uint64_t locks                     # number of lock keys: see is_lock_key
    cdef uint64_t next_id                   # replicated: number of IDs generated or skipped
    # Per-process counters. ReplicatedState updates `expired`.
    cdef readonly uint64_t expired
    cdef readonly uint64_t renewed
    cdef Node *root
    cdef Node *keys
    cdef HeapEntry *queue                   # `count` entries
    cdef size_t capacity

    # Return the lease (borrowed until the next change), or NULL if it does not exist.
    cdef const Item *find(self, uint64_t id) noexcept
    # Create a lease and return its ID. `id` must be unused, or 0 to generate one. Passing a key
    # creates a single-key lease.
    cdef uint64_t create(self, uint64_t id, uint64_t ttl_ms, uint64_t now_ms,
                         const char *key, uint32_t key_size) except 0
    # Add a lease with an unused ID and a known deadline, as when loading a store.
    cdef int add(self, uint64_t id, uint64_t ttl_ms, uint64_t deadline_ms,
                 const char *key, uint32_t key_size) except -1
    # Restart the TTL. Return False if the lease does not exist.
    cdef bint renew(self, uint64_t id, uint64_t now_ms) except -1
    # Remove a lease that has no keys left.
    cdef int end(self, uint64_t id) except -1
    # Return whether a shared lease with this ID exists and has capacity for `keys` more keys.
    cdef bint can_attach(self, uint64_t id, uint64_t keys) noexcept
    cdef int attach(self, uint64_t id, const char *key, uint32_t key_size) except -1
    # Detach a key. This ends a single-key lease.
    cdef int detach(self, uint64_t id, const char *key, uint32_t key_size) except -1
    # Copy the lease's first key to `to` (MAX_KEY bytes). Return its size, or 0 if there is none.
    cdef uint32_t first_key(self, uint64_t id, char *to) noexcept
    # Return up to `limit` of the lease's keys after `above`, in order.
    cdef list list_keys(self, uint64_t id, bytes above, size_t limit)
    # Return the lease with the earliest deadline if it has expired, else NULL.
    cdef const Item *due(self, uint64_t now_ms) noexcept
    cdef PinnedLeases pin(self)
    # Move the contents to a malloc'ed struct for `free_detached_leases`. `self` is then unusable.
    cdef void *detach_storage(self) except NULL

    # private
    cdef int put(self, size_t index, const HeapEntry *due) noexcept
    cdef int sift_up(self, size_t index, const HeapEntry *due) noexcept
    cdef int sift_down(self, size_t index, const HeapEntry *due) noexcept


cdef inline uint64_t next_deadline_ms(Leases leases) noexcept:
    return leases.queue[0].deadline_ms if leases.count else UINT64_MAX


cdef class PinnedLeases:
    # An immutable view of all leases in ID order, readable from any thread.
    cdef Node *root
    cdef Cursor at
    cdef const Item *next                   # NULL at the end


# Free the result of `detach_storage`. This is slow for a million leases, so any thread may do it.
cdef void free_detached_leases(void *detached) noexcept nogil
