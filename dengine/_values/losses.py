"""Decides which differences between a written and a decoded value are losses, and reports them.

A difference is no loss if the manual lists it as a conversion, or if the value's own validators
cause it. These losses are certain, so the value is refused:

- A field is omitted, masked, or not found behind an alias.
- Bytes become their base64, text is read as base64, or a duration changes its unit.
- NaN or infinity in a model becomes None.
- A model in a union is read as another member.

Any other loss may be intended, as with a serializer that rounds, and gets a warning. So does a
part that cannot be compared. A memoized result is held to a stricter rule; see `is_unproved`.
"""

from __future__ import annotations

import logging
import re
import sys
from base64 import b64encode, urlsafe_b64encode
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cache, lru_cache, partial
from itertools import pairwise
from math import isfinite
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

import msgspec

from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.types import Decode
from dengine._values import records
from dengine._values.decoders import validator_of, with_typed_rows
from dengine._values.differences import (
    MISSING,
    AreAlike,
    Part,
    Place,
    alternatives,
    are_equal,
    differences,
    hints_of,
    is_comparable,
    is_reliable,
    is_resized,
)
from dengine._values.records import field_types, is_model, is_record, is_table, members, types_in

log = logging.getLogger("dengine.values")
BINARY = (bytes, bytearray, memoryview)
UNIONS = (Union, UnionType)
PLAIN = (Any, object, dict, list, str, int, float, bool, NoneType, *UNIONS)
MAY_BE_BYTES_OR_NAN = re.compile(rb"[\xc4-\xc6]|\xcb[\x7f\xff]")  # in msgpack
MASK = b"*" * 10  # what pydantic writes for a secret
UNIT_RATIO = 10  # no rounding changes a duration by this factor, and every change of unit does
pack = msgspec.msgpack.Encoder(enc_hook=lambda _: None).encode
Places = set[Place]
FindLosses = Callable[[object, bytes, object], Sequence[str]]  # see `finder`


@lru_cache(records.CLASSES)
def warn_once(loss: str) -> None:
    log.warning("%s; unless that is intended, check its type and its serializers", loss)


def finder(
    kind: object, decode: Decode | None = None, is_json: bool = False, is_strict: bool = False
) -> FindLosses:
    """Return a function that takes a value, its encoding and what that was decoded to.

    It raises ValueError for a certain loss, or with `is_strict` for any, and describes the
    others. msgspec has no options that alter a value, so its own types are compared only if
    they may hold bytes or a secret, or if the check is strict and they have a record.
    """
    types = types_in(kind)
    outermost = [each for each in types_in(kind, in_records=False) if isinstance(each, type)]
    has_options = any(is_model(each) or has_private_fields(each) for each in types)
    has_records = is_strict and any(records.field_names(t) and not is_model(t) for t in outermost)
    declares_bytes = any(each in BINARY for each in types)
    keeps_keys = is_json or not (is_strict and records.is_untyped(kind))

    # Which values are examined: all, or those that differ as msgpack, or only those with a mask.
    is_always_compared = has_options or (is_strict and any(map(records.is_bounded, types)))
    is_compared_packed = is_json or has_records

    are_alike_when_plain = partial(are_equal_when_plain, is_json)
    # These are first called after decoding, which resolves forward references.
    trusts_eq = cache(lambda: is_reliable(kind))
    trusts_data = cache(lambda: is_unambiguous(kind))

    def find(written: object, data: bytes, read: object) -> Sequence[str]:
        # Three shortcuts, the cheapest first. The type and the encoding may rule out a loss,
        is_masked = MASK[0] in data and MASK in data  # one byte is found much faster
        if not (
            is_always_compared or is_masked or (is_compared_packed and may_differ(written, read))
        ):
            return ()
        # or the values may be equal,
        are_alike = are_equal if is_masked else are_alike_when_plain
        if trusts_eq() and are_alike(written, read):
            return ()
        # or a model may have been given as plain data, which is expected to be converted.
        if has_options and not has_records and trusts_data() and is_plain_data(written, keeps_keys):
            return ()

        root = Part(written, read, hints=[kind], is_json=is_json)
        root.hints = alternatives([kind], root)
        comparison = Comparison(root, lambda: decode(data) if decode else read)
        lost = comparison.losses(are_alike, is_strict)
        if lost and is_strict:
            raise ValueError(lost[0])
        return lost

    def may_differ(written: object, read: object) -> bool:
        """Compare the values as msgpack, if they may hold records or bytes."""
        try:
            packed = pack(written)
            may_hold_bytes = 0xC4 in packed or 0xC5 in packed or 0xC6 in packed  # bin 8, 16 and 32
            return (has_records or declares_bytes or may_hold_bytes) and packed != pack(read)
        except (OverflowError, TypeError):  # JSON has larger integers
            return True

    return find


