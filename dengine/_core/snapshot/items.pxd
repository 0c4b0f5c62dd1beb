# Encoding of the store's items in a snapshot, in key order.
#
# One item, little-endian: u32 key size, u32 value size, u64 create_revision, u64 mod_revision,
# u64 version, u64 lease, key, value.
from libc.stdint cimport int64_t, uint32_t, uint64_t

from dengine._core.base.fields cimport Reader, take_bytes, take_u32, take_u64
from dengine._core.base.interfaces cimport MAX_KEY, MAX_VALUE, Item
from dengine._core.store.tree cimport Cursor

cdef enum:
    # Target frame size in bytes. Larger frames compress no better, and lz4 copies its output while
    # holding the GIL.
    SNAPSHOT_FRAME = 256 << 10
    ITEM_HEADER = 40            # bytes before the key of an item in a snapshot
    # Maximum uncompressed frame size: the last item of a frame may have the maximum size.
    SNAPSHOT_FRAME_MAX = SNAPSHOT_FRAME + ITEM_HEADER + MAX_KEY + MAX_VALUE

ctypedef struct ItemFields:
    # A decoded item. `key` and `value` point into the input buffer.
    uint32_t key_size
    uint32_t value_size
    uint64_t create_revision
    uint64_t mod_revision
    uint64_t version
    uint64_t lease
    const char *key
    const char *value

# Encode items from `next` into the `capacity` bytes at `to`, until SNAPSHOT_FRAME bytes are used or
# the next item does not fit. Advances `next` and adds to `count`. Return the bytes used, 0 at the
# end, or -1 if an item exceeds the size limits.
cdef int64_t items_encode(char *to, size_t capacity, Cursor *at, const Item **next,
                          uint64_t *count) noexcept nogil

cdef inline size_t encoded_size(const Item *item) noexcept nogil:
    return ITEM_HEADER + <size_t>item.key_size + item.value_size

# Validate n bytes of items and return their number. Return -1 unless they are valid at `revision`
# and sorted after `last_key` (ignored if `first`). Updates `last_key`, a buffer of MAX_KEY bytes.
cdef int64_t items_check(const char *p, size_t n, uint64_t revision, char *last_key,
                         uint32_t *last_size, bint first) noexcept nogil

cdef inline void item_take(Reader *r, ItemFields *out) noexcept nogil:
    out.key_size = take_u32(r)
    out.value_size = take_u32(r)
    out.create_revision = take_u64(r)
    out.mod_revision = take_u64(r)
    out.version = take_u64(r)
    out.lease = take_u64(r)
    out.key = take_bytes(r, out.key_size)
    out.value = take_bytes(r, out.value_size)
