"""A copy-on-write B+tree of Items, independent of Python objects. See tree.pxd.

A change first copies the shared nodes on its path and splits full ones. Those steps may fail, but
leave the same items in the tree. The modification itself comes last and cannot fail.
"""
from libc.stdint cimport INT64_MAX
from libc.string cimport memcmp, memcpy, memmove, memset

from dengine._core.base.fields cimport order_of
from dengine._core.base.interfaces cimport unlikely
from dengine._core.base.memory cimport release_reserve
from dengine._core.base.native cimport add_acq_rel, add_relaxed, load_acquire, prefetch_all

cdef extern from "slabs.h" nogil:
    void *slab_alloc(size_t n)
    void slab_free(void *p, size_t n)
    uint64_t slab_blocks()
    uint64_t slab_unused()
    uint64_t slab_reusable()
    bint slab_is_trim_due()
    bint slab_trim_step()
    int slab_open_heap(int fd, size_t size, int huge_pages)
    void slab_close_heap()
    int heap_fd
    char *heap_base
    uint64_t heap_extent

cdef extern from * nogil:
    """
    #ifdef __GLIBC__
    int malloc_trim(size_t keep);           /* <malloc.h> clashes with the macros of live.h */
    #else
    #define malloc_trim(keep) ((void)0)     /* other allocators return memory by themselves */
    #endif
    """
    void malloc_trim(size_t keep)

cdef extern from "system.h":
    uint64_t be64toh(uint64_t x) noexcept nogil
    void __builtin_prefetch(const void *at) noexcept nogil

cdef enum:
    COLD_LEVELS = 2             # the lowest levels of a large tree do not stay in the CPU's cache

ctypedef struct Path:
    # From the root to a leaf. The nodes may be shared until `own_path` has run.
    int depth
    Node *node[DEPTH]
    int slot[DEPTH]             # inner: the child on the path. Leaf: the first item >= the key

allowance = INT64_MAX


# ---------------------------------------------------------------- changes
cdef int tree_insert(Node **root, Item *item) noexcept nogil:
    cdef Path path
    cdef Node *leaf
    cdef bint found = False, append
    cdef int slot
    if root[0] == NULL:
        root[0] = node_new(0)
        if root[0] == NULL:
            return -1
    append = descend_to_end(root[0], item.data, item.key_size, &path)
    if not append:
        found = descend(root[0], item.data, item.key_size, &path)
    if own_path(root, &path) < 0:
        return -1
    leaf = path.node[path.depth - 1]
    slot = path.slot[path.depth - 1]
    if found:
        item_drop(leaf.item[slot])
        leaf.item[slot] = item
        return 0
    if leaf.count == FANOUT:
        if split_path(root, &path, item, append) < 0:
            return -1
        leaf = path.node[path.depth - 1]
        slot = path.slot[path.depth - 1]
    put_entry(leaf, slot, item, NULL)
    return 0


cdef int tree_remove(Node **root, const char *key, uint32_t key_size) noexcept nogil:
    cdef Path path
    cdef Node *node
    cdef int level
    if root[0] == NULL or not descend(root[0], key, key_size, &path):
        return 0
    if own_path(root, &path) < 0:
        return -1
    level = path.depth - 1
    node = path.node[level]
    item_drop(node.item[path.slot[level]])
    take_entry(node, path.slot[level])
    # Rebalancing may remove an entry from the parent, which is then rebalanced too.
    while level > 0 and rebalance(path.node[level - 1], path.slot[level - 1]):
        level -= 1
    node = root[0]
    while node.height > 0 and node.count == 1:
        root[0] = node.child[0]
        node_free(node)
        node = root[0]
    if node.count == 0:
        node_free(node)
        root[0] = NULL
    return 1


cdef void tree_hold(Node *root) noexcept nogil:
    if root != NULL:
        add_relaxed(&root.refs, 1)


cdef void tree_drop(Node *root) noexcept nogil:
    cdef int i
    if root == NULL or not last_reference(&root.refs):
        return
    for i in range(root.count):
        item_drop(root.item[i])
        if root.height > 0:
            tree_drop(root.child[i])
    node_free(root)


# ---------------------------------------------------------------- reading
cdef const Item *tree_seek(const Node *root, Cursor *at,
                           const char *key, uint32_t key_size) noexcept nogil:
    cdef const Node *node = root
    cdef bint found
    at.depth = 0
    while node != NULL:
        at.node[at.depth] = node
        at.slot[at.depth] = search(node, key, key_size, &found)
        at.depth += 1
        node = node.child[at.slot[at.depth - 1]] if node.height > 0 else NULL
    if at.depth == 0:
        return NULL
    at.slot[at.depth - 1] -= 1
    return tree_next(at)


