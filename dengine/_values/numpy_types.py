"""Recognizes numpy's arrays in annotations and its scalars in values, without importing numpy."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from copy import deepcopy
from typing import Annotated, Any, get_args, get_origin

from dengine._model.types import RoundTrip
from dengine._values.differences import MISSING, Part, hints_of, paired, root_of
from dengine._values.records import within


def is_array(kind: object) -> bool:
    """Return whether a type is `numpy.ndarray`, or an alias such as `NDArray[numpy.float32]`."""
    if get_origin(kind) is Annotated:
        return is_array(get_args(kind)[0])
    for name in ("__value__", "__supertype__"):
        if not isinstance(kind, type) and hasattr(kind, name):
            return is_array(getattr(kind, name))
    return (get_origin(kind) or kind) is getattr(sys.modules.get("numpy"), "ndarray", MISSING)


def is_number(value: Any) -> bool:
    """Return whether this is a scalar of numpy that one of Python's numbers holds exactly."""
    generic = getattr(sys.modules.get("numpy"), "generic", ())
    return isinstance(value, generic) and value.dtype.kind in "biuf" and value.itemsize <= 8


def numbers_in(value: object) -> list[Any]:
    parts = [*within(value)] if "numpy" in sys.modules else []
    keys = [key for each in parts if isinstance(each, Mapping) for key in each]
    return [*filter(is_number, parts + keys)]


def round_trip_numbers(kind: object, round_trip: RoundTrip, value: object) -> tuple[bytes, object]:
    """Encode a value with Python's numbers in place of numpy's, if `kind` declares them all."""
    data, read = round_trip(deepcopy(value, {id(each): each.item() for each in numbers_in(value)}))
    parts = [root_of(value, read, kind)]
    for part in parts:
        if is_number(part.written) and not any(h in (int, float, bool) for h in hints_of(part)):
            raise TypeError(
                f"`numpy.{type(part.written).__name__}` is converted only where int, float or bool "
                f"is declared - at `${part.path}`"
            )
        given, kept = paired(part.written, part.read)
        for key, member in (given or {}).items():
            if is_number(key):
                parts.append(Part(key, key, part, key, is_key=True))
            parts.append(Part(member, (kept or {}).get(key, MISSING), part, key))
    return data, read
