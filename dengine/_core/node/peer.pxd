# One peer connection, as an asyncio protocol. Normally the node with the lower id dials.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport Link, iovec
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.raft.wire cimport Frame, Hello

cdef enum:
    HANDSHAKE_BYTES = 512       # maximum size of the first frame
    QUEUE_BYTES = 64 << 20      # unsent bytes above which the connection is closed


cdef class Peer(Link):
    cdef Driver driver
    cdef Core core
    cdef readonly object transport
    cdef object on_event        # called with (self, text) to log an event
    cdef object on_up           # called with (self, slot) after the handshake
    # Called with (transport, node) to authenticate an incoming peer. Returns an error text or None.
    cdef public object authenticate
    cdef object on_lost         # called with (self) when the connection is gone
    cdef readonly int slot      # the peer's slot; -1: unknown until the handshake
    cdef readonly uint64_t node     # the peer's id; 0: unknown until the handshake
    cdef uint64_t incarnation   # from the handshake of this connection, or 0
    cdef uint64_t duplicate_nonce   # another process that has claimed the same incarnation
    cdef uint64_t duplicate_us      # when it first did
    cdef readonly bint dialled
    cdef readonly bint bulk     # this is the bulk connection, used for snapshots
    cdef readonly bint up       # the handshake succeeded and the connection is in use
    cdef bint closed
    cdef readonly bint was_up   # the handshake succeeded, and the peer did not deny the membership
    cdef char *rest             # buffer for an incomplete frame
    cdef size_t rest_size
    cdef size_t rest_capacity
    cdef readonly uint64_t opened_us
    cdef uint64_t sent_us       # time of the last write
    cdef uint64_t received_us   # time of the last read
    cdef uint64_t progress_us   # when the incomplete frame began or progress was last reported

    cdef int feed(self, const char *p, size_t n) except -1
    cdef ssize_t process_frames(self, const char *p, size_t n) except -1
    cdef object handshake(self, const Frame *f)
    cdef int refuse_duplicate(self, int slot, const Hello *h) except -1
    cdef bint runs_beside(self, uint64_t nonce) noexcept
    cdef int notify_down(self) except -1
    cdef int send_hello(self, uint64_t to) except -1
    cdef int refuse(self, str why, uint8_t flags=*, bint send_bye=*) except -1
    cdef int report_progress(self) except -1
    cdef int buffer_rest(self, const char *p, size_t n) except -1
