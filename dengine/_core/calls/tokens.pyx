"""Changes of tokens, and those that there are. What a record says is known to dengine/_security/tokens.py."""
from dengine._core.base.interfaces cimport CONFLICT, MISSING
from dengine._core.calls.engine cimport Gate
from dengine._core.calls.machines cimport Numbered
from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport TOKEN, encode_token
from dengine._core.store.tokens cimport MAKE, REPLACE, SWAP, digest_of

THERE, NOT_THERE = <int>CONFLICT, <int>MISSING


def make(Gate gate not None, bytes name not None, bytes record not None, *, timeout=None):
    """A future of 0, or of THERE: there is another one of this name."""
    return change(gate, MAKE, name, record, timeout)


def replace(Gate gate not None, bytes name not None, bytes record not None, *, timeout=None):
    """A future of 0, or of NOT_THERE. Without a record the token goes."""
    return change(gate, REPLACE, name, record, timeout)


def swap(Gate gate not None, bytes name not None, bytes before not None, bytes record not None, *,
         timeout=None):
    """A future of 0, of NOT_THERE, or of THERE: its record is no longer `before`. Needs level 3."""
    return change(gate, SWAP, name, digest_of(before) + record, timeout)


cdef object change(Gate gate, int way, bytes name, bytes record, object timeout):
    cdef Numbered task = Numbered.__new__(Numbered)
    task.op = TOKEN
    task.command = encode_token(way, name, record)
    return gate.begin(task, timeout)


def records(Driver driver not None) -> dict:
    """Of all tokens, by name, as this node knows them: another dict after each change."""
    return driver.core.machine.tokens.records
