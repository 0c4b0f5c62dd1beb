# An iterator over a key range of one tree generation, in either direction.
#
# A scan holds its own reference to the tree, so it can outlive the Pin that created it.
from libc.stdint cimport uint8_t

from dengine._core.base.interfaces cimport Item
from dengine._core.store.tree cimport Cursor, Node

cpdef enum Part:                # which fields of each item a scan yields
    KEYS = 0
    VALUES = 1
    PAIRS = 2
    ENTRIES = 3                 # key, value and mod_revision
    ROWS = 4                    # all fields: see row_of


cdef class Scan:
    cdef Node *root             # one reference; NULL if the tree is empty or the scan closed
    cdef Cursor at              # position of `next_item`
    cdef const Item *next_item
    # The first item past the range, or NULL for the end of the tree. An item occurs once in a tree,
    # so the scan finds its end by comparing addresses instead of keys.
    cdef const Item *stop
    cdef const Item *last       # the last item returned, or NULL
    cdef size_t remaining       # items left before the limit
    cdef size_t taken           # items returned
    cdef bint reverse
    cdef bint skips_locks       # if so, `next_item` is never named like a lock's key
    cdef uint8_t part

    cdef void skip_locks(self) noexcept         # from now on; they do not count for the limit
    cdef const Item *step(self) noexcept        # NULL at the end or at the limit
    cdef object convert(self, const Item *item)


# Scan the keys in [start, end) that begin with `prefix`. An empty bound means unbounded. `limit` is
# a number or None.
cdef Scan scan_of(Node *root, bytes prefix, bytes start, bytes end, object limit, bint reverse,
                  uint8_t part)

# (key, value, mod_revision, create_revision, version, lease)
cdef tuple row_of(const Item *item)

# Return the smallest key above all keys that begin with `prefix`, or None.
cdef bytes after(bytes prefix)
# Return the lower of two upper bounds, or None if neither is set.
cdef bytes lower_of(bytes end, bytes other)
# The same rule as `is_lock` in dengine/_model/names.py. It goes by the name alone, since clients
# cannot see a key's lease.
cdef bint is_named_like_lock(const char *key, size_t size) noexcept nogil
