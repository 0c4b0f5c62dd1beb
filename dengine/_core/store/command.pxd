# Encoding and decoding of write commands, the payload of an ENTRY_COMMAND.
#
# Command: u8 op, u64 session, u64 sequence, u64 floor, then length-prefixed fields:
#    PUT, PUT_IF     [PUT_IF: u8 compare, u64 revision] u64 lease (0), u32 + key, u32 + value
#    DELETE, .._IF   [DELETE_IF: u8 compare, u64 revision] u32 + key
#    BATCH           u32 count, then `count` times: Change, key, value
#    TXN             see txn_codec.pxd; a scope may precede its time
#    GRANT           u64 lease (0: a new id), u64 TTL in ms, u64 time
#    REVOKE          u64 lease, and optionally a scope: see scope.pxd
#    COMPACT         u64 oldest revision that stays readable + 1
#    MACHINE_COMMAND u32 + command for a user-defined state machine
#    TOKEN           u8 TokenMode, u32 + name, u32 + record: see tokens.pxd
#    LOCK            u64 lease, u64 TTL in ms, u32 + key, u32 + value, u64 time
#    UPGRADE         no fields
#    REGISTER        u64 node, u64 incarnation, u64 nonce
# For session, sequence and floor, see sessions.pxd.
#
# If op has the KEYED bit, these fields are preceded by a hash of the Idempotency-Key (2 u64) and a
# hash of the request (u64). If it also has the IN_SESSION bit, those three are the ID of a client
# session, the write's sequence number, and the index that it was first sent after: see clients.pxd.
#
# The time at the end of a GRANT or LOCK is replicated time in ms. It is 0 until the leader stamps
# it on appending the entry (`stamp_time`).
#
# Payloads of the other entry kinds:
#    ENTRY_NOOP      empty, or u64 size of a revision jump
#    ENTRY_TICK      u64 replicated time in ms, u64 horizon: older idempotency results may expire
#    ENTRY_RENEWAL   the same, then a u64 ID for each renewed lease (1 to MAX_RENEWED)
#    ENTRY_SWITCH    u32 cluster version from this entry on
from cpython.bytes cimport PyBytes_CheckExact
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.fields cimport NEWER_FORMAT, Reader, Writer, put_bytes, take_bytes
from dengine._core.base.interfaces cimport MAX_KEY, MAX_VALUE, likely, unlikely
from dengine._core.store.txn_codec cimport TIMED

cdef enum:
    MAX_CHANGES = 10000         # per batch, which is applied within one step (up to 20 ms)
    MAX_ARGUMENTS = 1 << 20     # bytes, of a command for a state machine
    MAX_RENEWED = 10000         # leases per renewal entry, for the same reason

cdef enum Op:
    GET = 0                     # never in a command; the op of a Waiter that reads
    PUT = 1
    DELETE = 2
    PUT_IF = 3
    DELETE_IF = 4
    BATCH = 5                   # several changes at one revision
    TXN = 6                     # comparisons, then one of two lists of operations
    GRANT = 7                   # creates a lease
    REVOKE = 8                  # ends a lease and deletes its keys at one revision
    COMPACT = 9                 # makes older revisions unreadable; takes no revision itself
    MACHINE_COMMAND = 10        # for a user-defined state machine: see machine_log.pxd
    TOKEN = 11                  # changes an access token: see tokens.pxd
    LOCK = 12                   # creates a lease, and with it the key of a lock's holder or waiter
    UPGRADE = 15                # a no-op, only in old logs
    REGISTER = 16

cdef enum:
    KEYED = 64                  # flag bits in op
    IN_SESSION = 128

cdef enum Compare:
    IS_REVISION = 0             # the key's mod_revision equals `revision`; 0: it does not exist
    EXISTS = 1

cdef enum:
    COMMAND_HEADER = 25         # op, session, sequence, floor
    KEYED_BYTES = 24            # hashes of the Idempotency-Key and of the request

ctypedef struct Command:
    uint8_t op
    uint8_t compare             # a Compare; for TOKEN, a TokenMode
    uint64_t session
    uint64_t sequence
    uint64_t floor
    uint64_t revision           # expected revision; also used by COMPACT
    uint64_t lease              # put: lease to attach the key to, or 0
    uint64_t ttl                # put: TTL in ms of a single-key lease, or 0; also used by GRANT
    uint64_t time_ms            # replicated time stamped by the leader
    uint64_t node               # REGISTER
    uint64_t incarnation
    uint64_t nonce
    bint keyed
    bint in_session             # KEYED
    uint64_t idempotency[2]     # KEYED
    uint64_t fingerprint
    const char *key             # TXN, REVOKE: the scope, if any
    uint32_t key_size
    const char *value
    uint32_t value_size         # BATCH, TXN: size of the largest value
    uint32_t count              # BATCH: 1 to MAX_CHANGES
    Reader changes              # validated; BATCH: its changes, TXN: its TxnHeader and body

cdef packed struct Change:      # one change in a batch
    uint8_t op                  # PUT or DELETE
    uint8_t zero
    uint16_t key_size
    uint32_t value_size         # DELETE: 0

# Convert a user's key or value to bytes, encoding str as UTF-8. Raises TypeError.
cdef bytes bytes_of(object x)