class Comparison:
    """Judges the differences of one value. Each validation that it needs runs once."""

    def __init__(self, root: Part, decode: Callable[[], object]) -> None:
        self.root = root
        self.decode = decode
        self.dumps: dict[Part, dict[str, object] | None] = {}
        self.validated: dict[Part, Places | None] = {}
        self.varying: Places | None = None

    def losses(self, are_alike: AreAlike, is_strict: bool) -> list[str]:
        found: dict[str, None] = {}
        for part in differences(self.root, are_alike):
            written = part.written
            lineage = part.lineage
            in_model = any(is_model(type(each.read)) for each in lineage[:-1])
            if is_secret(written) or (in_model and is_nan_as_none(part)):
                raise changed(part)
            if any(is_dumped(each) for each in lineage[:-1]):
                continue
            is_converted = is_conversion(part)
            if is_strict and is_unproved(part, is_converted):
                raise changed(part)
            is_equal = not is_comparable(part) and are_equal([written], [part.read])  # array of one
            if not is_equal and (not is_converted or is_record(written)):
                self.refuse_omitted(lineage)
            if is_converted:
                continue
            are_models = is_model(type(written)) and is_model(type(part.read))
            if (are_models and is_other_member(part)) or is_recoded(written, part.read):
                raise changed(part)
            loss = f"{place_of(lineage)} is not read back as it was written"
            is_certain = is_destroyed(part)
            if (is_certain or loss not in found) and self.is_lost(part, is_certain):
                if is_certain:
                    raise changed(part)
                found[loss] = None
        return [*found]

    def refuse_omitted(self, lineage: list[Part]) -> None:
        by_pydantic = False  # msgspec encodes a dataclass outside a model, with all its fields
        for outer, part in pairwise(lineage):
            by_pydantic = by_pydantic or is_model(type(outer.written))
            if is_record(outer.written) and is_record(outer.read):
                is_omitted = is_hidden(outer.read, part.key) or (
                    by_pydantic and self.is_excluded(outer, part.key)
                )
            else:  # a declared key of a TypedDict
                hints = hints_of(outer) if by_pydantic and part.read is MISSING else []
                dicts = [get_origin(each) or each for each in hints if hasattr(each, "__total__")]
                is_omitted = any(part.key in field_types(each) for each in dicts)
            if is_omitted:
                raise ValueError(f"the encoding omits or alters the field `${part.path}`")

    def is_excluded(self, record: Part, name: str) -> bool:
        if name not in (records.field_names(record.read.__class__) or ()):
            return False
        dump = self.dump(record)
        return dump is not None and name not in dump

    def dump(self, part: Part) -> dict[str, object] | None:
        """Return the fields of a written record as pydantic encodes them, or None."""
        if part not in self.dumps:
            value = part.written
            dump = None
            with ignoring(Exception):  # a dataclass may need the configuration of its model
                if is_model(type(value)):
                    dump = None if value.__pydantic_root_model__ else records.encode_model(value)
                elif is_record(value):
                    validator = validator_of(value.__class__)
                    dump = validator.dump_python(value, mode="json", by_alias=False, warnings=False)
            self.dumps[part] = dump if isinstance(dump, dict) else None
        return self.dumps[part]

    def is_lost(self, part: Part, is_certain: bool) -> bool:
        """Return whether the encoding may have caused a difference, and not a validator."""
        if not is_comparable(part):
            return True
        lineage = part.lineage
        validated_parts = [each for each in lineage if is_validated(each)]
        if not validated_parts:  # the only other cause is `__post_init__`
            return is_certain
        is_missing = part.read is MISSING
        if is_other_member(part) or (is_missing and is_table(lineage[-2].read.__class__)):
            return True

        is_accepted = False  # by any validator
        for each in validated_parts:
            unexplained = self.unexplained_places(each)
            if unexplained is not None:
                if not is_among(part, unexplained):  # validating gives what was read
                    return False
                is_accepted = True

        # If no validator takes what was written, a value of a wrong type has been converted.
        is_plain = type(part.read) in records.SCALARS and type(part.read) not in hints_of(part)
        if not (is_accepted or is_certain or is_plain or is_typed(part) or is_missing):
            return False
        return not is_among(part, self.varying_places())

    def unexplained_places(self, part: Part) -> Places | None:
        """Return the result of `validate`, which runs once for each part."""
        if part not in self.validated:
            self.validated[part] = self.validate(part)
        return self.validated[part]

    def varying_places(self) -> Places:
        """Return where two reads differ, as with a validator that stamps the time."""
        if self.varying is None:
            again = Part(self.decode(), self.root.read, hints=self.root.hints)
            self.varying = changed_places(again)
        return self.varying

    def validate(self, part: Part) -> Places | None:
        """Validate a written part. Return where that differs from reading it, or None if it fails.

        A field of a model is validated among the others in their encoded form, since a type such
        as `Json` does not accept its own result.
        """
        given = as_input(part.written)
        outer = part.parent
        with ignoring(Exception):
            if outer is None or not is_model(type(outer.read)):
                value = validated(stand_in_of(part), given)
            else:
                dump = self.dump(outer) if is_model(type(outer.written)) else None
                whole = as_input(outer.written) if dump is None else dump | {part.key: given}
                fields = records.fields_of(validated(type(outer.read), whole)) or {}
                value = fields.get(part.key, MISSING)
            return changed_places(replace(part, written=value, hints=hints_of(part)))
        return None


