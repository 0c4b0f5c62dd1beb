# What a connection or a frame from a peer changes. Frames are stepped as they arrive; the turn that
# they schedule sends the answers, so the bytes of a frame are never kept.
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Link
from dengine._core.node.driver cimport Turn
from dengine._core.raft.wire cimport Frame, FrameHeader, Hello

# A handshake succeeded on `link`; the one before it, if any, is down already.
cdef int link_up(Turn turn, int slot, Link link, const Hello *hello) except -1
cdef int link_down(Turn turn, int slot, Link link) except -1
# One checked frame, after the handshake. None, or what is wrong with it: the connection is closed.
cdef object receive(Turn turn, int slot, const Frame *f)
# More bytes of a frame have arrived that takes longer than a heartbeat interval. The heartbeats, or
# their responses, are queued behind it, so its progress stands in for them.
cdef int receiving(Turn turn, int slot, const FrameHeader *h) except -1
cdef int hello(Turn turn, uint64_t to, Hello *out) noexcept    # what this node says of itself
cdef int slot_for(Turn turn, const Hello *h) except -2           # of who says it; -1: a stranger
cdef bint removed(Turn turn, int slot, const Hello *h) noexcept
cdef bint outdated(Turn turn, int slot, const Hello *h) noexcept
cdef bint too_old(Turn turn, const Hello *h) noexcept
cdef bint doubled(Turn turn, int slot, const Hello *h) noexcept
# Why a peer that says BYE closes the connection; -1: one that is not known. The node stops if its
# directory is outdated, or no member any more.
cdef str farewell(Turn turn, int slot, const Frame *f)
# Likewise, the second connection to a peer, for snapshots.
cdef int bulk_up(Turn turn, int slot, Link link) except -1
cdef int bulk_down(Turn turn, int slot, Link link) except -1
