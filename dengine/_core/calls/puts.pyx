"""Submits the puts of POST /puts. See dengine/_server/http/puts.py."""
cimport cython
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport OK, Outcome, Waiter
from dengine._core.calls.engine cimport LocalEngine, Mailbox
from dengine._core.calls.future cimport PendingFuture, pending_future
from dengine._core.store.command cimport PUT, encode_put
from dengine._core.store.txn_builder cimport with_idempotency_key

from dengine._core.base.interfaces import Status
from dengine._model.outcomes import names_by_status

cdef dict OUTCOME_NAMES = names_by_status(Status.__members__)


@cython.final
cdef class Group:
    cdef Mailbox mailbox
    cdef PendingFuture future
    cdef list results
    cdef Py_ssize_t pending


@cython.final
cdef class GroupedPut(Waiter):
    cdef Group group
    cdef Py_ssize_t index

    cdef int done(self, const Outcome *outcome) except -1:
        cdef Group group = self.group
        if outcome.status == OK:
            group.results[self.index] = outcome.revision
        else:
            group.results[self.index] = OUTCOME_NAMES[outcome.status]
        group.pending -= 1
        return 0 if group.pending else group.mailbox.add(group.future, group.results)


def can_propose(LocalEngine engine not None) -> bool:
    return engine.driver.requests.may_propose(engine.core.io.now_us(engine.core.io.ctx))


def submit(LocalEngine engine not None, list puts not None, list refusals not None,
           uint64_t expires_ms):
    cdef Group group = Group.__new__(Group)
    cdef GroupedPut call
    cdef Py_ssize_t index
    group.mailbox = engine.mailbox()
    group.future = pending_future(group.mailbox.loop_state)
    group.results = refusals.copy()
    group.pending = refusals.count("")
    for index, put in enumerate(puts):
        if refusals[index]:
            continue
        call = GroupedPut.__new__(GroupedPut)
        call.group = group
        call.index = index
        call.op = PUT
        call.expires_ms = expires_ms
        call.command = with_idempotency_key(encode_put(put.key_base64, put.value_base64),
                                            put.idempotency_key.encode())
        engine.submit(call, engine.timeout_us)
    return group.future
