"""What a call of Engine or Store gives whose request is told a Status of a test's choice; and a
write that only a cluster of level 2 takes."""
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport EVENTUAL, Outcome
from dengine._core.calls.engine cimport Gate, Task
from dengine._core.calls.future cimport expected
from dengine._core.calls.store cimport Call, LocalStore
from dengine._core.store.command cimport GET


def engine(Gate gate not None, int op, int status):
    """The future of the call. The engine has to run in the loop of now."""
    cdef Task task = Task.__new__(Task)
    task.op = op
    task.key = b"k"
    task.want = 1
    task.mailbox = gate.mailbox()
    task.future = expected(task.mailbox.common)
    cdef Outcome outcome
    outcome.status = status
    outcome.revision = 7
    outcome.number = 0
    task.done(&outcome)
    gate.post.flush()
    return task.future


def torn(Gate gate not None):
    """The future of a read that its turn lets pass before a batch of the same turn finds no memory,
    and leaves the store in pieces."""
    cdef Task task = Task.__new__(Task)
    task.op = GET
    task.policy = EVENTUAL
    task.key = b"k"
    task.mailbox = gate.mailbox()
    task.future = expected(task.mailbox.common)
    task.deadline_us = <uint64_t>-1
    gate.driver.submit(task)
    gate.core.kv.torn = True
    gate.driver.run()
    gate.core.kv.torn = False
    return task.future


def store(LocalStore store not None, int status):
    """Raises what the write raises."""
    cdef Call call = Call.__new__(Call)
    call.outcome.status = status
    store.failed(call)
