# A copy-on-write B+tree of Items in key order.
#
# A node is shared while more than one parent, root or pin references it (`refs`, atomic). A change
# copies only the shared nodes on its path. A pin is one more reference to a root, so it costs O(1),
# can be taken any number of times, and is valid on any thread without the GIL. Dropping the last
# reference frees a node. Trees are changed only under the GIL.
#
# Invariants (checked by tests): keys ascend; no node is empty; leaves have height 0, and a parent
# is one higher than its children; the keys under child i are in [item[i], item[i + 1]).
# After a removal, the changed node and an adjacent sibling never fit in MERGE entries together, so
# the tree stays at least about a third full.
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Item

cdef extern from *:
    """
    #include "native.h"
    /* Return the current reference count. If it is 1, the caller is the only holder and sees all
       writes of earlier holders (this acquire pairs with their release). */
    static inline int32_t refs_of(const int32_t *at) {
        return __atomic_load_n(at, __ATOMIC_ACQUIRE);
    }
    """
    int32_t refs_of(const int32_t *at) noexcept nogil

cdef enum:
    FANOUT = 32                 # entries per node; the prefixes fill two cache lines
    MAX_COMMON = 56             # bytes; the rest of a node's first cache line
    MERGE = 24                  # siblings merge if they fit in this, leaving room for inserts
    DEPTH = 12                  # maximum levels; enough for 2^64 items

cdef struct Node:
    int32_t refs                # parents, roots and pins that hold it; atomic
    uint16_t count              # entries in use
    uint8_t height              # 0: leaf
    # Every key in `item` starts with `common`, and `prefix` has its next 4 bytes (big-endian and
    # zero-padded). A search reads an Item only if these do not decide.
    uint8_t common_size
    char common[MAX_COMMON]
    uint32_t prefix[FANOUT]
    # One reference each. Leaf: the items. Inner node: each child's lower bound, as a key without a
    # value; NULL for child 0, which has no bound.
    Item *item[FANOUT]
    Node *child[0]              # inner nodes only: FANOUT children, one reference each

ctypedef struct Cursor:
    # A position in a pinned tree. It relies on the pin's references and holds none itself.
    int depth                   # levels; 0: no position
    const Node *node[DEPTH]
    int slot[DEPTH]

cdef size_t item_bytes(uint64_t key_size, uint64_t value_size) noexcept nogil   # allocation size
cdef void item_hold(Item *item) noexcept nogil
cdef void item_drop(Item *item) noexcept nogil
# Return a new Item with one reference, a copy of key and value, and other fields zero; or NULL.
cdef Item *item_new(const char *key, uint32_t key_size,
                    const char *value, uint32_t value_size) noexcept nogil

# Both changes replace *root if it is shared. If out of memory, they return -1 and change nothing.
# Insert `item`, stealing the caller's reference and replacing any item with the same key.
cdef int tree_insert(Node **root, Item *item) noexcept nogil
# Return 1 if the key was removed, or 0 if it was missing.
cdef int tree_remove(Node **root, const char *key, uint32_t key_size) noexcept nogil
cdef void tree_hold(Node *root) noexcept nogil      # pin; NULL is an empty tree
cdef void tree_drop(Node *root) noexcept nogil      # unpin, and free unreferenced nodes

# Return the first item at or above `key`, or NULL.
cdef const Item *tree_seek(const Node *root, Cursor *at,
                           const char *key, uint32_t key_size) noexcept nogil
# Return the last item below `key` (the last of all if `key` is NULL), or NULL.
cdef const Item *tree_seek_below(const Node *root, Cursor *at,
                                 const char *key, uint32_t key_size) noexcept nogil
# These two must not be called again after they return NULL.
cdef const Item *tree_next(Cursor *at) noexcept nogil
cdef const Item *tree_previous(Cursor *at) noexcept nogil

# Return the first slot that a node's prefixes leave for the key, and set `high` to the end of them.
# Only the node itself is read.
cdef int narrow(const Node *node, const char *key, uint32_t key_size, int *high) noexcept nogil

# The allocator of the whole store. Returns NULL if out of memory or if `allowance` is used up.
cdef void *allocate(size_t n) noexcept nogil
cdef void release(void *p, size_t n) noexcept nogil     # `n` as allocated; ignores NULL
cdef uint64_t blocks_in_use() noexcept nogil            # across all stores; see slabs.h
cdef uint64_t bytes_unused() noexcept nogil             # free slab bytes, reusable for small items
cdef uint64_t bytes_reusable() noexcept nogil           # those of them that `trim` cannot return
cdef void trim() noexcept nogil                         # return freed memory to the kernel
# Return a few MiB of it. The last step returns False, and all that malloc has in one piece.
cdef bint trim_step() noexcept nogil
cdef bint is_trim_due() noexcept nogil                  # much has been freed since the last trim
# Allocate from an empty memory file, unless it is too late. Return 0 or -1. See heap.h.
cdef int open_heap(int fd, size_t size, bint huge_pages) noexcept nogil
cdef void close_heap() noexcept nogil                   # free all that is in it
cdef int heap_file() noexcept nogil                     # its descriptor, or -1
cdef uint64_t heap_address() noexcept nogil
cdef uint64_t heap_end() noexcept nogil                 # no block ends beyond this offset
cdef int64_t allowance          # allocations until one fails; only tests lower it
