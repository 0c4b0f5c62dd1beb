"""Turns the writes of Store and Engine into commands, and converts their results.

The classes differ only in how they send a command and wait for it. Writes with options become
transactions, which store/txn_builder encodes. dengine/_api/ documents the public methods.
"""
cimport cython
from libc.stdint cimport int64_t, uint64_t

from dengine._core.store.batch cimport CREATED, Changes
from dengine._core.store.command cimport (BATCH, DELETE, DELETE_IF, IS_REVISION, PUT, PUT_IF,
                                          encode_delete, encode_delete_if, encode_lock, encode_put,
                                          encode_put_if, revision_of, text)

from collections.abc import Mapping
from typing import NamedTuple

from dengine._model.types import Entry
from dengine._core.store import txn_builder
from dengine._model.outcomes import Outcome, conflict, fence_error
from dengine._system.fork_hooks import check_all
from dengine.errors import ConflictError, RequestError

cdef extern from "Python.h":
    ctypedef struct PyObject
    ctypedef struct PyTypeObject:
        object (*tp_new)(PyTypeObject *kind, object args, PyObject *named)
    PyTypeObject PyTuple_Type
    bint PyDict_Next(object d, Py_ssize_t *position, PyObject **key, PyObject **value)

cdef extern from "<pthread.h>" nogil:
    int pthread_atfork(void *prepare, void *parent, void (*child)() noexcept nogil)

cdef object PUT_NAME = "put"                            # interned, so `is` usually finds it
cdef object build_txn = txn_builder.build_txn           # saves a lookup per transaction
cdef object build_add = txn_builder.build_add


cdef void mark_forked() noexcept nogil:
    global has_forked
    has_forked = True


cdef int handle_fork() except -1:
    global has_forked
    check_all()
    has_forked = False
    return 0


if pthread_atfork(NULL, NULL, mark_forked):
    raise MemoryError


cdef class WriteCalls:
    def put(self, key, value, *, if_revision=None, ttl=None, lease=None, fence=None, timeout=None):
        cdef bytes k = text(key)
        if ttl is not None or lease is not None or fence is not None:
            return self._commit(put(k, value, if_revision, ttl, lease, fence), timeout)
        if if_revision is None:
            return self.send_put(k, text(value), timeout)
        command = encode_put_if(k, text(value), IS_REVISION, revision_of(if_revision))
        return self.send(PUT_IF, command, k, if_revision, timeout)

    def delete(self, key, *, if_revision=None, fence=None, timeout=None):
        cdef bytes k = text(key)
        if fence is not None:
            return self._commit(delete(k, if_revision, fence), timeout)
        if if_revision is None:
            return self.send(DELETE, encode_delete(k), None, None, timeout)
        command = encode_delete_if(k, IS_REVISION, revision_of(if_revision))
        return self.send(DELETE_IF, command, k, if_revision, timeout)

    def batch(self, *, if_revisions=None, fence=None, timeout=None):
        cdef BaseBatch b = Batch.__new__(Batch) if self.blocking else AsyncBatch.__new__(AsyncBatch)
        self.check_open()
        b.calls = self
        b.timeout = timeout
        b.if_revisions = if_revisions
        b.fence = fence
        b.stage = CREATED
        return b

    cdef object send_put(self, bytes key, bytes value, object timeout):
        return self.send(PUT, encode_put(key, value), None, None, timeout)

    cdef object send(self, uint8_t op, bytes command, bytes key, object revision, object timeout):
        raise NotImplementedError

    cdef int check_open(self) except -1:
        raise NotImplementedError


cdef class BaseBatch(Changes):
    cdef WriteCalls calls
    cdef object timeout
    cdef object if_revisions    # None: unconditional
    cdef object fence           # None: no fencing token

    @property
    def _store(self):
        return self.calls

    cdef object write(self, bytes command):
        if self.if_revisions is None and self.fence is None:
            return self.calls.send(BATCH, command, None, None, self.timeout)
        return self.calls._commit(batch(command, self.if_revisions or {}, self.fence), self.timeout)


cdef class Batch(BaseBatch):
    """Changes that a Store writes atomically when the `with` block ends."""

    def __enter__(self):
        self.begin()
        return self

    def __exit__(self, kind, error, trace):
        cdef bytes command = self.end()
        if kind is None and command is not None:
            self.revision = self.write(command)


cdef class AsyncBatch(BaseBatch):
    """Changes that an Engine writes atomically when the `async with` block ends."""

    async def __aenter__(self):
        self.begin()
        return self

    async def __aexit__(self, kind, error, trace):
        cdef bytes command = self.end()
        if kind is None and command is not None:
            self.revision = await self.write(command)


class TxnResult(NamedTuple):
    """The core's raw result of an applied transaction."""

    succeeded: bool             # all comparisons held
    revision: int               # the store's; for a failed single write, the value that was found
    number: int                 # index of the failed comparison, else the last operation's count
    results: list | None


class Write(NamedTuple):
    """A single-use command, and a function that converts its result or raises an error."""

    command: bytes
    result: object              # called with a TxnResult


def txn_result(succeeded, revision, number, results):
    """Create a TxnResult faster than its constructor does."""
    return make_named_tuple(TxnResult, (succeeded, revision, number, results))


cdef inline object make_named_tuple(object kind, tuple fields):
    """Equivalent to kind(*fields), but five times faster."""
    return PyTuple_Type.tp_new(<PyTypeObject *>kind, (fields,), NULL)


