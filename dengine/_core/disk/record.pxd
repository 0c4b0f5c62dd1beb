# Encoding of log entries as records. The same bytes are used on disk and on the wire.
#
# Record (little-endian, 8-byte aligned):
#    0 u32 length    whole record without padding; 0 marks the end of the records
#    4 u32 crc       CRC-32C of bytes [8, length), seeded with the previous record's crc
#    8 u64 term     16 u64 index     24 u8 kind   25 u8 flags (0)   26 u16 0
#   28 u32 raw length (0)   32 payload
#
# For the payload of ENTRY_CONFIG see raft/members.pxd; for all others see store/command.pxd.
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

cdef enum EntryKind:
    ENTRY_NOOP = 1
    ENTRY_COMMAND = 2
    ENTRY_CONFIG = 3
    ENTRY_TICK = 4
    ENTRY_SWITCH = 5            # cluster version switch; dengine 0.1 rejects such a log
    ENTRY_RENEWAL = 6           # a tick that also renews leases
    # Each later cluster version has a kind of its own, so that older releases reject such a log
    # before they change a file, or mistake the records after it for corruption.
    ENTRY_SWITCH3 = 7
    ENTRY_SWITCH4 = 8
    ENTRY_SWITCH5 = 9

cdef inline bint is_switch(uint8_t kind) noexcept nogil:
    return kind == ENTRY_SWITCH or ENTRY_SWITCH3 <= kind <= ENTRY_SWITCH5

cdef packed struct Record:
    uint32_t length
    uint32_t crc
    uint64_t term
    uint64_t index
    uint8_t kind
    uint8_t flags
    uint16_t zero
    uint32_t raw_length

# Result of record_check: whether the n bytes at p start with a valid record that follows
# (index - 1, term, crc), and if not, why.
cdef enum RecordFault:
    RECORD_OK = 0
    RECORD_END = 1              # length 0
    RECORD_SHORT = 2            # fewer bytes than its length field says
    RECORD_LENGTH = 3           # out of range
    RECORD_CRC = 4
    RECORD_ORDER = 5            # index or term does not continue the chain
    RECORD_KIND = 6             # a kind, flag or field of a newer format

cdef int record_check(const char *p, size_t n, uint64_t index, uint64_t term,
                      uint32_t crc) noexcept nogil
# Return whether the n bytes are exactly a valid chain of records starting at index `first`.
cdef bint records_check(const char *at, size_t n, uint64_t first, uint64_t term,
                        uint32_t crc) noexcept nogil
# Write header, payload and padding, padded(RECORD_HEADER + n) bytes, to `to`. Return the crc.
cdef uint32_t record_encode(char *to, uint64_t term, uint64_t index, uint8_t kind,
                            const char *payload, size_t n, uint32_t crc) noexcept nogil
