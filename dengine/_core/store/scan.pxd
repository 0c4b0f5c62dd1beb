# The items of one generation of the tree between two bounds, in either order.
#
# A scan knows bounds, order and where it stands; it knows no revisions and no policies. It holds
# the tree itself, so it outlives the Pin that began it.
from libc.stdint cimport uint8_t

from dengine._core.base.interfaces cimport Item
from dengine._core.store.tree cimport Cursor, Node

cpdef enum Part:                # what is given of each item
    KEYS = 0
    VALUES = 1
    PAIRS = 2
    ENTRIES = 3                 # key, value and mod_revision
    ROWS = 4                    # all of it: see row_of


cdef class Scan:
    cdef Node *root             # one reference; NULL: an empty tree, or closed
    cdef Cursor at              # where next_item stands
    cdef const Item *next_item
    # The first item beyond the range, by address, since an item stands in a tree once: nothing is
    # compared on the way. The scan ends where next_item is this one. NULL: the end of the tree.
    cdef const Item *stop
    cdef const Item *last       # given last; NULL: none
    cdef size_t left            # of the limit
    cdef bint reverse
    cdef uint8_t part

    cdef const Item *step(self) noexcept        # NULL at the end or at the limit
    cdef object given(self, const Item *item)


# Of the keys that begin with `prefix`, are not below `start` and are below `end`. An empty bound is
# none; `limit` is a number or None.
cdef Scan scan_of(Node *root, bytes prefix, bytes start, bytes end, object limit, bint reverse,
                  uint8_t part)

# (key, value, mod_revision, create_revision, version, lease)
cdef tuple row_of(const Item *item)

cdef bytes after(bytes prefix)                  # the lowest key above all that begin so; or None
cdef bytes lower_of(bytes end, bytes other)     # of two upper bounds; None: neither is one
