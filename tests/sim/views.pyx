"""Python wrappers for the core's codecs and data structures, for byte-level tests."""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memset

cimport dengine._core.store.command as commands
from dengine._core.base.interfaces cimport MAX_MEMBERS, RECORD_HEADER
from dengine._core.base.fields cimport padded
from dengine._core.base.histogram cimport (Histogram, count, count_instant, count_shared,
                                           histogram_to_dict)
from dengine._core.base.kernel cimport kernel
from dengine._core.disk.record cimport record_check, record_encode
from dengine._core.disk.worker cimport Worker
from dengine._core.raft.members cimport Members, encode_members, fill_member, members_decode
from dengine._core.raft.messages cimport Message
from dengine._core.raft.quorum cimport Config, quorum_has, quorum_value
from dengine._core.raft.terms cimport Terms
from dengine._core.raft.wire cimport (FRAME_APPEND, FRAME_HELLO, FRAME_OK, Frame, Hello, Outbox,
                                      PieceFields, append_decode, frame_check, hello_decode,
                                      message_decode)
from dengine._core.snapshot.transfer cimport Offer, Transfer
from dengine._core.snapshot.window cimport PIECE, PieceRequest, Window, note_arrival, request_for
from dengine._core.store.batch cimport CREATED, Changes
from dengine._core.store.command cimport (BATCH, DELETE, GRANT, LOCK, REGISTER, REVOKE, Command,
                                          command_decode, take_change)
from dengine._core.store.txn_builder cimport with_idempotency_key


# ------------------------------------------------------------------------------------------ times
def measured(times not None, int at_once=0) -> dict:
    """Return a histogram of `times` (us), each counted twice, and of `at_once` instant events."""
    cdef Histogram h
    cdef uint64_t us
    cdef int _
    memset(&h, 0, sizeof(h))
    for us in times:
        count(&h, us)
        count_shared(&h, us)
    for _ in range(at_once):
        count_instant(&h)
    return histogram_to_dict(&h)


# --------------------------------------------------------------------------- commands and records
def encode_put(bytes key not None, bytes value not None) -> bytes:
    return commands.encode_put(key, value)


def encode_delete(bytes key not None) -> bytes:
    return commands.encode_delete(key)


def encode_put_if(bytes key not None, bytes value not None, int compare,
                  uint64_t revision) -> bytes:
    return commands.encode_put_if(key, value, compare, revision)


def encode_delete_if(bytes key not None, int compare, uint64_t revision) -> bytes:
    return commands.encode_delete_if(key, compare, revision)


def encode_batch(list changes not None) -> bytes:
    """Encode (key, value) pairs. A value of None deletes the key."""
    cdef Changes batch = Changes.__new__(Changes)
    batch.stage = CREATED
    batch.begin()
    for key, value in changes:
        if value is None:
            del batch[key]
        else:
            batch[key] = value
    return batch.end()


def decode_command(bytes data not None):
    """Return (op, session, sequence, floor, compare, revision, key, value), or raise ValueError.

    For a batch, its pairs replace the last four fields. For a lease, (ID, TTL, time in ms) replaces
    `compare`.
    """
    cdef Command c
    cdef int bad
    memset(&c, 0, sizeof(c))
    bad = command_decode(data, len(data), &c)
    if bad:
        raise ValueError("not a command" if bad == -1 else f"an op of a newer format: {c.op}")
    if c.op == REGISTER:
        return c.op, c.session, c.sequence, c.floor, c.node, c.incarnation, c.nonce, None
    if c.op == GRANT or c.op == REVOKE:
        return (c.op, c.session, c.sequence, c.floor, (c.lease, c.ttl, c.time_ms), 0, b"", None)
    if c.op == LOCK:
        return (c.op, c.session, c.sequence, c.floor, (c.lease, c.ttl, c.time_ms), 0,
                c.key[:c.key_size], c.value[:c.value_size])
    if c.op == BATCH:
        return c.op, c.session, c.sequence, c.floor, changes_of(&c)
    return (c.op, c.session, c.sequence, c.floor, c.compare, c.revision, c.key[:c.key_size],
            c.value[:c.value_size] if c.value != NULL else None)


cdef list changes_of(Command *batch):
    cdef Command c
    out = []
    while take_change(&batch.changes, &c) == 0:
        out.append((c.key[:c.key_size], None if c.op == DELETE else c.value[:c.value_size]))
    return out


def idempotency_of(bytes data not None):
    """Return the hashes of a command's Idempotency-Key and request, or None if it has no key."""
    cdef Command c
    memset(&c, 0, sizeof(c))
    if command_decode(data, len(data), &c) or not c.keyed or c.in_session:
        return None
    return (<const char *>c.idempotency)[:sizeof(c.idempotency)], c.fingerprint


def client_session_of(bytes data not None):
    """Return the ID of a command's client session and its sequence number, or None."""
    cdef Command c
    memset(&c, 0, sizeof(c))
    if command_decode(data, len(data), &c) or not c.keyed or not c.in_session:
        return None
    return c.idempotency[0], c.idempotency[1]


def keyed(bytes command not None, bytes key not None):
    """Add an Idempotency-Key to the command, as the HTTP server does."""
    return with_idempotency_key(command, key)


def encode_record(uint64_t term, uint64_t index, uint8_t kind, bytes payload not None,
                  uint32_t crc):
    """One padded record that continues the chain at `crc`."""
    cdef bytes out = PyBytes_FromStringAndSize(NULL, padded(RECORD_HEADER + len(payload)))
    record_encode(PyBytes_AS_STRING(out), term, index, kind, payload, len(payload), crc)
    return out


def check_record(bytes data not None, uint64_t index, uint64_t term, uint32_t crc):
    """The RecordFault of `data` as the record `index` after (term, crc)."""
    return record_check(data, len(data), index, term, crc)