def is_validated(part: Part) -> bool:
    """Return whether a part is a field of a declared model, or has a stand-in as its type."""
    is_field = part.parent is not None and is_model(type(part.parent.read))
    return is_field or stand_in_of(part) is not None


def stand_in_of(part: Part) -> records.PydanticType | None:
    return next((each for each in hints_of(part) if isinstance(each, records.PydanticType)), None)


def validated(kind: object, given: object) -> object:
    return with_typed_rows(validator_of(kind).validate_python(given, strict=False, by_name=True))


def as_input(value: Any) -> object:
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


def place_of(lineage: list[Part]) -> str:
    for part in reversed(lineage):
        if part.parent is not None and is_record(record := part.parent.read):
            owner = type(record).__qualname__
            # The names of extra fields are data, without a bound.
            is_extra = part.key in (getattr(part.parent.written, "model_extra", None) or ())
            return f"the field {owner}.{'model_extra' if is_extra else part.key}"
    kind = next(filter(None, map(stand_in_of, lineage)), hints_of(lineage[0])[0])
    return f"a value of type {getattr(kind, 'declared', kind)}"


def changed(part: Part) -> ValueError:
    written, read = type(part.written).__name__, type(part.read).__name__
    other = "a different " if type(part.written) is type(part.read) else ""
    return ValueError(f"`{written}` would be read as {other}`{read}` - at `${part.path}`")


# ------------------------------------------------------------------- differences that lose nothing
def is_unambiguous(kind: object) -> bool:
    """Return whether plain data has only one reading as this type, and keeps all its fields."""
    return not any(
        each in BINARY or has_private_fields(each) or is_choice(each) for each in types_in(kind)
    )


def is_choice(kind: object) -> bool:
    """Return whether a type is a union with several members other than None."""
    if get_origin(kind) not in UNIONS:
        return False
    return len([each for each in get_args(kind) if each is not NoneType]) > 1


def is_plain_data(value: object, keeps_keys: bool) -> bool:
    """Return whether a value has no model, bytes or NaN, as is usual for a dict in a model's place.

    No serializer sees such data, so comparing it would only cost time.
    """
    try:
        if keeps_keys and not MAY_BE_BYTES_OR_NAN.search(msgspec.msgpack.encode(value)):
            return True
        data = msgspec.to_builtins(value, builtin_types=BINARY, str_keys=keeps_keys)
        return pack(data) == pack(msgspec.json.decode(msgspec.json.encode(data)))
    except (OverflowError, TypeError) as error:
        pass_interrupt(error)
        return False


def are_equal_when_plain(is_json: bool, written: Any, read: Any) -> bool:
    """Compare two values, but the undeclared fields of a model in their plain form.

    This only saves time, since such fields often hold a date or a UUID.
    """
    if type(written) is not type(read) or not (names := undeclared_fields(read.__class__)):
        return are_equal(written, read)
    try:
        if (given := vars(written)) != vars(read):
            given = given | {name: plain_form(given[name], is_json) for name in names}
            if given != vars(read):
                return False
        return bool(written.__pydantic_extra__ == read.__pydantic_extra__)
    except Exception as error:  # as for an array
        pass_interrupt(error)
        return False


def plain_form(value: object, is_json: bool) -> object:
    convert = sys.modules["pydantic_core"].to_jsonable_python
    if is_json:  # bytes must not equal the text that the model has made of them
        return convert(value, bytes_mode="hex")
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value, enc_hook=convert))


@records.cached_by_type
def undeclared_fields(kind: type) -> list[str]:
    """Return the fields that declare only JSON's own types, of a model without private ones."""
    if not is_model(kind) or is_base_model(kind) or kind.__private_attributes__:
        return []
    if kind.model_config.get("ser_json_bytes") == "hex":  # see `plain_form`
        return []
    untyped = {n: types_in(t) for n, t in field_types(kind).items() if records.is_untyped(t)}
    return [n for n, types in untyped.items() if all((get_origin(t) or t) in PLAIN for t in types)]


