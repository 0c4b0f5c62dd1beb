# Watchers, and the index that matches each change to the watchers of its key.
#
# A Watcher is just a Filter and a position in the history, so a slow one delays no write: it
# continues from its position, or finds that a change to its keys was evicted. A watcher that has
# caught up waits, and is found by hashing the changed key or its prefixes.
#
# One large write can evict a change before its watchers have had a turn. Their filter then copies
# the change to its backlog, which they read before the history. All backlogs share a small limit.
#
# Invariants (checked by tests): a waiting watcher has missed nothing up to revision `seen`, and the
# revisions of a watcher's events strictly increase.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.store.history cimport Edit, EvictionListener, Position
from dengine._core.store.state cimport ReplicatedState

cdef enum:
    SEARCH_BYTES = 1 << 20          # history searched per `take` call
    EXACT_ANCHOR_BYTES = 256        # longer anchors are clipped to a power of two
    BACKLOG_SHARE = 16              # all backlogs hold at most this fraction of the history's limit
    MAX_BACKLOG_BYTES = 1 << 20     # and at most this much
    BACKLOG = 0                     # as a Position's chunk: the offset is in a filter's backlog


cdef enum EventDetail:          # what an event contains for each key
    NEW = 0                     # a Change without the previous value
    BOTH = 1                    # a Change with the previous value
    # (key, row before the revision, row after the change) for every change, even several to one key
    # in a revision. Rows are in the format of scan.row_of, or None.
    ALL = 2


cdef class Filter:
    # Matches the keys in [low, high). A `high` of None means unbounded.
    cdef bytes low
    cdef bytes high
    cdef bytes anchor           # common prefix of those keys, or the key of a single-key filter
    cdef bint single
    cdef uint8_t detail         # an EventDetail
    cdef uint64_t lost          # revision of the latest evicted match that is not in the backlog
    cdef uint64_t caught_up     # revision at which all its watchers last had nothing to read
    cdef bytearray backlog      # the evicted Edits after `lost` and `caught_up`, or None
    cdef size_t watchers        # watchers using this filter; the last one removes it
    cdef dict waiting           # those that are waiting, as an ordered set


cdef class Watcher:
    cdef Watchers registry      # None once closed
    cdef Filter filter
    # Every change up to this revision has been consumed or does not match.
    cdef uint64_t done
    cdef uint64_t oldest        # the history's base when the watcher started
    cdef uint64_t delivered     # revision of the last event returned
    cdef Position at            # the first Edit after `done` and `delivered`
    cdef bint is_waiting
    cdef bint searching         # `take` found nothing yet, but has more history to search

    # Start watching one key, or a range as in `Pin.scan`. A `since` of None means from now on.
    cdef int begin(self, Watchers registry, bytes key, bytes prefix, bytes start, bytes end,
                   uint8_t detail, object since) except -1
    cdef bint is_ahead(self) noexcept       # the node has not reached the start revision yet
    # Return the next event, or None if there is none yet. Must not be called while `is_ahead`.
    # Raises CompactedError.
    cdef object take(self)
    cdef object find(self)
    # Register for one `wake` call. Return False if there may already be an event to take.
    cdef bint wait(self) except -1
    cdef int stop_waiting(self) except -1
    cdef int end(self) except -1
    # Called during a step, at a point where Python code may run.
    cdef int wake(self) except -1


cdef class Watchers(EvictionListener):
    cdef ReplicatedState state  # None while the node is not open
    cdef dict filters           # by (low, high, single, detail)
    cdef dict index             # lists of Filters, by (key,) for a single key, else by anchor
    cdef dict lengths           # anchor length -> number of anchors of that length
    cdef list sorted_lengths    # the keys of `lengths`
    cdef size_t waiting         # number of waiting watchers
    cdef Position at            # while any wait: the first Edit not yet matched against them
    cdef uint64_t seen          # the revision before that Edit
    cdef size_t backlog_bytes   # of all filters
    # The most recently built event, shared by watchers with the same filter.
    cdef Filter cached_filter
    cdef Position cached_at
    cdef Position cached_end
    cdef object cached_event
    cdef readonly size_t count              # open watchers
    cdef readonly uint64_t delivered            # events delivered since startup
    cdef readonly uint64_t compacted        # watchers that fell behind the history

    # Wake the watchers affected by new changes, and return their number.
    cdef size_t notify(self) except? 0
    cdef size_t wake_all(self) except? 0    # called when the node stops
    cdef int collect_woken(self, list woken) except -1
    cdef Filter filter_of(self, bytes key, bytes prefix, bytes start, bytes end, uint8_t detail)
    cdef int drop(self, Filter filter) except -1
    cdef int match_edit(self, const Edit *e, list woken) except -1
    cdef int wake_filter(self, Filter filter, uint64_t revision, list woken) except -1
    cdef int add_to_backlog(self, Filter filter, uint64_t revision, const Edit *e) except -1
    cdef int clear_backlog(self, Filter filter) except -1
    cdef object event(self, Filter filter, Position *at)
