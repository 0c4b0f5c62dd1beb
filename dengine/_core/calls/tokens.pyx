"""Calls that change and list access tokens. dengine/_security/tokens.py interprets the records."""
from libc.stdint cimport uint64_t

from dengine._core.calls.engine cimport LocalEngine, NumberCall
from dengine._core.disk.record cimport ENTRY_COMMAND, Record
from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport TOKEN, Command, command_decode, encode_token
from dengine._core.store.tokens cimport CREATE, REPLACE, SWAP, TOKEN_DIGEST, digest_of


def create(LocalEngine engine not None, bytes name not None, bytes record not None, *,
           timeout=None):
    """Create a token. Resolves to 0, or to CONFLICT if a different token has this name."""
    return change(engine, CREATE, name, record, timeout)


def replace(LocalEngine engine not None, bytes name not None, bytes record not None, *,
            timeout=None):
    """Replace a token, or delete it if `record` is empty. Resolves to 0 or MISSING."""
    return change(engine, REPLACE, name, record, timeout)


def swap(LocalEngine engine not None, bytes name not None, bytes before not None,
         bytes record not None, *, timeout=None):
    """Replace a token if its record is still `before`. Resolves to 0, MISSING or CONFLICT."""
    return change(engine, SWAP, name, digest_of(before) + record, timeout)


cdef object change(LocalEngine engine, int mode, bytes name, bytes record, object timeout):
    cdef NumberCall call = NumberCall.__new__(NumberCall)
    call.op = TOKEN
    call.command = encode_token(mode, name, record)
    return engine.begin(call, timeout)


def records(Driver driver not None) -> dict:
    """Return this node's token records by name. Each change replaces the dict."""
    return driver.core.state.tokens.records


def unapplied(Driver driver not None) -> list:
    """Return the index, name and new record of each change in the log that is not applied yet."""
    cdef list changes = []
    cdef const Record *r
    cdef Command c
    cdef uint64_t index
    cdef bytes record
    for index in range(driver.core.state.applied + 1, driver.core.log.last + 1):
        r = <const Record *>driver.core.log.record(index)
        if (r.kind == ENTRY_COMMAND
                and command_decode(<const char *>(r + 1), r.length - sizeof(Record), &c) == 0
                and c.op == TOKEN):
            record = c.value[:c.value_size]
            changes.append((index, c.key[:c.key_size],
                            record[TOKEN_DIGEST:] if c.compare == SWAP else record))
    return changes


def applied(Driver driver not None) -> int:
    """Return the index of the last entry that the records reflect."""
    return driver.core.state.applied


def is_stored(Driver driver not None, uint64_t index) -> bool:
    """Return whether this node's own log is as durable up to `index` as its settings demand."""
    return driver.core.raft.durable >= index


def is_empty(Driver driver not None) -> bool:
    """Return whether this node started without data, and has yet to get the records."""
    return driver.core.is_empty
