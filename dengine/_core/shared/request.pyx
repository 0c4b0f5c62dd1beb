"""Encodes the requests of an attached process, and converts the responses. See request.pxd."""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport UINT64_MAX
from libc.string cimport memcpy

from dengine._core.base.clock cimport now_us
from dengine._core.base.interfaces cimport CONFLICT, OK, unlikely
from dengine._core.base.native cimport load_acquire
from dengine._core.shared.link cimport body_of
from dengine._core.shared.wire cimport CALL, READ, RequestHead, SessionFields

import os

from dengine import _later as later
from dengine._model.types import Entry
from dengine._core.calls.writes import txn_result
from dengine._model.outcomes import conflict, failure
from dengine._model.remote_errors import unpack_error
from dengine.errors import NoSpaceError, NotProposedError, OutcomeUnknownError

cdef str NO_RESPONSE = "the process that runs the store did not respond in time"


@cython.final
@cython.no_gc
cdef class Session:
    def __cinit__(self):
        self.id = int.from_bytes(os.urandom(8), "little") | 1


@cython.final
cdef class Request:
    cdef bytes encode(self, uint32_t id, NodeMemory node):
        cdef size_t n = len(self.body)
        cdef bytes frame = PyBytes_FromStringAndSize(NULL, sizeof(RequestHead) + n)
        cdef RequestHead *head = <RequestHead *>PyBytes_AS_STRING(frame)
        cdef uint64_t now = now_us() if self.attempts else self.begun_us
        head[0] = RequestHead(n, id, (max(self.deadline_us, now) - now) // 1000, self.kind,
                              self.policy, SessionFields(0, 0, 0))
        memcpy(head + 1, PyBytes_AS_STRING(self.body), n)
        if self.result == PINNED:
            head.session.id = self.argument
        if self.retry == IN_SESSION:
            if self.session is None:
                self.session = self.sessions.pop() if self.sessions else Session()
                self.session.sequence += 1
                self.sent_after = load_acquire(&node.table.applied)
            head.session = SessionFields(self.session.id, self.session.sequence,
                                         self.sent_after if self.attempts else UINT64_MAX)
        self.attempts += 1
        return frame

    cdef object finish(self, const ResponseHead *head):
        cdef bytes value
        if unlikely(head.status > CONFLICT):
            error = unpack_error(body_of(head))
            if self.attempts > 1 and (isinstance(error, (NotProposedError, NoSpaceError))
                                      or error.outcome == "HAS_STOPPED"):
                # Only the retry was refused. The first attempt may still have been applied.
                error = self.error_for(error)
        # A write with an unknown outcome may still be applied, so its session is not reused.
        if self.session is not None and not (head.status > CONFLICT
                                             and isinstance(error, OutcomeUnknownError)):
            self.sessions.append(self.session)
        self.session = None
        if unlikely(head.status > CONFLICT):
            raise error
        if self.kind == READ:
            value = body_of(head) if head.status == OK else None
            if self.result == PINNED:
                return value, head.number, head.revision
            if value is None:
                return self.argument
            return value if self.result == VALUE else Entry(value, head.number, head.revision)
        if self.result == ENCODED:
            return self.argument(body_of(head))
        if self.kind == CALL:
            result = unpack(body_of(head))
            return result if self.argument is None else self.argument(result)
        if self.result == CONVERTED:
            return self.argument(txn_result(head.status == OK, head.revision, head.number,
                                            unpack(body_of(head)) if head.size else None))
        if unlikely(head.status == CONFLICT):
            raise conflict(self.key, self.argument, head.revision)
        if self.result == EXISTED:
            return head.status == OK
        return head.revision if self.result == REVISION else head.number

    cdef object error_for(self, object cause):
        if self.retry != ALWAYS and self.attempts:
            error = failure("OUTCOME_UNKNOWN", what=NO_RESPONSE if cause is None else
                            f"the node stopped while this request was in flight ({cause})")
            error.__cause__ = cause
            return error
        if cause is not None:
            return cause
        return failure("NO_LEADER" if self.retry == ALWAYS else "PROPOSED_NOTHING",
                       what=NO_RESPONSE)


cdef inline object unpack(bytes data):
    return later.msgspec.msgpack.decode(data)
