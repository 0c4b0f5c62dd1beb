# What a write asks for <-> bytes: the payload of an ENTRY_COMMAND.
#
# Command: u8 op, u64 session, u64 sequence, u64 floor, then length-prefixed fields:
#    PUT, PUT_IF     [PUT_IF: u8 compare, u64 revision] u64 lease (0), u32 + key, u32 + value
#    DELETE, .._IF   [DELETE_IF: u8 compare, u64 revision] u32 + key
#    BATCH           u32 count, then so many times a Change, its key and its value
#    TXN             see steps.pxd
#    GRANT           u64 lease (0: a new id), u64 TTL in ms, u64 time
#    REVOKE          u64 lease
#    COMPACT         u64 1 + the oldest revision at which anybody will still read
#    ORDER           u32 + what a state machine of the program is to do
#    TOKEN           u8 Way, u32 + name, u32 + record: see tokens.pxd
#    RISE            nothing
#    REGISTER        u64 node, u64 incarnation, u64 nonce
# with KEYED in op: before these fields u64, u64 hash of the Idempotency-Key, u64 of the request
#
# The time at the end of a GRANT is replicated time in ms. It is 0 until a leader appends the entry
# and writes there when that was (`stamp_time`).
#
# Payload of an ENTRY_NOOP: nothing, or u64 by how much the revision jumps. Of an ENTRY_TICK: u64
# replicated time in ms, u64 time of before which results under an Idempotency-Key may go. Of an
# ENTRY_RENEWAL: the same, then u64 for each lease that is renewed, 1 to MAX_RENEWED. Of an
# ENTRY_SWITCH: u32 level that the cluster has from there on.
from cpython.bytes cimport PyBytes_CheckExact
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport (LEVEL2_COMMAND, LEVEL2_VALUE, MAX_KEY, MAX_VALUE, likely,
                                         unlikely)
from dengine._core.base.fields cimport Reader, Writer, give_bytes, take_bytes
from dengine._core.store.txn_codec cimport TIMED
from dengine._core.store.tokens cimport SWAP

cdef enum:
    MAX_CHANGES = 10000         # of one batch: a turn applies it whole, in up to 20 ms
    MAX_RENEWED = 10000         # likewise, leases of one entry

cdef enum Op:
    GET = 0                     # never in a command: the op of a Waiter that reads
    PUT = 1
    DELETE = 2
    PUT_IF = 3
    DELETE_IF = 4
    BATCH = 5                   # all of its changes at one revision
    # 6 to 15: only behind an ENTRY_SWITCH, which makes sure that all nodes know them
    TXN = 6                     # comparisons, then one of two lists of steps
    GRANT = 7                   # makes a lease
    REVOKE = 8                  # ends one: all of its keys go at one revision
    COMPACT = 9                 # takes no revision: who reads the past is told what it may not see
    ORDER = 10                  # for a state machine of the program: see orders.pxd
    TOKEN = 11                  # who may ask over HTTP: see tokens.pxd
    RISE = 15                   # changes nothing: it is there for the switch before it
    REGISTER = 16

cdef enum:
    KEYED = 64                  # bit of op

cdef enum:
    # The highest cluster level that this program knows; the current one is Machine.level. Level 1
    # is version 0.1. Level 2 (version 0.2) adds operations 6 to 15, level 3 commands above 1 MiB.
    LEVEL = 3

cdef enum Compare:
    IS_REVISION = 0             # the key's mod_revision equals `revision`; 0: it does not exist
    EXISTS = 1

cdef enum:
    COMMAND_HEADER = 25         # op, session, sequence, floor
    KEYED_BYTES = 24            # hashes of an Idempotency-Key and of the request

ctypedef struct Command:
    uint8_t op
    uint8_t compare             # of a condition; TOKEN: a Way
    uint64_t session
    uint64_t sequence
    uint64_t floor
    uint64_t revision           # a condition; COMPACT
    uint64_t lease              # of a put: 0, or the lease that the key is put on
    uint64_t ttl                # of a put: 0, or ms of a lease that has this key only; GRANT
    uint64_t time_ms            # replicated, as the leader stamped it
    uint64_t node               # REGISTER
    uint64_t incarnation
    uint64_t nonce
    bint keyed
    uint64_t idempotency[2]     # KEYED
    uint64_t print
    const char *key
    uint32_t key_size
    const char *value
    uint32_t value_size         # BATCH, TXN: of the largest value in it
    uint32_t count              # BATCH: 1 to MAX_CHANGES
    Reader changes              # BATCH: all of them, each good; TXN: its Branches, likewise

cdef packed struct Change:      # of a batch
    uint8_t op                  # PUT or DELETE
    uint8_t zero
    uint16_t key_size
    uint32_t value_size         # DELETE: 0

# A key or value that a user gave: bytes, or str as UTF-8. TypeError.
cdef bytes bytes_of(object x)

cdef inline bytes text(object x):
    return <bytes>x if likely(PyBytes_CheckExact(x)) else bytes_of(x)

