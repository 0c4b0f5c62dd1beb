"""Direct access to a KV, and white-box checks of the invariants and memory use of kv and tree."""
from libc.stdint cimport INT64_MAX, int64_t, uint64_t

cimport dengine._core.store.tree as tree
from dengine._core.base.interfaces cimport Item
from dengine._core.store.kv cimport BUCKET_KEYS, BUCKET_SLOTS, KV, Bucket, value_of
from dengine._core.store.tree cimport FANOUT, Cursor, Node, tree_next, tree_seek
from tests.sim.leases cimport node_bytes


def store(KV kv not None, bytes key not None, bytes value not None) -> int:
    """Set `key` to `value`, and return the new revision."""
    kv.put(key, len(key), value, len(value), 0)
    return kv.revision


def lookup(KV kv not None, bytes key not None) -> tuple[bytes, int, int, int] | None:
    """Return (value, create_revision, mod_revision, version), or None for a missing key."""
    cdef const Item *item = kv.get(key, len(key))
    if item == NULL:
        return None
    return value_of(item), item.create_revision, item.mod_revision, item.version


def remove(KV kv not None, bytes key not None) -> bool:
    """Delete `key`, and return whether it existed."""
    return kv.delete(key, len(key)) == 1


def limit_allocations(int64_t n=INT64_MAX):
    """Let the store's next n allocations succeed, and fail all later ones."""
    tree.allowance = n


def blocks() -> int:
    """Return the number of memory blocks used by all stores, or 0 if they come from malloc."""
    return tree.blocks_in_use()


def check(KV kv not None):
    """Raise AssertionError unless every invariant of kv.pxd and tree.pxd holds."""
    cdef Cursor at
    cdef const Item *item = tree_seek(kv.root, &at, b"", 0)
    cdef size_t items = 0, bytes = 0, place = 0, keys, _i
    cdef Bucket *bucket
    if kv.root != NULL:
        check_node(kv.root, None, None, kv.root.height)
    while item != NULL:
        items += 1
        bytes += <size_t>item.key_size + item.value_size
        expect(item == kv.get(item.data, item.key_size), "table and tree have different items")
        item = tree_next(&at)
    expect(items == kv.count, "wrong item count in the tree")
    expect(bytes == kv.bytes, "wrong byte count in the tree")
    while place < <size_t>1 << kv.depth:
        bucket = kv.directory[place]
        for _i in range(<size_t>1 << (kv.depth - bucket.depth)):
            expect(bucket == kv.directory[place], "a directory slot points to the wrong bucket")
            place += 1
        keys = check_bucket(bucket, (place - 1) >> (kv.depth - bucket.depth))
        expect(keys <= items, "the table has more items")
        items -= keys
    expect(items == 0, "wrong item count in the table")


def bytes_used(KV kv not None) -> int:
    """Return the memory allocated for this generation, by walking all of it."""
    cdef size_t places = <size_t>1 << kv.depth, place = 0
    cdef size_t total = node_bytes(kv.root) + places * sizeof(Bucket *)
    while place < places:
        place += <size_t>1 << (kv.depth - kv.directory[place].depth)
        total += sizeof(Bucket)
    return total


cdef int check_node(const Node *node, bytes low, bytes high, int height) except -1:
    """Check a subtree, whose keys must be in the range [low, high)."""
    cdef int i
    cdef bytes before = None, key
    expect(node.refs >= 1, "a reachable node has no references")
    expect(node.height == height, "wrong node height")
    expect(1 <= node.count <= FANOUT, "a node is empty or too full")
    expect(height == 0 or node.item[0] == NULL, "the first child has a bound")
    keys = [None] * (node.count + 1)
    keys[0] = low
    keys[node.count] = high
    for i in range(height > 0, node.count):
        expect(node.item[i] != NULL and node.item[i].refs >= 1, "an item has no references")
        key = node.item[i].data[:node.item[i].key_size]
        keys[i] = key
        expect(key.startswith(node.common[:node.common_size]), "wrong common bytes")
        prefix = key[node.common_size:][:4].ljust(4, b"\0")
        expect(node.prefix[i] == int.from_bytes(prefix, "big"), "wrong key prefix")
        expect(before is None or before < key, "keys do not ascend")
        expect(low is None or low <= key, "a key below the bound of its node")
        expect(high is None or key < high, "a key above the bound of its node")
        before = key
    for i in range(node.count if height else 0):
        check_node(node.child[i], keys[i], keys[i + 1], height - 1)
    return 0


cdef size_t check_bucket(const Bucket *bucket, size_t place) except? 0:
    """Check a bucket and return its key count. `place` is its index at the bucket's own depth."""
    cdef size_t keys = 0
    cdef int slot
    for slot in range(BUCKET_SLOTS):
        expect((bucket.slot[slot].item == NULL) == (bucket.slot[slot].hash == 0),
               "a hash without its item")
        if bucket.slot[slot].item != NULL:
            keys += 1
            expect(<uint64_t>bucket.slot[slot].hash >> (32 - bucket.depth) == place,
                   "a key in the wrong bucket")
    expect(keys == bucket.count and keys <= BUCKET_KEYS, "wrong key count in a bucket")
    return keys


cdef int expect(bint holds, str what) except -1:
    if not holds:
        raise AssertionError(what)
    return 0
