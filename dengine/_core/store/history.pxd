# This node's recent changes, each with the key's previous state. Watchers read from here.
#
# An Edit copies the data, because sharing an Item would prevent overwriting it in place. Edits are
# stored back to back in chunks. When the next one does not fit, the oldest chunk is evicted, so
# the history is bounded and shrinks one chunk at a time.
#
# Invariants (checked by tests):
# - every change after revision `base` is present, in revision order;
# - the chunks total at most `limit` bytes. Chunks that one revision needs beyond its first LARGE
#   bytes may exceed that by `extra_limit`, so that watchers can follow the largest values;
# - chunk numbers are never reused, so a Position in an evicted chunk can be detected.
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.ref cimport PyObject
from libc.stdint cimport int32_t, uint32_t, uint64_t

from dengine._core.base.fields cimport compare_bytes
from dengine._core.base.interfaces cimport LARGE_COMMAND, Item

cdef enum:
    CHUNKS_PER_LIMIT = 64       # this fraction of the limit is evicted at a time
    MAX_CHUNKS = 128            # regular and extra chunks together
    LARGE = 2 * LARGE_COMMAND   # bytes: a 1 MiB value and its previous value
    MIN_CHUNK_BYTES = 4096
    NONE = -1                   # as a size: no value

ctypedef struct Edit:           # one change to one key
    uint64_t revision
    uint32_t size               # total bytes, a multiple of 8
    uint32_t key_size
    int32_t value_size          # NONE: the key was deleted
    int32_t before_size         # size of the previous value; NONE: the key did not exist
    uint64_t lease              # of the new value
    # The previous item's fields, in the same layout as Item; 0 if the key did not exist.
    uint64_t create_revision
    uint64_t mod_revision
    uint64_t version
    uint64_t before_lease
    char data[0]                # key, previous value, new value

ctypedef struct Chunk:
    size_t size                 # total bytes
    size_t used                 # bytes used in `data`; for the newest chunk see History.at
    uint64_t last               # revision of its last Edit; for the newest see History.last
    size_t extra                # `size` if it counts as extra, else 0
    char data[0]

ctypedef struct Position:           # the start of an Edit, or where the next one will start
    uint64_t chunk                  # chunk number
    size_t offset


cdef class EvictionListener:
    # Notified of evicted changes, so that watchers can continue if they miss none.
    cdef uint64_t seen_revision(self) noexcept  # changes up to here need not be reported
    # `e` is borrowed, or NULL if the change never fitted in the history.
    cdef int on_evict(self, uint64_t revision, bytes key, const Edit *e) except -1


cdef class Observer:
    # Gets the arguments of each `History.add`, while a log is replayed to read the past.
    cdef void on_change(self, uint64_t revision, const Item *before, const char *key,
                        uint32_t key_size, const char *value, int32_t value_size) noexcept


@cython.final
cdef class History:
    cdef PyObject *observer             # borrowed, or NULL; a history that has one stores nothing
    cdef PyObject *listener             # borrowed; NULL while no watcher is open
    cdef uint64_t gap                   # changes up to here were dropped without notification
    cdef readonly size_t limit          # bytes; 0 disables the history
    cdef readonly size_t bytes          # total size of the chunks
    cdef readonly uint64_t base         # all changes after this revision are present
    cdef size_t extra                   # total size of the extra chunks
    cdef size_t extra_limit
    cdef size_t ceiling                 # for all chunks, if the node has a memory limit; else 0
    cdef size_t current_bytes           # size of the chunks started by `current_revision`
    cdef uint64_t current_revision
    cdef uint64_t last                  # revision of the newest Edit
    cdef char *at                       # write position in the newest chunk, and that chunk's end
    cdef char *end
    cdef uint64_t first                 # numbers of the oldest chunk and of the next new one
    cdef uint64_t next
    cdef Chunk *chunk[MAX_CHUNKS]       # indexed by number % MAX_CHUNKS

    cdef int open(self, size_t limit, uint64_t revision) except -1
    # Record a change before it is applied. `before` is the key's item or NULL, and `value_size` is
    # NONE for a delete. If memory runs out or one revision exceeds the limits, everything is
    # dropped and the history restarts after that revision.
    cdef void add(self, uint64_t revision, const Item *before, const char *key, uint32_t key_size,
                  const char *value, int32_t value_size, uint64_t lease) noexcept
    cdef void reset(self, uint64_t revision) noexcept
    # Return the Edit at `at`, moving `at` to the next chunk if needed, or NULL at the end. The Edit
    # is borrowed until the next change. Requires `has(at)`.
    cdef const Edit *read(self, Position *at) noexcept
    cdef bint has(self, const Position *at) noexcept
    cdef void seek(self, uint64_t revision, Position *to) noexcept      # the first Edit after it
    cdef void seek_end(self, Position *to) noexcept

    cdef void drop_all(self, uint64_t revision) noexcept
    cdef void report(self, const Chunk *chunk) noexcept
    cdef void report_key(self, uint64_t revision, const char *key, uint32_t key_size,
                         const Edit *e) noexcept
    cdef bint add_chunk(self, uint64_t revision, size_t n) noexcept
    cdef bint fits(self, size_t size, size_t extra) noexcept


# The item before and after the change, in the format of scan.row_of, or None if it did not exist.
cdef tuple row_before(const Edit *e)
cdef tuple row_after(const Edit *e)


cdef inline const char *value_before(const Edit *e) noexcept nogil:
    return e.data + e.key_size


cdef inline const char *value_after(const Edit *e) noexcept nogil:
    return e.data + e.key_size + max(e.before_size, 0)


cdef inline int compare_key(const Edit *e, bytes key) noexcept:
    return compare_bytes(e.data, e.key_size, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
