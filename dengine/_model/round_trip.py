"""Decides whether a decoded value is the one that was encoded.

It must be equal, field by field, apart from two kinds of conversion:

- Plain data becomes the declared type: a dict a dataclass, a string a date, a list a tuple.
- Where no type is declared, a tuple becomes a list, a record a dict, a date or time a string, and
  in JSON, NaN and infinity become None, except in a declared pydantic model.
"""

from __future__ import annotations

from collections import OrderedDict, abc, defaultdict, deque
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import lru_cache
from math import isfinite
from types import NoneType, UnionType
from typing import Any, TypeVar, Union, get_args, get_origin

from dengine._model.records import CLASSES, field_names, field_types, fields_of, is_model, types_in

ATOMS = frozenset((str, int, float, bool, bytes, type(None)))
SETS, COLLECTIONS = (set, frozenset), (list, tuple, set, frozenset)
ORDERED = frozenset((OrderedDict, deque))
NESTING = frozenset((dict, list, tuple, OrderedDict, defaultdict))
UNTYPED = (
    Any,
    object,
    dict,
    *COLLECTIONS,
    abc.Mapping,
    abc.MutableMapping,
    abc.Collection,
    abc.Sequence,
    abc.MutableSequence,
    abc.Set,
    abc.MutableSet,
)


class Changed(ValueError):
    """A part of a value would not be read as it was written."""

    path = ""

    def __str__(self) -> str:
        return f"{self.args[0]} - at `${self.path}`" if self.path else str(self.args[0])


class RoundTrip:
    """The check for the values of one declared type."""

    def __init__(
        self, kind: Any, has_untyped_variables: bool = True, keeps_nan: bool = False
    ) -> None:
        self.keeps_nan = keeps_nan
        parts = types_in(kind, in_records=False)
        classes = {each for each in parts if isinstance(each, type)}
        has_variables = isinstance(kind, TypeVar) or is_generic(kind)
        self.is_untyped = (
            any(each in UNTYPED for each in parts)
            or any(map(is_generic, classes - {*map(get_origin, parts)}))
            or (has_variables and has_untyped_variables)
        )
        self.unions = [
            {*map(class_of, get_args(each))} - {NoneType, object}
            for each in parts
            if get_origin(each) in (Union, UnionType)
        ]
        # The __eq__ of a record may ignore fields.
        self.has_records = has_variables or any(field_names(each) is not None for each in classes)

    def check(self, written: Any, read: Any) -> None:
        """Raise Changed unless `read` stands for `written`."""
        try:
            if not self.has_records and written == read and not holds_ordered_dict(written):
                return
        except (AttributeError, TypeError, ArithmeticError):  # from an __eq__
            pass
        if (fields := written if isinstance(written, dict) else fields_of(written)) is not None:
            is_same = self._check_fields(written, fields, read)
        elif isinstance(written, COLLECTIONS):
            is_same = self._check_items(written, read)
        else:
            is_same = self._is_same_scalar(written, read)
        if not is_same or (self.unions and self._is_other_member(written, read)):
            other = "a different " if type(written) is type(read) else ""
            raise Changed(
                f"`{type(written).__name__}` would be read as {other}`{type(read).__name__}`"
            )

    def _is_other_member(self, written: Any, read: Any) -> bool:
        """Return whether one member of a union became another, as "007" does in `Decimal | str`."""
        return (
            type(written) is not type(read)
            and any(
                each.intersection(type(read).__mro__)
                for each in self.unions
                if type(written) in each
            )
            and bool(written != read)
        )

    def _check_part(self, written: Any, read: Any, place: object) -> None:
        if type(written) not in ATOMS or type(read) not in ATOMS or written != read:
            try:
                self.check(written, read)
                if type(written) in ORDERED:
                    check_order_and_bound(written, read)
            except Changed as error:
                error.path = (
                    f".{place:.50}" if isinstance(place, str) else f"[{place!r:.50}]"
                ) + error.path
                raise

    def _check_fields(self, written: Any, fields: dict[Any, Any], read: Any) -> bool:
        if (kept := fields_of(read)) is None:
            if not isinstance(read, dict):
                return False
            kept = read
            if fields is not written:
                if self.is_untyped and has_aliases(type(written)):
                    return False  # validating the dict, as FastAPI does, would drop those fields
                fields = as_encoded(written, fields, read)
            elif len(written) == len(read) and written.keys() != read.keys():
                for old, new in zip(written, read, strict=True):
                    self._check_part(old, new, old)
                kept = dict(zip(written, read.values(), strict=True))
        elif fields is written:
            kept = as_encoded(read, kept, written)
        checks = field_checks(read.__class__, self.is_untyped, self.keeps_nan)
        for name, value in fields.items():
            if name not in kept:
                raise Changed(f"the annotated type has no field {name}")
            checks.get(name, self)._check_part(value, kept[name], name)
        # By name, as a notebook defines its classes again, and pydantic makes Page[int] of Page.
        return (
            type(written) is type(read)
            or fields is written
            or isinstance(read, dict)
            or (type(written).__name__.partition("[")[0] == type(read).__name__.partition("[")[0])
        )

    def _check_items(self, written: Any, read: Any) -> bool:
        if isinstance(read, SETS):  # its order is lost, so pair up what is not simply equal
            same = {each: each for each in read}
            return all(self._is_among(each, same) for each in written)
        if not isinstance(read, COLLECTIONS) or len(read) < len(written):
            return False
        for index, (old, new) in enumerate(zip(written, read, strict=False)):  # it may add defaults
            self._check_part(old, new, index)
        return not (self.is_untyped and isinstance(written, SETS))

    def _is_among(self, written: Any, read: dict[Any, Any]) -> bool:
        candidates: abc.Iterable[Any] = read
        with suppress(KeyError, TypeError):
            candidates = [read[tuple(written) if isinstance(written, list) else written]]
        for each in candidates:
            try:
                self.check(written, each)
            except Changed:
                continue
            return True
        return False

    def _is_same_scalar(self, written: Any, read: Any) -> bool:
        if type(written) is type(read) and isinstance(read, (float, Decimal)):
            return str(written) == str(read) or written == read  # NaN is not equal to itself
        if isinstance(written, datetime) and isinstance(read, datetime):
            return not written - read  # == is false in the hour that the end of summer time repeats
        if type(written) in ATOMS and type(read) not in (*ATOMS, bytearray, memoryview):
            return True  # parsed as the declared type
        if self.is_untyped and isinstance(written, (date, time)) and isinstance(read, str):
            return True
        if self.is_untyped and isinstance(written, float) and read is None:
            return not (self.keeps_nan or isfinite(written))
        return bool(written == read)


