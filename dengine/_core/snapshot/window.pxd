# Decides how many snapshot pieces a follower keeps requested.
#
# Too few leave a long link idle. Too many wait in a router's queue, and heartbeats behind them. So
# the window is what arrives, at the observed rate, in the shortest time of a piece plus QUEUE_US.
from libc.stdint cimport uint64_t

from dengine._core.raft.wire cimport PIECE

cdef enum:
    MAX_WINDOW = 32             # pieces: 8 MiB
    QUEUE_US = 10000            # how long a piece may wait behind others
    THIN_LINK_US = 150000       # if one piece takes longer, trying two might cause an election

ctypedef struct PieceRequest:
    uint64_t sent_us
    uint64_t in_flight          # pieces at that time, including this one; 0: it is not pending

ctypedef struct Window:
    uint64_t pieces
    uint64_t shortest_us        # from a request to its piece, since one was last requested alone
    PieceRequest requests[MAX_WINDOW]


cdef inline PieceRequest *request_for(Window *window, uint64_t offset) noexcept:
    return &window.requests[offset // PIECE % MAX_WINDOW]


cdef inline uint64_t note_arrival(Window *window, uint64_t offset, uint64_t now_us) noexcept:
    """Resize the window, and return how long the piece took."""
    cdef PieceRequest *request = request_for(window, offset)
    cdef uint64_t took_us = max(now_us - request.sent_us, <uint64_t>1), pieces
    if request.in_flight == 0:
        return 0
    if request.in_flight == 1 or took_us < window.shortest_us:
        window.shortest_us = took_us
    pieces = (request.in_flight * (window.shortest_us + QUEUE_US) + took_us // 2) // took_us
    if took_us < min(window.shortest_us + QUEUE_US, <uint64_t>THIN_LINK_US):
        pieces += 1
    window.pieces = max(<uint64_t>1, min(pieces, <uint64_t>MAX_WINDOW))
    request.in_flight = 0
    return took_us
