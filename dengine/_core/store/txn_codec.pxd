# What a transaction asks for <-> bytes: comparisons, and two lists of steps of which one is made.
#
# Payload of a TXN behind its header (and hashes), little-endian: Branches, its comparisons, the
# steps of `then` and those of `otherwise`; then u64 time in ms, 0 until a leader appends it, and
# for good where nothing is TIMED.
#    comparison   Against, key, end, value
#    step         Move, key, end, value; of a NEST the value is Branches and what belongs to it
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_KEY, MAX_VALUE, unlikely
from dengine._core.base.fields cimport Reader, take_bytes

cdef enum:
    MAX_STEPS = 10000           # comparisons and steps of one transaction, nested ones too
    TIME_BYTES = 8              # at the end of a command in which a leader writes the time

cdef enum What:                 # is compared. Of a missing key all numbers are 0
    VALUE = 0
    VERSION = 1
    CREATED = 2                 # create_revision
    CHANGED = 3                 # mod_revision
    LEASED = 4                  # id of the lease
    COUNT = 5                   # of a range, from here on: how many keys it has
    NEWEST = 6                  # the highest mod_revision, 0 where there is no key
    OLDEST = 7                  # the lowest create_revision, likewise
    WHATS

cdef enum Relation:
    EQUAL = 0
    UNEQUAL = 1
    ABOVE = 2
    BELOW = 3
    RELATIONS

cdef enum Deed:                 # of a step
    SET = 1                     # number: the lease or, with TTL, ms
    REMOVE = 2
    READ = 3
    LIST = 4                    # a range; number: at most so many, 0: all
    CLEAR = 5                   # likewise: deletes them
    ADD = 6                     # to a decimal number; value: i64, number: as of SET, for a new key
    NEST = 7                    # another transaction, which has none in it
    DEEDS

cdef enum:                      # flags of a step
    TTL = 1
    REVERSE = 2
    ONLY_KEYS = 4               # of a LIST: without values
    ONLY_COUNT = 8              # of a LIST: how many

cdef enum:                      # flags of Branches
    TELLS_FOUND = 1             # where a comparison fails, `revision` tells what was found
    TIMED = 2                   # of the outer one: a step has a TTL, so a leader writes the time
    UNKNOWN_FLAG = 4            # from here on they are of a newer format

cdef packed struct Branches:
    uint8_t flags
    uint8_t zero
    uint16_t zeros
    uint32_t compares           # bytes of each part
    uint32_t then
    uint32_t otherwise

cdef packed struct Against:
    uint8_t what
    uint8_t relation
    uint8_t ranged              # of all keys from `key` on that are below `end`; none: to the last
    uint8_t zero
    uint16_t key_size
    uint16_t end_size
    uint32_t value_size         # VALUE only
    uint64_t number             # all others; of VALUE 0

cdef packed struct Move:
    uint8_t deed
    uint8_t flags
    uint16_t key_size
    uint16_t end_size
    uint16_t zero
    uint32_t value_size
    uint64_t number

ctypedef struct Parts:          # of a transaction, borrowed from its bytes
    uint8_t flags
    Reader compares
    Reader then
    Reader otherwise

ctypedef struct Comparison:
    const Against *head
    const char *key
    const char *end
    const char *value

ctypedef struct Step:
    const Move *head
    const char *key
    const char *end
    const char *value

cdef inline void take_parts(Reader *r, Parts *out) noexcept nogil:
    cdef const Branches *b = <const Branches *>take_bytes(r, sizeof(Branches))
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
    """False: there is no more, or it is cut short."""
    if r.at == r.end:
        return False
    out.head = <const Against *>take_bytes(r, sizeof(Against))
    if unlikely(r.bad):
        return False
    out.key = take_bytes(r, out.head.key_size)
    out.end = take_bytes(r, out.head.end_size)
    out.value = take_bytes(r, out.head.value_size)
    return not r.bad

cdef inline bint take_step(Reader *r, Step *out) noexcept nogil:
    """Likewise."""
    if r.at == r.end:
        return False
    out.head = <const Move *>take_bytes(r, sizeof(Move))
    if unlikely(r.bad):
        return False
    out.key = take_bytes(r, out.head.key_size)
    out.end = take_bytes(r, out.head.end_size)
    out.value = take_bytes(r, out.head.value_size)
    return not r.bad

# Is this what a transaction may hold? It is looked at whole: nothing may turn out bad once the
# first change is made. 0; -1: it is none; -2: it is of a newer format. `largest`: bytes of its
# largest value.
cdef int check_parts(Reader *r, uint32_t *largest) noexcept nogil
# Returns whether its steps only delete. `reads`: it may also read, if it deletes something.
cdef bint parts_only_delete(Reader r, bint reads) noexcept nogil
