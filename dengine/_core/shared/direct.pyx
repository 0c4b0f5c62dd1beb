"""Reads a node's store from its memory. See direct.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.errno cimport errno
from libc.stdint cimport SIZE_MAX, UINT64_MAX, uint32_t
from libc.string cimport memcpy
from posix.mman cimport (MAP_FAILED, MAP_FIXED, MAP_SHARED, PROT_NONE, PROT_READ, PROT_WRITE,
                         madvise, mmap, mprotect, munlock, munmap)
from posix.resource cimport RLIM_INFINITY, RLIMIT_AS, getrlimit, rlimit
from posix.stat cimport fstat, struct_stat

from dengine._core.base.clock cimport now_us
from dengine._core.base.fields cimport order_of
from dengine._core.base.interfaces cimport EVENTUAL, MAX_KEY, MAX_VALUE, Item, likely, unlikely
from dengine._core.base.native cimport load_acquire, prefetch_all
from dengine._core.store.kv cimport (BUCKET_SLOTS, DIRECTORY_BITS, MAX_VALUES_BYTES, Bucket, Slot,
                                     hash_of)
from dengine._core.store.published cimport PIN_SLOTS, begin_read, copy_once, end_read
from dengine._core.store.scan cimport ENTRIES, KEYS, VALUES, after, is_named_like_lock, lower_of
from dengine._core.store.tree cimport DEPTH, FANOUT, MAX_COMMON, Node, narrow

import os

from dengine._model.types import PAGE_BYTES

cdef extern from "system.h" nogil:
    int MADV_DONTDUMP, MADV_REMOVE
    uint64_t be64toh(uint64_t x)
    uint64_t htobe64(uint64_t x)
    char *reserve_aligned(size_t size, size_t unit, int protection)
    void *move_mapping(void *at, size_t size, size_t new_size, void *to)

cdef enum:
    ATTEMPTS = 4
    SPINS = 2000                # loads of a held lock, for a microsecond or two: one small write
    HUGE_PAGE = 2 << 20         # the mapping is aligned to it, so that it gets the node's
    OWNER_DIED = 1 << 30        # FUTEX_OWNER_DIED
    MAX_ROWS = 1001             # a page and the key after it
    GROUP = 32                  # keys whose cache misses overlap
    TYPICAL_BYTES = 320         # of an item, to prefetch

cdef size_t MAX_ROW_BYTES = PAGE_BYTES - 1

ctypedef struct Key:
    const char *data            # NULL: no bound
    size_t size

ctypedef struct NodeCopy:
    Node node
    uint64_t child[FANOUT]

ctypedef struct Walk:           # collects the items in [low, high)
    Key low
    Key high
    bint reverse
    bint skip_locks
    size_t limit
    size_t count
    size_t visits               # nodes that it may still visit
    uint64_t *items


@cython.final
cdef class NodeMemory:
    def __cinit__(self, int table=-1, bint same_layout=False):
        cdef void *at
        if table >= 0:
            at = mmap(NULL, sizeof(Table), PROT_READ, MAP_SHARED, table, 0)
            if at == MAP_FAILED:
                raise OSError(errno, os.strerror(errno))
            self.table = <const Table *>at
            self.same_layout = same_layout

    def __dealloc__(self):
        unmap(self)
        if self.table != NULL:
            munmap(<void *>self.table, sizeof(Table))

    def map(self, int store):
        cdef struct_stat file
        cdef char *at
        if self.memory != NULL or not self.same_layout or not may_map():
            return
        if fstat(store, &file) or file.st_size < HUGE_PAGE:
            return
        if (at := reserve_aligned(HUGE_PAGE, HUGE_PAGE, PROT_NONE)) == NULL:
            return
        if mmap(at, HUGE_PAGE, PROT_READ, MAP_SHARED | MAP_FIXED, store, 0) == MAP_FAILED:
            munmap(at, HUGE_PAGE)
            return
        madvise(at, HUGE_PAGE, MADV_DONTDUMP)
        self.memory = at
        self.size = HUGE_PAGE
        self.file_size = file.st_size

    def unmap(self):
        unmap(self)

    def unmap_if_dead(self):
        if self.memory != NULL and has_died(self.table):
            unmap(self)

    @property
    def is_mapped(self):
        return self.memory != NULL

    @property
    def applied(self):
        return 0 if self.table == NULL else load_acquire(&self.table.applied)

    @property
    def revision(self):
        if not self.same_layout or begin_read(&self.table.sequence) & 1:
            return None
        return load_acquire(&self.table.revision) if is_alive(self.table) else None

    cdef bint grow(self, uint64_t extent) noexcept:
        """Map at least `extent` bytes. Unused address space would count against a later limit."""
        cdef size_t size = min(extent, <uint64_t>self.file_size)
        cdef char *to
        # If the application has called mlockall, growing a locked mapping would make the kernel
        # allocate the holes of the file.
        munlock(self.memory, self.size)
        size = min(size + size // 4 // HUGE_PAGE * HUGE_PAGE, self.file_size)
        if size <= self.size or not may_map():
            return False
        if (to := reserve_aligned(size, HUGE_PAGE, PROT_NONE)) == NULL:
            return False
        if move_mapping(self.memory, self.size, size, to) == MAP_FAILED:
            munmap(to, size)
            return False
        self.memory = to
        self.size = size
        return True

    # ------------------------------------------------------------------------------ one attempt
    cdef inline bint begin(self, Reading *r, uint8_t policy, size_t room) noexcept:
        """Start an attempt. Return False if the node has to be asked."""
        cdef const Table *table = self.table
        cdef int spins = SPINS
        if self.memory == NULL:
            return False
        r.sequence = begin_read(&table.sequence)
        while unlikely(r.sequence & 1):
            if (spins := spins - 1) == 0:
                return False
            r.sequence = begin_read(&table.sequence)
        if not (load_acquire(&table.authoritative) or policy == EVENTUAL):
            return False
        copy_once(&r.roots, &table.roots, sizeof(Roots))
        return self.prepare(r, room)

    cdef inline bint prepare(self, Reading *r, size_t room) noexcept:
        """Set up an attempt that has its roots. Return False if they cannot be mapped."""
        cdef const Table *table = self.table
        if unlikely(r.roots.extent > self.size) and not self.grow(r.roots.extent):
            return False
        r.memory = self.memory
        r.size = self.size
        r.base = table.base
        r.clock_offset_us = load_acquire(&table.clock_offset_us)
        r.now_ms = 0
        r.room = room
        r.mod_revision = 0
        r.failed = False
        return True

    cdef inline bint is_current(self, const Reading *r) noexcept:
        return end_read(&self.table.sequence, r.sequence) and is_alive(self.table)

    cdef inline bint holds_pin(self, uint64_t serial) noexcept:
        return end_read(&self.table.pins[serial % PIN_SLOTS], serial) and is_alive(self.table)

    # ------------------------------------------------------------------------------------ reads
    cdef object value(self, Reading *r, bytes key, uint8_t policy):
        cdef Key wanted = key_of(key)
        cdef int _
        for _ in range(ATTEMPTS):
            if not self.begin(r, policy, MAX_VALUE):
                break
            found = find(r, wanted, hash_of(r.roots.seed, wanted.data, wanted.size))
            if likely(self.is_current(r)):
                return NotImplemented if r.failed else found
        return NotImplemented

    cdef object values(self, list keys, uint8_t policy):
        cdef Reading r
        cdef list found = []
        cdef int _
        for _ in range(ATTEMPTS):
            if not self.begin(&r, policy, MAX_VALUES_BYTES):
                break
            while len(found) < len(keys) and not r.failed and self.is_current(&r):
                find_group(&r, keys, found)
            if self.is_current(&r):
                return NotImplemented if r.failed else found
            found = []
        return NotImplemented

    cdef object rows(self, Reading *r, tuple of, uint8_t part, uint8_t policy):
        cdef uint64_t items[MAX_ROWS + 1]
        cdef Walk walk
        cdef list fields = []
        cdef int _
        prefix, start, end, limit, walk.reverse, walk.skip_locks = of
        cdef bytes low = max(prefix, start), high = lower_of(end, after(prefix))
        walk.low = key_of(low)
        walk.high = key_of(high)
        walk.items = items
        walk.limit = min(SIZE_MAX if limit is None else <size_t>limit, <size_t>MAX_ROWS + 1)
        if high is not None and low >= high:
            walk.limit = 0
        for _ in range(ATTEMPTS):
            if not self.begin(r, policy, MAX_ROW_BYTES):
                break
            collect(r, r.roots.tree, &walk)
            r.failed |= walk.count > MAX_ROWS
            copy_rows(r, items, walk.count, SIZE_MAX, part, fields)
            if self.is_current(r):
                return NotImplemented if r.failed else grouped(fields, part)
            fields = []
        return NotImplemented

    cdef object page(self, object tree, object of, uint8_t part, size_t limit, size_t max_bytes):
        cdef uint64_t items[MAX_ROWS]
        cdef uint64_t serial
        cdef Reading r
        cdef Walk walk
        cdef list fields = []
        cdef bytes bound = None
        serial, r.roots.tree, r.roots.extent = tree
        # A pinned tree keeps its keys even if their leases expire, so no lease is looked up.
        r.roots.earliest_ms = UINT64_MAX
        prefix, start, end, total, walk.reverse, walk.skip_locks = of
        cdef bytes low = max(prefix, start), high = lower_of(end, after(prefix))
        cdef size_t remaining = SIZE_MAX if total is None else <size_t>total
        limit = min(limit, remaining, <size_t>MAX_ROWS - 1)
        walk.low = key_of(low)
        walk.high = key_of(high)
        walk.items = items
        # One extra row shows whether another page follows.
        walk.limit = limit + 1
        if self.memory == NULL or limit == 0:
            return NotImplemented
        # Beyond `max_bytes`, the buffer needs room for the last row and for the next page's bound.
        if not self.prepare(&r, max_bytes + MAX_VALUE + 2 * MAX_KEY):
            return NotImplemented
        collect(&r, r.roots.tree, &walk)
        cdef size_t count = copy_rows(&r, items, min(walk.count, limit), max_bytes, part, fields)
        cdef bint is_last = count == walk.count or count == remaining
        if not is_last and not r.failed:
            bound = copy_key(&r, items[count - 1] if walk.reverse else items[count])
        if r.failed or not self.holds_pin(serial):
            return NotImplemented
        return grouped(fields, part), bound, is_last


# ------------------------------------------------------------------------------------ the mapping
cdef bint may_map() noexcept:
    """Under a limit on the address space, the mapping could take what the program needs."""
    cdef rlimit limit
    return getrlimit(RLIMIT_AS, &limit) == 0 and limit.rlim_cur == RLIM_INFINITY


cdef inline bint is_alive(const Table *table) noexcept:
    return load_acquire(&table.mutex[0]) == table.alive


cdef bint has_died(const Table *table) noexcept:
    return load_acquire(&table.mutex[0]) & OWNER_DIED != 0


cdef void unmap(NodeMemory self) noexcept:
    if self.memory == NULL:
        return
    if has_died(self.table):                    # idle processes would keep the file for ever
        self.grow(UINT64_MAX)
        if mprotect(self.memory, self.size, PROT_READ | PROT_WRITE) == 0:
            madvise(self.memory, self.size, MADV_REMOVE)
    munmap(self.memory, self.size)
    self.memory = NULL


# --------------------------------------------------------------------------------- checked access
cdef inline const char *at(Reading *r, uint64_t address, size_t n) noexcept:
    """Return `n` bytes at an address of the node. Return NULL and fail if they are not mapped."""
    cdef uint64_t offset = address - r.base
    if likely(offset < r.size and n <= r.size - offset):
        return r.memory + offset
    r.failed = True
    return NULL


cdef inline bint fetch(Reading *r, void *to, uint64_t address, size_t n) noexcept:
    cdef const char *source = at(r, address, n)
    if unlikely(source == NULL):
        return False
    copy_once(to, source, n)
    return True


cdef inline void fetch_ahead(const Reading *r, uint64_t address, size_t n) noexcept:
    prefetch_all(<const void *>(<uint64_t>r.memory + address - r.base), n)      # it cannot fault


cdef inline const char *fetch_item(Reading *r, Item *to, uint64_t address) noexcept:
    """Copy an item's fields, and return its key and value. Return NULL on failure."""
    if not fetch(r, to, address, sizeof(Item)):
        return NULL
    return at(r, address + sizeof(Item), <size_t>to.key_size + to.value_size)


