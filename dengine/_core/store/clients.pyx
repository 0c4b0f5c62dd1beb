"""The sessions that apply each write of an attached process once. See clients.pxd."""
cimport cython

from dengine._core.base.interfaces cimport UNKNOWN

from dengine import _later as later
from dengine.errors import FormatError

cdef enum:
    SESSION_BYTES = 56          # encoded, at most, without the results

cdef object msgpack = None      # loaded with the first session, which most stores never have


@cython.final
@cython.no_gc
cdef class ClientSession:
    def __cinit__(self):
        global msgpack
        msgpack = later.msgspec.msgpack


@cython.final
cdef class ClientSessions:
    def __cinit__(self):
        self.by_id = {}

    cdef ClientSession admit(self, const Command *c, Outcome *out, list results):
        cdef ClientSession session = self.by_id.get(c.idempotency[0])
        cdef uint64_t sequence = c.idempotency[1], sent_after = c.fingerprint
        if session is None and sent_after >= self.horizon:
            if len(self.by_id) >= MAX_SESSIONS:
                self.expire_older_half()
            session = self.by_id[c.idempotency[0]] = ClientSession.__new__(ClientSession)
            return session
        if session is not None and sequence > session.sequence:
            return session
        if session is not None and sequence == session.sequence:
            out[0] = session.outcome
            if session.results is not None:
                results.append(msgpack.decode(session.results))
        else:
            out[0] = Outcome(UNKNOWN, 0, 0)
        return None

    cdef int record(self, ClientSession session, const Command *c, uint64_t index,
                    const Outcome *outcome, list results) except -1:
        session.sequence = c.idempotency[1]
        session.index = index
        session.outcome = outcome[0]
        self.drop_results(session)
        if results is not None:
            session.results = msgpack.encode(results)
            self.kept_bytes += len(session.results)
            if self.kept_bytes > MAX_KEPT_BYTES + <size_t>len(session.results):
                self.drop_old_results()
        return 0

    cdef list oldest_first(self):
        return sorted([((<ClientSession>session).index, id) for id, session in self.by_id.items()])

    cdef int expire_older_half(self) except -1:
        for self.horizon, id in self.oldest_first()[:MAX_SESSIONS // 2]:
            self.drop_results(self.by_id.pop(id))
        return 0

    cdef int drop_old_results(self) except -1:
        for _, id in self.oldest_first()[:len(self.by_id) - 1]:
            if self.kept_bytes > MAX_KEPT_BYTES // 2:
                self.drop_results(self.by_id[id])
        return 0

    cdef void drop_results(self, ClientSession session) noexcept:
        if session.results is not None:
            self.kept_bytes -= len(session.results)
            session.results = None

    cdef size_t encoded_size(self) noexcept:
        return SESSION_BYTES * len(self.by_id) + self.kept_bytes

    cdef bytes encode(self):
        cdef ClientSession s
        if not self.by_id:
            return b""
        return msgpack.encode((self.horizon, [
            (id, s.sequence, s.index, s.outcome.status, s.outcome.revision, s.outcome.number,
             s.results) for id, s in self.by_id.items()]))


cdef ClientSessions clients_from(list pieces):
    cdef ClientSessions clients = ClientSessions()
    cdef ClientSession s
    if not pieces:
        return clients
    try:
        clients.horizon, rows = later.msgspec.msgpack.decode(b"".join(pieces))
        for row in rows:
            s = ClientSession.__new__(ClientSession)
            (id, s.sequence, s.index, s.outcome.status, s.outcome.revision, s.outcome.number,
             s.results) = row
            clients.by_id[id] = s
            clients.kept_bytes += len(s.results or b"")
    except (TypeError, ValueError, OverflowError):
        raise FormatError("this version cannot read the snapshot's sessions; use the dengine "
                          "version that wrote it, or a later one") from None
    return clients
