"""Range scans over a pinned tree. See scan.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport SIZE_MAX
from libc.string cimport memcpy

from dengine._core.base.native cimport prefetch_all
from dengine._core.base.sizes cimport SMALL
from dengine._core.store.leases cimport (LOCK_ID_DIGITS, LOCK_SEPARATOR, LOCK_SEPARATOR_BYTES,
                                         LOCK_SUFFIX_BYTES)
from dengine._core.store.tree cimport (tree_drop, tree_hold, tree_next, tree_previous, tree_seek,
                                       tree_seek_below)

cdef enum:
    AHEAD = 6                           # items between a prefetch and its use
    PREFETCH_BYTES = 320                # of an item with its value; the CPU continues from there
    COUNT_UNDER_GIL = 1 << 17           # items counted before releasing the GIL: about 0.1 ms
    KEYS_UNDER_GIL = 1 << 13            # the same, if each key is read
    ITEM_BYTES = 64                     # about what the metadata of an item takes in a response

ctypedef size_t (*Counter)(Cursor *at, const Item **item, const Item *stop, bint reverse,
                           size_t limit) noexcept nogil


cdef Scan scan_of(Node *root, bytes prefix, bytes start, bytes end, object limit, bint reverse,
                  uint8_t part):
    cdef Scan scan = Scan.__new__(Scan)
    cdef Cursor beyond
    cdef int i
    cdef bytes low = max(prefix, start)
    cdef bytes high = lower_of(end, after(prefix))
    scan.remaining = SIZE_MAX if limit is None else limit
    scan.reverse = reverse
    scan.part = part
    scan.root = root
    tree_hold(root)
    if high is not None and low >= high:
        return scan                             # empty range
    if reverse:
        scan.next_item = seek_below(root, &scan.at, high)
        scan.stop = seek_below(root, &beyond, low)
    else:
        scan.next_item = tree_seek(root, &scan.at, PyBytes_AS_STRING(low), PyBytes_GET_SIZE(low))
        if high is not None:
            for i in range(AHEAD if scan.next_item != NULL else 0):
                prefetch_ahead(scan, i)
            scan.stop = tree_seek(root, &beyond, PyBytes_AS_STRING(high), PyBytes_GET_SIZE(high))
    return scan


cdef inline void prefetch_ahead(Scan scan, int distance) noexcept:
    """Items are scattered in memory."""
    cdef const Node *leaf = scan.at.node[scan.at.depth - 1]
    cdef int slot = scan.at.slot[scan.at.depth - 1] + (-distance if scan.reverse else distance)
    if 0 <= slot < leaf.count:
        prefetch_all(leaf.item[slot], sizeof(Item) if scan.part == KEYS else PREFETCH_BYTES)


cdef const Item *seek_below(const Node *root, Cursor *at, bytes key) noexcept:
    """Return the last item below `key`, or the last item of all if `key` is None."""
    if key is None:
        return tree_seek_below(root, at, NULL, 0)
    return tree_seek_below(root, at, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))


cdef bytes after(bytes prefix):
    cdef Py_ssize_t n = len(prefix)
    cdef bytes found
    while n and prefix[n - 1] == 0xFF:
        n -= 1
    if n == 0:
        return None
    found = PyBytes_FromStringAndSize(NULL, n)
    memcpy(PyBytes_AS_STRING(found), PyBytes_AS_STRING(prefix), n)
    (<uint8_t *>PyBytes_AS_STRING(found))[n - 1] += 1
    return found


cdef bytes lower_of(bytes end, bytes other):
    if not end:
        return other
    return end if other is None else min(end, other)


@cython.final
cdef class Scan:
    """An iterator over the items of a key range."""

    def __dealloc__(self):
        tree_drop(self.root)

    def __iter__(self):
        return self

    def __next__(self):
        cdef const Item *item = self.step()
        if item == NULL:
            raise StopIteration
        return self.convert(item)

    def take(self, size_t limit, size_t max_bytes=SIZE_MAX) -> list:
        """Return up to `limit` items, stopping after the one that reaches `max_bytes`."""
        cdef list found = []
        cdef const Item *item
        cdef size_t size = 0
        while limit > 0 and size < max_bytes:
            item = self.step()
            if item == NULL:
                break
            limit -= 1
            size += item.key_size
            if self.part != KEYS:
                size += item.value_size
            found.append(self.convert(item))
        return found

    def count(self, bint whole=False) -> int:
        """Count the remaining items, or with `whole` all. Releases the GIL for a large range."""
        cdef Cursor at = self.at
        cdef const Item *item = self.next_item
        cdef const Item *stop = self.stop
        cdef Node *root = self.root
        cdef bint reverse = self.reverse
        cdef size_t n, remaining = self.remaining, taken = self.taken * whole
        cdef bint skips_locks = self.skips_locks
        cdef size_t under_gil = KEYS_UNDER_GIL if skips_locks else COUNT_UNDER_GIL
        cdef Counter counter = count_others if skips_locks else count_items
        n = counter(&at, &item, stop, reverse, min(remaining, under_gil))
        if item != stop and n < remaining:
            # Hold the tree while the GIL is released, since another thread may close this scan.
            tree_hold(root)
            with nogil:
                n += counter(&at, &item, stop, reverse, remaining - n)
                tree_drop(root)
        return taken + min(n, remaining)

    def size(self) -> int:
        """Return the bytes of the remaining items and their metadata, up to about SMALL."""
        cdef Cursor at = self.at
        cdef const Item *item = self.next_item
        cdef size_t size = 0, remaining = self.remaining
        while item != self.stop and remaining and size <= SMALL:
            size += ITEM_BYTES + item.key_size + (0 if self.part == KEYS else item.value_size)
            remaining -= 1
            item = tree_previous(&at) if self.reverse else tree_next(&at)
        return size

    @property
    def ended(self) -> bool:
        """Whether the scan has reached the end of its range or its limit."""
        return self.next_item == self.stop or self.remaining == 0

    def bound(self) -> bytes | None:
        """Return the `start` (or in reverse the `end`) that resumes the scan, or None if done."""
        cdef const Item *item = self.next_item
        if item == self.stop:
            return None
        if not self.reverse:
            return key_of(item)
        return key_of(item) + b"\0" if self.last == NULL else key_of(self.last)

    def close(self) -> None:
        """End the scan, and free the memory that only it references. Releases the GIL."""
        cdef Node *root = self.root
        self.root = NULL
        self.next_item = self.stop = self.last = NULL
        with nogil:
            tree_drop(root)

    cdef void skip_locks(self) noexcept:
        self.skips_locks = True
        while self.next_item != self.stop and is_named_like_lock(self.next_item.data,
                                                                 self.next_item.key_size):
            self.next_item = tree_previous(&self.at) if self.reverse else tree_next(&self.at)

    cdef const Item *step(self) noexcept:
        cdef const Item *item = self.next_item
        if item == self.stop or self.remaining == 0:
            return NULL
        self.remaining -= 1
        self.taken += 1
        self.last = item
        prefetch_ahead(self, AHEAD)
        self.next_item = tree_previous(&self.at) if self.reverse else tree_next(&self.at)
        if self.skips_locks:
            self.skip_locks()
        return item

    cdef object convert(self, const Item *item):
        if self.part == KEYS:
            return key_of(item)
        if self.part == VALUES:
            return PyBytes_FromStringAndSize(item.data + item.key_size, item.value_size)
        if self.part == ENTRIES:
            return (key_of(item), PyBytes_FromStringAndSize(item.data + item.key_size,
                                                            item.value_size), item.mod_revision)
        if self.part == ROWS:
            return row_of(item)
        return key_of(item), PyBytes_FromStringAndSize(item.data + item.key_size, item.value_size)


cdef tuple row_of(const Item *item):
    return (key_of(item), PyBytes_FromStringAndSize(item.data + item.key_size, item.value_size),
            item.mod_revision, item.create_revision, item.version, item.lease)


cdef inline bytes key_of(const Item *item):
    return PyBytes_FromStringAndSize(item.data, item.key_size)


cdef size_t count_items(Cursor *at, const Item **item, const Item *stop, bint reverse,
                        size_t limit) noexcept nogil:
    """Count the items before `stop`, ending with the leaf in which the count reaches `limit`.

    Reads only the leaves, and not the items, which are scattered in memory.
    """
    cdef size_t n = 0
    cdef int by = -1 if reverse else 1
    cdef int slot
    cdef const Node *leaf
    while item[0] != stop and n < limit:
        leaf = at.node[at.depth - 1]
        slot = at.slot[at.depth - 1]
        while 0 <= slot < leaf.count and leaf.item[slot] != stop:
            slot += by
            n += 1
        at.slot[at.depth - 1] = slot - by
        item[0] = tree_previous(at) if reverse else tree_next(at)
    return n


cdef size_t count_others(Cursor *at, const Item **item, const Item *stop, bint reverse,
                         size_t limit) noexcept nogil:
    """Count up to `limit` items before `stop` that are not named like a lock. Reads each key."""
    cdef size_t n = 0
    cdef const Node *leaf = NULL
    cdef int slot
    while item[0] != stop and n < limit:
        if leaf != at.node[at.depth - 1]:
            leaf = at.node[at.depth - 1]
            for slot in range(leaf.count):
                prefetch_all(leaf.item[slot], sizeof(Item))
        n += not is_named_like_lock(item[0].data, item[0].key_size)
        item[0] = tree_previous(at) if reverse else tree_next(at)
    return n


cdef bint is_named_like_lock(const char *key, size_t size) noexcept nogil:
    cdef size_t i
    if size < <size_t>LOCK_SUFFIX_BYTES:
        return False
    # Compare byte by byte. Some versions of memcmp run past the end of a key if another process
    # changes it meanwhile.
    for i in range(<size_t>LOCK_SEPARATOR_BYTES):
        if key[size - LOCK_SUFFIX_BYTES + i] != LOCK_SEPARATOR[i]:
            return False
    for i in range(size - LOCK_ID_DIGITS, size):
        if not (c'0' <= key[i] <= c'9' or c'a' <= key[i] <= c'f'):
            return False
    return True
