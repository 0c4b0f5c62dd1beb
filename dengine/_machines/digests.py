"""Defines the hash of a state, which is the same on every version of Python.

A value is written as a list of tokens in MessagePack. None, a bool, an int, a float, a string and
bytes are one token each. Anything else is the token [name of its class, number of parts], followed
by those parts, which `splitter` defines. The members of a set are sorted.

Equal data has equal tokens, whichever objects it shares. Only in data that has a cycle or is
very deep, a mutable object is written once, and after that as its number.

Nodes compare these hashes, and the log keeps them, so the definition must never change.
"""

from __future__ import annotations

import math
import re
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from datetime import time, timedelta, timezone
from decimal import Decimal
from enum import EnumType
from fractions import Fraction
from functools import cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from operator import attrgetter
from typing import Any
from uuid import UUID

import msgspec

from dengine._digest import blake2b
from dengine._machines import serialization
from dengine._machines.serialization import DIGEST, Values
from dengine._system.unpatched import DATE_TYPES

Split = Callable[[Any], Collection[object]]

# Unless objects are numbered, a list of objects that form a chain takes quadratic time, so deeper
# nesting is written with numbers.
MAX_DEPTH = 100
TOKENS = frozenset((type(None), bool, int, float, str, bytes))
DAY = "year", "month", "day"
CLOCK = "hour", "minute", "second", "microsecond", "fold", "tzinfo"
pack = msgspec.msgpack.Encoder().encode


def digest_of(attributes: Values, with_cycles: bool) -> bytes:
    """Hash the attributes. Raise TypeError if one is not plain data.

    Unless `with_cycles`, return b"" if the data refers to itself, or is nested very deeply.
    """
    writer = Writer(with_cycles, math.inf if with_cycles else MAX_DEPTH, {})
    if not serialization.write_each(attributes, writer.write, with_cycles):
        return b""
    return blake2b(writer.encoded(), DIGEST)


def hash_of(attributes: Values) -> bytes:
    """Like `digest_of`, for data that may or may not have a cycle."""
    return digest_of(attributes, with_cycles=False) or digest_of(attributes, with_cycles=True)


def hashed_save(save: Callable[[], bytes]) -> tuple[bytes, bytes]:
    """Call a machine's own `save`, and return the data and its hash.

    Whatever it has taken from `Machine.save` is a pickle, and counts with its hash instead.
    """
    pickles: dict[bytes, bytes] = {}

    def note(attributes: Values, data: bytes) -> None:
        pickles[data] = hash_of(attributes)

    token = serialization.on_dump.set(note)
    try:
        data = hashed = save()
    finally:
        serialization.on_dump.reset(token)
    for pickled, digest in pickles.items():
        hashed = hashed.replace(pickled, digest)
    return data, blake2b(hashed, DIGEST)


class Writer:
    """Collects tokens. It does not recurse, as the limit for that depends on Python too."""

    def __init__(self, with_cycles: bool, max_depth: float, unfinished: dict[int, int]) -> None:
        self.with_cycles = with_cycles
        self.max_depth = max_depth
        self.tokens: list[object] = []
        # For each object that contains the current one, by id, this holds the number of objects
        # that had been visited when it was entered.
        self.unfinished = unfinished
        # By id, this holds each object's number, and the object itself so that its id is not
        # reused.
        self.visited: dict[int, tuple[int, object]] = {}

    def write(self, root: Any) -> None:
        """Raise TypeError for anything but plain data, and ValueError if it needs numbers."""
        tokens, unfinished, with_cycles = self.tokens, self.unfinished, self.with_cycles
        stack: list[tuple[object, Iterator[Any]]] = [(None, iter((root,)))]
        while stack:
            for value in stack[-1][1]:
                kind: type = type(value)
                if kind in TOKENS:
                    tokens.append(value)
                    continue
                if with_cycles and self.refer_to(value):
                    continue
                if not with_cycles and id(value) in unfinished:
                    raise ValueError("it contains itself")
                name, split = splitter(kind)
                parts = self.sorted(value) if split is None else split(value)
                tokens.append((name, len(parts)))
                if TOKENS.issuperset(map(type, parts)):
                    tokens += parts
                elif len(stack) > self.max_depth:
                    raise ValueError("it is too deep")
                else:
                    unfinished[id(value)] = len(self.visited)
                    stack.append((value, iter(parts)))
                    break
            else:
                unfinished.pop(id(stack.pop()[0]), None)

    def refer_to(self, value: Any) -> bool:
        """Write the number of an object that was written before. Return whether it was."""
        if id(value) in self.visited:
            self.tokens.append(("@", self.visited[id(value)][0]))
            return True
        serialization.check_keys(value)
        if serialization.is_mutable(value.__class__):
            self.visited[id(value)] = len(self.visited), value
        elif self.unfinished.get(id(value)) == len(self.visited):
            # The object contains itself, with no mutable object in between.
            raise ValueError("it has a cycle of frozen objects")
        return False

    def sorted(self, members: Any) -> list[Any]:
        """Return the parts of a set: its members if all are strings or ints, or their encodings."""
        if {*map(type, members)} in ({str}, {int}):
            return sorted(members)
        encodings = []
        for member in members:
            writer = Writer(with_cycles=False, max_depth=math.inf, unfinished=self.unfinished)
            writer.write(member)
            encodings.append(writer.encoded())
        return sorted(encodings)

    def encoded(self) -> bytes:
        try:
            return pack(self.tokens)
        except (OverflowError, UnicodeEncodeError):
            return pack([*map(escaped, self.tokens)])


