# The leader's view of one follower: how much of the log it has, and which appends are in flight.
#
# raft.pyx decides when to send, and makes these transitions:
#
#   PROBE, SNAPSHOT -> REPLICATE  the follower accepts an append (become_replicate)
#   REPLICATE -> PROBE            a new term, or appends may have been lost (reset_inflight)
#   any -> SNAPSHOT or PROBE      `next` is reset after a rejection or a compaction (restart_at):
#                                 SNAPSHOT if the follower may need a compacted entry
#   SNAPSHOT -> PROBE             it reports that it has stored entry `next` (acknowledged)
#
# A connected follower gets heartbeats in every state.
from libc.stdint cimport uint32_t, uint64_t

cdef enum:
    WINDOW_FRAMES = 16          # maximum append frames in flight to one peer, besides heartbeats

cdef enum ProgressState:
    PROBE = 0                   # where the logs agree is unknown: send one append at a time
    REPLICATE = 1               # they agree: pipeline appends up to the size of the window
    SNAPSHOT = 2                # send no entries, and offer a snapshot with each heartbeat

ctypedef struct Progress:       # one per slot
    uint64_t match              # highest index known to be durable on the peer
    uint64_t next               # next index to send
    uint64_t acked_round        # latest heartbeat round that the peer acknowledged
    uint64_t contact_us         # when a large frame to or from it last made progress; 0: never
    uint64_t sent_commit        # commit index in the last append sent
    uint64_t want               # notify the peer as soon as this index commits; 0: no hurry
    uint64_t fresh_round        # the first round after `next` was last moved back; see is_stale
    uint64_t bytes              # in flight
    uint64_t frame_last[WINDOW_FRAMES]
    uint32_t frame_bytes[WINDOW_FRAMES]
    uint32_t frame_first        # oldest element of the ring buffer
    uint32_t frames             # in flight
    ProgressState state
    # Two reasons to hold back entries. They can overlap, so they are not states.
    bint reading_back           # its next entries are being read from the leader's disk
    bint dropping               # its disk is full
    # Independent of the state:
    bint up                     # connected
    bint due                    # send an append in this Ready, even an empty one
    bint diverged               # it has a different CRC at the same (index, term)


cdef void begin_term(Progress *p, uint64_t next) noexcept           # reset for a new term
cdef bint has_window(const Progress *p) noexcept                    # entries may be sent now
cdef void in_flight(Progress *p, uint64_t count, uint64_t size) noexcept        # record an append
cdef void acknowledged(Progress *p, uint64_t index) noexcept       # durable on the peer up to index
cdef void reset_inflight(Progress *p) noexcept                      # assume in-flight appends lost
# Continue from entry `next`, and ignore the responses to `round` and earlier ones.
cdef void restart_at(Progress *p, uint64_t next, bint needs_snapshot, uint64_t round) noexcept
cdef void become_replicate(Progress *p, uint64_t accepted) noexcept  # the logs agree up to there


cdef inline bint is_stale(const Progress *p, uint64_t round) noexcept:
    """Return whether a response is for an append that was sent before `next` was moved back."""
    return round < p.fresh_round
