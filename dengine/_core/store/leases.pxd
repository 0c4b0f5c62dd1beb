# Leases: for how long keys stay.
#
# A common lease is made alone; keys are put on it and taken off, and it lives until it is ended. A
# lease that a put with a TTL made is `single`: it has one key, and ends with it. When the time of a
# lease is over all of its keys go. Time is replicated (clock.pxd).
#
# Each lease is an Item of a tree of its own (tree.pxd), so that a pin costs O(1) with a million of
# them, too. Its key is the id, big-endian. Its value is the key of a single lease, and empty for a
# common one. Of the fields of an Item it uses
#    create_revision    the TTL in ms
#    mod_revision       the deadline in ms of replicated time
#    version            how many keys it has
#    lease              its place in the queue
# The last two are this node's own and are written in place. Whoever reads a pin leaves them alone.
#
# Invariants (the tests check them):
# - the queue is a heap of all leases by (deadline, id);
# - `keys` has the keys of common leases, each behind the id of its lease, and nothing else. It
#   follows from the items of the store, and is made again from them when a snapshot is loaded.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Item
from dengine._core.store.tree cimport Cursor, Node

cdef enum:
    LEASE_KEYS = 10000          # of one lease: all of them go with one entry

cdef extern from *:
    """
    #define LEASE_TTL_MAX 10000000000000ULL
    #define OWN_LEASES (1ULL << 52)
    """
    const uint64_t LEASE_TTL_MAX        # ms: 317 years, so that no sum of times overflows
    # Ids that dengine makes lie from here up to twice as much: all are exact in JavaScript.
    const uint64_t OWN_LEASES

ctypedef struct Due:
    uint64_t deadline_ms
    uint64_t id
    Item *lease                 # borrowed from the tree

# May a caller choose this id for a lease?
cdef inline bint may_choose(uint64_t id) noexcept nogil:
    return 0 < id < <uint64_t>1 << 63 and not OWN_LEASES <= id < 2 * OWN_LEASES

cdef inline uint64_t ttl_of(const Item *lease) noexcept nogil:
    return lease.create_revision

cdef inline uint64_t deadline_of(const Item *lease) noexcept nogil:
    return lease.mod_revision

cdef inline uint64_t keys_of(const Item *lease) noexcept nogil:
    return lease.version

cdef uint64_t id_of(const Item *lease) noexcept nogil


cdef class Leases:
    cdef readonly uint64_t count
    cdef uint64_t locks                     # keys of locks: see locks.pxd
    cdef uint64_t made                      # ids that were made or left out: replicated
    # counters of this process; the first is the owner's to set
    cdef readonly uint64_t expired
    cdef readonly uint64_t renewed
    cdef Node *root
    cdef Node *keys
    cdef Due *queue                         # `count` of them
    cdef size_t capacity

    # Borrowed until the next change; NULL: it has ended, or never was.
    cdef const Item *find(self, uint64_t id) noexcept
    # Makes one, and returns its id: the given one, which must be free, or for 0 a new one. With a
    # key it is single.
    cdef uint64_t make(self, uint64_t id, uint64_t ttl_ms, uint64_t now_ms,
                       const char *key, uint32_t key_size) except 0
    # One as it was in another store, whose id is above all others.
    cdef int append(self, uint64_t id, uint64_t ttl_ms, uint64_t deadline_ms,
                    const char *key, uint32_t key_size) except -1
    # Its time begins anew. False: it has ended.
    cdef bint renew(self, uint64_t id, uint64_t now_ms) except -1
    # Ends one that has no key left.
    cdef int end(self, uint64_t id) except -1
    # Is there such a lease, with room for so many more keys? A single one has none.
    cdef bint takes(self, uint64_t id, uint64_t keys) noexcept
    cdef int attach(self, uint64_t id, const char *key, uint32_t key_size) except -1
    # The key has left it; a single lease ends.
    cdef int detach(self, uint64_t id, const char *key, uint32_t key_size) except -1
    # Copies a key of the lease to `to`, which has MAX_KEY bytes. Its size; 0: there is none.
    cdef uint32_t first_key(self, uint64_t id, char *to) noexcept
    # Up to `most` keys, in their order, above this one.
    cdef list some_keys(self, uint64_t id, bytes above, size_t most)
    # The lease that ends next, if that is due; NULL: none is.
    cdef const Item *due(self, uint64_t now_ms) noexcept
    cdef PinnedLeases pin(self)
    # Of ids, TTLs, deadlines and keys: equal on nodes that applied the same entries.
    cpdef uint64_t digest(self) except? 0
    # What it holds, malloced, for leases_free; it is worth nothing afterwards.
    cdef void *give_up(self) except NULL

    # private
    cdef int add(self, uint64_t id, uint64_t ttl_ms, uint64_t deadline_ms,
                 const char *key, uint32_t key_size) except -1
    cdef int put(self, size_t place, const Due *due) noexcept
    cdef int rise(self, size_t place, const Due *due) noexcept
    cdef int sink(self, size_t place, const Due *due) noexcept


cdef class PinnedLeases:
    # All leases as they were, in the order of their ids; may be read on any thread.
    cdef Node *root
    cdef Cursor at
    cdef const Item *next                   # NULL: that was the last


# Of all that `remains` points at, itself too: to free a million takes long. On any thread.
cdef void leases_free(void *remains) noexcept nogil
