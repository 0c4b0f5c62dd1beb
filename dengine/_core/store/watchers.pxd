# Who waits for changes of keys, and whom each change concerns.
#
# A Watcher is a position in the history and a Filter. One that is slow costs no more than that: it
# reads on from its position, or learns that a change of its keys is gone. One that has read all
# waits, and is found by the hash of the key that was changed, or of what that key begins with.
#
# Invariants (the tests check them): a watcher that waits has missed nothing up to revision `seen`;
# it never gives two events of one revision, nor an earlier one after a later one.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.store.history cimport Edit, Follower, Spot
from dengine._core.store.machine cimport Machine

cdef enum:
    SEARCHED = 1 << 20          # bytes of the history that are looked through at once
    EXACT = 256                 # bytes of an anchor up to which each length is looked for


cdef enum Gives:                # what an event has of each key
    NEW = 0                     # a Change, without the value before
    BOTH = 1                    # a Change
    # Each change of it, also where one revision has several: key, row before the revision, row
    # after the change. Rows are as scan.row_of has them, or None.
    ALL = 2


cdef class Filter:
    # Keys from `low` on and below `high`; None: there is no upper bound.
    cdef bytes low
    cdef bytes high
    cdef bytes anchor           # with which all of them begin; of a filter for one key, that key
    cdef bint single
    cdef uint8_t gives          # of each change, one of Gives
    cdef uint64_t lost          # the newest revision with a change that fits and is not kept
    cdef size_t watchers        # that have it; the last one removes it
    cdef dict waiting           # of them: keys, each with None


cdef class Watcher:
    cdef Watchers all           # None: closed
    cdef Filter filter
    # Up to here nothing is missing: it was given and asked past, or does not fit.
    cdef uint64_t done
    cdef uint64_t oldest        # the base of the history when it began
    cdef uint64_t given         # revision of the event that was given last
    cdef Spot at                # of the first Edit after both
    cdef bint waits
    cdef bint searching         # `take` found nothing so far, and there is more to look through

    # Of one key, or of a range as `Pin.scan` has it. `since`: None is from now on.
    cdef int begin(self, Watchers all, bytes key, bytes prefix, bytes start, bytes end,
                   uint8_t gives, object since) except -1
    cdef bint ahead(self) noexcept          # of the node: its revision is still to come
    # The next event; None: there is none yet. Not while it is `ahead`. Raises CompactedError.
    cdef object take(self)
    cdef object find(self)
    # `wake` will be called once, when there may be one. False: look again, there may be one now.
    cdef bint wait(self) except -1
    cdef int give_up(self) except -1        # to wait
    cdef int end(self) except -1
    # Called by the turn, outside the part that may not run Python.
    cdef int wake(self) except -1


cdef class Watchers(Follower):
    cdef Machine machine        # None: the node is not open
    cdef dict filters           # by (low, high, single, gives)
    cdef dict places            # lists of Filters: by (their only key,), or by their anchor
    cdef dict lengths           # of these anchors: how many places have one
    cdef list ascending         # these lengths
    cdef size_t waiting         # watchers that wait
    cdef Spot at                # while some do: of the first Edit that nobody was told of
    cdef uint64_t seen          # and the revision before it
    # The event made last: those who have one filter share it.
    cdef Filter made_of
    cdef Spot made_at
    cdef Spot made_end
    cdef object made
    cdef readonly size_t count              # open watchers
    cdef readonly uint64_t given            # events, since the start
    cdef readonly uint64_t compacted        # watchers that the history passed by

    # After changes: wakes whom they concern; how many.
    cdef size_t tell(self) except? 0
    cdef size_t wake_all(self) except? 0    # the node has stopped
    cdef int look(self, list woken) except -1
    cdef Filter filter_of(self, bytes key, bytes prefix, bytes start, bytes end, uint8_t gives)
    cdef int drop(self, Filter filter) except -1
    cdef int concern(self, const Edit *e, list woken) except -1
    cdef int gather(self, Filter filter, uint64_t revision, list woken) except -1
    cdef object event(self, Filter filter, Spot *at)
