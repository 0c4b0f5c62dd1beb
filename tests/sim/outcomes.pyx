"""Completes calls of Engine and Store with a chosen Status, to test how each is reported."""
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport EVENTUAL, Outcome
from dengine._core.calls.engine cimport LocalEngine, AsyncCall
from dengine._core.calls.future cimport pending_future
from dengine._core.calls.store cimport Call, LocalStore
from dengine._core.store.command cimport GET


def engine(LocalEngine gate not None, int op, int status):
    """Return the future of a call completed with `status`. The engine must run in this loop."""
    cdef AsyncCall task = AsyncCall.__new__(AsyncCall)
    task.op = op
    task.key = b"k"
    task.argument = 1
    task.mailbox = gate.mailbox()
    task.future = pending_future(task.mailbox.loop_state)
    cdef Outcome outcome
    outcome.status = status
    outcome.revision = 7
    outcome.number = 0
    task.done(&outcome)
    gate.mailboxes.flush()
    return task.future


def torn(LocalEngine gate not None):
    """Return the future of a read admitted just before a batch in the same step runs out of memory
    and leaves the store inconsistent."""
    cdef AsyncCall task = AsyncCall.__new__(AsyncCall)
    task.op = GET
    task.policy = EVENTUAL
    task.key = b"k"
    task.mailbox = gate.mailbox()
    task.future = pending_future(task.mailbox.loop_state)
    task.deadline_us = <uint64_t>-1
    gate.driver.submit(task)
    gate.core.kv.torn = True
    gate.driver.run()
    gate.core.kv.torn = False
    return task.future


def store(LocalStore store not None, int status):
    """Raise the exception of a write that ended with `status`."""
    cdef Call call = Call.__new__(Call)
    call.outcome.status = status
    store.raise_failure(call)