cdef const Item *tree_next(Cursor *at) noexcept nogil:
    cdef int level = at.depth - 1
    cdef int slot
    cdef const Node *node
    at.slot[level] += 1
    while at.slot[level] >= at.node[level].count:
        if level == 0:
            at.depth = 0
            return NULL
        level -= 1
        at.slot[level] += 1
    while level < at.depth - 1:
        node = at.node[level].child[at.slot[level]]
        level += 1
        at.node[level] = node
        at.slot[level] = 0
    node = at.node[level]
    slot = at.slot[level]
    # Items are scattered in memory, so prefetch two ahead.
    __builtin_prefetch(node.item[min(slot + 2, node.count - 1)])
    return node.item[slot]


cdef const Item *tree_seek_below(const Node *root, Cursor *at,
                                 const char *key, uint32_t key_size) noexcept nogil:
    cdef const Node *node = root
    cdef bint found
    cdef int slot
    at.depth = 0
    while node != NULL:
        # The last child, or past the last item.
        slot = node.count - 1 if node.height > 0 else node.count
        if key != NULL:
            slot = search(node, key, key_size, &found)
        at.node[at.depth] = node
        at.slot[at.depth] = slot
        at.depth += 1
        node = node.child[slot] if node.height > 0 else NULL
    return tree_previous(at) if at.depth > 0 else NULL


cdef const Item *tree_previous(Cursor *at) noexcept nogil:
    cdef int level = at.depth - 1
    cdef int slot
    cdef const Node *node
    at.slot[level] -= 1
    while at.slot[level] < 0:
        if level == 0:
            at.depth = 0
            return NULL
        level -= 1
        at.slot[level] -= 1
    while level < at.depth - 1:
        node = at.node[level].child[at.slot[level]]
        level += 1
        at.node[level] = node
        at.slot[level] = node.count - 1
    node = at.node[level]
    slot = at.slot[level]
    __builtin_prefetch(node.item[max(slot - 2, 0)])         # see tree_next
    return node.item[slot]


# ---------------------------------------------------------------- helpers for changes
cdef bint descend(Node *root, const char *key, uint32_t key_size, Path *path) noexcept nogil:
    """Fill `path` down to the key's position, and return whether the key exists."""
    cdef Node *node = root
    cdef bint found
    cdef int slot
    path.depth = 0
    while True:
        slot = search(node, key, key_size, &found)
        path.node[path.depth] = node
        path.slot[path.depth] = slot
        path.depth += 1
        if node.height == 0:
            return found
        if node.height <= COLD_LEVELS:          # overlap the cache misses on the child
            prefetch_all(node.child[slot], node_bytes(node.height - 1))
        node = node.child[slot]


cdef bint descend_to_end(Node *root, const char *key, uint32_t key_size, Path *path) noexcept nogil:
    """Fill `path` down to the end of the last leaf. Return whether the key belongs there."""
    cdef Node *node = root
    cdef int level
    path.depth = root.height + 1
    for level in range(root.height):
        path.node[level] = node
        path.slot[level] = node.count - 1
        node = node.child[node.count - 1]
    path.node[root.height] = node
    path.slot[root.height] = node.count
    return node.count == 0 or order(node.item[node.count - 1], key, key_size) < 0


cdef int own_path(Node **root, Path *path) noexcept nogil:
    """Make the path private by copying the first shared node and all nodes below it."""
    cdef Node **link = root
    cdef Node *node
    cdef int level
    for level in range(path.depth):
        node = link[0]
        # Copying a node gives its children a second parent, so they test as shared too.
        if refs_of(&node.refs) > 1:
            node = node_copy(node)
            if node == NULL:
                return -1
            tree_drop(link[0])
            link[0] = node
        path.node[level] = node
        link = &node.child[path.slot[level]]
    return 0