def is_conversion(part: Part) -> bool:
    """Return whether an undeclared class has become a declared one, or its own plain form."""
    written, read = part.written, part.read
    if isinstance(written, datetime) and isinstance(read, datetime):  # `==` may deny it in a fold
        return None not in (written.utcoffset(), read.utcoffset()) and not written - read
    if read is MISSING or is_typed(part):
        return False
    if members(written) is not None and members(read) is not None:
        return not (is_resized(part) or is_base_model(type(read)))
    is_aware = isinstance(written, datetime) and written.tzinfo is not None
    is_kept = is_aware or (part.is_key and isinstance(written, (int, float, tuple, NoneType)))
    if isinstance(written, BINARY) or (is_kept and not part.lineage[0].is_json):
        return False  # the codec would keep it, but a model is always dumped as JSON
    if part.is_key and isinstance(read, str):
        return True
    with ignoring(TypeError, ValueError):
        if are_equal(msgspec.to_builtins(written, enc_hook=records.encode_model), read):
            return True
    with ignoring(KeyError, ValueError):  # no value can need pydantic unless it is imported
        return are_equal(sys.modules["pydantic_core"].to_jsonable_python(written), read)
    return False


def is_dumped(part: Part) -> bool:
    """Return whether a model is read as its `model_dump`, as no model is declared for it."""
    return is_model(type(part.written)) and not is_record(part.read)


def is_typed(part: Part) -> bool:
    """Return whether the written class is read or declared, or a declared base is not read."""
    if type(part.written) is type(part.read):
        return True
    kind = type(part.written)
    classes = [get_origin(each) or each for each in hints_of(part)]
    return kind in classes or (
        is_record(part.written)
        and not isinstance(part.written, type(part.read))
        and any(base in classes and records.field_names(base) for base in kind.__mro__)
    )


# ------------------------------------------------------------------------------------------ losses
def is_unproved(part: Part, is_converted: bool) -> bool:
    """Return whether a difference keeps a result out of the cache, whatever has caused it.

    What has its declared type must be read back equal. Other data is judged as in a view.
    """
    written = part.written
    read = part.read
    hints = hints_of(part)
    outer = part.lineage[:-1]
    if is_dumped(part) and any(is_model(type(each.written)) for each in outer):
        # This is how a web framework shows it.
        shown = records.encode_model(written, by_alias=True, round_trip=False)
        return is_typed(part) or repr(shown) != repr(records.encode_model(written))
    if is_converted:  # but not to the bound of a type variable
        return is_record(read) and type(read) not in [get_origin(each) or each for each in hints]
    is_built = any(is_record(p.read) and not isinstance(p.written, type(p.read)) for p in outer)
    drops_keys = any(hasattr(each, "__total__") for each in hints)  # as a TypedDict may
    return (is_typed(part) or is_base_model(type(read))) and not (is_built or drops_keys)


def is_other_member(part: Part) -> bool:
    """Return whether a record in a union is read as another member with the same plain form."""
    written, read = part.written, part.read
    if type(read) is type(written) or not is_record(written):
        return False
    is_root = getattr(written, "__pydantic_root_model__", False)
    return (is_root or members(read) is not None) and is_typed(part)


def is_recoded(written: object, read: object) -> bool:
    """Return whether bytes have become their base64 or hex, or the reverse.

    No validator excuses that, since `Base64Bytes` decodes its own result again.
    """

    def is_text_of(text: object, data: bytes | bytearray | memoryview) -> bool:
        forms = b64encode(data), urlsafe_b64encode(data), data.hex().encode()
        return any(text in (form, form.rstrip(b"=")) for form in forms)

    if not (isinstance(written, BINARY) and isinstance(read, BINARY)):
        return False
    return is_text_of(read, written) or is_text_of(written, read)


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


def is_secret(value: object) -> bool:
    return hasattr(type(value), "get_secret_value")


def is_base_model(kind: type) -> bool:
    """Return whether this is pydantic's BaseModel itself, which keeps no field."""
    return is_model(kind) and not hasattr(kind, "__private_attributes__")


def has_private_fields(kind: object) -> bool:
    """Return whether this is an attrs class with fields that msgspec does not encode."""
    is_attrs = isinstance(kind, type) and hasattr(kind, "__attrs_attrs__")
    return is_attrs and any(name.startswith("_") for name in records.field_names(kind) or ())


def is_hidden(read: Any, name: str) -> bool:
    """Return whether a field is private, or cannot have been read from the key with its name."""
    kind = type(read)
    if not is_model(kind):
        return name.startswith("_") and hasattr(kind, "__attrs_attrs__")
    if name not in kind.model_fields:
        return name in kind.__private_attributes__
    aliases = records.aliases_of(kind.model_fields[name]) - {name}
    is_missed = name not in read.model_fields_set or name in (read.model_extra or ())
    return bool(aliases and (is_missed or aliases & kind.model_fields.keys()))
