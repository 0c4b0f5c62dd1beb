"""Decides which differences between a written and a decoded value are losses, and reports them.

A difference is no loss if the manual lists it as a conversion, or if the value's own validators
cause it. These losses are certain, so the value is refused:

- A field is omitted, masked, or not found behind an alias.
- Bytes become their base64, text is read as base64, or a duration changes its unit.
- NaN or infinity in a model becomes None.
- A model in a union is read as another member.

Any other loss may be intended, as with a serializer that rounds, and gets a warning.
"""

from __future__ import annotations

import logging
import re
from base64 import b64encode, urlsafe_b64encode
from collections import deque
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from functools import cache, lru_cache
from math import isfinite
from types import NoneType, UnionType
from typing import Any, NamedTuple, Union, get_args, get_origin

import msgspec

from dengine._model.decoders import validator_of, with_typed_rows
from dengine._model.differences import (
    MISSING,
    Part,
    alternatives,
    are_equal,
    differences,
    hints_of,
    is_comparable,
    is_reliable,
    is_resized,
)
from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.records import (
    CLASSES,
    PydanticType,
    aliases_of,
    encode_model,
    field_names,
    field_types,
    fields_of,
    is_model,
    is_record,
    is_table,
    is_untyped,
    members,
    types_in,
)

log = logging.getLogger("dengine.values")
BINARY = (bytes, bytearray, memoryview)
UNIONS = (Union, UnionType)
PLAIN = (Any, object, dict, list, str, int, float, bool, NoneType, *UNIONS)
MAY_BE_BYTES_OR_NAN = re.compile(rb"[\xc4-\xc6]|\xcb[\x7f\xff]")  # in msgpack
MASK = b"*" * 10  # what pydantic writes for a secret
UNIT_RATIO = 10  # no rounding changes a duration by this factor, and every change of unit does
pack = msgspec.msgpack.Encoder(enc_hook=lambda _: None).encode
Places = set[tuple[Any, ...]]


class Loss(NamedTuple):
    """The field of a class that has lost something. Outside any record, it is a stand-in."""

    kind: Any
    name: str

    def __str__(self) -> str:
        if self.name:
            place = f"the field {self.kind.__qualname__}.{self.name}"
        else:
            place = f"a value of type {self.kind.declared}"
        return f"{place} is not read back as it was written"


def warn(lost: Sequence[Loss]) -> None:
    for loss in lost:
        warn_once(loss)


@lru_cache(CLASSES)
def warn_once(loss: Loss) -> None:
    log.warning("%s; unless that is intended, check its type and its serializers", loss)


def refuse(lost: Sequence[Loss]) -> None:
    raise ValueError(str(lost[0]))


def finder(
    kind: Any, decode: Callable[[bytes], Any] | None = None, is_json: bool = False
) -> Callable[[Any, bytes, Any], Sequence[Loss]]:
    """Return a function that takes a value, its encoding and what that was decoded to.

    It raises ValueError for a certain loss, and returns the others. msgspec has no options that
    alter a value, so its own types are compared only if they may hold bytes or a secret.
    """
    types = types_in(kind)
    has_options = any(is_model(each) or has_private_fields(each) for each in types)
    declares_bytes = any(each in BINARY for each in types)
    # These are first called after decoding, which resolves forward references.
    trusts_eq, trusts_data = cache(lambda: is_reliable(kind)), cache(lambda: is_unambiguous(kind))

    def find(written: Any, data: bytes, read: Any) -> Sequence[Loss]:
        is_masked = MASK[0] in data and MASK in data  # one byte is found much faster
        if not (has_options or is_masked or (is_json and may_differ_in_bytes(written, read))):
            return ()
        are_alike = are_equal if is_masked else are_equal_when_plain
        if trusts_eq() and are_alike(written, read):
            return ()
        if has_options and trusts_data() and is_plain_data(written):
            return ()
        root = Part(written, read, hints=[kind])
        root.hints = alternatives([kind], root)
        return Comparison(root, lambda: decode(data) if decode else read).losses(are_alike)

    def may_differ_in_bytes(written: Any, read: Any) -> bool:
        try:
            packed = pack(written)
            has_marker = 0xC4 in packed or 0xC5 in packed or 0xC6 in packed  # as all bytes have
            return (declares_bytes or has_marker) and packed != pack(read)
        except (OverflowError, TypeError):  # JSON has larger integers
            return True

    return find