cdef int split_path(Node **root, Path *path, const Item *item, bint append) noexcept nogil:
    """Split the full leaf of a private path and its full ancestors, from the top down."""
    cdef int kept, level = path.depth - 1
    cdef Node *node
    while level >= 0 and path.node[level].count == FANOUT:
        level -= 1
    if level < 0:
        node = node_new(path.node[0].height + 1)
        if node == NULL:
            return -1
        put_entry(node, 0, NULL, root[0])
        root[0] = node
        memmove(&path.node[1], &path.node[0], path.depth * sizeof(Node *))
        memmove(&path.slot[1], &path.slot[0], path.depth * sizeof(int))
        path.node[0] = node
        path.slot[0] = 0
        path.depth += 1
        level = 0
    for level in range(level + 1, path.depth):
        node = path.node[level]
        if not append:
            kept = FANOUT // 2
        elif node.height > 0:
            kept = FANOUT - 1                   # a new inner node needs at least one child
        else:
            kept = FANOUT                       # appends leave the left node full
        if split(path, level, kept, item) < 0:
            return -1
    return 0


cdef int split(Path *path, int level, int at, const Item *item) noexcept nogil:
    """Move the entries from `at` on to a new right sibling, and update `path` to match.

    A new leaf may be empty temporarily: `item` is inserted there if its slot is `at` or higher.
    """
    cdef Node *node = path.node[level]
    cdef Node *right = node_new(node.height)
    cdef Item *bound
    cdef int n = node.count - at
    if right == NULL:
        return -1
    if node.height > 0:
        bound = node.item[at]
        memcpy(right.child, &node.child[at], n * sizeof(Node *))
    else:
        bound = bound_new(node.item[at - 1], item if path.slot[level] == at else node.item[at])
        if bound == NULL:
            node_free(right)
            return -1
    memcpy(right.prefix, &node.prefix[at], n * sizeof(uint32_t))
    memcpy(right.item, &node.item[at], n * sizeof(Item *))
    if node.height > 0:
        right.item[0] = NULL
    right.count = n
    node.count = at
    right.common_size = node.common_size
    memcpy(right.common, node.common, MAX_COMMON)
    extend_common(node)
    extend_common(right)
    put_entry(path.node[level - 1], path.slot[level - 1] + 1, bound, right)
    if path.slot[level] >= at:
        path.node[level] = right
        path.slot[level] -= at
        path.slot[level - 1] += 1
    return 0


cdef bint rebalance(Node *parent, int slot) noexcept nogil:
    """Free an empty child or merge it with a sibling. Return whether the parent lost an entry."""
    cdef Node *node = parent.child[slot]
    if node.count == 0:
        node_free(node)
        item_drop(parent.item[slot])
        take_entry(parent, slot)
        return True
    # The child is private but its siblings may be shared, so always merge into the child.
    if slot > 0 and parent.child[slot - 1].count + node.count <= MERGE:
        absorb(parent, slot, slot - 1)
        return True
    if slot + 1 < parent.count and parent.child[slot + 1].count + node.count <= MERGE:
        absorb(parent, slot, slot + 1)
        return True
    return False


cdef void absorb(Node *parent, int slot, int other_slot) noexcept nogil:
    cdef Node *node = parent.child[slot]
    cdef Node *other = parent.child[other_slot]
    cdef int right_slot = max(slot, other_slot)
    cdef int n = other.count
    cdef int joint = n if other_slot < slot else node.count     # first entry from the right node
    cdef int to = 0 if other_slot < slot else node.count
    if to == 0:
        memmove(&node.item[n], node.item, node.count * sizeof(Item *))
        if node.height > 0:
            memmove(&node.child[n], node.child, node.count * sizeof(Node *))
    memcpy(&node.item[to], other.item, n * sizeof(Item *))
    if node.height > 0:
        memcpy(&node.child[to], other.child, n * sizeof(Node *))
    hold_entries(node, to, to + n)
    node.count += n
    if node.height > 0:         # the separating bound moves down from the parent
        node.item[joint] = parent.item[right_slot]
    else:
        item_drop(parent.item[right_slot])
    set_prefixes(node)
    # The left slot keeps its bound, and the right slot is removed.
    parent.child[right_slot - 1] = node
    parent.item[right_slot] = NULL
    take_entry(parent, right_slot)
    tree_drop(other)


cdef void put_entry(Node *node, int slot, Item *item, Node *child) noexcept nogil:
    """Insert an entry into a node that is not full."""
    cdef size_t n = node.count - slot
    if n:
        memmove(&node.prefix[slot + 1], &node.prefix[slot], n * sizeof(uint32_t))
        memmove(&node.item[slot + 1], &node.item[slot], n * sizeof(Item *))
    node.item[slot] = item
    if node.height > 0:
        memmove(&node.child[slot + 1], &node.child[slot], n * sizeof(Node *))
        node.child[slot] = child
    node.count += 1
    if item == NULL:
        return
    # A key that lies between two others shares their common prefix, so that stays valid.
    if (n and slot > first_key(node)) or (node.count > first_key(node) + 1
                                          and order_common(node, item.data, item.key_size) == 0):
        node.prefix[slot] = prefix_of(item.data, item.key_size, node.common_size)
    else:
        set_prefixes(node)