cdef inline bytes text(object x):
    return <bytes>x if likely(PyBytes_CheckExact(x)) else bytes_of(x)

# Return 0 on success, -1 for a malformed command, or NEWER_FORMAT for an unknown op.
cdef int command_decode(const char *p, size_t n, Command *out) noexcept nogil

# Return whether the command can only shrink the store. With `reads`, a transaction may also read.
cdef bint only_deletes(const char *p, size_t n, bint reads) noexcept nogil

cdef inline int take_change(Reader *r, Command *out) noexcept nogil:
    """Decode the op, key and value of a batch's next change. Returns like `command_decode`."""
    cdef const Change *c = <const Change *>take_bytes(r, sizeof(Change))
    out.op = GET if unlikely(c == NULL) else c.op
    if unlikely(out.op != PUT and out.op != DELETE):
        return -1 if r.bad else NEWER_FORMAT
    out.key_size = c.key_size
    out.value_size = c.value_size
    out.lease = out.ttl = 0
    out.key = take_bytes(r, c.key_size)
    out.value = take_bytes(r, c.value_size)
    return -1 if unlikely(
        r.bad or c.zero or c.key_size == 0 or c.key_size > MAX_KEY
        or c.value_size > (MAX_VALUE if c.op == PUT else 0)) else 0

cdef inline void put_change(Writer *w, uint8_t op, const char *key, size_t key_size,
                            const char *value, size_t value_size) noexcept nogil:
    cdef Change c
    c.op = op
    c.zero = 0
    c.key_size = <uint16_t>key_size
    c.value_size = <uint32_t>value_size
    put_bytes(w, &c, sizeof(c))
    put_bytes(w, key, key_size)
    put_bytes(w, value, value_size)

# Raise TooLargeError for an invalid key or value size.
cdef int raise_size_error(size_t key_size, size_t value_size) except -1

cdef inline int check_size(size_t key_size, size_t value_size) except -1:
    if unlikely(key_size == 0 or key_size > MAX_KEY or value_size > MAX_VALUE):
        raise_size_error(key_size, value_size)
    return 0

# The encoders leave the session fields zero for `stamp` to fill in. They raise TooLargeError.
cdef bytes encode_put(bytes key, bytes value)
cdef bytes encode_delete(bytes key)
cdef uint64_t revision_of(object value) except? 0   # converts `if_revision`; raises RequestError
cdef bytes encode_put_if(bytes key, bytes value, int compare, uint64_t revision)
cdef bytes encode_delete_if(bytes key, int compare, uint64_t revision)
# Return a copy of `command` with an Idempotency-Key. `digest` holds the 24 bytes of hashes.
cdef bytes encode_keyed(bytes command, bytes digest)
# Likewise for the 24 bytes of a client session. `command` has `n` >= COMMAND_HEADER bytes.
cdef bytes encode_in_session(const char *command, size_t n, const char *session)
# `lease` is a caller-chosen ID, or 0 to generate one.
cdef bytes encode_grant(uint64_t lease, uint64_t ttl_ms)
cdef bytes encode_revoke(uint64_t lease)
cdef bytes encode_lock(uint64_t lease, uint64_t ttl_ms, bytes key, bytes value)
cdef bytes encode_compact(uint64_t revision)
cdef bytes encode_machine_command(bytes payload)
# An empty `record` deletes the token.
cdef bytes encode_token(uint8_t mode, bytes name, bytes record)
cdef bytes encode_register(uint64_t node, uint64_t incarnation, uint64_t nonce)
# Write the session fields into the encoded command at `at`.
cdef void stamp(char *at, uint64_t session, uint64_t sequence, uint64_t floor) noexcept nogil
# Return whether the command ends with a time that the leader must stamp.
cdef inline bint carries_time(const char *command) noexcept nogil:
    cdef uint8_t op = command[0] & ~(KEYED | IN_SESSION)
    if op == TXN:               # the flags are the first byte of its TxnHeader
        return command[COMMAND_HEADER + (KEYED_BYTES if command[0] & KEYED else 0)] & TIMED
    return op == GRANT or op == LOCK

# Return whether a command has an Idempotency-Key, and not a client session.
cdef inline bint has_key(const char *command) noexcept nogil:
    return command[0] & (KEYED | IN_SESSION) == KEYED

# Return a copy of a command that carries a time, with that time filled in.
cdef bytes stamp_time(const char *command, size_t n, uint64_t time_ms)
cdef bytes encode_jump(uint64_t jump)
cdef bytes encode_switch(uint32_t version)
cdef bytes encode_tick(uint64_t clock_ms, uint64_t horizon_ms)
# These decoders return -1 for a malformed payload.
cdef int jump_decode(const char *p, size_t n, uint64_t *jump) noexcept nogil
cdef int switch_decode(const char *p, size_t n, uint32_t *version) noexcept nogil
cdef int tick_decode(const char *p, size_t n, uint64_t *clock_ms,
                     uint64_t *horizon_ms) noexcept nogil
# Sets `ids` to an unaligned array of `count` lease IDs.
cdef int renewal_decode(const char *p, size_t n, uint64_t *clock_ms, uint64_t *horizon_ms,
                        const char **ids, size_t *count) noexcept nogil
