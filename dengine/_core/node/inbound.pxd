# Handles peer connection events and incoming frames. Frames are processed as they arrive and are
# never retained. The responses go out in the step that they schedule.
#
# A peer is known if the incarnation in its HELLO is in one of this node's configurations. Only a
# known peer's REMOVED counts, so an accepting node sends its HELLO first. A follower exchanges
# writes, reads, renewals and snapshot pieces only with the incarnation whose append it accepted.
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Link
from dengine._core.node.driver cimport Driver
from dengine._core.raft.wire cimport Frame, FrameHeader, Hello

# The handshake on `link` succeeded. Any previous link for the slot is already down.
cdef int link_up(Driver driver, int slot, Link link, const Hello *hello) except -1
cdef int link_down(Driver driver, int slot, Link link) except -1
# Handle a validated frame other than BYE. Return None, or why the connection must be closed.
cdef object receive(Driver driver, int slot, const Frame *f)
# Report progress on a frame that takes longer than a heartbeat interval to arrive. Heartbeats and
# their responses are queued behind it, so the progress counts as contact instead.
cdef int receiving(Driver driver, int slot, const FrameHeader *h) except -1
cdef int hello(Driver driver, uint64_t to, Hello *out) noexcept     # fill in this node's handshake
cdef int slot_for(Driver driver, const Hello *h) except -2      # -1: unknown node
cdef bint is_removed(Driver driver, int slot, const Hello *h) noexcept
cdef bint is_outdated(Driver driver, const Hello *h) noexcept
cdef bint is_too_old(const Hello *h) noexcept
cdef bint is_duplicate(Driver driver, int slot, const Hello *h) noexcept
# Handle a BYE frame and return the reason to log. `node` and `incarnation` are those of the frame's
# connection, or 0 if it has not told them. Stops this node if its directory is reported as
# outdated, or if a peer that it knows reports its removal.
cdef str on_bye(Driver driver, uint64_t node, uint64_t incarnation, const Frame *f)
# Like link_up and link_down, for the bulk connection.
cdef int bulk_up(Driver driver, int slot, Link link, const Hello *hello) except -1
cdef int bulk_down(Driver driver, int slot, Link link) except -1