cdef inline Key key_of(bytes key) noexcept:
    return Key(NULL, 0) if key is None else Key(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))


cdef inline int order(const char *data, size_t size, Key key) noexcept:
    """Compare keys. Some versions of memcmp run past the end of data that changes meanwhile."""
    cdef size_t i = 0, n = min(size, key.size)
    cdef uint64_t ours, theirs
    while i + 8 <= n:
        memcpy(&theirs, data + i, 8)
        memcpy(&ours, key.data + i, 8)
        if theirs != ours:
            return 1 if be64toh(theirs) > be64toh(ours) else -1
        i += 8
    while i < n:
        if data[i] != key.data[i]:
            return 1 if <uint8_t>data[i] > <uint8_t>key.data[i] else -1
        i += 1
    return order_of(size, key.size)


cdef inline bytes copy_bytes(Reading *r, const char *data, size_t n):
    if unlikely(n > r.room):
        r.failed = True
        return None
    r.room -= n
    return PyBytes_FromStringAndSize(data, n)


# --------------------------------------------------------------------------------- the hash table
cdef inline uint64_t slots_of(Reading *r, uint32_t hash) noexcept:
    """Return the address of the slots in which the hash is."""
    cdef uint64_t depth = min(r.roots.depth, <uint64_t>DIRECTORY_BITS), bucket = 0
    fetch(r, &bucket, r.roots.directory + 8 * (<uint64_t>hash >> (32 - depth)), 8)
    return bucket + sizeof(Bucket) - BUCKET_SLOTS * sizeof(Slot)


