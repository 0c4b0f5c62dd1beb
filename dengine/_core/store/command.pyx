"""Encodes and decodes commands, and enforces key and value size limits. See command.pxd."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.string cimport memcmp, memcpy, strlen

from dengine._core.base.fields cimport (put_u32, put_u64, put_u8, read_from, take_u32, take_u64,
                                        take_u8)
from dengine._core.base.interfaces cimport MAX_COMMAND
from dengine._core.store.leases cimport LEASE_TTL_MAX, is_lock_key, is_valid_custom_id
from dengine._core.store.tokens cimport MAX_NAME, MAX_TOKEN, REPLACE, SWAP, TOKEN_DIGEST
from dengine._core.store.txn_codec cimport (TIME_BYTES, Parts, check_parts, parts_only_delete,
                                            take_parts)

from dengine.errors import RequestError, RevisionError, TooLargeError

cdef enum:
    TICK_BYTES = 16             # replicated time and the horizon

cdef const char *MARKER = b"-certificate-"      # see dengine/_security/tokens.py

cdef packed struct CommandHeader:
    uint8_t op
    uint64_t session
    uint64_t sequence
    uint64_t floor

cdef packed struct PutHead:     # a plain put, the most common command; the key follows
    CommandHeader header
    uint64_t lease
    uint32_t key_size


cdef uint8_t take_hashes(Reader *r, uint8_t op, Command *out) noexcept nogil:
    """Decode the idempotency hashes of a KEYED command, and return its op without the flags."""
    out.keyed = True
    out.in_session = op & IN_SESSION
    out.idempotency[0] = take_u64(r)
    out.idempotency[1] = take_u64(r)
    out.fingerprint = take_u64(r)
    return op & ~(KEYED | IN_SESSION)


cdef int take_changes(Reader *r, Command *out) noexcept nogil:
    """Validate a whole batch up front, so that applying it cannot stop at a malformed change."""
    cdef Command each
    cdef uint32_t _
    cdef int error
    out.count = take_u32(r)
    out.changes = r[0]
    if out.count == 0 or out.count > MAX_CHANGES:
        return -1
    for _ in range(out.count):
        error = take_change(r, &each)
        if unlikely(error):
            return error
        out.value_size = max(out.value_size, each.value_size)
    return -1 if r.at != r.end else 0


cdef int take_txn(Reader *r, Command *out) noexcept nogil:
    cdef Parts parts
    cdef Reader body
    if r.end - r.at < TIME_BYTES:
        return -1
    r.end -= TIME_BYTES
    memcpy(&out.time_ms, r.end, TIME_BYTES)
    body = r[0]
    take_parts(r, &parts)
    if not r.bad:
        body.end = r.at
    out.changes = body
    return check_parts(&body, &out.value_size) or take_scope(r, out)


cdef int take_lock(Reader *r, Command *out) noexcept nogil:
    out.lease = take_u64(r)
    out.ttl = take_u64(r)
    out.key_size = take_u32(r)
    out.key = take_bytes(r, out.key_size)
    out.value_size = take_u32(r)
    out.value = take_bytes(r, out.value_size)
    out.time_ms = take_u64(r)
    return -1 if (r.bad or r.at != r.end or out.key_size > MAX_KEY or out.value_size > MAX_VALUE
                  or not 0 < out.ttl <= LEASE_TTL_MAX or not is_valid_custom_id(out.lease)
                  or not is_lock_key(out.key, out.key_size, out.lease)) else 0


cdef inline int take_scope(Reader *r, Command *out) noexcept nogil:
    """Decode the rest of a command as its scope, if it has one: see scope.pxd."""
    cdef uint32_t size
    if unlikely(r.at != r.end):
        out.key = <const char *>r.at
        out.key_size = <uint32_t>(r.end - r.at)
    while r.at != r.end and not r.bad:
        size = take_u32(r)
        take_bytes(r, size)
        r.bad |= size == 0 or size > MAX_KEY
    return -1 if r.bad else 0


cdef int command_decode(const char *p, size_t n, Command *out) noexcept nogil:
    cdef const CommandHeader *h = <const CommandHeader *>p
    if unlikely(n < COMMAND_HEADER or n > MAX_COMMAND):
        return -1
    out.op = h.op
    out.session = h.session
    out.sequence = h.sequence
    out.floor = h.floor
    out.ttl = 0
    out.keyed = False
    return take_put(p, n, out) if h.op == PUT else take_fields(p, n, out)


cdef inline int take_put(const char *p, size_t n, Command *out) noexcept nogil:
    cdef const PutHead *h = <const PutHead *>p
    cdef size_t fixed = sizeof(PutHead) + sizeof(out.value_size)
    if unlikely(n < fixed or h.lease or not 0 < h.key_size <= min(n - fixed, <size_t>MAX_KEY)):
        return -1
    out.lease = 0
    out.key = p + sizeof(PutHead)
    out.key_size = h.key_size
    out.value = p + fixed + h.key_size
    memcpy(&out.value_size, out.key + h.key_size, sizeof(out.value_size))
    return -1 if unlikely(out.value_size != n - fixed - h.key_size
                          or out.value_size > MAX_VALUE) else 0


cdef int take_fields(const char *p, size_t n, Command *out) noexcept nogil:
    """Decode the fields after the header of any command."""
    cdef Reader r
    cdef uint8_t op = out.op
    read_from(&r, p + COMMAND_HEADER, n - COMMAND_HEADER)
    out.key = NULL
    out.value = NULL
    out.key_size = 0
    out.value_size = 0
    if unlikely(op & KEYED):
        op = take_hashes(&r, op, out)
        r.bad |= op == REGISTER
    out.op = op
    if op >= PUT and op <= DELETE_IF:
        if op >= PUT_IF:
            out.compare = take_u8(&r)
            out.revision = take_u64(&r)
            r.bad |= out.compare > EXISTS
        if op == PUT or op == PUT_IF:
            out.lease = take_u64(&r)
            r.bad |= out.lease != 0
        out.key_size = take_u32(&r)
        out.key = take_bytes(&r, out.key_size)
        if op == PUT or op == PUT_IF:
            out.value_size = take_u32(&r)
            out.value = take_bytes(&r, out.value_size)
        r.bad |= out.key_size == 0 or out.key_size > MAX_KEY or out.value_size > MAX_VALUE
    elif op == GRANT:
        out.lease = take_u64(&r)
        out.ttl = take_u64(&r)
        out.time_ms = take_u64(&r)
        r.bad |= (out.ttl == 0 or out.ttl > LEASE_TTL_MAX
                  or (out.lease != 0 and not is_valid_custom_id(out.lease)))
    elif op == REVOKE:
        out.lease = take_u64(&r)
        return take_scope(&r, out)
    elif op == COMPACT:
        out.revision = take_u64(&r)
    elif op == MACHINE_COMMAND:
        out.value_size = take_u32(&r)
        out.value = take_bytes(&r, out.value_size)
    elif op == TOKEN:
        out.compare = take_u8(&r)
        out.key_size = take_u32(&r)
        out.key = take_bytes(&r, out.key_size)
        out.value_size = take_u32(&r)
        out.value = take_bytes(&r, out.value_size)
        r.bad |= (out.compare > SWAP or out.key_size == 0 or out.key_size > MAX_NAME
                  or out.value_size > MAX_TOKEN + (TOKEN_DIGEST if out.compare == SWAP else 0))
    elif op == REGISTER:
        out.node = take_u64(&r)
        out.incarnation = take_u64(&r)
        out.nonce = take_u64(&r)
    elif op == BATCH:
        return take_changes(&r, out)
    elif op == TXN:
        return take_txn(&r, out)
    elif op == LOCK:
        return take_lock(&r, out)
    elif op != UPGRADE:
        return NEWER_FORMAT
    return -1 if r.bad or r.at != r.end else 0


cdef bint only_deletes(const char *p, size_t n, bint reads) noexcept nogil:
    cdef Command c, change
    cdef uint32_t _
    if command_decode(p, n, &c):
        return False
    if c.op == TXN:
        return parts_only_delete(c.changes, reads)
    if c.op == TOKEN:                           # a revocation, or the marker that precedes one
        return (c.compare == REPLACE and c.value_size == 0) or (
            c.key_size > strlen(MARKER) and memcmp(c.key, MARKER, strlen(MARKER)) == 0)
    if c.op != BATCH:
        return c.op == DELETE or c.op == DELETE_IF or c.op == REVOKE
    for _ in range(c.count):
        take_change(&c.changes, &change)
        if change.op != DELETE:
            return False
    return True


cdef inline bytes new_command(uint8_t op, size_t n, Writer *w):
    """Allocate a command with `n` bytes of fields, write its header, and point `w` after that."""
    cdef bytes out = PyBytes_FromStringAndSize(NULL, COMMAND_HEADER + n)
    cdef CommandHeader *h = <CommandHeader *>PyBytes_AS_STRING(out)
    h[0] = CommandHeader(op, 0, 0, 0)
    w.at = <uint8_t *>(h + 1)
    w.end = w.at + n
    w.bad = False
    return out


cdef bytes bytes_of(object x):
    if isinstance(x, str):
        return (<str>x).encode("utf-8")
    if isinstance(x, (bytes, bytearray, memoryview)):
        return bytes(x)
    raise TypeError(f"keys and values must be bytes or str, not {type(x).__name__}; use str() "
                    "for a number, tobytes() for an array, or a typed view for other objects")


cdef int raise_size_error(size_t key_size, size_t value_size) except -1:
    if key_size == 0:
        error = TooLargeError("key must not be empty")
        error.outcome = "EMPTY_KEY"
        raise error
    if key_size > MAX_KEY:
        raise TooLargeError(f"key is too long: {key_size} bytes, the limit is {MAX_KEY}")
    raise TooLargeError(f"value is too large: {value_size} bytes, the limit is {MAX_VALUE}; "
                        "split it across several keys")


cdef inline bytes encode(uint8_t op, uint8_t compare, uint64_t revision, bytes key, bytes value):
    cdef bint puts = op == PUT_IF
    if unlikely(key is None or (puts and value is None)):
        raise TypeError("keys and values must be bytes")
    cdef size_t k = PyBytes_GET_SIZE(key)
    cdef size_t v = 0 if value is None else PyBytes_GET_SIZE(value)
    check_size(k, v)
    cdef bint conditional = op >= PUT_IF
    cdef Writer w
    cdef bytes out = new_command(op, (9 if conditional else 0) + 4 + k + (12 + v if puts else 0),
                                 &w)
    if conditional:
        put_u8(&w, compare)
        put_u64(&w, revision)
    if puts:
        put_u64(&w, 0)
    put_u32(&w, <uint32_t>k)
    put_bytes(&w, PyBytes_AS_STRING(key), k)
    if puts:
        put_u32(&w, <uint32_t>v)
        put_bytes(&w, PyBytes_AS_STRING(value), v)
    return out


cdef bytes encode_put(bytes key, bytes value):
    if unlikely(key is None or value is None):
        raise TypeError("keys and values must be bytes")
    cdef size_t k = PyBytes_GET_SIZE(key), v = PyBytes_GET_SIZE(value)
    check_size(k, v)
    cdef uint32_t value_size = <uint32_t>v
    cdef bytes out = PyBytes_FromStringAndSize(NULL, sizeof(PutHead) + k + sizeof(value_size) + v)
    cdef PutHead *h = <PutHead *>PyBytes_AS_STRING(out)
    cdef char *at = <char *>(h + 1)
    h[0] = PutHead(CommandHeader(PUT, 0, 0, 0), 0, <uint32_t>k)
    memcpy(at, PyBytes_AS_STRING(key), k)
    memcpy(at + k, &value_size, sizeof(value_size))
    memcpy(at + k + sizeof(value_size), PyBytes_AS_STRING(value), v)
    return out


cdef bytes encode_delete(bytes key):
    return encode(DELETE, 0, 0, key, None)


cdef uint64_t revision_of(object value) except? 0:
    try:
        return value
    except OverflowError:
        raise RevisionError(f"if_revision={value} is out of range; pass the key's revision, or 0 "
                            "if the key must not exist") from None


cdef bytes encode_put_if(bytes key, bytes value, int compare, uint64_t revision):
    return encode(PUT_IF, compare, revision, key, value)


cdef bytes encode_delete_if(bytes key, int compare, uint64_t revision):
    return encode(DELETE_IF, compare, revision, key, None)


cdef bytes encode_grant(uint64_t lease, uint64_t ttl_ms):
    cdef Writer w
    if lease != 0 and not is_valid_custom_id(lease):
        raise RequestError(f"lease ID {lease} is reserved for generated IDs or is not below 2**63; "
                           "choose another ID or omit it")
    cdef bytes out = new_command(GRANT, 24, &w)
    put_u64(&w, lease)
    put_u64(&w, ttl_ms)
    put_u64(&w, 0)
    return out


cdef bytes encode_revoke(uint64_t lease):
    return encode_number(REVOKE, lease)


cdef bytes encode_lock(uint64_t lease, uint64_t ttl_ms, bytes key, bytes value):
    cdef size_t k = PyBytes_GET_SIZE(key), v = PyBytes_GET_SIZE(value)
    cdef Writer w
    check_size(k, v)
    cdef bytes out = new_command(LOCK, 32 + k + v, &w)
    put_u64(&w, lease)
    put_u64(&w, ttl_ms)
    put_u32(&w, <uint32_t>k)
    put_bytes(&w, PyBytes_AS_STRING(key), k)
    put_u32(&w, <uint32_t>v)
    put_bytes(&w, PyBytes_AS_STRING(value), v)
    put_u64(&w, 0)
    return out


cdef bytes encode_compact(uint64_t revision):
    return encode_number(COMPACT, revision)


cdef bytes encode_machine_command(bytes payload):
    cdef size_t n = PyBytes_GET_SIZE(payload)
    cdef Writer w
    cdef bytes out
    if n > MAX_ARGUMENTS + 8:   # and the number in its header
        raise TooLargeError(f"the command's arguments are too large: {n} bytes, the limit is "
                            f"{MAX_ARGUMENTS}; split them across several commands")
    out = new_command(MACHINE_COMMAND, 4 + n, &w)
    put_u32(&w, <uint32_t>n)
    put_bytes(&w, PyBytes_AS_STRING(payload), n)
    return out


cdef bytes encode_token(uint8_t mode, bytes name, bytes record):
    cdef size_t k = PyBytes_GET_SIZE(name), n = PyBytes_GET_SIZE(record)
    cdef Writer w
    cdef bytes out
    if k == 0 or k > MAX_NAME or n > <size_t>(MAX_TOKEN + (TOKEN_DIGEST if mode == SWAP else 0)):
        raise TooLargeError(f"a token may have a name of 1 to {MAX_NAME} bytes and up to "
                            f"{MAX_TOKEN} bytes of permissions, not {k} and {n}; use a shorter "
                            "name or fewer prefixes")
    out = new_command(TOKEN, 9 + k + n, &w)
    put_u8(&w, mode)
    put_u32(&w, <uint32_t>k)
    put_bytes(&w, PyBytes_AS_STRING(name), k)
    put_u32(&w, <uint32_t>n)
    put_bytes(&w, PyBytes_AS_STRING(record), n)
    return out


cdef bytes encode_number(uint8_t op, uint64_t number):
    cdef Writer w
    cdef bytes out = new_command(op, 8, &w)
    put_u64(&w, number)
    return out


cdef bytes encode_keyed(bytes command, bytes digest):
    return with_key(command, PyBytes_GET_SIZE(command), digest, KEYED)


cdef bytes encode_in_session(const char *command, size_t n, const char *session):
    return with_key(command, n, session, KEYED | IN_SESSION)


cdef inline bytes with_key(const char *command, size_t n, const char *key, uint8_t flags):
    cdef Writer w
    cdef bytes out = new_command(command[0] | flags, KEYED_BYTES + n - COMMAND_HEADER, &w)
    put_bytes(&w, key, KEYED_BYTES)
    put_bytes(&w, command + COMMAND_HEADER, n - COMMAND_HEADER)
    return out


cdef bytes encode_register(uint64_t node, uint64_t incarnation, uint64_t nonce):
    cdef Writer w
    cdef bytes out = new_command(REGISTER, 24, &w)
    put_u64(&w, node)
    put_u64(&w, incarnation)
    put_u64(&w, nonce)
    return out


cdef void stamp(char *at, uint64_t session, uint64_t sequence, uint64_t floor) noexcept nogil:
    memcpy(at + 1, &session, 8)
    memcpy(at + 9, &sequence, 8)
    memcpy(at + 17, &floor, 8)


cdef bytes stamp_time(const char *command, size_t n, uint64_t time_ms):
    cdef bytes out = PyBytes_FromStringAndSize(command, n)
    memcpy(PyBytes_AS_STRING(out) + n - sizeof(time_ms), &time_ms, sizeof(time_ms))
    return out


# ---------------------------------------------------------------------------- other entry kinds
cdef bytes encode_jump(uint64_t jump):
    return PyBytes_FromStringAndSize(<const char *>&jump, sizeof(jump))


cdef int jump_decode(const char *p, size_t n, uint64_t *jump) noexcept nogil:
    if n != sizeof(uint64_t):
        return -1
    memcpy(jump, p, n)
    return 0


cdef bytes encode_switch(uint32_t version):
    return PyBytes_FromStringAndSize(<const char *>&version, sizeof(version))


cdef int switch_decode(const char *p, size_t n, uint32_t *version) noexcept nogil:
    if n != sizeof(uint32_t):
        return -1
    memcpy(version, p, n)
    return -1 if version[0] < 2 else 0          # every log starts at cluster version 1


cdef bytes encode_tick(uint64_t clock_ms, uint64_t horizon_ms):
    cdef uint64_t[2] both = [clock_ms, horizon_ms]
    return PyBytes_FromStringAndSize(<const char *>both, sizeof(both))


cdef int tick_decode(const char *p, size_t n, uint64_t *clock_ms,
                     uint64_t *horizon_ms) noexcept nogil:
    cdef Reader r
    read_from(&r, p, n)
    clock_ms[0] = take_u64(&r)
    horizon_ms[0] = take_u64(&r)
    return -1 if r.bad or r.at != r.end or horizon_ms[0] > clock_ms[0] else 0


cdef int renewal_decode(const char *p, size_t n, uint64_t *clock_ms, uint64_t *horizon_ms,
                        const char **ids, size_t *count) noexcept nogil:
    cdef size_t rest = n - TICK_BYTES
    if n < TICK_BYTES or tick_decode(p, TICK_BYTES, clock_ms, horizon_ms):
        return -1
    ids[0] = p + TICK_BYTES
    count[0] = rest // sizeof(uint64_t)
    return -1 if rest % sizeof(uint64_t) or not 0 < count[0] <= MAX_RENEWED else 0
