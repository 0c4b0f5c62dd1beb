# Simulated time: one heap of events, ordered by (time in us, sequence), and one seed.
from libc.stdint cimport uint64_t

cdef enum Kind:
    EV_TICK = 1                 # a node's timer
    EV_STEP = 2                 # a step that a node scheduled
    EV_DATA = 3                 # bytes arrive over a link
    EV_DOWN = 4                 # one side notices that its connection broke
    EV_DIAL = 5                 # a pair of nodes tries to connect
    EV_SYNC = 6                 # a job of the flusher is finished
    EV_BACKGROUND = 7           # the background worker runs its next job
    EV_DELAYED_SYNC = 8         # a delayed sync may be due
    EV_RESUME = 9               # a paused node resumes
    EV_CUT_TIMEOUT = 10         # a connection times out if its link is still cut
    EV_CLIENT = 11              # a client sends its next request
    EV_CALL = 12                # a test's callback
    EV_WORK = 13                # a snapshot thread runs its next step
    EV_ALLOCATE = 14            # the allocator runs its next job
    KINDS = 15

cdef enum:
    TRACE = 200                 # number of recent events kept

ctypedef struct Event:
    uint64_t at_us
    uint64_t sequence
    int kind
    int node                    # or the first of a pair
    uint64_t more               # the node's generation, the second of a pair, or a number
    void *what                  # owned reference; or NULL

ctypedef struct Past:
    uint64_t at_us
    int kind, node
    uint64_t more


cdef class Events:
    cdef readonly object seed
    cdef uint64_t random
    cdef readonly bint steady               # use the mean instead of random timings
    cdef readonly uint64_t now_us
    cdef uint64_t sequence
    cdef readonly uint64_t steps            # node steps so far; each is followed by all checks
    cdef readonly uint64_t digest           # of all events: equal for equal seeds
    cdef Event *heap
    cdef size_t pending, capacity
    cdef Past past[TRACE]
    cdef uint64_t passed                    # events so far
    cdef public object event_log                # list of event descriptions; None: disabled

    cdef uint64_t draw(self, uint64_t below) noexcept
    cdef uint64_t vary(self, uint64_t below) noexcept
    cdef uint64_t about(self, uint64_t mean) noexcept
    cdef bint chance(self, double p) noexcept
    cdef int push(self, uint64_t at_us, int kind, int node, uint64_t more, object what) except -1
    cdef void pop(self, Event *out) noexcept
    cdef void clear(self) noexcept
    cdef int handle(self, Event *e, object what) except -1          # one event
    cdef int check_after_event(self) except -1                      # after each
    cdef int one(self) except -1
    cdef void note(self, const Event *e) noexcept
