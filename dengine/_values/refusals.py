"""Says which part of a value JSON or msgpack has refused, and tries each remedy that it names."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import get_origin

import msgspec

from dengine._model.interrupts import ignoring
from dengine._model.types import Encode
from dengine._system.reasons import reason
from dengine._values import memoized, numpy_types, records
from dengine._values.differences import MISSING, Part, hints_of, root_of
from dengine._values.losses import LossError

CanStore = Callable[[str, object, object], bool]  # takes the name of a codec, a type and a value
MAX_DEPTH = 20  # limits the search for a part, as a value may contain itself


def explain(
    error: Exception,
    name: str,
    kind: object,
    value: object,
    *,
    for_cache: bool,
    for_result: bool,
    can_store: CanStore,
) -> str:
    """Return why the codec `name` has raised `error` for a value, and what to do."""
    why = reason(error)
    # Pickle is no remedy here, because a pickled row could not load its related rows.
    if for_result and records.rows_in(value):
        return f"{why}; annotate the function with a model that holds no table class"
    part = None
    if isinstance(error, LossError):
        part = error.part
    elif not (for_result and memoized.has_iterator(value)):
        # A result with an iterator is not searched, because its caller still needs the items.
        encoder = getattr(msgspec, name).Encoder(enc_hook=records.hook_for(kind))
        if part := unsupported_part(error, value, kind, encoder.encode):
            why += f" - at `${part.path}`"
    has_type = for_result or not for_cache
    # The methods of a cache take no codec, so the advice names the cache.
    owner = "a cache with " if for_cache else ""
    if type(value).__name__ == "ndarray" and can_store("npy", type(value), value):
        if for_result:
            return f"{why}; annotate it as numpy.ndarray"
        typed = ", as the type numpy.ndarray" * (has_type and not numpy_types.is_array(kind))
        return f"{why}; {owner}codec='npy' can store it{typed}"
    remedies = []
    if part and has_type and lacks_declaration(part, partial(can_store, name)):
        remedies.append(f"declare `{type(part.written).__name__}` there")
    elif part and type(part.written).__name__ == "ndarray":
        remedies.append("use a list there")
    other = "json" if name == "msgpack" else "msgpack"
    if can_store(other, kind, value):
        remedies.append(f"{owner}codec={other!r} can store it")
    elif can_store("pickle", kind, value):
        remedies.append(f"use {owner}codec='pickle'")
    return f"{why}; {', or '.join(remedies) or 'pickle cannot store it either'}"


def unsupported_part(error: Exception, value: object, kind: object, encode: Encode) -> Part | None:
    """Return the innermost part of a value that `encode` refuses, if `error` is such a refusal."""
    is_pydantic = type(error).__name__ == "PydanticSerializationError"
    if not (is_pydantic or isinstance(error, (TypeError, OverflowError, UnicodeEncodeError))):
        return None

    def is_refused(part: Part) -> bool:
        with ignoring(Exception):
            encode(part.written)
            return False
        return True

    found = None
    parts = [root_of(value, value, kind)]
    for _ in range(MAX_DEPTH):
        if (part := next(filter(is_refused, parts), None)) is None:
            break
        found = part
        members = records.members(part.written) or {}
        parts = [Part(each, each, part, key) for key, each in members.items()]
    return found


def lacks_declaration(part: Part, can_store: Callable[[object, object], bool]) -> bool:
    """Return whether a part's class is not declared, and could be stored if it were."""
    kind = type(part.written)
    declared = [get_origin(each) or each for each in hints_of(part)]
    return part.read is not MISSING and kind not in declared and can_store(kind, part.written)