def roundtrip_members(bytes data not None):
    """Decode and re-encode a configuration. Raise ValueError if it is invalid."""
    cdef Members m
    if members_decode(data, len(data), &m):
        raise ValueError("not a configuration")
    return encode_members(&m)


def build_members(list members not None, uint32_t min_timeout_ms):
    """The payload of a configuration entry of (id, incarnation, flags, address) rows."""
    cdef Members m
    cdef int i = 0
    memset(&m, 0, sizeof(m))
    m.count = len(members)
    m.min_timeout_ms = min_timeout_ms
    for node, incarnation, flags, address in members:
        fill_member(&m, i, node, incarnation, flags, address)
        i += 1
    return encode_members(&m)


# ------------------------------------------------------------------------------------------ frames
def check_frame(bytes data not None):
    """(fault, kind, flags, term, body, used) of the first frame of `data`."""
    cdef Frame f
    cdef size_t used
    memset(&f, 0, sizeof(f))
    cdef int fault = frame_check(data, len(data), &f, &used)
    body = PyBytes_FromStringAndSize(f.body, f.size) if fault == FRAME_OK else b""
    return fault, f.kind, f.flags, f.term, body, used


def decode_fields(bytes data not None):
    """Return the decoded fields of the first frame, or None if they do not fit its kind."""
    cdef Frame f
    cdef Hello h
    cdef Message m
    cdef size_t used, size
    cdef uint32_t crc
    cdef const char *records
    if frame_check(data, len(data), &f, &used) != FRAME_OK:
        return None
    if f.kind == FRAME_HELLO:
        return None if hello_decode(&f, &h) else (h.protocol, h.cluster, h.node, h.incarnation,
                                                  h.to, h.last, h.start, h.nonce,
                                                  h.config, h.max_version)
    if f.kind == FRAME_APPEND:
        if append_decode(&f, 1, &m, &crc, &records, &size):
            return None
        return (m.index, m.index_term, crc, m.commit, m.round, m.last, m.count,
                PyBytes_FromStringAndSize(records, size))
    if message_decode(&f, 1, &m):
        return None
    return m.index, m.index_term, m.round


def build_frame(uint8_t kind, uint8_t flags, uint64_t term, bytes body not None):
    """One frame with the given body."""
    cdef Outbox box = Outbox()
    box.begin(kind, flags, term)
    box.put(PyBytes_AS_STRING(body), len(body))
    box.end()
    return PyBytes_FromStringAndSize(box.data, box.size)


def served(list steps not None):
    """Return whether a leader reads a snapshot piece in each of these (time in us, last index)
    steps, if a follower requests one in every step."""
    cdef Transfer t = Transfer()
    cdef PieceFields asked
    cdef list out = []
    memset(&asked, 0, sizeof(asked))
    t.open(kernel(), b"/nowhere", [], 1, Worker())
    for now_us, last in steps:
        t.on_request(1, 1, &asked, now_us)
        t.serve(now_us, last)
        out.append(t.requesting == 0)
    return out


def asked(bytes directory not None, list moments not None):
    """Return whether a follower requests a piece at each of these times (us), if it is offered a
    snapshot each time and never receives a piece."""
    cdef Transfer t = Transfer()
    cdef Offer offer
    memset(&offer, 0, sizeof(offer))
    offer.index = 7
    offer.size = 1 << 20
    t.open(kernel(), directory, [], 1, Worker())
    out = [t.on_offer(&offer, 0, now_us) for now_us in moments]
    t.close()
    return out


def windows(uint64_t piece_us, uint64_t round_trip_us, uint64_t pieces):
    """Return a follower's window after each piece, on a link that carries one in `piece_us`."""
    cdef Window window
    cdef uint64_t now_us = 0, last_us = 0, n
    cdef list arrivals = [], sizes = []
    memset(&window, 0, sizeof(window))
    window.pieces = 1
    for n in range(pieces):
        while len(arrivals) - n < window.pieces:
            request_for(&window, len(arrivals) * PIECE)[0] = PieceRequest(now_us,
                                                                          len(arrivals) - n + 1)
            last_us = max(last_us, now_us + round_trip_us) + piece_us
            arrivals.append(last_us)
        now_us = arrivals[n]
        note_arrival(&window, n * PIECE, now_us)
        sizes.append(window.pieces)
    return sizes


# --------------------------------------------------------------------------------- quorums, terms
def quorum_of(uint32_t voters, uint32_t outgoing, list values):
    """Return the highest value that a quorum reaches, and whether its slots form a quorum."""
    cdef Config c
    cdef uint64_t value[MAX_MEMBERS]
    cdef uint32_t slots = 0
    cdef int i
    memset(&c, 0, sizeof(c))
    c.count = len(values)
    c.voters = voters
    c.outgoing = outgoing
    for i in range(c.count):
        value[i] = values[i]
    cdef uint64_t reached = quorum_value(&c, value)
    for i in range(c.count):
        if value[i] >= reached:
            slots |= <uint32_t>1 << i
    return reached, quorum_has(&c, slots)


cdef class TermMap:
    """A Terms: the term of each index."""
    cdef Terms terms

    def __init__(self, uint64_t base=0, uint64_t base_term=0):
        self.terms = Terms(base, base_term)

    @property
    def last(self) -> int:
        return self.terms.last

    def extend(self, uint64_t term, uint64_t n=1):
        self.terms.append(term, n)

    def truncate(self, uint64_t to):
        self.terms.cut(to)

    def __getitem__(self, uint64_t index) -> int:
        return self.terms.at(index)

    def agreement(self, uint64_t index, uint64_t term) -> int:
        return self.terms.agree(index, term)
