"""Keeps the stored fields that a class does not know when a program writes a record back.

They belong to a newer or older version of the class, which another process may be running.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any, TypeVar, get_origin

import msgspec

from dengine._model.interrupts import ignoring, pass_interrupt
from dengine._model.types import Decode, Encode
from dengine._values import records
from dengine._values.differences import Part, Place, differences, hints_of, root_of
from dengine._values.records import SCALARS, SEQUENCES, is_model, is_record, unknown_keys

# A decoded value, or a part of it, and its plain form, which these functions change.
Pair = tuple[Any, Any]
Fields = dict[object, object]  # the plain form of a record
Steps = tuple[tuple[object, object], ...]  # nested containers, each with the key of the next
Undeclared = TypeVar("Undeclared")  # the hint of a value whose annotation is not known
PLAIN: dict[str, tuple[Encode, Decode]] = {
    "json": (  # a number keeps all its digits
        msgspec.json.Encoder(decimal_format="number").encode,
        msgspec.json.Decoder(float_hook=Decimal).decode,
    ),
    "msgpack": (msgspec.msgpack.encode, msgspec.msgpack.decode),
}


class Merger:
    """Does that for one type and codec."""

    def __init__(
        self, codec: str, encode: Encode, decode: Decode, kind: object = Undeclared
    ) -> None:
        self.encode_plain, self.decode_plain = PLAIN[codec]
        self.encode = encode
        self.decode = decode
        self.kind = kind

    def is_complete(self, stored: bytes, value: object) -> bool:
        """Return True if the value that was decoded from `stored` has all of it. This is quick."""
        try:
            return self.encode(value) == stored
        except Exception as error:
            pass_interrupt(error)
            return False

    def unknown_fields(self, stored: bytes) -> set[str]:
        """Return, as Class.field, what is lost when `stored` is decoded."""
        if self.is_complete(stored, value := self.decode(stored)):
            return set()
        drop_pruned(pair := self.pair_of(value, stored), self.kind)
        self.drop_consumed(pair)
        return {f"{type(holder).__name__}.{key}" for (holder, _), key in unknown_in(pair)}

    def merge(self, stored: bytes, data: bytes) -> bytes:
        """Add the unknown fields of `stored` to `data`. Raise ValueError if one has no place."""
        value = None
        # A stored value of another type fails to decode, and is simply replaced.
        with ignoring(Exception):
            value = self.decode(stored)
        if value is None or self.is_complete(stored, value):
            return data
        old = self.pair_of(value, stored)
        drop_pruned(old, self.kind)
        self.drop_consumed(old)
        if not has_unknown(old):
            return data
        new = self.decode(data), self.decode_plain(data)
        self.carry(old, new, "$")
        self.drop_consumed(new)
        return self.encode_plain(new[1])

    def pair_of(self, value: object, stored: bytes) -> Pair:
        """Return a value with the plain form of `stored`, whose lists get the value's order."""
        plain = self.decode_plain(stored)
        with ignoring(Exception):  # a value that cannot be encoded again has no order to compare
            self.align(plain, self.decode_plain(self.encode(value)))
        return value, plain

    def align(self, stored: object, decoded: object) -> None:
        """Move stored items to where a validator has put them, if it sorts or filters a list."""
        if isinstance(stored, dict) and isinstance(decoded, dict):
            for key in stored.keys() & decoded.keys():
                self.align(stored[key], decoded[key])
        elif isinstance(stored, list) and isinstance(decoded, list):
            if decoded and len(stored) > 1 and all(type(each) is dict for each in stored + decoded):
                stored[:] = self.in_order_of(decoded, stored)
            for parts in zip(stored, decoded, strict=False):
                self.align(*parts)

    def in_order_of(self, decoded: list[Fields], stored: list[Fields]) -> list[Fields]:
        """Match items by the fields that decoding leaves unchanged. The others go last."""
        stored_marks: list[tuple[bytes, ...]] = [()] * len(stored)
        decoded_marks: list[tuple[bytes, ...]] = [()] * len(decoded)
        # A validator may have numbered the items anew, so rising numbers are the weakest evidence.
        for key in sorted(decoded[0], key=lambda key: is_rising([x.get(key) for x in decoded])):
            more_stored, more_decoded = (
                [(*mark, self.encode_plain(x.get(key))) for mark, x in zip(*each, strict=True)]
                for each in ((stored_marks, stored), (decoded_marks, decoded))
            )
            if Counter(more_decoded) <= Counter(more_stored):
                stored_marks, decoded_marks = more_stored, more_decoded
        places: dict[tuple[bytes, ...], deque[int]] = defaultdict(deque)
        for place, mark in enumerate(stored_marks):
            places[mark].append(place)
        order = [places[mark].popleft() for mark in decoded_marks]
        return [stored[place] for place in dict.fromkeys([*order, *range(len(stored))])]

    def drop_consumed(self, whole: Pair) -> None:
        """Remove the keys that are no fields, but that a validator reads."""
        groups: dict[tuple[type, object], list[dict[object, object]]] = defaultdict(list)
        for (value, plain), key in unknown_in(whole):
            if is_model(type(value)):
                groups[type(value), key].append(plain)
        data = self.encode_plain(whole[1])
        for key, holders in [
            (key, holders)
            for (_, key), holders in groups.items()
            if self.is_consumed(data, self.without(key, holders, whole[1]))
        ]:
            for holder in holders:
                del holder[key]

    def without(self, key: object, holders: list[dict[object, object]], plain: object) -> bytes:
        removed = [each.pop(key) for each in holders]
        data = self.encode_plain(plain)
        for holder, each in zip(holders, removed, strict=True):
            holder[key] = each
        return data

    def is_consumed(self, data: bytes, reduced: bytes) -> bool:
        # A default such as the current time differs between any two reads, so only changes beyond
        # those count.
        with ignoring(Exception):
            return not self.changes(data, reduced) <= self.changes(data, data)
        return True

    def changes(self, first: bytes, second: bytes) -> set[Place]:
        return {each.place for each in differences(Part(self.decode(first), self.decode(second)))}

    def carry(self, old: Pair, new: Pair, path: str) -> None:
        (old_value, old_plain), (new_value, new_plain) = old, new
        if type(old_value) is not type(new_value) or type(old_plain) is not type(new_plain):
            return
        for key in unknown_keys(*old):
            if isinstance(new_plain, dict):
                new_plain.setdefault(key, old_plain[key])
            elif key == len(new_plain):
                new_plain.append(old_plain[key])
        before, after = parts_of(old), parts_of(new)
        is_set = isinstance(old_value, (set, frozenset))
        if is_set and old_value == new_value:
            new_plain[:] = old_plain
            return
        if type(old_value) in SEQUENCES:
            before, after = self.by_content(before), self.by_content(after)
        for name, part in before.items():
            if not has_unknown(part):
                continue
            if name in after and not is_set:
                self.carry(part, after[name], f"{path}.{name}" if is_record(old_value) else path)
            elif is_set or (not is_record(old_value) and after.keys() - before.keys()):
                (holder, _), key = next(unknown_in(part))
                raise ValueError(
                    f"the stored items of `{path}` have the field {key!r:.50}, which "
                    f"`{type(holder).__name__}` lacks, and they have changed too much to tell "
                    "where it belongs; add it to the class, or replace the value with a `put` "
                    "outside a transaction"
                )

    def by_content(self, items: dict[object, Pair]) -> dict[object, Pair]:
        """Name the items of a list so that one which has only moved keeps its name."""
        equal: dict[bytes, list[Pair]] = defaultdict(list)
        for item in items.values():
            equal[self.encode(item[0])].append(item)
        return {
            (data, len(alike), position): item
            for data, alike in equal.items()
            for position, item in enumerate(alike)
        }


