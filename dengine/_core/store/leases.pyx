"""The lease table: deadlines and attached keys. See leases.pxd.

The caller supplies the time, deletes the keys from the store, and reports that with `detach`.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy

from dengine._core.base.interfaces cimport MAX_KEY, unlikely
from dengine._core.base.memory cimport grown
from dengine._core.store.tree cimport (item_drop, item_new, tree_drop, tree_hold, tree_insert,
                                       tree_next, tree_remove, tree_seek)

from dengine._model.names import WAITERS
from dengine.errors import InvariantError, out_of_memory

cdef extern from "system.h":
    uint64_t htobe64(uint64_t x) noexcept nogil

cdef enum:
    INITIAL_CAPACITY = 64       # entries in a new queue
    ID = 8                      # bytes

cdef bytes separator = WAITERS  # keeps the pointer valid
LOCK_SEPARATOR = separator

cdef struct DetachedLeases:
    Node *root
    Node *keys
    HeapEntry *queue


cdef class Leases:
    def __dealloc__(self):
        tree_drop(self.root)
        tree_drop(self.keys)
        free(self.queue)

    cdef void *detach_storage(self) except NULL:
        cdef DetachedLeases *r = <DetachedLeases *>malloc(sizeof(DetachedLeases))
        if r == NULL:
            raise out_of_memory()
        r.root = self.root
        r.keys = self.keys
        r.queue = self.queue
        self.root = self.keys = NULL
        self.queue = NULL
        self.count = self.capacity = 0
        return r

    # ---------------------------------------------------------------------------------- leases
    cdef const Item *find(self, uint64_t id) noexcept:
        cdef uint64_t tree_key = htobe64(id)
        cdef Cursor at
        cdef const Item *lease = tree_seek(self.root, &at, <const char *>&tree_key, ID)
        return lease if lease != NULL and memcmp(lease.data, &tree_key, ID) == 0 else NULL

    cdef uint64_t create(self, uint64_t id, uint64_t ttl_ms, uint64_t now_ms,
                         const char *key, uint32_t key_size) except 0:
        if id == 0:
            id = AUTO_LEASE_IDS + self.next_id
            self.next_id += 1
        self.add(id, ttl_ms, now_ms + ttl_ms, key, key_size)
        return id

    cdef int add(self, uint64_t id, uint64_t ttl_ms, uint64_t deadline_ms,
                 const char *key, uint32_t key_size) except -1:
        cdef uint64_t tree_key = htobe64(id)
        cdef Item *lease
        cdef HeapEntry due
        if unlikely(self.count == self.capacity):
            self.queue = <HeapEntry *>grown(self.queue, self.count + 1, &self.capacity,
                                            sizeof(HeapEntry), INITIAL_CAPACITY)
        lease = item_new(<const char *>&tree_key, ID, key, key_size)
        if unlikely(lease == NULL):
            raise out_of_memory()
        lease.create_revision = ttl_ms
        lease.mod_revision = deadline_ms
        lease.version = key_size != 0
        if unlikely(tree_insert(&self.root, lease) < 0):
            item_drop(lease)
            raise out_of_memory()
        due.deadline_ms = deadline_ms
        due.id = id
        due.lease = lease
        self.count += 1
        return self.sift_up(self.count - 1, &due)

    cdef bint renew(self, uint64_t id, uint64_t now_ms) except -1:
        """Replace the lease's item instead of updating it, since a pin may reference it."""
        cdef const Item *old = self.find(id)
        cdef Item *lease
        cdef HeapEntry due
        if old == NULL:
            return False
        lease = item_new(old.data, ID, old.data + ID, old.value_size)
        if unlikely(lease == NULL):
            raise out_of_memory()
        lease.create_revision = ttl_of(old)
        lease.mod_revision = max(deadline_of(old), now_ms + ttl_of(old))
        lease.version = keys_of(old)
        lease.lease = old.lease
        if unlikely(tree_insert(&self.root, lease) < 0):
            item_drop(lease)
            raise out_of_memory()
        due.deadline_ms = deadline_of(lease)
        due.id = id
        due.lease = lease
        self.sift_down(lease.lease, &due)
        self.renewed += 1
        return True

    cdef int end(self, uint64_t id) except -1:
        cdef const Item *lease = self.find(id)
        cdef uint64_t tree_key = htobe64(id)
        cdef size_t index
        cdef HeapEntry last
        if lease == NULL:
            return 0
        index = lease.lease
        if unlikely(tree_remove(&self.root, <const char *>&tree_key, ID) < 0):
            raise out_of_memory()
        self.count -= 1
        last = self.queue[self.count]
        if index < self.count:
            if index and expires_before(&last, &self.queue[(index - 1) // 2]):
                self.sift_up(index, &last)
            else:
                self.sift_down(index, &last)
        return 0

    cdef const Item *due(self, uint64_t now_ms) noexcept:
        return self.queue[0].lease if self.count and self.queue[0].deadline_ms <= now_ms else NULL

    # ---------------------------------------------------------------------------------- keys
    cdef bint can_attach(self, uint64_t id, uint64_t keys) noexcept:
        cdef const Item *lease = self.find(id)
        return lease != NULL and lease.value_size == 0 and keys_of(lease) + keys <= LEASE_KEYS

    cdef int attach(self, uint64_t id, const char *key, uint32_t key_size) except -1:
        cdef Item *lease = <Item *>self.find(id)
        cdef char tree_key[ID + MAX_KEY]
        cdef Item *item
        if unlikely(lease == NULL):
            raise InvariantError(f"cannot attach a key to lease {id}, which does not exist")
        if lease.value_size:
            if unlikely(not is_key_of(lease, key, key_size)):
                raise InvariantError(f"cannot attach another key to single-key lease {id}")
            return 0
        item = item_new(tree_key, index_key(tree_key, id, key, key_size), b"", 0)
        if unlikely(item == NULL):
            raise out_of_memory()
        if unlikely(tree_insert(&self.keys, item) < 0):
            item_drop(item)
            raise out_of_memory()
        lease.version += 1
        self.locks += is_lock_key(key, key_size, id)
        return 0

    cdef int detach(self, uint64_t id, const char *key, uint32_t key_size) except -1:
        cdef Item *lease = <Item *>self.find(id)
        cdef char tree_key[ID + MAX_KEY]
        cdef int removed
        if unlikely(lease == NULL):
            raise InvariantError(f"cannot detach a key from lease {id}, which does not exist")
        if lease.value_size:
            return self.end(id)
        removed = tree_remove(&self.keys, tree_key, index_key(tree_key, id, key, key_size))
        if unlikely(removed < 0):
            raise out_of_memory()
        lease.version -= removed
        self.locks -= removed and is_lock_key(key, key_size, id)
        return 0

    cdef uint32_t first_key(self, uint64_t id, char *to) noexcept:
        cdef const Item *item = self.find(id)
        cdef uint64_t tree_key = htobe64(id)
        cdef uint32_t size
        cdef Cursor at
        if item == NULL:
            return 0
        if item.value_size:
            memcpy(to, item.data + ID, item.value_size)
            return item.value_size
        item = tree_seek(self.keys, &at, <const char *>&tree_key, ID)
        if item == NULL or memcmp(item.data, &tree_key, ID):
            return 0
        size = item.key_size - ID
        memcpy(to, item.data + ID, size)
        return size

    cdef list list_keys(self, uint64_t id, bytes above, size_t limit):
        # Allocate the list before the lookup. An allocation can start a garbage collection, during
        # which other threads may write to the store.
        cdef list out = []
        cdef const Item *item = self.find(id)
        cdef uint64_t tree_key = htobe64(id)
        cdef bytes first = (<const char *>&tree_key)[:ID] + above + (b"\0" if above else b"")
        cdef Cursor at
        if item == NULL:
            return out
        if item.value_size:
            key = PyBytes_FromStringAndSize(item.data + ID, item.value_size)
            return [key] if key > above and limit else out
        item = tree_seek(self.keys, &at, PyBytes_AS_STRING(first),
                         <uint32_t>PyBytes_GET_SIZE(first))
        while item != NULL and memcmp(item.data, &tree_key, ID) == 0 and <size_t>len(out) < limit:
            out.append(PyBytes_FromStringAndSize(item.data + ID, item.key_size - ID))
            item = tree_next(&at)
        return out

    # ---------------------------------------------------------------------------------- snapshots
    cdef PinnedLeases pin(self):
        cdef PinnedLeases out = PinnedLeases()
        tree_hold(self.root)
        out.root = self.root
        out.next = tree_seek(out.root, &out.at, b"", 0)
        return out

    # ---------------------------------------------------------------------------------- the queue
    cdef int put(self, size_t index, const HeapEntry *due) noexcept:
        self.queue[index] = due[0]
        due.lease.lease = index
        return 0

    cdef int sift_up(self, size_t index, const HeapEntry *due) noexcept:
        """Insert `due` at the vacant `index`, moving it up until the heap order holds."""
        cdef size_t above = (index - 1) // 2
        while index and expires_before(due, &self.queue[above]):
            self.put(index, &self.queue[above])
            index = above
            above = (index - 1) // 2
        return self.put(index, due)

    cdef int sift_down(self, size_t index, const HeapEntry *due) noexcept:
        cdef size_t below = 2 * index + 1
        while below < self.count:
            if below + 1 < self.count and expires_before(&self.queue[below + 1],
                                                         &self.queue[below]):
                below += 1
            if not expires_before(&self.queue[below], due):
                break
            self.put(index, &self.queue[below])
            index = below
            below = 2 * index + 1
        return self.put(index, due)


cdef class PinnedLeases:
    def __dealloc__(self):
        tree_drop(self.root)


cdef inline bint expires_before(const HeapEntry *a, const HeapEntry *b) noexcept nogil:
    return a.deadline_ms < b.deadline_ms or (a.deadline_ms == b.deadline_ms and a.id < b.id)


cdef inline bint is_key_of(const Item *lease, const char *key, uint32_t key_size) noexcept nogil:
    return lease.value_size == key_size and memcmp(lease.data + ID, key, key_size) == 0


cdef inline uint32_t index_key(char *to, uint64_t id, const char *key,
                               uint32_t key_size) noexcept nogil:
    """Write the lease ID and key to `to`, as stored in `Leases.keys`. Return the total size."""
    cdef uint64_t tree_key = htobe64(id)
    memcpy(to, &tree_key, ID)
    memcpy(to + ID, key, key_size)
    return ID + key_size


cdef uint64_t id_of(const Item *lease) noexcept nogil:
    cdef uint64_t tree_key
    memcpy(&tree_key, lease.data, ID)
    return htobe64(tree_key)


cdef void free_detached_leases(void *detached) noexcept nogil:
    cdef DetachedLeases *r = <DetachedLeases *>detached
    tree_drop(r.root)
    tree_drop(r.keys)
    free(r.queue)
    free(r)
