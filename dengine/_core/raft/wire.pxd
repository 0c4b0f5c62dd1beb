# Frame encoding and bounds-checked decoding. This file specifies version 1 of the peer protocol.
#
# Frame (little-endian): u32 length of the rest, u32 CRC-32C of everything after the CRC, u8 kind,
# u8 flags, u16 zero, u64 term, then a body that depends on the kind:
#    HELLO     handshake. `term` holds the highest cluster version that the sender supports.
#              u16 protocol, u64 cluster, u64 node, u64 incarnation, u64 to,
#              u64 last index (0: empty log), u64 start, u64 nonce,
#              u64 index of the latest configuration that includes the sender (0: none)
#                                                                                flags BULK
#    VOTE      vote request: u64 last index, u64 last term                       flags PRE FORCED
#    VOTED     vote response: no body                              flags PRE GRANTED RECOVERING
#    APPEND    u64 prev index, u64 prev term, u32 prev crc, u64 commit, u64 round,
#              u64 last index, u32 count, records in log format
#    HEARD     append response: u64 round, u64 index, u64 index term
#                                                          flags REJECTED DIVERGED FULL DROPPED
#    DURABLE   u64 index up to which the follower's log is durable
#    FORWARD   u32 count, then for each command u32 length + bytes, with session fields set
#    REFUSED   u32 count, then u64 sequence of each write that was not proposed
#                                                                     flags DISK_FULL TABLE_FULL
#    READ      read index request: u64 ticket                                    flags LEASE_READ
#    GRANTED   read index response: u64 ticket, u64 index                        flags REJECTED
#    PING      with RECEIVING: an append from the leader of `term` is still arriving. From 0.11,
#              optionally a u64 above which later runs of the sender start; see hard_state.pxd
#    BYE       reason for closing, as text. With REMOVED, a u64 configuration index comes first.
#                                                                        flags OUTDATED REMOVED
#    OFFER     snapshot offer: u64 index, u64 index term, u32 last crc, u32 header crc, u64 size
#                                                                                flags PIPELINED
#    FETCH     snapshot piece request: u64 index, u32 header crc, u64 offset
#    PIECE     snapshot piece: u64 index, u32 header crc, u64 offset, data (empty: file is gone)
#    TIMEOUT_NOW  u64 last index, u64 last term. The leader gave up its lease: campaign now.
#    NAMED     u64 updated value of the configuration index in HELLO             flags KNOWN
#    RENEW     u64 ticket, then u64 lease ids. The response is GRANTED.
#
# Each pair of nodes has two connections. FETCH and PIECE use the bulk connection (BULK in its
# HELLO), and all other frames use the main one.
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_RECORD, iovec
from dengine._core.raft.messages cimport Message

cdef enum:
    FRAME_ENTRIES = 1 << 20     # limit on entry bytes per append, unless it has only one entry
    FRAME_MAX = FRAME_ENTRIES + MAX_RECORD + 4096   # bytes after the length field
    PIECE = 256 << 10           # snapshot bytes per frame; bounds the work of one step

cdef enum:
    PROTOCOL = 1
    FRAME_HEADER = 20
    PARTS = 64                  # maximum borrowed buffers in one write to a peer

cdef enum FrameKind:            # 2 to 6, and 16, are raft's MessageKind
    FRAME_HELLO = 1
    FRAME_VOTE = 2
    FRAME_VOTED = 3
    FRAME_APPEND = 4
    FRAME_HEARD = 5
    FRAME_DURABLE = 6
    FRAME_FORWARD = 7
    FRAME_REFUSED = 8
    FRAME_READ = 9
    FRAME_GRANTED = 10
    FRAME_PING = 11
    FRAME_BYE = 12
    FRAME_OFFER = 13
    FRAME_FETCH = 14
    FRAME_PIECE = 15
    FRAME_TIMEOUT_NOW = 16
    FRAME_NAMED = 17
    FRAME_RENEW = 18