class Comparison:
    """Judges the differences of one value. Each validation that it needs runs once."""

    def __init__(self, root: Part, decode: Callable[[], Any]) -> None:
        self.root, self.decode = root, decode
        self.dumps: dict[Part, dict[str, Any] | None] = {}
        self.validated: dict[Part, Places | None] = {}
        self.varying: Places | None = None

    def losses(self, are_alike: Callable[[Any, Any], bool]) -> list[Loss]:
        found: dict[Loss, None] = {}
        for part in differences(self.root, are_alike):
            written, lineage = part.written, part.lineage
            in_model = any(is_model(type(each.read)) for each in lineage[:-1])
            if is_secret(written) or (in_model and is_nan_as_none(part)):
                raise changed(part)
            if any(is_dumped(each) for each in lineage[:-1]):
                continue
            if (is_converted := is_conversion(part)) and not is_record(written):
                continue
            self.refuse_omitted(lineage)
            if is_converted or not is_comparable(part):
                continue
            if is_other_model(part) or is_recoded(written, part.read):
                raise changed(part)
            loss, is_certain = loss_at(lineage), is_destroyed(part)
            if (is_certain or loss not in found) and self.is_lost(part, is_certain):
                if is_certain:
                    raise changed(part)
                found[loss] = None
        return [*found]

    def refuse_omitted(self, lineage: list[Part]) -> None:
        by_pydantic = False  # msgspec encodes a dataclass outside a model, with all its fields
        for outer, part in zip(lineage, lineage[1:], strict=False):  # noqa: RUF007
            by_pydantic = by_pydantic or is_model(type(outer.written))
            if is_record(outer.written) and is_record(outer.read):
                is_omitted = is_hidden(outer.read, part.key) or (
                    by_pydantic and self.is_excluded(outer, part.key)
                )
            else:  # a declared key of a TypedDict
                is_omitted = part.read is MISSING and any(
                    hasattr(each, "__total__") and part.key in field_types(get_origin(each) or each)
                    for each in (hints_of(outer) if by_pydantic else ())
                )
            if is_omitted:
                raise ValueError(f"the encoding omits or alters the field `${part.path}`")

    def is_excluded(self, record: Part, name: str) -> bool:
        dump = self.dump(record) if name in (field_names(record.read.__class__) or ()) else None
        return dump is not None and name not in dump

    def dump(self, part: Part) -> dict[str, Any] | None:
        """Return the fields of a written record as pydantic encodes them, or None."""
        if part not in self.dumps:
            value, dump = part.written, None
            with ignoring(Exception):  # a dataclass may need the configuration of its model
                if is_model(type(value)):
                    dump = None if value.__pydantic_root_model__ else encode_model(value)
                elif is_record(value):
                    options = {"mode": "json", "by_alias": False, "warnings": False}
                    dump = validator_of(value.__class__).dump_python(value, **options)
            self.dumps[part] = dump if isinstance(dump, dict) else None
        return self.dumps[part]

    def is_lost(self, part: Part, is_certain: bool) -> bool:
        """Return whether the encoding has caused a difference, and not a validator."""
        lineage = part.lineage
        checks = [each for each in lineage if is_validated(each)]
        if not checks:  # the only other cause is `__post_init__`
            return is_certain
        if is_other_member(part) or (part.read is MISSING and is_table(lineage[-2].read.__class__)):
            return True
        verdicts = []
        for each in checks:
            if each not in self.validated:
                self.validated[each] = self.validate(each)
            if (places := self.validated[each]) is not None:
                verdicts.append(is_among(part, places))
                if not verdicts[-1]:
                    return False
        # If no validator takes what was written, a value of a wrong type has been converted.
        is_typed = type(part.written) is type(part.read) or is_declared(part)
        if not (verdicts or is_certain or is_typed or part.read is MISSING):
            return False
        if self.varying is None:  # as with a validator that stamps the time
            self.varying = changed_places(
                Part(self.decode(), self.root.read, hints=self.root.hints)
            )
        return not is_among(part, self.varying)

    def validate(self, part: Part) -> Places | None:
        """Validate a written part. Return where that differs from reading it, or None if it fails.

        A field of a model is validated among the others in their encoded form, since a type such
        as `Json` does not accept its own result.
        """
        given, outer = as_input(part.written), part.parent
        with ignoring(Exception):
            if outer is None or not is_model(type(outer.read)):
                value = validated(stand_in_of(part), given)
            else:
                dump = self.dump(outer) if is_model(type(outer.written)) else None
                whole = as_input(outer.written) if dump is None else dump | {part.key: given}
                value = (fields_of(validated(type(outer.read), whole)) or {}).get(part.key, MISSING)
            return changed_places(Part(value, part.read, outer, part.key, hints=hints_of(part)))
        return None