cdef inline uint64_t next_item(Reading *r, uint64_t slots, uint32_t hash, uint32_t *tried) noexcept:
    """Return the next item that has this hash, or 0."""
    cdef Slot slot
    while tried[0] < BUCKET_SLOTS:
        if not fetch(r, &slot, slots + (hash + tried[0]) % BUCKET_SLOTS * sizeof(Slot),
                     sizeof(Slot)) or slot.hash == 0:
            break
        tried[0] += 1
        if slot.hash == hash:
            return <uint64_t>slot.item
    return 0


cdef inline bytes find(Reading *r, Key key, uint32_t hash):
    cdef uint64_t slots = slots_of(r, hash), address
    cdef uint32_t tried = 0
    cdef const char *data
    cdef Item item
    while (address := next_item(r, slots, hash, &tried)):
        fetch_ahead(r, address, TYPICAL_BYTES)
        if (data := fetch_item(r, &item, address)) == NULL:
            break
        if order(data, item.key_size, key) == 0:
            if item.lease:
                check_lease(r, item.lease)
            r.mod_revision = item.mod_revision
            return copy_bytes(r, data + item.key_size, item.value_size)
    return None


cdef int find_group(Reading *r, list keys, list found) except -1:
    """Append the values of the next few keys."""
    cdef uint32_t hashes[GROUP]
    cdef uint32_t tried
    cdef Py_ssize_t i, first = len(found), n = min(len(keys) - first, <Py_ssize_t>GROUP)
    cdef Key key
    for i in range(n):
        key = key_of(<bytes>keys[first + i])
        hashes[i] = hash_of(r.roots.seed, key.data, key.size)
        fetch_ahead(r, slots_of(r, hashes[i]) + hashes[i] % BUCKET_SLOTS * sizeof(Slot),
                    2 * sizeof(Slot))
    for i in range(n):
        tried = 0
        fetch_ahead(r, next_item(r, slots_of(r, hashes[i]), hashes[i], &tried), TYPICAL_BYTES)
    for i in range(n):
        found.append(find(r, key_of(<bytes>keys[first + i]), hashes[i]))
    return 0


