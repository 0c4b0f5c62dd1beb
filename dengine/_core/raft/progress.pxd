# The leader's view of one follower: how much of the log it has, and which appends are in flight.
#
# The leader probes a follower with one append at a time until it finds a matching entry. It then
# pipelines appends up to the size of the window. raft.pyx decides when to send.
from libc.stdint cimport uint32_t, uint64_t

cdef enum:
    WINDOW_FRAMES = 16          # maximum append frames in flight to one peer

ctypedef struct Progress:       # one per slot
    uint64_t match              # highest index known to be durable on the peer
    uint64_t next               # next index to send
    uint64_t acked_round        # latest heartbeat round that the peer acknowledged
    uint64_t contact_us         # when a large frame to or from it last made progress; 0: never
    uint64_t sent_commit        # commit index in the last append sent
    uint64_t want               # notify the peer as soon as this index commits; 0: no hurry
    uint64_t backoff            # rejections from earlier rounds than this are stale
    uint64_t bytes              # in flight
    uint64_t frame_last[WINDOW_FRAMES]
    uint32_t frame_bytes[WINDOW_FRAMES]
    uint32_t frame_first        # oldest element of the ring buffer
    uint32_t frames             # in flight
    bint probing                # send one append at a time until prev matches
    bint up                     # connected
    bint due                    # send an append in this Ready, even an empty one
    bint reading_back           # its next entries are being read from disk
    bint compacted              # its next entries were compacted, so it needs a snapshot
    bint diverged               # it has a different CRC at the same (index, term)
    bint dropping               # its disk is full: send no entries until it has free space


cdef void begin_term(Progress *p, uint64_t next) noexcept           # reset for a new term
cdef bint has_window(const Progress *p) noexcept                    # entries may be sent now
cdef void in_flight(Progress *p, uint64_t count, uint64_t size) noexcept        # record an append
cdef void acknowledged(Progress *p, uint64_t index) noexcept       # durable on the peer up to index
cdef void reset_inflight(Progress *p) noexcept                      # assume in-flight appends lost