def is_validated(part: Part) -> bool:
    """Return whether a part is a field of a declared model, or has a stand-in as its type."""
    is_field = part.parent is not None and is_model(type(part.parent.read))
    return is_field or stand_in_of(part) is not None


def stand_in_of(part: Part) -> Any:
    return next((each for each in hints_of(part) if isinstance(each, PydanticType)), None)


def validated(kind: Any, given: Any) -> Any:
    return with_typed_rows(validator_of(kind).validate_python(given, strict=False, by_name=True))


def as_input(value: Any) -> Any:
    """Return a copy of a value with dicts for its records, which pydantic would not validate."""
    if getattr(value.__class__, "__pydantic_root_model__", False):
        return as_input(value.root)
    for kind in (list, tuple, deque):
        if isinstance(value, kind):
            return kind(map(as_input, value))
    if isinstance(value, set):
        return {*value}
    if isinstance(value, frozenset) or (fields := members(value)) is None:
        return value
    private = getattr(value.__class__, "__private_attributes__", ())
    return {name: as_input(each) for name, each in fields.items() if name not in private}


def changed_places(part: Part) -> Places:
    found = differences(part)
    return {each.place for each in found if is_comparable(each) and not is_conversion(each)}


def is_among(part: Part, places: Places) -> bool:
    """Return whether a part is at one of the places, or inside one."""
    place = part.place
    return any(place[:depth] in places for depth in range(len(place) + 1))


def loss_at(lineage: list[Part]) -> Loss:
    for part in reversed(lineage):
        if part.parent is not None and is_record(record := part.parent.read):
            kind = type(record)  # the names of extra fields are data, and have no bound
            is_extra = part.key in (getattr(part.parent.written, "model_extra", None) or ())
            return Loss(kind, "model_extra" if is_extra else part.key)
    return Loss(next(filter(None, map(stand_in_of, lineage)), None), "")


def changed(part: Part) -> ValueError:
    written, read = type(part.written).__name__, type(part.read).__name__
    other = "a different " if type(part.written) is type(part.read) else ""
    return ValueError(f"`{written}` would be read as {other}`{read}` - at `${part.path}`")


# ------------------------------------------------------------------- differences that lose nothing
def is_unambiguous(kind: Any) -> bool:
    """Return whether plain data has only one reading as this type, and keeps all its fields."""
    return not any(
        each in BINARY
        or has_private_fields(each)
        or (get_origin(each) in UNIONS and sum(a is not NoneType for a in get_args(each)) > 1)
        for each in types_in(kind)
    )


def is_plain_data(value: Any) -> bool:
    """Return whether a value has no model, bytes or NaN, as is usual for a dict in a model's place.

    No serializer sees such data, so comparing it would only cost time.
    """
    try:
        if not MAY_BE_BYTES_OR_NAN.search(msgspec.msgpack.encode(value)):
            return True
        data = msgspec.to_builtins(value, builtin_types=BINARY, str_keys=True)
        return pack(data) == pack(msgspec.json.decode(msgspec.json.encode(data)))
    except (OverflowError, TypeError) as error:
        pass_interrupt(error)
        return False


def are_equal_when_plain(written: Any, read: Any) -> bool:
    """Compare two values, but the undeclared fields of a model in their plain form.

    This only saves time, since such fields often hold a date or a UUID.
    """
    if type(written) is not type(read) or not (names := undeclared_fields(read.__class__)):
        return are_equal(written, read)
    import pydantic_core

    try:
        if (given := vars(written)) != vars(read):
            given = given | {name: pydantic_core.to_jsonable_python(given[name]) for name in names}
            if given != vars(read):
                return False
        return bool(written.__pydantic_extra__ == read.__pydantic_extra__)
    except Exception as error:  # as for an array
        pass_interrupt(error)
        return False


@lru_cache(CLASSES)
def undeclared_fields(kind: Any) -> list[str]:
    """Return the fields that declare only JSON's own types, of a model without private ones."""
    if not is_model(kind) or is_base_model(kind) or kind.__private_attributes__:
        return []
    hints = field_types(kind).items()
    return [
        name
        for name, hint in hints
        if is_untyped(hint) and all((get_origin(each) or each) in PLAIN for each in types_in(hint))
    ]