# -------------------------------------------------------------------------------------- the trees
cdef bint fetch_node(Reading *r, NodeCopy *to, uint64_t address, int above) noexcept:
    """Copy a node whose height must be less than `above`."""
    if not fetch(r, &to.node, address, sizeof(Node)):
        return False
    if not (0 < to.node.count <= FANOUT and to.node.common_size <= MAX_COMMON
            and to.node.height < above):
        r.failed = True
        return False
    return to.node.height == 0 or fetch(r, to.child, address + sizeof(Node), sizeof(to.child))


cdef int search(Reading *r, const Node *node, Key key) noexcept:
    """Return a leaf's first slot at or above the key, or an inner node's child that covers it."""
    cdef int high, middle, c, low = narrow(node, key.data, key.size, &high)
    cdef const char *data
    cdef Item item
    while low < high:
        middle = (low + high) >> 1
        if (data := fetch_item(r, &item, <uint64_t>node.item[middle])) == NULL:
            break
        if (c := order(data, item.key_size, key)) == 0:
            return middle
        if c < 0:
            low = middle + 1
        else:
            high = middle
    return low - 1 if node.height > 0 else low


cdef void collect(Reading *r, uint64_t root, Walk *walk) noexcept:
    walk.count = 0
    walk.visits = 2 * (walk.limit + DEPTH)
    if root and walk.limit:
        visit(r, root, DEPTH, walk)