cdef void take_entry(Node *node, int slot) noexcept nogil:
    """Remove an entry whose references have already been dropped or moved."""
    cdef size_t n
    node.count -= 1
    n = node.count - slot
    memmove(&node.prefix[slot], &node.prefix[slot + 1], n * sizeof(uint32_t))
    memmove(&node.item[slot], &node.item[slot + 1], n * sizeof(Item *))
    if node.height > 0:
        memmove(&node.child[slot], &node.child[slot + 1], n * sizeof(Node *))
        if slot == 0 and node.count > 0:    # the new first child needs no bound
            item_drop(node.item[0])
            node.item[0] = NULL


cdef void extend_common(Node *node) noexcept nogil:
    """After a split, update the prefixes if they all start with the same byte."""
    if node.count > first_key(node) and node.common_size < MAX_COMMON and (
            node.prefix[first_key(node)] >> 24 == node.prefix[node.count - 1] >> 24):
        set_prefixes(node)


cdef void set_prefixes(Node *node) noexcept nogil:
    """Derive `common` and `prefix` from the node's keys, of which it must have at least one."""
    cdef const Item *last = node.item[node.count - 1]
    cdef int i
    for i in range(first_key(node), node.count):
        __builtin_prefetch(node.item[i])
    node.common_size = min(common_bytes(node.item[first_key(node)], last), <uint32_t>MAX_COMMON)
    memcpy(node.common, last.data, node.common_size)
    for i in range(first_key(node), node.count):
        node.prefix[i] = prefix_of(node.item[i].data, node.item[i].key_size, node.common_size)


cdef inline int first_key(const Node *node) noexcept nogil:
    return node.height > 0      # the first child of an inner node has no bound


# ---------------------------------------------------------------- comparing
cdef int search(const Node *node, const char *key, uint32_t key_size, bint *found) noexcept nogil:
    """Return a leaf's first slot at or above the key, or an inner node's child that covers it.

    Set `found` to whether that slot has this very key.
    """
    cdef int high, middle, c, low = narrow(node, key, key_size, &high)
    found[0] = False
    while low < high:
        middle = (low + high) >> 1
        c = order(node.item[middle], key, key_size)
        if c == 0:
            found[0] = True
            return middle
        if c < 0:
            low = middle + 1
        else:
            high = middle
    return low - first_key(node)


cdef int narrow(const Node *node, const char *key, uint32_t key_size, int *high) noexcept nogil:
    cdef int low = first_key(node), n = node.count - low, middle
    cdef int c = order_common(node, key, key_size)
    cdef uint32_t prefix
    if c != 0 or n == 0:
        high[0] = node.count if c < 0 else low
        return high[0]
    prefix = prefix_of(key, key_size, node.common_size)
    while n > 1:                # compiles to a conditional move, which cannot be mispredicted
        middle = low + (n >> 1)
        low = middle if node.prefix[middle] < prefix else low
        n -= n >> 1
    low += node.prefix[low] < prefix
    middle = low
    while middle < node.count and node.prefix[middle] == prefix:
        middle += 1
    high[0] = middle
    return low


cdef inline int order_common(const Node *node, const char *key, uint32_t key_size) noexcept nogil:
    """Return 0 if the key starts with `common`, or else how the node's keys compare with it."""
    cdef int c = memcmp(node.common, key, min(<uint32_t>node.common_size, key_size))
    return c if c != 0 else node.common_size > key_size


cdef int order(const Item *item, const char *key, uint32_t key_size) noexcept nogil:
    cdef int c = memcmp(item.data, key, min(item.key_size, key_size))
    if c == 0:
        return order_of(item.key_size, key_size)
    return 1 if c > 0 else -1


cdef inline uint32_t prefix_of(const char *key, uint32_t key_size, uint32_t start) noexcept nogil:
    """Return the 4 bytes of the key from `start`, which may be its end."""
    cdef uint64_t word = 0
    cdef uint32_t at = 0, i
    if key_size >= 4:                           # one load, which must end within the key
        at = min(start, key_size - 4)
        memcpy(&word, key + at, 4)
        word = be64toh(word)
    else:
        for i in range(key_size):
            word |= <uint64_t><uint8_t>key[i] << (56 - 8 * i)
    return word << 8 * (start - at) >> 32


