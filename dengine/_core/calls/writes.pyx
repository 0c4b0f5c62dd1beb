"""Writes that are more than a key and a value: what each is as a transaction, and what comes of it.

They are alike for a Store and an Engine, which differ in how they wait. Compiled code writes their
bytes (store/txn_builder), a node applies them (store/txn).
"""
from collections.abc import Mapping
from reprlib import repr as shortened
from typing import NamedTuple

from dengine._core.base.interfaces import Entry
from dengine._core.store import txn_builder as script
from dengine.errors import RequestError
from dengine._model.outcomes import Outcome, conflict, fence_error

cdef extern from "Python.h":
    ctypedef struct PyObject
    ctypedef struct PyTypeObject:
        object (*tp_new)(PyTypeObject *kind, object args, PyObject *named)
    PyTypeObject PyTuple_Type

PART = 10_000                   # keys that one entry of the log deletes at most


class Told(NamedTuple):
    """What the core says of a transaction that was applied."""

    held: bool                  # all comparisons
    revision: int               # of the store or, of a single write, what was found instead
    number: int                 # which comparison failed or, of none, what the last step counted
    results: list | None


class Write(NamedTuple):
    """A command, which is sent once, and what its outcome is to the caller; it may raise that."""

    command: bytes
    result: object              # a function of Told


def told_of(held, revision, number, results):
    """A Told."""
    return as_named(Told, (held, revision, number, results))


cdef inline object as_named(object kind, tuple fields):
    """What kind(*fields) is, in a fifth of the time."""
    return PyTuple_Type.tp_new(<PyTypeObject *>kind, (fields,), NULL)


# --------------------------------------------------------------------------------------- one key
def put(key, value, if_revision=None, ttl=None, lease=None, fence=None):
    def result(told):
        if not told[0]:
            refuse(told, fence, [(key, if_revision)])
        return told[1]

    return Write(script.put_script(key, value, if_revision, ttl, lease, fence_of(fence)), result)


def delete(key, if_revision=None, fence=None):
    def result(told):
        if not told[0]:
            refuse(told, fence, [(key, if_revision)])
        return told[2] == 1

    return Write(script.delete_script(key, if_revision, fence_of(fence)), result)


def add(key, n=1, ttl=None):
    return Write(script.add_script(key, n, ttl), sum_in)


def sum_in(told):
    return signed(told[2])


def signed(number):
    return number - 2**64 if number >= 2**63 else number


# -------------------------------------------------------------------------------------- many keys
def batch(command, if_revisions, fence):
    if not isinstance(if_revisions, Mapping):
        raise RequestError(f"if_revisions is {shortened(if_revisions)}: nothing was changed; give "
                           "a dict of keys and their revisions")

    def result(told):
        if not told[0]:
            refuse(told, fence, list(if_revisions.items()))
        return told[1]

    return Write(script.batch_script(command, dict(if_revisions), fence_of(fence)), result)


def clear(prefix, start, end, limit):
    return Write(script.clear_script(prefix, start, end, limit), count_in)


def count_in(told):
    return told[2]


def parts(limit):
    while limit is None or (isinstance(limit, int) and limit > PART):
        yield PART
        limit = None if limit is None else limit - PART
    yield limit


cdef object fence_of(object fence):
    """Of a lock, or as it was given: it works from another process with name and token."""
    return getattr(fence, "fence", fence)


cdef int refuse(object told, object fence, list wanted) except -1:
    """Raises what a comparison that failed means."""
    cdef Py_ssize_t place = told.number
    if fence is not None:
        if place == 0:
            name, token = fence_of(fence)
            raise fence_error(as_bytes(name), token, told.revision)
        place -= 1
    key, revision = wanted[place]
    raise conflict(as_bytes(key), revision or 0, told.revision)


cdef bytes as_bytes(object key):
    return key.encode() if isinstance(key, str) else bytes(key)


# -------------------------------------------------------------------------------- transactions
def txn(compare=(), then=(), otherwise=()):
    def result(told):
        cdef tuple t = <tuple>told              # one with names is slow to index
        return outcome(t[0], t[1], t[3], then, otherwise)

    return as_named(Write, (script.txn_script(compare, then, otherwise), result))


cdef object outcome(bint held, object revision, list results, object then, object otherwise):
    cdef list found = None
    cdef Py_ssize_t i = 0
    if results is not None:
        found = []
        for step in (then if held else otherwise):
            found.append(given(step, results[i], revision))
            i += 1
    return as_named(Outcome, (held, revision, found))


cdef object given(dict step, object raw, object revision):
    """What the call of that name gives."""
    cdef str name
    cdef object fields
    for name, fields in step.items():           # of one
        if name == "put":
            return revision
        if name == "get":
            return None if raw is None else raw[1]
        if name == "entry":
            return None if raw is None else Entry(raw[1], raw[2], revision)
        if name == "items":
            return [item[:2] for item in raw]
        if name == "keys":
            return [item[0] for item in raw]
        if name == "txn":
            return outcome(raw[0], revision, raw[1], fields.get("then") or (),
                           fields.get("otherwise") or ())
    return raw