cdef void visit(Reading *r, uint64_t address, int above, Walk *walk) noexcept:
    cdef NodeCopy copy
    cdef int i, slot, first, end
    r.failed |= walk.visits == 0
    if r.failed or not fetch_node(r, &copy, address, above):
        return
    walk.visits -= 1
    first = search(r, &copy.node, walk.low)
    end = copy.node.count
    if walk.high.data != NULL:
        end = search(r, &copy.node, walk.high)
        # In an inner node, the child at `end` may still have keys below the upper bound.
        if copy.node.height > 0:
            end += 1
    if walk.skip_locks and copy.node.height == 0 and end > first:
        for i in range(<int>min(<size_t>(end - first), walk.limit - walk.count)):
            slot = end - 1 - i if walk.reverse else first + i
            fetch_ahead(r, <uint64_t>copy.node.item[slot], 2 * sizeof(Item))
    for i in range(end - first):
        if walk.count == walk.limit or r.failed:
            return
        slot = end - 1 - i if walk.reverse else first + i
        if copy.node.height > 0:
            visit(r, copy.child[slot], copy.node.height, walk)
        elif not (walk.skip_locks and is_lock(r, <uint64_t>copy.node.item[slot])):
            walk.items[walk.count] = <uint64_t>copy.node.item[slot]
            walk.count += 1


cdef inline bint is_lock(Reading *r, uint64_t address) noexcept:
    cdef Item item
    cdef const char *key = fetch_item(r, &item, address)
    return key != NULL and is_named_like_lock(key, item.key_size)


cdef Py_ssize_t copy_rows(Reading *r, const uint64_t *items, size_t count, size_t max_bytes,
                          uint8_t part, list fields) except -1:
    """Append the items' fields, up to the item that reaches `max_bytes`. Return how many items."""
    cdef size_t i, ahead = 0, room_before = r.room
    cdef const char *data
    cdef Item item
    for i in range(count):
        while ahead < min(count, i + GROUP // 2) and not r.failed:
            fetch_ahead(r, items[ahead], 2 * sizeof(Item) if part == KEYS else TYPICAL_BYTES)
            ahead += 1
        if r.failed or (data := fetch_item(r, &item, items[i])) == NULL:
            return i
        if item.lease:
            check_lease(r, item.lease)
        if part != VALUES:
            fields.append(copy_bytes(r, data, item.key_size))
        if part != KEYS:
            fields.append(copy_bytes(r, data + item.key_size, item.value_size))
        if part == ENTRIES:
            fields.append(<uint64_t>item.mod_revision)
        if room_before - r.room >= max_bytes:
            return i + 1
    return count


cdef bytes copy_key(Reading *r, uint64_t address):
    cdef Item item
    cdef const char *data = fetch_item(r, &item, address)
    return None if data == NULL else copy_bytes(r, data, item.key_size)


cdef list grouped(list fields, uint8_t part):
    cdef Py_ssize_t i
    if part == KEYS or part == VALUES:
        return fields
    if part == ENTRIES:
        return [(fields[i], fields[i + 1], fields[i + 2]) for i in range(0, len(fields), 3)]
    return [(fields[i], fields[i + 1]) for i in range(0, len(fields), 2)]


cdef void check_lease(Reading *r, uint64_t id) noexcept:
    """Fail unless the lease is certain to be alive. See store/leases.pxd for its tree."""
    cdef uint64_t name = htobe64(id), address
    cdef const char *data = NULL
    cdef Item lease
    cdef Walk walk
    if r.now_ms == 0:
        r.now_ms = (now_us() + r.clock_offset_us) // 1000
    if r.now_ms < r.roots.earliest_ms:
        return
    walk = Walk(Key(<const char *>&name, sizeof(name)), Key(NULL, 0), False, False, 1, 0, 0,
                &address)
    collect(r, r.roots.leases, &walk)
    if walk.count:
        data = fetch_item(r, &lease, address)
    if data == NULL or order(data, lease.key_size, walk.low) or lease.mod_revision <= r.now_ms:
        r.failed = True
