"""The key-value store: hash lookups, revisions and in-place overwrites. See kv.pxd.

Key order, copy-on-write and pins are implemented in tree.pyx.
"""
cimport cython
import os

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcmp, memcpy, memmove, memset

from dengine._core.base.interfaces cimport unlikely
from dengine._core.base.native cimport prefetch, prefetch_all
from dengine._core.store.published cimport withdraw
from dengine._core.store.scan cimport PAIRS, Scan, scan_of
from dengine._core.store.tree cimport (Cursor, allocate, item_bytes, item_drop, item_new, refs_of,
                                       release, tree_drop, tree_hold, tree_insert, tree_next,
                                       tree_remove, tree_seek)

from dengine._model.outcomes import values_too_large
from dengine.errors import out_of_memory

cdef enum:
    GROUP = 32                  # keys whose cache misses overlap in `values`
    TYPICAL_BYTES = 256         # of an item, to prefetch


@cython.final
cdef class KV:
    """An in-memory store of bytes, ordered by key."""

    def __cinit__(self):
        cdef bytes seed = os.urandom(sizeof(self.seed))
        memcpy(self.seed, PyBytes_AS_STRING(seed), sizeof(self.seed))
        cdef Bucket *first = bucket_new(0)
        self.directory = <Bucket **>allocate(sizeof(Bucket *))
        if first == NULL or self.directory == NULL:
            release(first, sizeof(Bucket))
            release(self.directory, sizeof(Bucket *))
            self.directory = NULL
            raise out_of_memory()
        self.directory[0] = first

    def __dealloc__(self):
        free_all(self.root, self.directory, self.depth)

    cdef DetachedKV *detach_storage(self) except NULL:
        cdef DetachedKV *r = <DetachedKV *>malloc(sizeof(DetachedKV))
        if r == NULL:
            raise out_of_memory()
        r.root = self.root
        r.directory = self.directory
        r.depth = self.depth
        self.root = NULL
        self.directory = NULL
        self.hint_key = None
        self.hint_size = 0
        return r

    cdef const Item *get(self, const char *key, uint32_t key_size) noexcept:
        cdef uint32_t hash = hash_of(self.seed, key, key_size)
        cdef Bucket *bucket = bucket_of(self.directory, self.depth, hash)
        return bucket.slot[probe(bucket, hash, key, key_size)].item

    cdef int put(self, const char *key, uint32_t key_size, const char *value, uint32_t value_size,
                 uint64_t lease) except -1:
        cdef Lookup at
        at.hash = hash_of(self.seed, key, key_size)
        return self.put_at(&at, key, key_size, value, value_size, lease)

    cdef int put_at(self, const Lookup *at, const char *key, uint32_t key_size, const char *value,
                    uint32_t value_size, uint64_t lease) except -1:
        cdef uint32_t hash = at.hash
        cdef Bucket *bucket = bucket_of(self.directory, self.depth, hash)
        cdef int slot = probe(bucket, hash, key, key_size)
        cdef Item *old = bucket.slot[slot].item
        cdef uint64_t old_size = old.value_size if old != NULL else 0
        cdef Item *item
        self.previous_lease = old.lease if old != NULL else 0
        if old != NULL and can_overwrite(old, self.pinned, value_size):
            item_set(self, old, value, value_size, lease)
            return 0
        if old == NULL and bucket.count == BUCKET_KEYS:
            self.split(hash)
            bucket = bucket_of(self.directory, self.depth, hash)
            slot = probe(bucket, hash, key, key_size)
        item = item_new(key, key_size, value, value_size)
        if unlikely(item == NULL):
            raise out_of_memory()
        item.create_revision = old.create_revision if old != NULL else self.revision + 1
        item.mod_revision = self.revision + 1
        item.version = old.version + 1 if old != NULL else 1
        item.lease = lease
        if unlikely(tree_insert(&self.root, item) < 0):
            item_drop(item)
            raise out_of_memory()
        if old == NULL:
            bucket.slot[slot].hash = hash
            bucket.count += 1
            self.count += 1
            self.bytes += key_size
        self.bytes += <uint64_t>value_size - old_size
        bucket.slot[slot].item = item
        self.revision += 1
        return 0

    cdef void seek(self, const char *key, uint32_t key_size, Lookup *at) noexcept:
        cdef const char *slot
        at.hash = hash_of(self.seed, key, key_size)
        at.slot = at.hash % BUCKET_SLOTS
        at.bucket = bucket_of(self.directory, self.depth, at.hash)
        slot = <const char *>&at.bucket.slot[at.slot]
        prefetch(slot)
        prefetch(slot + 2 * sizeof(Slot) - 1)           # the key may be in the next slot
        prefetch(&at.bucket.count)                      # a new key updates the bucket's count

    cdef void prefetch_item(self, Lookup *at, size_t size) noexcept:
        cdef const Slot *slot = &at.bucket.slot[at.slot]
        cdef const char *item
        while slot.hash != 0 and slot.hash != at.hash:
            at.slot = (at.slot + 1) % BUCKET_SLOTS
            slot = &at.bucket.slot[at.slot]
        item = <const char *>slot.item
        if item != NULL:
            size += sizeof(Item)
            prefetch(item)                              # covers all cache lines of a small item
            prefetch(item + size // 2)
            prefetch(item + size - 1)

    cdef void hint(self, bytes key, size_t value_size) noexcept:
        self.seek(PyBytes_AS_STRING(key), <uint32_t>PyBytes_GET_SIZE(key), &self.hint_lookup)
        self.hint_key = key
        self.hint_size = PyBytes_GET_SIZE(key) + value_size

    cdef void locate(self, const char *key, uint32_t key_size, Lookup *at) noexcept:
        if (self.hint_key is not None and PyBytes_GET_SIZE(self.hint_key) == key_size
                and memcmp(PyBytes_AS_STRING(self.hint_key), key, key_size) == 0):
            at[0] = self.hint_lookup
        else:
            self.seek(key, key_size, at)

    cdef void prefetch_hinted(self) noexcept:
        self.prefetch_item(&self.hint_lookup, 0)
        prefetch_all(self.hint_lookup.bucket.slot[self.hint_lookup.slot].item,
                     sizeof(Item) + self.hint_size)
        self.hint_size = 0

    cdef const Item *find(self, const Lookup *at, const char *key, uint32_t key_size) noexcept:
        cdef const Item *item = at.bucket.slot[at.slot].item
        cdef Bucket *bucket
        if item != NULL and item.key_size == key_size and memcmp(item.data, key, key_size) == 0:
            return item
        bucket = bucket_of(self.directory, self.depth, at.hash)
        return bucket.slot[probe(bucket, at.hash, key, key_size)].item

    cdef bint overwrite(self, const Lookup *at, const char *key, uint32_t key_size,
                        const char *value, uint32_t value_size, uint64_t lease) noexcept:
        # A stale lookup is safe: buckets live as long as the store and hold only their own keys.
        cdef Item *item = at.bucket.slot[at.slot].item
        if item == NULL or not can_overwrite(item, self.pinned, value_size):
            return False
        if item.key_size != key_size or memcmp(item.data, key, key_size) != 0:
            return False
        item_set(self, item, value, value_size, lease)
        return True

    cdef bint rewrite(self, Item *item, const char *value, uint32_t value_size,
                      uint64_t lease) noexcept:
        if not can_overwrite(item, self.pinned, value_size):
            return False
        item_set(self, item, value, value_size, lease)
        return True

    cdef int delete(self, const char *key, uint32_t key_size) except -1:
        cdef uint32_t hash = hash_of(self.seed, key, key_size)
        cdef Bucket *bucket = bucket_of(self.directory, self.depth, hash)
        cdef int slot = probe(bucket, hash, key, key_size)
        cdef uint64_t size
        if bucket.slot[slot].item == NULL:
            return 0
        size = <uint64_t>key_size + bucket.slot[slot].item.value_size
        self.previous_lease = bucket.slot[slot].item.lease
        if unlikely(tree_remove(&self.root, key, key_size) < 0):
            raise out_of_memory()
        self.bytes -= size
        bucket_remove(bucket, slot)
        self.count -= 1
        self.revision += 1
        return 1

    cdef list values(self, list keys):
        cdef Lookup lookups[GROUP]
        cdef const Item *item
        cdef list found = []
        cdef bytes key
        cdef size_t size = 0
        cdef Py_ssize_t i, n
        while (n := min(len(keys) - len(found), <Py_ssize_t>GROUP)):
            for i in range(n):
                key = keys[len(found) + i]
                self.seek(PyBytes_AS_STRING(key), len(key), &lookups[i])
            for i in range(n):
                self.prefetch_item(&lookups[i], TYPICAL_BYTES)
            for i in range(n):
                key = keys[len(found)]
                item = self.find(&lookups[i], PyBytes_AS_STRING(key), len(key))
                if item != NULL and (size := size + item.value_size) > MAX_VALUES_BYTES:
                    raise values_too_large()
                found.append(None if item == NULL else value_of(item))
        return found

    cpdef Pin pin(self):
        """Return an immutable view of the current state."""
        cdef Pin pin = Pin.__new__(Pin)
        tree_hold(self.root)
        pin.root = self.root
        pin.kv = self
        pin.pinned = self.pinned
        pin.revision = self.pinned = self.revision
        pin.count = self.count
        return pin

    cpdef uint64_t digest(self) except? 0:
        """Return a hash that is equal for stores that applied the same changes in order."""
        return digest_of(self.root, self.revision)

    # ---------------------------------------------------------------- growth
    cdef int reserve(self, uint64_t keys) except -1:
        cdef uint32_t depth = 0
        cdef Bucket **directory
        # Leave some room, since buckets fill unevenly.
        while depth < DIRECTORY_BITS and keys >> depth > BUCKET_KEYS * 7 // 8:
            depth += 1
        if depth == 0:
            return 0
        with nogil:
            directory = directory_new(depth)
        if directory == NULL:
            raise out_of_memory()
        free_all(NULL, self.directory, self.depth)
        self.directory = directory
        self.depth = depth
        return 0

    cdef int split(self, uint32_t hash) except -1:
        """Split the full bucket of `hash` until it has a free slot."""
        cdef Bucket *bucket = bucket_of(self.directory, self.depth, hash)
        cdef Bucket *sibling
        cdef Bucket full
        cdef size_t entries, index
        cdef int slot
        if bucket.depth == self.depth:
            self.double_directory()
        sibling = bucket_new(bucket.depth + 1)
        if unlikely(sibling == NULL):
            raise out_of_memory()
        full = bucket[0]
        memset(bucket, 0, sizeof(Bucket))
        bucket.depth = sibling.depth
        for slot in range(BUCKET_SLOTS):
            if full.slot[slot].hash != 0:
                # The next bit of the hash selects the bucket.
                bucket_add(sibling if full.slot[slot].hash >> (31 - full.depth) & 1 else bucket,
                           full.slot[slot].hash, full.slot[slot].item)
        entries = <size_t>1 << (self.depth - full.depth)
        index = directory_index(self.depth, hash) | (entries - 1)       # the bucket's last entry
        for index in range(index + 1 - entries // 2, index + 1):
            self.directory[index] = sibling
        # Unlikely but possible: all keys ended up in the same bucket.
        if bucket_of(self.directory, self.depth, hash).count == BUCKET_KEYS:
            self.split(hash)
        return 0

    cdef int double_directory(self) except -1:
        cdef size_t entries = <size_t>1 << self.depth
        cdef Bucket **doubled
        if unlikely(self.depth == DIRECTORY_BITS):
            raise out_of_memory()
        doubled = <Bucket **>allocate(2 * entries * sizeof(Bucket *))
        if unlikely(doubled == NULL):
            raise out_of_memory()
        for i in range(2 * entries):
            doubled[i] = self.directory[i // 2]
        release(self.directory, entries * sizeof(Bucket *))
        self.directory = doubled
        self.depth += 1
        return 0


@cython.final
cdef class BulkLoad:
    def __cinit__(self, KV kv not None, uint64_t keys):
        kv.reserve(keys)
        self.kv = kv
        self.depth = max(kv.depth, <uint32_t>REGION_BITS) - REGION_BITS
        self.regions = <Region *>calloc(<size_t>1 << self.depth, sizeof(Region))
        if self.regions == NULL:
            raise out_of_memory()

    def __dealloc__(self):
        free(self.regions)

    cdef Item *append(self, const char *key, uint32_t key_size, const char *value,
                      uint32_t value_size) except NULL:
        cdef uint32_t hash = hash_of(self.kv.seed, key, key_size)
        cdef Region *region = &self.regions[directory_index(self.depth, hash)]
        cdef Item *item = item_new(key, key_size, value, value_size)
        if unlikely(item == NULL):
            raise out_of_memory()
        if unlikely(tree_insert(&self.kv.root, item) < 0):
            item_drop(item)
            raise out_of_memory()
        self.kv.count += 1
        self.kv.bytes += <uint64_t>key_size + value_size
        region.pending[region.count] = Slot(hash, item)
        region.count += 1
        prefetch(&region.pending[(region.count + 4) % REGION_PENDING])
        if region.count == REGION_PENDING:
            self.insert_pending(region)
        return item

    cdef int finish(self) except -1:
        cdef size_t index
        for index in range(<size_t>1 << self.depth):
            self.insert_pending(&self.regions[index])
        return 0

    cdef int insert_pending(self, Region *region) except -1:
        cdef KV kv = self.kv
        cdef uint32_t i, hash
        for i in range(region.count):
            hash = region.pending[i].hash
            prefetch(&bucket_of(kv.directory, kv.depth, hash).slot[hash % BUCKET_SLOTS])
        for i in range(region.count):
            hash = region.pending[i].hash
            if bucket_of(kv.directory, kv.depth, hash).count == BUCKET_KEYS:
                kv.split(hash)
            bucket_add(bucket_of(kv.directory, kv.depth, hash), hash, region.pending[i].item)
        region.count = 0
        return 0


@cython.final
@cython.no_gc
cdef class Pin:
    """An immutable generation of a store. Dropping it frees the memory that only it references."""

    def __dealloc__(self):
        if self.slot != NULL and self.slot[0] == self.serial:
            withdraw(self.slot)
        if self.root != NULL and self.root == self.kv.root and refs_of(&self.root.refs) == 2:
            # Only the store has these items now, as before the pin.
            self.kv.pinned = max(self.pinned, self.kv.least_pinned)
        tree_drop(self.root)

    def __len__(self) -> int:
        return self.count

    def entry(self, bytes key not None) -> tuple[bytes, bytes, int] | None:
        """Return (key, value, mod_revision), or None for a missing key."""
        cdef Cursor at
        # If the store has not changed since this view was pinned, its hash table can answer.
        cdef const Item *item = (
            self.kv.get(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
            if self.root != NULL and self.root == self.kv.root
            else tree_seek(self.root, &at, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)))
        if item == NULL or item.key_size != <uint32_t>PyBytes_GET_SIZE(key) or memcmp(
                item.data, PyBytes_AS_STRING(key), item.key_size) != 0:
            return None
        return key, value_of(item), item.mod_revision

    def scan(self, bytes prefix not None=b"", bytes start not None=b"", bytes end=None, *,
             limit=None, bint reverse=False, bint skip_locks=False, int part=PAIRS) -> Scan:
        """Iterate over up to `limit` items in [start, end) whose keys begin with `prefix`."""
        cdef Scan scan = scan_of(self.root, prefix, start, end, limit, reverse, part)
        if skip_locks:
            scan.skip_locks()
        return scan

    cpdef uint64_t digest(self) except? 0:
        """Return the store's digest at the time it was pinned. Releases the GIL."""
        cdef uint64_t digest
        with nogil:
            digest = digest_of(self.root, self.revision)
        return digest


# ---------------------------------------------------------------- in-place overwrites
cdef inline bint can_overwrite(const Item *item, uint64_t pinned, uint32_t value_size) noexcept:
    """Return whether the item is unshared and its allocation fits the new value."""
    return item.mod_revision > pinned and (
        refs_of(&item.refs) == 1
        and item_bytes(item.key_size, value_size) == item_bytes(item.key_size, item.value_size)
    )


cdef inline void item_set(KV kv, Item *item, const char *value, uint32_t value_size,
                          uint64_t lease) noexcept:
    """Overwrite the item in place, which avoids an allocation and a tree descent."""
    kv.previous_lease = item.lease
    kv.revision += 1
    kv.bytes += <uint64_t>value_size - item.value_size
    memmove(item.data + item.key_size, value, value_size)       # `value` may point into the item
    item.value_size = value_size
    item.lease = lease
    item.version += 1
    item.mod_revision = kv.revision


# ---------------------------------------------------------------- freeing
cdef void free_detached_kv(void *detached) noexcept nogil:
    cdef DetachedKV *r = <DetachedKV *>detached
    free_all(r.root, r.directory, r.depth)
    free(r)


cdef void free_all(Node *root, Bucket **directory, uint32_t depth) noexcept nogil:
    cdef size_t index = 0
    cdef Bucket *bucket
    tree_drop(root)
    while directory != NULL and index < <size_t>1 << depth:
        if (bucket := directory[index]) == NULL:        # the process has left the heap
            return
        index += <size_t>1 << (depth - bucket.depth)
        release(bucket, sizeof(Bucket))
    release(directory, sizeof(Bucket *) << depth)


# ---------------------------------------------------------------- buckets
cdef Bucket *bucket_new(uint32_t depth) noexcept nogil:
    cdef Bucket *bucket = <Bucket *>allocate(sizeof(Bucket))
    if bucket != NULL:
        memset(bucket, 0, sizeof(Bucket))
        bucket.depth = depth
    return bucket


cdef Bucket **directory_new(uint32_t depth) noexcept nogil:
    """Return a directory with an empty bucket in each entry, or NULL."""
    cdef Bucket **directory = <Bucket **>allocate(sizeof(Bucket *) << depth)
    cdef size_t index, built
    if directory == NULL:
        return NULL
    for index in range(<size_t>1 << depth):
        directory[index] = bucket_new(depth)
        if directory[index] == NULL:
            for built in range(index):
                release(directory[built], sizeof(Bucket))
            release(directory, sizeof(Bucket *) << depth)
            return NULL
    return directory


cdef inline size_t directory_index(uint32_t depth, uint32_t hash) noexcept nogil:
    return <uint64_t>hash >> (32 - depth)


cdef inline Bucket *bucket_of(Bucket **directory, uint32_t depth, uint32_t hash) noexcept nogil:
    return directory[directory_index(depth, hash)]


cdef inline int probe(const Bucket *bucket, uint32_t hash,
                      const char *key, uint32_t key_size) noexcept nogil:
    """Return the key's slot, or the empty slot where it would be inserted."""
    cdef const Item *item
    cdef int slot = hash % BUCKET_SLOTS
    while bucket.slot[slot].hash != 0:
        if bucket.slot[slot].hash == hash:
            item = bucket.slot[slot].item
            if item.key_size == key_size and memcmp(item.data, key, key_size) == 0:
                break
        slot = (slot + 1) % BUCKET_SLOTS
    return slot


cdef void bucket_add(Bucket *bucket, uint32_t hash, Item *item) noexcept nogil:
    """Insert a new key into a bucket that is not full."""
    cdef int slot = hash % BUCKET_SLOTS
    while bucket.slot[slot].hash != 0:
        slot = (slot + 1) % BUCKET_SLOTS
    bucket.slot[slot].hash = hash
    bucket.slot[slot].item = item
    bucket.count += 1


cdef void bucket_remove(Bucket *bucket, int hole) noexcept nogil:
    """Empty a slot, shifting displaced entries back to close the gap."""
    cdef uint32_t slot = hole
    while True:
        slot = (slot + 1) % BUCKET_SLOTS
        if bucket.slot[slot].hash == 0:
            break
        if (slot - bucket.slot[slot].hash) % BUCKET_SLOTS >= (slot - hole) % BUCKET_SLOTS:
            bucket.slot[hole].hash = bucket.slot[slot].hash
            bucket.slot[hole].item = bucket.slot[slot].item
            hole = slot
    bucket.slot[hole].hash = 0
    bucket.slot[hole].item = NULL
    bucket.count -= 1


# ---------------------------------------------------------------- hashing
cdef uint32_t hash_of(const uint64_t *seed, const char *key, uint32_t key_size) noexcept nogil:
    cdef uint32_t hash = <uint32_t>siphash(seed, key, key_size)
    return hash if hash != 0 else 1


cdef uint64_t digest_of(const Node *root, uint64_t revision) noexcept nogil:
    cdef Cursor at
    cdef const Item *item = tree_seek(root, &at, b"", 0)
    cdef uint64_t state[2]
    state[0] = revision
    while item != NULL:
        # The revisions, version, lease, key and value are contiguous, so one hash covers them.
        state[1] = <uint64_t>item.key_size << 32 | item.value_size
        state[0] = siphash(state, <const char *>&item.create_revision,
                           item.data - <const char *>&item.create_revision
                           + item.key_size + item.value_size)
        item = tree_next(&at)
    return state[0]


cdef uint64_t siphash(const uint64_t *seed, const char *p, size_t n) noexcept nogil:
    """SipHash-1-3."""
    cdef uint64_t v[4]
    cdef uint64_t last = <uint64_t>n << 56
    cdef uint64_t word = 0
    cdef size_t i
    v[0] = seed[0] ^ 0x736f6d6570736575ULL
    v[1] = seed[1] ^ 0x646f72616e646f6dULL
    v[2] = seed[0] ^ 0x6c7967656e657261ULL
    v[3] = seed[1] ^ 0x7465646279746573ULL
    for i in range(n // 8):
        memcpy(&word, p + 8 * i, 8)
        v[3] ^= word
        sip_round(v)
        v[0] ^= word
    word = 0
    if n % 8:
        memcpy(&word, p + n // 8 * 8, n % 8)
    last |= word
    v[3] ^= last
    sip_round(v)
    v[0] ^= last
    v[2] ^= 0xff
    sip_round(v)
    sip_round(v)
    sip_round(v)
    return v[0] ^ v[1] ^ v[2] ^ v[3]


cdef inline void sip_round(uint64_t *v) noexcept nogil:
    v[0] += v[1]
    v[2] += v[3]
    v[1] = rotate(v[1], 13) ^ v[0]
    v[3] = rotate(v[3], 16) ^ v[2]
    v[0] = rotate(v[0], 32)
    v[2] += v[1]
    v[0] += v[3]
    v[1] = rotate(v[1], 17) ^ v[2]
    v[3] = rotate(v[3], 21) ^ v[0]
    v[2] = rotate(v[2], 32)


cdef inline uint64_t rotate(uint64_t x, int n) noexcept nogil:
    return x << n | x >> (64 - n)
