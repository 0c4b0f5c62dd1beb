# The newest changes of this node, each with what was there before it: what watchers read.
#
# An Edit is a copy, made where the key is changed: an item that is shared could no longer be
# overwritten in place. Edits lie one after the other in pieces of memory. When there is no room for
# the next one, the oldest piece goes; so the history is bounded, and forgets some of it at a time.
#
# Invariants (the tests check them):
# - every change after revision `base` is here, in ascending order of the revisions;
# - all pieces together have at most `limit` bytes. Pieces that a revision takes beyond its first
#   LARGE bytes may exceed that by `extra_limit`, so that a watcher can follow the largest values;
# - a piece never gets the number of another: a Spot in one that went is recognised.
cimport cython
from cpython.ref cimport PyObject
from libc.stdint cimport int32_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport LEVEL2_COMMAND, Item

cdef enum:
    PARTS = 64                  # of the limit: so much is forgotten at once
    PIECES = 128                # at most: the parts, and the extra pieces
    LARGE = 2 * LEVEL2_COMMAND  # bytes: a value of 1 MiB and the one before it
    PIECE_LEAST = 4096          # bytes
    NONE = -1                   # as a size: there is no value

ctypedef struct Edit:           # one change of one key
    uint64_t revision
    uint32_t size               # bytes of all of it, a multiple of 8
    uint32_t key_size
    int32_t value_size          # NONE: the key was deleted
    int32_t before_size         # of the value before; NONE: there was no such key
    uint64_t lease              # of the new value
    # Of the item before, in the order that it has them; 0 where there was none.
    uint64_t create_revision
    uint64_t mod_revision
    uint64_t version
    uint64_t before_lease
    char data[0]                # the key, the value before, the value

ctypedef struct Piece:
    size_t size                 # bytes of all of it
    size_t used                 # of `data`; of the newest piece, History.at says it
    uint64_t last               # revision of its last Edit; likewise History.last
    size_t extra                # `size` if it counts as extra, else 0
    char data[0]

ctypedef struct Spot:           # where an Edit begins, or the next one will
    uint64_t piece              # its number
    size_t offset


cdef class Follower:
    # Is told which keys the history forgets, so that watchers of other keys can go on.
    cdef uint64_t needs(self) noexcept          # changes up to this revision do not matter to it
    cdef int lose(self, uint64_t revision, bytes key) except -1


@cython.final
cdef class History:
    cdef PyObject *follower             # borrowed; NULL while no watcher is open
    cdef uint64_t gap                   # up to here changes went without the follower being told
    cdef readonly size_t limit          # bytes; 0: none is kept
    cdef readonly size_t bytes          # of all pieces
    cdef readonly uint64_t base         # the oldest revision after which nothing is missing
    cdef size_t extra                   # bytes of the extra pieces
    cdef size_t extra_limit
    cdef size_t taken                   # bytes of the pieces that began with revision `taking`
    cdef uint64_t taking
    cdef uint64_t last                  # revision of the newest Edit
    cdef char *at                       # where the next one goes, and where its piece ends
    cdef char *end
    cdef uint64_t first                 # number of the oldest piece, and of the next new one
    cdef uint64_t next
    cdef Piece *piece[PIECES]           # by number % PIECES

    cdef int open(self, size_t limit, uint64_t revision) except -1
    # A change that is about to be made. `before`: the item of the key, or NULL. `value_size` NONE:
    # the key is deleted. Where memory is out, or one revision exceeds the limits, nothing is
    # left: the history begins anew after that revision.
    cdef void add(self, uint64_t revision, const Item *before, const char *key, uint32_t key_size,
                  const char *value, int32_t value_size, uint64_t lease) noexcept
    cdef void begin_anew(self, uint64_t revision) noexcept
    # The Edit at this spot, which moves over the end of a piece; NULL: there is none yet. Borrowed
    # until the next change. The spot must be in a piece that is still there: `has`.
    cdef const Edit *read(self, Spot *at) noexcept
    cdef bint has(self, const Spot *at) noexcept
    cdef void seek(self, uint64_t revision, Spot *to) noexcept      # the first Edit after it
    cdef void seek_end(self, Spot *to) noexcept

    cdef void drop_all(self, uint64_t revision) noexcept
    cdef void report(self, const Piece *piece) noexcept
    cdef void report_key(self, uint64_t revision, const char *key, uint32_t key_size) noexcept
    cdef bint make_room(self, uint64_t revision, size_t n) noexcept
    cdef bint fits(self, size_t size, size_t extra) noexcept


# The item before and after the change, as scan.row_of gives it; None where there was none.
cdef tuple row_before(const Edit *e)
cdef tuple row_after(const Edit *e)


cdef inline const char *value_before(const Edit *e) noexcept nogil:
    return e.data + e.key_size


cdef inline const char *value_after(const Edit *e) noexcept nogil:
    return e.data + e.key_size + max(e.before_size, 0)