def escaped(token: object) -> object:
    """Replace what MessagePack lacks: an integer beyond 64 bits, and a string with a surrogate."""
    if type(token) is int and not -(2**63) <= token < 2**64:
        return "int", hex(token)
    if type(token) is str and re.search("[\ud800-\udfff]", token):
        return "str", token.encode(errors="surrogatepass")
    return token


def items(mapping: Any) -> list[object]:
    return [*mapping, *mapping.values()]


# The first entry that a class is derived from applies. None stands for the members of a set.
PARTS: dict[Any, Split | None] = {
    (list, tuple): lambda value: value,
    defaultdict: lambda value: [value.default_factory, *items(value)],
    OrderedDict: lambda value: [vars(value), *items(value)],
    dict: items,
    (set, frozenset): None,
    deque: lambda value: [value.maxlen, *value],
    bytearray: lambda value: [bytes(value)],
    complex: attrgetter("real", "imag"),
    Decimal: lambda value: [str(value).upper()],  # the context decides the case of the exponent
    Fraction: attrgetter("numerator", "denominator"),
    UUID: lambda value: [value.bytes],
    DATE_TYPES["datetime"]: attrgetter(*DAY, *CLOCK),
    DATE_TYPES["date"]: attrgetter(*DAY),
    time: attrgetter(*CLOCK),
    timedelta: attrgetter("days", "seconds", "microseconds"),
    timezone: lambda value: [value.utcoffset(None), value.tzname(None)],
    re.Pattern: attrgetter("pattern", "flags"),
    # The text of some addresses has changed in Python 3.13. An interface also has a network.
    (IPv4Address, IPv6Address): lambda value: [
        value.packed,
        getattr(value, "scope_id", None),
        getattr(value, "network", None),
    ],
    (IPv4Network, IPv6Network): attrgetter("network_address", "prefixlen"),
}


@cache
def splitter(kind: Any) -> tuple[str, Split | None]:
    """Return the name of a class, and a function that returns the parts of an instance."""
    if issubclass(kind, type):  # such as the factory of a defaultdict
        return "type", lambda value: [name_of(value)]
    name = name_of(kind)
    if isinstance(kind, EnumType):
        return name, lambda value: [value._value_]
    if serialization.field_names(kind) is not None:
        return name, lambda value: items(serialization.saved_fields(value))
    if serialization.is_offset(kind):
        # A fixed offset is hashed as a `timezone`, because it is loaded as one.
        return name_of(timezone), lambda value: [
            offset := value.utcoffset(None),
            timezone(offset).tzname(None),
        ]
    for bases, split in PARTS.items():
        if issubclass(kind, bases):
            return name, split
    if serialization.is_text(kind):
        return name, lambda value: [str(value)]
    # What remains are pydantic's types, which have attributes, and may be numbers or strings.
    return name, lambda value: [getattr(value, "__getnewargs__", tuple)(), value.__getstate__()]


def name_of(kind: Any) -> str:
    """Return the full name of a class. Raise TypeError if its instances are not plain data."""
    if not serialization.is_plain(kind) or kind is type(None):
        raise TypeError(f"{kind!r:.60} is not plain data")
    module = serialization.PUBLIC_MODULES.get(kind.__module__, kind.__module__)
    return f"{'__main__' if module in serialization.SCRIPTS else module}.{kind.__qualname__}"