@lru_cache(CLASSES)
def field_checks(kind: Any, is_untyped: bool, keeps_nan: bool) -> dict[str, RoundTrip]:
    types = field_types(kind)
    return {
        name: RoundTrip(types.get(name, Any), is_untyped, keeps_nan or is_model(kind))
        for name in field_names(kind) or ()
    }


def holds_ordered_dict(value: Any) -> bool:
    if type(value) in NESTING:
        for part in value.values() if isinstance(value, dict) else value:
            if type(part) in NESTING and (type(part) is OrderedDict or holds_ordered_dict(part)):
                return True
    return False


def check_order_and_bound(written: Any, read: Any) -> None:
    """Check what `==` ignores."""
    if isinstance(written, deque):
        if written.maxlen not in (None, getattr(read, "maxlen", None)):
            raise Changed("`deque` would lose its maxlen")
    elif isinstance(read, dict) and list(written) not in (list(read), list(dict.keys(written))):
        raise Changed("`OrderedDict` would be read in another order")


def has_aliases(kind: Any) -> bool:
    fields = kind.model_fields if is_model(kind) else {}
    return any(each.validation_alias not in (None, name) for name, each in fields.items())


def class_of(kind: Any) -> Any:
    """Return a type without its parameters and annotations."""
    return class_of(kind.__origin__) if hasattr(kind, "__origin__") else kind


def is_generic(kind: Any) -> bool:
    return bool(getattr(kind, "__parameters__", ()))


def as_encoded(record: Any, fields: dict[str, Any], plain: dict[Any, Any]) -> dict[str, Any]:
    """Return the fields of a record under the names that they have in the dict `plain`."""
    if (config := getattr(record, "__struct_config__", None)) is None:
        return fields
    names = dict(zip(record.__struct_fields__, record.__struct_encode_fields__, strict=True))
    return {
        names[name]: value
        for name, value in fields.items()
        if names[name] in plain or not config.omit_defaults
    } | ({config.tag_field: config.tag} if config.tag_field else {})
