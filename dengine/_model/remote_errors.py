"""Carries an exception from a node's process to an attached process.

Unlike pickle, this imports nothing and runs no constructor in the receiving process.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from dengine import _later as later
from dengine.errors import Error, RequestError

PLAIN = (bool, int, float, bytes, str)
explainers: list[Callable[[BaseException], str]] = []  # each may add to an error's message


def pack_error(error: BaseException) -> bytes:
    """Encode the exception's classes, arguments and plain attributes."""
    classes = [(kind.__module__, kind.__name__) for kind in type(error).__mro__]
    args = error.args if all(type(each) in PLAIN for each in error.args) else (str(error),)
    if more := "".join(explain(error) for explain in explainers):
        args = (f"{error}{more}",)
    attributes = {name: each for name, each in vars(error).items() if type(each) in PLAIN}
    with suppress(UnicodeError, OverflowError):
        return later.msgspec.msgpack.encode((classes, args, attributes))
    return later.msgspec.msgpack.encode(
        (classes, [str(error).encode(errors="backslashreplace").decode()], {})
    )


def unpack_error(data: bytes) -> Error:
    """Return the exception, as the closest class that is loaded here. It is always an Error."""
    classes, args, attributes = later.msgspec.msgpack.decode(data)
    found = (getattr(sys.modules.get(module), name, None) for module, name in classes)
    kind: Any = next(each for each in found if isinstance(each, type))
    if not issubclass(kind, Error):  # raised by a state machine's query
        plain = issubclass(RequestError, kind)
        kind = RequestError if plain else type(kind.__name__, (kind, RequestError), {})
    try:
        error: Error = kind.__new__(kind)
    except TypeError:  # MemoryError cannot create a class of which it is only the second base
        error = Error.__new__(kind)
    error.args = tuple(args)
    vars(error).update(attributes)
    return error
