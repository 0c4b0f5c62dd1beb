# What a leader knows of one peer: how much of the log is there, and what is on its way.
#
# A peer is probed with one append at a time until an entry is known that both logs have; then
# appends are sent without waiting, as many as the window takes. Who is a peer, and when something
# is due, is decided by raft.
from libc.stdint cimport uint32_t, uint64_t

cdef enum:
    WINDOW_FRAMES = 16          # append frames in flight to one peer

ctypedef struct Progress:       # what the leader knows of one peer, by slot
    uint64_t match              # highest index known durable there
    uint64_t next               # first index not sent yet
    uint64_t heard              # newest round it echoed
    uint64_t contact_us         # when a long transfer to or from it last made progress; 0: never
    uint64_t told               # commit index it was last sent
    # tell it at once when this index is committed; 0: with the next append
    uint64_t want
    uint64_t backoff            # rejections of older rounds than this are stale
    uint64_t bytes              # in flight
    uint64_t frame_last[WINDOW_FRAMES]
    uint32_t frame_bytes[WINDOW_FRAMES]
    uint32_t frame_first        # oldest of the ring
    uint32_t frames             # in flight
    bint probing                # one append at a time until prev is known to match
    bint up                     # the connection
    bint due                    # must be sent something in this Ready, if only an empty append
    bint reading_back           # its next entries are being read from disk
    bint compacted              # its next entries are in no log any more: it needs a snapshot
    bint diverged               # it holds another crc at an equal (index, term)
    bint packed                 # its disk took no entries: none are sent until it has room


cdef void begin_term(Progress *p, uint64_t next) noexcept           # nothing is known yet
cdef bint has_window(const Progress *p) noexcept                    # entries may be sent now
cdef void in_flight(Progress *p, uint64_t count, uint64_t size) noexcept        # these were sent
cdef void acknowledged(Progress *p, uint64_t index) noexcept        # durable there up to `index`
cdef void lost_flight(Progress *p) noexcept                         # what was sent may be lost
