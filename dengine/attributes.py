"""Saves and loads the attributes of a state machine that has no `save` and `load` of its own.

The format is pickle, which keeps types and shared references. Only plain data is written or read,
so loading a snapshot cannot call arbitrary functions.
"""
from __future__ import annotations

import io
import pickle
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import is_dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import cache
from hashlib import blake2b
from typing import Any
from uuid import UUID

import msgspec

PROTOCOL = 5
DIGEST = 8  # bytes at the start, which are equal for equal attributes; the pickle need not be
PLAIN = frozenset((
    type(None), bool, int, float, complex, str, bytes, bytearray, list, tuple, dict, set, frozenset,
    Counter, OrderedDict, defaultdict, deque, date, datetime, time, timedelta, timezone, Decimal,
    Fraction, UUID))


@cache
def is_plain(kind: object) -> bool:
    """Returns whether objects of this class count as plain data."""
    return isinstance(kind, type) and (
        kind in PLAIN or is_dataclass(kind) or issubclass(kind, (Enum, msgspec.Struct))
        or (issubclass(kind, tuple) and hasattr(kind, "_fields")))


class Canonical(pickle.Pickler):
    """Writes equal bytes for equal data, and refuses everything that is not plain."""

    def persistent_id(self, value: object) -> object:
        if type(value) in (set, frozenset):  # their order differs between processes
            return sorted(map(canonical, value))  # type: ignore[call-overload]
        if not is_plain(value if isinstance(value, type) else type(value)):
            raise TypeError(f"{value!r:.60} is not plain data")
        return None


class Restricted(pickle.Unpickler):
    """Finds only plain classes, and imports nothing."""

    def find_class(self, module: str, name: str) -> Any:
        found: Any = sys.modules.get(module)
        for part in name.split("."):
            found = getattr(found, part, None)
        if not isinstance(found, type) or not is_plain(found):
            raise TypeError(f"the saved state needs the class {module}.{name}")
        return found


def canonical(value: object) -> bytes:
    out = io.BytesIO()
    pickler = Canonical(out, PROTOCOL)
    pickler.fast = True  # no memo: it depends on the identity of objects
    pickler.dump(value)
    return out.getvalue()


def dumps(attributes: dict[str, Any]) -> bytes:
    """Raises TypeError, which names the attribute that cannot be saved."""
    digest = blake2b(digest_size=DIGEST)
    for name, value in sorted(attributes.items()):
        try:
            digest.update(canonical((name, value)))
        except (TypeError, ValueError, AttributeError, RecursionError, pickle.PickleError) as error:
            raise TypeError(f"the attribute {name} cannot be saved, {error}") from None
    return digest.digest() + pickle.dumps(attributes, PROTOCOL)


def loads(data: bytes) -> dict[str, Any]:
    attributes: dict[str, Any] = Restricted(io.BytesIO(data[DIGEST:])).load()
    return attributes