cdef uint32_t common_bytes(const Item *left, const Item *right) noexcept nogil:
    """Return how many leading bytes two keys share. `left` must not be above `right`."""
    cdef uint32_t n = 0
    while n < left.key_size and left.data[n] == right.data[n]:
        n += 1
    return n


# ---------------------------------------------------------------- nodes and items
cdef inline size_t node_bytes(int height) noexcept nogil:
    return sizeof(Node) + (FANOUT * sizeof(Node *) if height > 0 else 0)


cdef Node *node_new(int height) noexcept nogil:
    cdef Node *node = <Node *>allocate(node_bytes(height))
    if node != NULL:
        node.refs = 1
        node.count = 0
        node.height = height
        node.common_size = 0
    return node


cdef void node_free(Node *node) noexcept nogil:
    release(node, node_bytes(node.height))


cdef Node *node_copy(const Node *node) noexcept nogil:
    cdef Node *copy = node_new(node.height)
    if copy != NULL:
        memcpy(copy, node, node_bytes(node.height))
        copy.refs = 1
        hold_entries(copy, 0, copy.count)
    return copy


cdef void hold_entries(Node *node, int start, int end) noexcept nogil:
    cdef int i
    # An atomic add stalls on its cache line, so prefetch all lines first to overlap the misses.
    for i in range(start, end):
        __builtin_prefetch(node.item[i])
    for i in range(start, end):
        item_hold(node.item[i])
        if node.height > 0:
            tree_hold(node.child[i])


cdef inline bint last_reference(int32_t *refs) noexcept nogil:
    """Drop a reference and return whether it was the last. A sole owner needs no atomic add."""
    return refs_of(refs) == 1 or add_acq_rel(refs, -1) == 0


cdef void item_hold(Item *item) noexcept nogil:
    if item != NULL:
        add_relaxed(&item.refs, 1)


cdef void item_drop(Item *item) noexcept nogil:
    if item != NULL and last_reference(&item.refs):
        release(item, item_bytes(item.key_size, item.value_size))


cdef size_t item_bytes(uint64_t key_size, uint64_t value_size) noexcept nogil:
    # Round up to the slab granularity of 16 bytes; the slack can hold a longer value later.
    return (sizeof(Item) + key_size + value_size + 15) & ~<size_t>15


cdef Item *item_new(const char *key, uint32_t key_size,
                    const char *value, uint32_t value_size) noexcept nogil:
    cdef Item *item = <Item *>allocate(item_bytes(key_size, value_size))
    if item == NULL:
        return NULL
    memset(item, 0, sizeof(Item))
    item.refs = 1
    item.key_size = key_size
    item.value_size = value_size
    memcpy(item.data, key, key_size)
    memcpy(item.data + key_size, value, value_size)
    return item


cdef Item *bound_new(const Item *left, const Item *right) noexcept nogil:
    """Return the shortest key in (left, right]. Short bounds can be compared by prefix alone."""
    return item_new(right.data, common_bytes(left, right) + 1, right.data, 0)


cdef void *allocate(size_t n) noexcept nogil:
    global allowance
    cdef void *p
    allowance -= 1
    if unlikely(allowance < 0):
        return NULL
    p = slab_alloc(n)
    if unlikely(p == NULL) and release_reserve():
        p = slab_alloc(n)
    return p


cdef void release(void *p, size_t n) noexcept nogil:
    slab_free(p, n)


cdef uint64_t blocks_in_use() noexcept nogil:
    return slab_blocks()


cdef uint64_t bytes_unused() noexcept nogil:
    return slab_unused()


cdef uint64_t bytes_reusable() noexcept nogil:
    return slab_reusable()


cdef bint is_trim_due() noexcept nogil:
    return slab_is_trim_due()


cdef bint trim_step() noexcept nogil:
    if slab_trim_step():
        return True
    malloc_trim(0)
    return False


cdef void trim() noexcept nogil:
    while trim_step():
        pass


cdef int open_heap(int fd, size_t size, bint huge_pages) noexcept nogil:
    return slab_open_heap(fd, size, huge_pages)


cdef void close_heap() noexcept nogil:
    slab_close_heap()


cdef int heap_file() noexcept nogil:
    return heap_fd


cdef uint64_t heap_address() noexcept nogil:
    return <uint64_t>heap_base


cdef uint64_t heap_end() noexcept nogil:
    return load_acquire(&heap_extent)
