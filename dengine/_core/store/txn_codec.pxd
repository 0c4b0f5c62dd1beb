# The encoding of a transaction: comparisons, and two lists of operations of which one is run.
#
# Payload of a TXN after the command header (and hashes), little-endian: TxnHeader, the comparisons,
# the `then` operations, the `otherwise` operations, and a u64 time in ms. The time is 0 until the
# leader stamps it, and stays 0 unless the transaction is TIMED.
#    comparison   CompareHeader, key, end, value
#    operation    OperationHeader, key, end, value; a NEST's value is a TxnHeader and its parts
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.fields cimport Reader, take_bytes
from dengine._core.base.interfaces cimport MAX_KEY, MAX_VALUE, unlikely

cdef enum:
    MAX_OPERATIONS = 10000      # comparisons and operations per transaction, with nested ones
    TIME_BYTES = 8              # the time that the leader stamps at the end of a command

cdef enum CompareTarget:        # all numeric targets of a missing key are 0
    VALUE = 0
    VERSION = 1
    CREATED = 2                 # create_revision
    MODIFIED = 3                # mod_revision
    LEASED = 4                  # lease ID
    COUNT = 5                   # number of keys; this and the later targets need a range
    NEWEST = 6                  # highest mod_revision, or 0 for an empty range
    OLDEST = 7                  # lowest create_revision, or 0 for an empty range
    TARGETS

cdef enum Relation:
    EQUAL = 0
    NOT_EQUAL = 1
    GREATER = 2
    LESS = 3
    RELATIONS

cdef enum OperationKind:
    SET = 1                     # number: the lease or, with the TTL flag, the TTL in ms
    REMOVE = 2
    READ = 3
    LIST = 4                    # read a range; number: the limit, or 0 for none
    CLEAR = 5                   # delete a range; number as for LIST
    ADD = 6                     # add the i64 value to a decimal; number: the TTL of a new key
    NEST = 7                    # a nested transaction, which cannot nest further
    TOUCH = 8                   # rewrite a key's own value; number: the TTL, with that flag
    OPERATION_KINDS

cdef enum:                      # operation flags
    TTL = 1
    REVERSE = 2
    ONLY_KEYS = 4               # LIST: omit the values
    ONLY_COUNT = 8              # LIST: return only the count

cdef enum:                      # TxnHeader flags
    REPORT_FOUND = 1            # if a comparison fails, `revision` reports the value found
    TIMED = 2                   # outer header only: an operation has a TTL, so stamp the time
    TOUCHES = 4                 # outer header only: contains a TOUCH
    UNKNOWN_FLAG = 8            # this and higher bits belong to a newer format

cdef packed struct TxnHeader:
    uint8_t flags
    uint8_t zero
    uint16_t zeros
    uint32_t compares           # size of each part in bytes
    uint32_t then
    uint32_t otherwise

cdef packed struct CompareHeader:
    uint8_t target
    uint8_t relation
    uint8_t ranged              # compare all keys in [key, end); an empty end is unbounded
    uint8_t zero
    uint16_t key_size
    uint16_t end_size
    uint32_t value_size         # VALUE only
    uint64_t number             # all other targets; 0 for VALUE

cdef packed struct OperationHeader:
    uint8_t kind
    uint8_t flags
    uint16_t key_size
    uint16_t end_size
    uint16_t zero
    uint32_t value_size
    uint64_t number

ctypedef struct Parts:          # a transaction's parts, borrowed from its encoding
    uint8_t flags
    Reader compares
    Reader then
    Reader otherwise

ctypedef struct Comparison:
    const CompareHeader *head
    const char *key
    const char *end
    const char *value

ctypedef struct Operation:
    const OperationHeader *head
    const char *key
    const char *end
    const char *value

cdef inline void take_parts(Reader *r, Parts *out) noexcept nogil:
    cdef const TxnHeader *b = <const TxnHeader *>take_bytes(r, sizeof(TxnHeader))
    out.flags = 0 if b == NULL else b.flags
    if unlikely(b == NULL):
        out.compares = out.then = out.otherwise = r[0]
        return
    if unlikely(b.zero or b.zeros):
        out.flags = UNKNOWN_FLAG
    take_part(r, b.compares, &out.compares)
    take_part(r, b.then, &out.then)
    take_part(r, b.otherwise, &out.otherwise)

cdef inline void take_part(Reader *r, size_t n, Reader *out) noexcept nogil:
    out.at = <const uint8_t *>take_bytes(r, n)
    out.end = out.at + (0 if out.at == NULL else n)
    out.bad = r.bad

cdef inline bint take_comparison(Reader *r, Comparison *out) noexcept nogil:
    """Decode the next comparison. Return False at the end or if it is truncated."""
    if r.at == r.end:
        return False
    out.head = <const CompareHeader *>take_bytes(r, sizeof(CompareHeader))
    if unlikely(r.bad):
        return False
    out.key = take_bytes(r, out.head.key_size)
    out.end = take_bytes(r, out.head.end_size)
    out.value = take_bytes(r, out.head.value_size)
    return not r.bad

cdef inline bint take_operation(Reader *r, Operation *out) noexcept nogil:
    """Decode the next operation. Return False at the end or if it is truncated."""
    if r.at == r.end:
        return False
    out.head = <const OperationHeader *>take_bytes(r, sizeof(OperationHeader))
    if unlikely(r.bad):
        return False
    out.key = take_bytes(r, out.head.key_size)
    out.end = take_bytes(r, out.head.end_size)
    out.value = take_bytes(r, out.head.value_size)
    return not r.bad

# Validate a whole transaction up front, so that applying it cannot stop at malformed data. Return 0
# if valid, -1 if malformed, or NEWER_FORMAT. Sets `largest` to the largest value size.
cdef int check_parts(Reader *r, uint32_t *largest) noexcept nogil
# Return whether all operations are deletes. With `reads`, reads are allowed alongside a delete.
cdef bint parts_only_delete(Reader r, bint reads) noexcept nogil