cdef enum:
    LEASE_READ = 1              # flag of FRAME_READ
    DISK_FULL = 1               # flag of FRAME_REFUSED: no disk space (default: not the leader)
    TABLE_FULL = 2              # flag of FRAME_REFUSED: no room for new Idempotency-Keys
    RECEIVING = 1               # flag of FRAME_PING
    PIPELINED = 1               # flag of FRAME_OFFER: without it, 0.10 fetches one piece at a time
    BULK = 1                    # flag of FRAME_HELLO
    OUTDATED = 1                # flag of FRAME_BYE: the recipient runs on a stale copy of its data
    REMOVED = 2                 # flag of FRAME_BYE: the recipient is no longer a member
    KNOWN = 1                   # flag of FRAME_NAMED: the sender knows the recipient

cdef packed struct FrameHeader:
    uint32_t length
    uint32_t crc
    uint8_t kind
    uint8_t flags
    uint16_t zero
    uint64_t term

ctypedef struct Frame:          # a validated frame; borrows its body
    uint8_t kind
    uint8_t flags
    uint64_t term
    const char *body            # after the header
    size_t size

ctypedef struct PieceFields:    # body of FETCH or PIECE; `bytes` is borrowed
    uint64_t index
    uint32_t header_crc
    uint64_t offset
    const char *bytes
    size_t size

ctypedef struct Hello:
    uint16_t protocol
    uint64_t cluster
    uint64_t node
    uint64_t incarnation
    uint64_t to
    uint64_t last
    uint64_t start              # sequence number of the hard state save that began this run
    uint64_t nonce              # identifies the process
    uint64_t config             # index of the latest configuration that includes it; 0: none
    uint64_t max_version        # highest cluster version that the sender supports
    bint bulk

cdef enum FrameFault:
    FRAME_OK = 0
    FRAME_PART = 1              # more bytes are needed
    FRAME_LENGTH = 2            # out of range: not a dengine peer
    FRAME_CRC = 3
    FRAME_UNKNOWN = 4           # a kind or field of another version

# Validate the first frame in the n bytes at p and return a FrameFault. Set *used to the size of the
# whole frame, even for FRAME_PART if the size is known.
cdef int frame_check(const char *p, size_t n, Frame *out, size_t *used) noexcept nogil


cdef class Outbox:
    # The frames for one peer from one step: an owned buffer, interleaved with borrowed buffers
    # (log records). Borrowed buffers must stay valid until the outbox has been sent.
    cdef char *data
    cdef size_t size
    cdef size_t capacity
    cdef size_t opened                      # offset of the open frame
    cdef uint64_t total                     # bytes, including borrowed buffers
    cdef int splices
    cdef size_t splice_at[PARTS]            # offsets into data
    cdef const char *splice[PARTS]
    cdef size_t splice_size[PARTS]
    cdef size_t spliced                     # bytes borrowed by the open frame
    cdef int spliced_from
    cdef iovec parts[2 * PARTS + 1]

    cdef int begin(self, uint8_t kind, uint8_t flags, uint64_t term) except -1
    cdef int end(self) except -1
    cdef int put(self, const void *p, size_t n) except -1
    cdef int put_u16(self, uint16_t x) except -1
    cdef int put_u32(self, uint32_t x) except -1
    cdef int put_u64(self, uint64_t x) except -1
    cdef bint has_room(self, int pieces) noexcept
    cdef int borrow(self, const char *p, size_t n) noexcept
    cdef int message(self, const Message *m) except -1          # every kind but APPEND
    # Open an APPEND frame. The caller adds the records and calls end().
    cdef int append(self, const Message *m, uint32_t prev_crc) except -1
    cdef int hello(self, const Hello *h) except -1
    cdef int gather(self) noexcept                              # fill parts; return the count
    cdef void clear(self) noexcept
    cdef int reserve(self, size_t n) except -1

# Decode the body of a validated frame. Return -1 if it is malformed.
cdef int hello_decode(const Frame *f, Hello *out) noexcept nogil
cdef int piece_decode(const Frame *f, PieceFields *out) noexcept nogil
cdef int message_decode(const Frame *f, uint64_t peer, Message *out) noexcept nogil
# Point *records at the records, and store their count and the other fields in `out`.
cdef int append_decode(const Frame *f, uint64_t peer, Message *out, uint32_t *prev_crc,
                       const char **records, size_t *size) noexcept nogil
