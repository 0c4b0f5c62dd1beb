"""Encodes and decodes the engine's metadata in a snapshot. See metadata.pxd."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from dengine._core.base.fields cimport (Reader, Writer, put_bytes, put_u8, put_u32, put_u64,
                                        read_from, take_bytes, take_u8, take_u32, take_u64)
from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.store.clients cimport clients_from
from dengine._core.store.machine_log cimport decode_machine_log
from dengine._core.store.sessions cimport PENDING, Session, Sessions, WriteResult
from dengine._core.store.tokens cimport tokens_from
from dengine._core.store.versions cimport FIRST_VERSION, LIVE_VERSION, WALL_OFFSET_VERSION

from dengine.errors import FormatError, InvariantError

cdef enum:
    ENGINE_BYTES = 68           # fixed fields, without configuration and sessions
    SESSION_BYTES = 44          # a session's fields plus its result count
    RESULT_BYTES = 25


cdef bytes engine_encode(ConfigEntry config, ReplicatedState state):
    cdef bytes payload = config.payload
    cdef Sessions sessions = state.sessions
    cdef uint32_t counts[MAX_MEMBERS]
    cdef size_t size = ENGINE_BYTES + PyBytes_GET_SIZE(payload)
    cdef Writer w
    cdef bytes out
    cdef int i
    for i in range(sessions.count):
        counts[i] = results_of(&sessions.table[i], NULL)
        size += SESSION_BYTES + RESULT_BYTES * counts[i]
    out = PyBytes_FromStringAndSize(NULL, size)
    w.at = <uint8_t *>PyBytes_AS_STRING(out)
    w.end = w.at + size
    w.bad = False
    put_u64(&w, config.index)
    put_u32(&w, <uint32_t>PyBytes_GET_SIZE(payload))
    put_bytes(&w, PyBytes_AS_STRING(payload), PyBytes_GET_SIZE(payload))
    put_u32(&w, sessions.count)
    for i in range(sessions.count):
        put_bytes(&w, &sessions.table[i], SESSION_BYTES - sizeof(uint32_t))
        put_u32(&w, counts[i])
        results_of(&sessions.table[i], &w)
    put_u32(&w, state.cluster_version)
    put_u64(&w, state.leases.next_id)
    put_u64(&w, state.compacted)
    put_u64(&w, state.machine_log.state_number)
    put_u64(&w, <uint64_t>state.clock.wall_offset_ms
            if state.cluster_version >= WALL_OFFSET_VERSION else 0)
    put_u64(&w, state.clock.now_ms)
    put_u64(&w, state.idempotency.horizon_ms)
    if w.bad or w.at != w.end:
        raise InvariantError("encoded snapshot metadata does not match its computed size")
    return out


cdef uint32_t results_of(const Session *r, Writer *w) noexcept:
    """Return the number of results that may still be awaited. Encode them unless `w` is NULL."""
    cdef const WriteResult *a
    cdef uint64_t sequence
    cdef uint32_t count = 0
    for sequence in range(r.floor, r.floor + PENDING):
        a = &r.results[sequence % PENDING]
        if a.sequence == sequence:
            count += 1
            if w != NULL:
                put_u64(w, a.sequence)
                put_u64(w, a.revision)
                put_u8(w, a.status)
                put_u64(w, a.number)
    return count


cdef ConfigEntry engine_decode(SnapshotReader loaded, ReplicatedState state):
    cdef bytes engine = loaded.engine
    cdef bint numbered = loaded.header.format > 1
    cdef Sessions sessions = state.sessions
    cdef Reader r
    cdef Session *s
    cdef WriteResult a
    cdef const char *payload
    cdef uint64_t index
    cdef uint32_t n, results, _, count
    read_from(&r, PyBytes_AS_STRING(engine), PyBytes_GET_SIZE(engine))
    index = take_u64(&r)
    n = take_u32(&r)
    payload = take_bytes(&r, n)
    count = take_u32(&r)
    if r.bad or count > MAX_MEMBERS:
        raise FormatError("this version cannot read the snapshot's metadata; use the dengine "
                          "version that wrote it, or a later one")
    sessions.count = 0
    sessions.reconfigure(payload, n)
    for _ in range(count):
        s = sessions.add()
        memset(s.results, 0, PENDING * sizeof(WriteResult))
        s.node = take_u64(&r)
        s.incarnation = take_u64(&r)
        s.nonce = take_u64(&r)
        s.id = take_u64(&r)
        s.floor = take_u64(&r)
        results = take_u32(&r)
        while results and not r.bad:
            results -= 1
            a.sequence = take_u64(&r)
            a.revision = take_u64(&r)
            a.status = take_u8(&r)
            a.number = take_u64(&r) if numbered else 0
            s.results[a.sequence % PENDING] = a
    state.cluster_version = take_u32(&r) if numbered else FIRST_VERSION
    state.leases = loaded.leases
    state.leases.next_id = take_u64(&r) if numbered else 0
    state.compacted = take_u64(&r) if numbered else 0
    state.tokens = tokens_from(loaded.tokens)
    state.clients = clients_from(loaded.clients)
    state.machine_log = decode_machine_log(take_u64(&r) if numbered else 0, loaded.states,
                                           loaded.commands)
    state.clock.wall_offset_ms = <int64_t>take_u64(&r) if numbered else 0
    r.bad |= state.clock.wall_offset_ms != 0 and state.cluster_version < WALL_OFFSET_VERSION
    state.clock.now_ms = take_u64(&r)
    state.idempotency = loaded.idempotency
    state.idempotency.horizon_ms = take_u64(&r)
    if r.bad or r.at != r.end or state.cluster_version > LIVE_VERSION:
        raise FormatError("the snapshot's metadata has fields unknown to this version; use the "
                          "dengine version that wrote it, or a later one")
    return ConfigEntry(index, PyBytes_FromStringAndSize(payload, n))
