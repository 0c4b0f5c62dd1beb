"""Calls that change and list access tokens. dengine/_security/tokens.py interprets the records."""
from dengine._core.calls.engine cimport EngineBase, NumberCall
from dengine._core.node.driver cimport Driver
from dengine._core.store.command cimport TOKEN, encode_token
from dengine._core.store.tokens cimport CREATE, REPLACE, SWAP, digest_of


def create(EngineBase engine not None, bytes name not None, bytes record not None, *, timeout=None):
    """Create a token. Resolves to 0, or to CONFLICT if a different token has this name."""
    return change(engine, CREATE, name, record, timeout)


def replace(EngineBase engine not None, bytes name not None, bytes record not None, *,
            timeout=None):
    """Replace a token, or delete it if `record` is empty. Resolves to 0 or MISSING."""
    return change(engine, REPLACE, name, record, timeout)


def swap(EngineBase engine not None, bytes name not None, bytes before not None,
         bytes record not None, *, timeout=None):
    """Replace a token if its record is still `before`. Resolves to 0, MISSING or CONFLICT."""
    return change(engine, SWAP, name, digest_of(before) + record, timeout)


cdef object change(EngineBase engine, int mode, bytes name, bytes record, object timeout):
    cdef NumberCall call = NumberCall.__new__(NumberCall)
    call.op = TOKEN
    call.command = encode_token(mode, name, record)
    return engine.begin(call, timeout)


def records(Driver driver not None) -> dict:
    """Return this node's token records by name. Each change replaces the dict."""
    return driver.core.state.tokens.records
