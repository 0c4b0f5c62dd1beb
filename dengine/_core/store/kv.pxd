# The key-value store: a hash table for point reads, a tree for key order, and revisions.
#
# It is independent of Raft, sessions and command encoding. Changes and point reads hold the GIL.
#
# The table is a directory of small buckets (extendible hashing). A full bucket splits in two on the
# next bit of its keys' hashes, so growth touches no Item and pauses the store for 5 to 10 us. Only
# the directory (8 bytes per 250 keys or so) is copied when it doubles. The hash is SipHash-1-3 with
# a random key per table, so clients cannot force collisions.
#
# Invariants (checked by tests):
# - the tree and the table hold the same `count` Items; the tree owns them, the table borrows them;
# - a bucket of depth d occupies 2^(depth - d) consecutive directory entries, whose indexes start
#   with the d leading bits that all its hashes share;
# - a slot is empty if and only if its hash is 0, and there is no empty slot between a key's home
#   slot (the low bits of its hash) and its actual slot;
# - an Item with mod_revision > `pinned` is in no pinned generation. If only the tree references it,
#   it is overwritten in place. Items are otherwise immutable.
cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Item
from dengine._core.store.tree cimport Node

cdef enum:
    BUCKET_SLOTS = 512          # 6 KiB; a power of two
    BUCKET_KEYS = 384           # load factor 3/4: a miss reads 8.5 hashes on average
    DIRECTORY_BITS = 23         # the other 9 hash bits select the slot; fits 3 * 10^9 keys
    REGION_BITS = 6             # a region of a bulk load has 64 buckets
    REGION_PENDING = 1024
    MAX_VALUES_BYTES = 33 << 20     # of one `get_many`, as in a transaction

cdef packed struct Slot:        # packed so that a lookup reads one cache line of the table
    uint32_t hash
    Item *item                  # NULL if the hash is 0


ctypedef struct Bucket:
    uint32_t count
    uint32_t depth
    Slot slot[BUCKET_SLOTS]


ctypedef struct Region:         # see BulkLoad
    uint32_t count
    Slot pending[REGION_PENDING]


ctypedef struct Lookup:         # a prefetched lookup: where the key is likely to be
    Bucket *bucket              # NULL: no lookup was started
    uint32_t hash
    uint32_t slot


ctypedef struct DetachedKV:         # the memory of a discarded store
    Node *root
    Bucket **directory
    uint32_t depth

# Return a nonzero hash. The high bits select the bucket, and the low bits the slot.
cdef uint32_t hash_of(const uint64_t *seed, const char *key, uint32_t key_size) noexcept nogil

# Free a DetachedKV and all it points to. This is slow for a large store, so any thread may do it.
cdef void free_detached_kv(void *detached) noexcept nogil


@cython.final
cdef class KV:
    cdef readonly uint64_t revision     # of the latest change; +1 per command that changes a key
    cdef readonly size_t count          # keys
    cdef uint64_t bytes                 # total size of keys and values
    cdef uint64_t pinned                # revision of the newest pin that may still be in use
    cdef uint64_t least_pinned          # lower bound of `pinned`; see `pin_at` in shared/past.pyx
    cdef uint64_t previous_lease        # lease of the key before the latest change, or 0
    cdef bint torn                      # a batch is partly applied, so reads are not allowed
    cdef Node *root
    cdef Bucket **directory             # 2^depth entries
    cdef uint32_t depth
    cdef uint64_t seed[2]
    # The key that a caller is about to change (or None), and its lookup from `seek`.
    cdef bytes hint_key
    cdef Lookup hint_lookup
    cdef size_t hint_size               # size of key and value; 0 once prefetched

    # Return the key's item or NULL. It is borrowed until the next change, while the GIL is held.
    cdef const Item *get(self, const char *key, uint32_t key_size) noexcept
    # `put` and `delete` apply the change at revision + 1. On MemoryError the store is unchanged.
    cdef int put(self, const char *key, uint32_t key_size, const char *value, uint32_t value_size,
                 uint64_t lease) except -1
    # Like `put`, reusing the lookup from `seek`.
    cdef int put_at(self, const Lookup *at, const char *key, uint32_t key_size, const char *value,
                    uint32_t value_size, uint64_t lease) except -1
    cdef int delete(self, const char *key, uint32_t key_size) except -1     # 1 deleted, 0 missing
    # Two-stage prefetch for an upcoming command: `seek` prefetches the key's slot, and later
    # `prefetch_item` its item of about `size` bytes. Neither changes the store or compares keys.
    cdef void seek(self, const char *key, uint32_t key_size, Lookup *at) noexcept
    cdef void prefetch_item(self, Lookup *at, size_t size) noexcept
    cdef void hint(self, bytes key, size_t value_size) noexcept             # sets `hint_key`
    # Like `seek`, but reuses `hint_lookup` if this is the hinted key.
    cdef void locate(self, const char *key, uint32_t key_size, Lookup *at) noexcept
    cdef void prefetch_hinted(self) noexcept                # prefetches the hinted key's whole item
    # Like `get`, using a lookup from `seek` and `prefetch_item`.
    cdef const Item *find(self, const Lookup *at, const char *key, uint32_t key_size) noexcept
    # Overwrite the value in place if the lookup points at the key. Safe even if the store has
    # changed since. Return False if the caller must use `put` instead.
    cdef bint overwrite(self, const Lookup *at, const char *key, uint32_t key_size,
                        const char *value, uint32_t value_size, uint64_t lease) noexcept
    # Like `overwrite`, given the item.
    cdef bint rewrite(self, Item *item, const char *value, uint32_t value_size,
                      uint64_t lease) noexcept
    # Return the values of `get_many`, or raise TooLargeError. The keys must be bytes.
    cdef list values(self, list keys)
    cpdef Pin pin(self)
    # Move the contents to a malloc'ed struct for `free_detached_kv`. The store is then unusable.
    cdef DetachedKV *detach_storage(self) except NULL
    # Return a hash of all keys, values and revisions; equal on nodes that applied the same entries.
    cpdef uint64_t digest(self) except? 0

    cdef int reserve(self, uint64_t keys) except -1     # of an empty store; releases the GIL
    cdef int split(self, uint32_t hash) except -1
    cdef int double_directory(self) except -1


cdef inline bytes value_of(const Item *item):
    return PyBytes_FromStringAndSize(item.data + item.key_size, item.value_size)


@cython.final
cdef class BulkLoad:
    # Fills an empty store in key order: BulkLoad(kv, expected number of keys). Until `finish` has
    # returned, the store may only be discarded.
    #
    # Hashes come in random order, and in a large table each insert would miss the TLB. So the table
    # is divided into regions, and the inserts for a region are collected and then made together.
    cdef KV kv
    cdef uint32_t depth         # there are 2^depth regions
    cdef Region *regions

    # Add a key above all others. The caller sets the item's revisions, version and lease.
    cdef Item *append(self, const char *key, uint32_t key_size, const char *value,
                      uint32_t value_size) except NULL
    cdef int finish(self) except -1
    cdef int insert_pending(self, Region *region) except -1


@cython.final
@cython.no_gc
cdef class Pin:
    # An immutable generation of the tree, unaffected by later changes. While the Pin is alive, any
    # thread may traverse `root` without the GIL.
    cdef Node *root
    cdef readonly uint64_t revision
    cdef readonly size_t count
    cdef KV kv
    cdef uint64_t pinned        # the store's before this pin
    cdef uint64_t *slot         # NULL unless other processes may read the tree; see published.pxd
    cdef uint64_t serial

    cpdef uint64_t digest(self) except? 0
