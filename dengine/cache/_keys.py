"""The keys and codecs of memoized functions."""
from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from inspect import isfunction, unwrap
from typing import Any, get_type_hints

import msgspec

from dengine.cache._entries import digest
from dengine.errors import ArgumentError

PLAIN = frozenset((str, int, float, bool, bytes, type(None)))  # their reprs identify them


def key_function(function: Callable[..., Any]) -> Callable[..., str]:
    """Return a function that maps the arguments of `function` to a key, alike in all processes."""
    if "<lambda>" in getattr(function, "__qualname__", "<lambda>") or hasattr(function, "__self__"):
        raise ArgumentError(f"{function!r} has no name of its own; pass key= to memoize")
    name = name_of(function, ())

    def key(*args: Any, **named: Any) -> str:
        if not named and PLAIN.issuperset(map(type, args)):
            return f"{name}{args!r}"
        return f"{name}{describe(args)}{describe(named)}"

    return key


def name_of(function: Any, enclosing: tuple[object, ...]) -> str:
    """Return the function's name, and a hash of the functions and plain values it captured."""
    named, function = function, unwrap(function)
    module = named.__module__
    if module in ("__main__", "__mp_main__"):  # every script has this name
        script = getattr(function, "__globals__", {}).get("__file__")
        module = os.path.realpath(script) if script else "__main__"
    captured = []
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # not assigned yet
            if type(value := cell.cell_contents) in PLAIN:
                captured.append(repr(value))
            elif isfunction(value) and value not in enclosing:
                captured.append(name_of(value, (*enclosing, value)))
    name = f"{module}.{named.__qualname__}"
    return f"{name}#{digest(repr(captured))}" if captured else name  # they may be long, or secret


def describe(value: Any) -> str:
    """Return a text that depends on the types and contents of a value, and on nothing else."""
    kind = type(value)
    if kind in PLAIN:
        return repr(value)
    if isinstance(value, (list, tuple)):
        parts = [describe(each) for each in value]
    elif isinstance(value, (set, frozenset)):
        parts = sorted(map(describe, value))
    elif kind is dict:
        parts = sorted(f"{describe(key)}:{describe(each)}" for key, each in value.items())
    elif isinstance(value, dict):  # order may matter, as in an OrderedDict
        parts = [describe(item) for item in value.items()]
    elif fields := getattr(kind, "__dataclass_fields__", getattr(kind, "__struct_fields__", ())):
        parts = [describe(getattr(value, field)) for field in fields]
    else:
        try:
            parts = [repr(msgspec.to_builtins(value))]
        except TypeError:
            raise ArgumentError(f"cannot derive a cache key from an argument of type "
                                f"{kind.__qualname__}; pass key= to memoize") from None
    return f"{kind.__qualname__}({','.join(parts)})"


def result_type(function: Callable[..., Any]) -> Any:
    """Return the annotated result type. Annotations of arguments need not be resolvable."""
    def stub() -> None: ...

    function = unwrap(function)
    stub.__annotations__ = {"return": getattr(function, "__annotations__", {}).get("return", Any)}
    try:
        return get_type_hints(stub, getattr(function, "__globals__", {}))["return"]
    except NameError as error:
        raise ArgumentError(f"cannot resolve the result type of {function!r}: {error}") from None