# 0; -1: not a command of this format; -2: an op of a newer format.
cdef int command_decode(const char *p, size_t n, Command *out) noexcept nogil

cdef inline uint8_t level_of(const Command *c, size_t n) noexcept nogil:
    """Returns the lowest cluster level whose nodes can all apply this command of n bytes."""
    if unlikely(n > LEVEL2_COMMAND or c.value_size > LEVEL2_VALUE):
        return 3
    if unlikely(c.op == TOKEN) and c.compare == SWAP:
        return 3
    return 2 if BATCH < c.op <= RISE else 1

# Returns whether the command can only shrink the store. `reads`: a transaction may also read.
cdef bint only_deletes(const char *p, size_t n, bint reads) noexcept nogil

cdef inline int take_change(Reader *r, Command *out) noexcept nogil:
    """The next one of a batch: op, key and value. -1 or -2 as of a command."""
    cdef const Change *c = <const Change *>take_bytes(r, sizeof(Change))
    out.op = GET if unlikely(c == NULL) else c.op
    if unlikely(out.op != PUT and out.op != DELETE):
        return -1 if r.bad else -2
    out.key_size = c.key_size
    out.value_size = c.value_size
    out.lease = out.ttl = 0
    out.key = take_bytes(r, c.key_size)
    out.value = take_bytes(r, c.value_size)
    return -1 if unlikely(
        r.bad or c.zero or c.key_size == 0 or c.key_size > MAX_KEY
        or c.value_size > (MAX_VALUE if c.op == PUT else 0)) else 0

cdef inline void give_change(Writer *w, uint8_t op, const char *key, size_t key_size,
                             const char *value, size_t value_size) noexcept nogil:
    cdef Change c
    c.op = op
    c.zero = 0
    c.key_size = <uint16_t>key_size
    c.value_size = <uint32_t>value_size
    give_bytes(w, &c, sizeof(c))
    give_bytes(w, key, key_size)
    give_bytes(w, value, value_size)

# TooLargeError: there is no key or value of so many bytes.
cdef int refuse_size(size_t key_size, size_t value_size) except -1

cdef inline int check_size(size_t key_size, size_t value_size) except -1:
    if unlikely(key_size == 0 or key_size > MAX_KEY or value_size > MAX_VALUE):
        refuse_size(key_size, value_size)
    return 0

# The payload of a write, session fields zero (`stamp` fills them in). Raises TooLargeError.
cdef bytes encode_put(bytes key, bytes value)
cdef bytes encode_delete(bytes key)
cdef uint64_t revision_of(object given) except? 0       # `if_revision` of a call; RequestError
cdef bytes encode_put_if(bytes key, bytes value, int compare, uint64_t revision)
cdef bytes encode_delete_if(bytes key, int compare, uint64_t revision)
# A copy of such a command under an Idempotency-Key: `digest` are the 24 bytes of its hashes.
cdef bytes encode_keyed(bytes command, bytes digest)
# `lease`: 0, or an id that a caller may choose
cdef bytes encode_grant(uint64_t lease, uint64_t ttl_ms)
cdef bytes encode_revoke(uint64_t lease)
cdef bytes encode_compact(uint64_t revision)
cdef bytes encode_order(bytes order)
# `record`: of a token; empty: it goes
cdef bytes encode_token(uint8_t way, bytes name, bytes record)
cdef bytes encode_register(uint64_t node, uint64_t incarnation, uint64_t nonce)
# Writes the session fields into a copy of a command at `at` (its record's payload).
cdef void stamp(char *at, uint64_t session, uint64_t sequence, uint64_t floor) noexcept nogil
# Does the command end with a time that its leader stamps? By its first byte.
cdef inline bint carries_time(const char *command) noexcept nogil:
    cdef uint8_t op = command[0] & ~KEYED
    if op == TXN:               # where its Branches begin with their flags
        return command[COMMAND_HEADER + (KEYED_BYTES if command[0] & KEYED else 0)] & TIMED
    return op == GRANT

# A copy of the n bytes of such a command, with its time.
cdef bytes stamp_time(const char *command, size_t n, uint64_t time_ms)
cdef bytes encode_rise()
cdef bytes encode_jump(uint64_t jump)
cdef bytes encode_switch(uint32_t level)
cdef bytes encode_tick(uint64_t clock_ms, uint64_t horizon_ms)
# -1: it is none
cdef int jump_decode(const char *p, size_t n, uint64_t *jump) noexcept nogil
cdef int switch_decode(const char *p, size_t n, uint32_t *level) noexcept nogil
cdef int tick_decode(const char *p, size_t n, uint64_t *clock_ms,
                     uint64_t *horizon_ms) noexcept nogil
# `ids` points at `count` of them, at no multiple of 8.
cdef int renewal_decode(const char *p, size_t n, uint64_t *clock_ms, uint64_t *horizon_ms,
                        const char **ids, size_t *count) noexcept nogil
