# In-memory links between nodes.
#
# A connection is ordered and reliable until it breaks. Then the data in flight is lost, each side
# notices at a different time, and they reconnect with a handshake. Unlike TCP, `mangle` also drops,
# duplicates, reorders and corrupts single frames.
from libc.stdint cimport int64_t, uint8_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS, Io, Item, Link, Waiter, iovec
from dengine._core.raft.wire cimport Frame
from tests.sim.nodes cimport Nodes, SimNode

cdef enum:
    FRAMES = 19                 # kinds of frames


cdef class MemLink(Link):
    # One side of a connection, with the data that its owner has sent to `other`.
    cdef Network network
    cdef int owner
    cdef int peer
    cdef int slot                           # of the peer at the owner; -1: not known yet
    cdef bint dialled                       # by the owner
    cdef bint refused                       # refused, so the next attempt is delayed
    cdef bint open                          # the owner has not noticed a disconnect
    cdef bint up                            # the handshake succeeded on this side
    cdef uint64_t incarnation               # likewise
    cdef bint broken                        # nothing that is sent from now on arrives
    cdef MemLink other
    cdef object queue                       # of bytes in flight
    cdef uint64_t arrives_us                # arrival time of the newest data
    cdef int stuck                          # arrivals that a cut holds back
    cdef bytes rest                         # an incomplete frame that the owner has received
    cdef bytes late                         # a frame delayed for reordering


cdef class Network(Nodes):
    cdef readonly list faults               # (time, node, peer, reason) of refused frames
    cdef public uint64_t delay_us           # mean link delay
    cdef public object spy                  # called with (sender, receiver, bytes); or None
    cdef public bint strict                 # a refused frame is a violation
    cdef public double lose, repeat, reorder, corrupt       # probabilities per frame
    cdef readonly uint64_t frames           # sends
    cdef uint64_t heard[FRAMES]             # frames that arrived, by kind
    cdef bint cuts[MAX_MEMBERS][MAX_MEMBERS]
    cdef uint64_t cut_number
    cdef dict numbers                       # of the newest cut, by direction

    cdef int arrive(self, MemLink link) except -1
    cdef int feed(self, MemLink link, bytes data) except -1
    cdef object frame(self, MemLink link, const Frame *f)
    cdef object on_bye(self, MemLink link, const Frame *f)
    cdef int dial(self, int a, int b) except -1
    cdef int break_link(self, MemLink link) except -1
    cdef int down(self, MemLink link) except -1
    cdef int transmit(self, MemLink link, bytes data) except -1
    cdef bytes mangle(self, MemLink link, bytes data)
    cdef int schedule_arrival(self, MemLink link) except -1
    cdef int client_next(self, object what) except -1