# --------------------------------------------------------------------------------------- one key
def put(key, value, if_revision=None, ttl=None, lease=None, fence=None):
    def result(raw):
        if not raw[0]:
            raise_failed_compare(raw, fence, [(key, if_revision)])
        return raw[1]

    command = txn_builder.build_put(key, value, if_revision, ttl, lease, fence_of(fence))
    return Write(command, result)


def delete(key, if_revision=None, fence=None):
    def result(raw):
        if not raw[0]:
            raise_failed_compare(raw, fence, [(key, if_revision)])
        return raw[2] == 1

    return Write(txn_builder.build_delete(key, if_revision, fence_of(fence)), result)


def add(key, n=1, ttl=None):
    return make_named_tuple(Write, (build_add(key, n, ttl), sum_result))


def sum_result(raw):
    # The core reports the sum as an unsigned number, but it can be negative.
    return <int64_t><uint64_t>(<tuple>raw)[2]


def lock(key, value, lease, ttl):
    command = encode_lock(lease, round(ttl * 1000), text(key), text(value))
    return make_named_tuple(Write, (command, lock_result))


def lock_result(raw):
    if not raw[0]:
        raise ConflictError("the lease's ID is in use; choose another one")
    return raw[1], raw[2] == 0


# -------------------------------------------------------------------------------------- many keys
def batch(command, if_revisions, fence):
    if not isinstance(if_revisions, Mapping):
        raise RequestError("if_revisions must be a dict of keys and revisions, not "
                           f"{type(if_revisions).__name__}")

    def result(raw):
        if not raw[0]:
            raise_failed_compare(raw, fence, list(expected.items()))
        return raw[1]

    # Copy the conditions, since the caller may change its dict before the result arrives.
    expected = dict(if_revisions)
    return Write(txn_builder.build_batch(command, expected, fence_of(fence)), result)


def clear(prefix, start, end, limit):
    return Write(txn_builder.build_delete_range(prefix, start, end, limit), count_result)


def count_result(raw):
    return raw[2]


cdef object fence_of(object fence):
    """Return (name, token) from a lock. A plain pair, e.g. from another process, passes through."""
    return getattr(fence, "fence", fence)


cdef int raise_failed_compare(object raw, object fence, list conditions) except -1:
    """Raise the error that corresponds to the failed comparison."""
    cdef Py_ssize_t position = raw.number
    if fence is not None:
        if position == 0:
            name, token = fence_of(fence)
            raise fence_error(text(name), token, raw.revision)
        position -= 1
    key, revision = conditions[position]
    raise conflict(text(key), revision or 0, raw.revision)


# -------------------------------------------------------------------------------- transactions
def txn(compare=(), then=(), otherwise=()):
    command = build_txn(compare, then, otherwise)
    return make_named_tuple(Write, (command, branches_of(then, otherwise)))


def packed_txn(compare, then, otherwise):
    return make_named_tuple(Write, (build_txn(compare, then, otherwise, True), without_results))


def without_results(raw):
    return make_named_tuple(Outcome, ((<tuple>raw)[0], (<tuple>raw)[1], None))


@cython.final
@cython.no_gc
cdef class Branches:
    """Converts a transaction's results without the caller's lists, which may have changed."""

    cdef list then, otherwise   # each operation's name, or Branches if it is nested; None if empty

    def __call__(self, raw):
        cdef tuple t = <tuple>raw               # indexing a NamedTuple is slow
        return self.outcome(t[0], t[1], t[3])

    cdef object outcome(self, bint succeeded, object revision, list results):
        cdef list names = self.then if succeeded else self.otherwise
        cdef list found = None if results is None else [] if names is None else names[:]
        cdef Py_ssize_t i
        if found:
            if len(names) > len(results):
                raise RuntimeError("the transaction ran, but its list changed while it was encoded")
            for i, name in enumerate(names):
                raw = results[i]
                found[i] = ((<Branches>name).outcome(raw[0], revision, raw[1])
                            if type(name) is Branches else convert_result(name, raw, revision))
        return make_named_tuple(Outcome, (succeeded, revision, found))


cdef Branches branches_of(object then, object otherwise):
    cdef Branches branches = Branches.__new__(Branches)
    branches.then = names_of(then) if then else None
    branches.otherwise = names_of(otherwise) if otherwise else None
    return branches


cdef list names_of(object operations):
    cdef list names = list(operations)
    cdef Py_ssize_t i, position
    cdef PyObject *name
    cdef PyObject *fields
    for i in range(len(names)):
        operation = names[i]
        position = 0
        if not PyDict_Next(operation, &position, &name, &fields):   # much faster than items()
            raise RequestError("an operation changed while it was read")
        names[i] = <object>name
        if <object>name is not PUT_NAME and <object>name == "txn":
            names[i] = branches_of((<object>fields).get("then"), (<object>fields).get("otherwise"))
    return names


cdef object convert_result(str name, object raw, object revision):
    """Convert an operation's raw result to what the method of the same name returns."""
    if name == "put":
        return revision
    if name == "get":
        return None if raw is None else raw[1]
    if name == "entry":
        return None if raw is None else Entry(raw[1], raw[2], revision)
    if name == "items":
        return [(item[0], item[1]) for item in raw]
    if name == "keys":
        return [item[0] for item in raw]
    return raw


def as_bytes(x):
    """Convert a key or value to bytes. Raise TypeError unless it is bytes-like or str."""
    return text(x)