def is_rising(values: list[Any]) -> bool:
    return all(type(each) is int for each in values) and values == sorted({*values})


def drop_pruned(pair: Pair, hint: object, outer: Steps = ()) -> None:
    """Remove the entries that a validator has taken out of a dict, or out of a model's extras.

    `hint` is the type of the nearest field around the pair, and `outer` leads from there.
    """
    value, plain = pair
    if is_record(value):
        # A model with extras keeps unknown fields itself, so a missing one was removed.
        if getattr(value, "__pydantic_extra__", None) is not None:
            for key in unknown_keys(*pair):
                del plain[key]
        hints = records.field_types(type(value))
        for name, part in parts_of(pair).items():
            drop_pruned(part, hints.get(str(name), Undeclared))
        return
    if isinstance(value, dict) and (lacking := unknown_keys(*pair)):
        kept, kinds = encoded_keys(value), typed_dicts_at(value, hint, outer)
        for key in lacking:
            if key not in kept and all(key in records.field_types(each) for each in kinds):
                del plain[key]
    for name, part in parts_of(pair).items():
        drop_pruned(part, hint, (*outer, (value, name)))


def encoded_keys(value: dict[object, object]) -> set[object]:
    """Return a dict's keys as either codec writes them, which may be as text."""
    keys = dict.fromkeys(value)
    with ignoring(TypeError):
        return {*msgspec.to_builtins(keys), *msgspec.to_builtins(keys, str_keys=True)}
    return set()


def typed_dicts_at(value: object, hint: object, outer: Steps) -> list[object]:
    """Return each TypedDict that a dict may be, with `object` for one that is not known."""
    kinds = records.types_in(hint, in_records=False)
    if not any(isinstance(each, TypeVar) or records.is_typed_dict(each) for each in kinds):
        return []
    first, *inner = *(each for each, _ in outer), value
    part = root_of(first, first, hint)
    for each, (_, name) in zip(inner, outer, strict=True):
        part = Part(each, each, part, name)
    return [
        (get_origin(each) or each) if records.is_typed_dict(each) else object
        for each in hints_of(part) or [Any]
        if records.is_typed_dict(each) or each is Any or isinstance(each, TypeVar)
    ]


def has_unknown(pair: Pair) -> bool:
    return any(unknown_in(pair))


def unknown_in(pair: Pair) -> Iterator[tuple[Pair, object]]:
    """Yield each unknown key, at any depth, after the record that lacks it."""
    for key in unknown_keys(*pair):
        yield pair, key
    for part in parts_of(pair).values():
        yield from unknown_in(part)


def parts_of(pair: Pair) -> dict[object, Pair]:
    """Return the members that may hold records, by name, key or index."""
    value, plain = pair
    forms: Mapping[Any, object] = {}
    if (members := records.members(value)) is None:
        return {}
    if is_record(value):
        forms = records.by_field(type(value), members, plain)
    elif isinstance(value, Mapping) and isinstance(plain, dict):
        # If decoding has changed the keys, they are matched by position.
        is_named = members.keys() <= plain.keys()
        forms = plain if is_named else dict(zip(members, plain.values(), strict=False))
    elif isinstance(plain, list):
        forms = dict(enumerate(plain))
    return {
        name: (member, forms[name])
        for name, member in members.items()
        if name in forms and type(member) not in SCALARS
    }