def is_conversion(part: Part) -> bool:
    """Return whether an undeclared class has become a declared one, or its own plain form."""
    written, read = part.written, part.read
    if isinstance(written, datetime) and isinstance(read, datetime):  # `==` may deny it in a fold
        return None not in (written.utcoffset(), read.utcoffset()) and not written - read
    if type(written) is type(read) or read is MISSING or is_declared(part):
        return False
    if members(written) is not None and members(read) is not None:
        return not (is_resized(part) or is_base_model(type(read)))
    if isinstance(written, BINARY):
        return isinstance(read, str) and written == read.encode()
    if part.is_key and isinstance(read, str):
        return True
    with ignoring(TypeError, ValueError):
        if are_equal(msgspec.to_builtins(written, enc_hook=encode_model), read):
            return True
    with ignoring(ImportError, ValueError):
        from pydantic_core import to_jsonable_python

        return are_equal(to_jsonable_python(written), read)
    return False


def is_dumped(part: Part) -> bool:
    """Return whether a model is read as its `model_dump`, as no model is declared for it."""
    return is_model(type(part.written)) and not is_record(part.read)


def is_declared(part: Part) -> bool:
    """Return whether the written class is declared, or its base class, which is not read."""
    kind, classes = type(part.written), [get_origin(each) or each for each in hints_of(part)]
    return kind in classes or (
        is_record(part.written)
        and not isinstance(part.written, type(part.read))
        and any(base in classes and field_names(base) for base in kind.__mro__)
    )


# ------------------------------------------------------------------------------------------ losses
def is_other_member(part: Part) -> bool:
    """Return whether a record in a union is read as another member with the same plain form."""
    written, read = part.written, part.read
    if type(read) is type(written) or not is_record(written):
        return False
    is_root = getattr(written, "__pydantic_root_model__", False)
    return (is_root or members(read) is not None) and is_declared(part)


def is_other_model(part: Part) -> bool:
    return is_model(type(part.written)) and is_model(type(part.read)) and is_other_member(part)


def is_recoded(written: Any, read: Any) -> bool:
    """Return whether bytes have become their base64 or hex, or the reverse.

    No validator excuses that, since `Base64Bytes` decodes its own result again.
    """

    def is_text_of(text: Any, data: Any) -> bool:
        forms = b64encode(data), urlsafe_b64encode(data), data.hex().encode()
        return any(text in (form, form.rstrip(b"=")) for form in forms)

    are_bytes = isinstance(written, BINARY) and isinstance(read, BINARY)
    return are_bytes and (is_text_of(read, written) or is_text_of(written, read))


def is_destroyed(part: Part) -> bool:
    """Return whether no one can intend this difference, unless a validator causes it."""
    written, read = part.written, part.read
    if isinstance(written, BINARY) and isinstance(read, str):
        return bool(written != read.encode())
    if isinstance(written, str) and isinstance(read, BINARY):
        return bool(written.encode() != read)
    if isinstance(written, timedelta) and isinstance(read, timedelta) and written and read:
        return not 1 / UNIT_RATIO < read / written < UNIT_RATIO
    return is_secret(read)


def is_nan_as_none(part: Part) -> bool:
    return isinstance(part.written, float) and part.read is None and not isfinite(part.written)


def is_secret(value: Any) -> bool:
    return hasattr(type(value), "get_secret_value")


def is_base_model(kind: Any) -> bool:
    """Return whether this is pydantic's BaseModel itself, which keeps no field."""
    return is_model(kind) and not hasattr(kind, "__private_attributes__")


def has_private_fields(kind: Any) -> bool:
    """Return whether this is an attrs class with fields that msgspec does not encode."""
    is_attrs = isinstance(kind, type) and hasattr(kind, "__attrs_attrs__")
    return is_attrs and any(n[0] == "_" for n in field_names(kind) or ())


def is_hidden(read: Any, name: str) -> bool:
    """Return whether a field is private, or cannot have been read from the key with its name."""
    kind = type(read)
    if not is_model(kind):
        return name[0] == "_" and hasattr(kind, "__attrs_attrs__")
    if name not in kind.model_fields:
        return name in kind.__private_attributes__
    aliases = aliases_of(kind.model_fields[name]) - {name}
    is_missed = name not in read.model_fields_set or name in (read.model_extra or ())
    return bool(aliases and (is_missed or aliases & kind.model_fields.keys()))
