"""Generates states with every supported kind of data. A seed gives the same one on any Python.

Stored states and hashes depend on this module, so neither rename it nor change what it generates.
"""

import dataclasses
import enum
import re
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from http import HTTPStatus
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Network
from pathlib import Path, PurePosixPath, PureWindowsPath
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import attrs
import msgspec
import pydantic
from pydantic import ByteSize, HttpUrl, NameEmail, SecretStr  # a load imports no module


class Color(enum.Enum):
    RED = "red"
    GREEN = (0, 1)


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Pair(NamedTuple):
    left: Any
    right: Any = None


@dataclasses.dataclass
class Node:
    value: Any
    parent: Any = None


@dataclasses.dataclass(frozen=True, slots=True)
class Frozen:
    value: Any


@attrs.define
class Defined:
    value: Any


class Struct(msgspec.Struct):
    value: Any


class Model(pydantic.BaseModel, extra="allow"):
    value: Any
    at: datetime | None = None
    _private: int = 7


def parsed(kind, text):
    return pydantic.TypeAdapter(kind).validate_python(text)


def zone(r):
    offset = timedelta(minutes=r.randrange(-720, 720))
    return r.choice([None, UTC, timezone(offset), timezone(offset, "named")])


HASHABLE = [
    lambda r: r.choice([None, True, False]),
    lambda r: r.choice([1, -1]) * r.getrandbits(r.choice([3, 8, 16, 32, 63, 64, 65, 200])),
    lambda r: r.choice([r.random(), -0.0, 1e300, float("inf")]),
    lambda r: complex(r.random(), r.random()),
    lambda r: "".join(r.choices("ab é€😀\0\ud800", k=r.randrange(5))),
    lambda r: r.choice(["pathlib._local", "x" * 300]),
    lambda r: r.randbytes(r.randrange(5)),
    lambda r: Decimal(f"{r.randrange(-999, 999)}e{r.randrange(-9, 9)}"),
    lambda r: Fraction(r.randrange(99), r.randrange(1, 99)),
    lambda r: UUID(int=r.getrandbits(128)),
    lambda r: date.fromordinal(r.randrange(1, 800_000)),
    lambda r: time(r.randrange(24), 1, 2, r.randrange(999), zone(r), fold=r.randrange(2)),
    lambda r: datetime(r.randrange(2, 3000), 1, 2, 3, 4, 5, 6, zone(r), fold=r.randrange(2)),
    lambda r: timedelta(microseconds=r.randrange(-(10**12), 10**12)),
    zone,
    lambda r: Path("/srv", str(r.randrange(99))),
    lambda r: PurePosixPath("..", str(r.randrange(99))),
    lambda r: PureWindowsPath("C:/Users", str(r.randrange(99))),
    lambda r: IPv4Address(r.getrandbits(32)),
    lambda r: IPv4Interface((r.getrandbits(32), 24)),
    lambda r: IPv4Network((r.getrandbits(16) << 16, 16)),
    lambda r: IPv6Address(f"fe80::{r.randrange(99)}%eth0"),
    lambda r: IPv6Address(0xFFFF << 32 | r.getrandbits(32)),  # its text has changed in 3.13
    lambda r: IPv6Network((0xFFFF << 32 | r.getrandbits(16) << 16, 112)),
    lambda r: re.compile(r.choice(["a+", b"b*"]), r.choice([0, re.IGNORECASE])),
    lambda r: r.choice([*Color]),
    lambda r: Access(r.randrange(4)),
    lambda r: r.choice([HTTPStatus.OK, re.IGNORECASE]),
    lambda r: r.choice([int, Path, Node]),
]
LEAVES = [
    *HASHABLE,
    lambda r: float("nan"),
    lambda r: bytearray(r.randbytes(3)),
    lambda r: parsed(HttpUrl, f"https://example.com/{r.randrange(99)}"),
    lambda r: ByteSize(r.randrange(99)),
    lambda r: SecretStr(str(r.randrange(99))),
    lambda r: NameEmail("Ann", f"{r.randrange(99)}@example.com"),
    lambda r: Model(value=1, at=f"2030-01-01T00:30+0{r.randrange(9)}:00"),
]
# Each takes a list of hashable values, and a list of any values.
CONTAINERS = [
    lambda keys, values: values,
    lambda keys, values: tuple(values),
    lambda keys, values: set(keys),
    lambda keys, values: frozenset({Frozen(tuple(keys)), frozenset(keys)}),
    lambda keys, values: dict(zip(keys, values, strict=True)),
    lambda keys, values: OrderedDict(zip(keys, values, strict=True)),
    lambda keys, values: defaultdict(list, zip(keys, values, strict=True)),
    lambda keys, values: Counter(keys),
    lambda keys, values: deque(values, len(keys) or None),
    lambda keys, values: Pair(values, values),
    lambda keys, values: Node(values),
    lambda keys, values: Defined(values),
    lambda keys, values: Struct(values),
    lambda keys, values: Model(value=values, other=keys),
]


def generated(r, depth):
    if depth == 0 or r.random() < 0.3:
        return r.choice(LEAVES)(r)
    size = r.randrange(4)
    keys = [r.choice(HASHABLE)(r) for _ in range(size)]
    return r.choice(CONTAINERS)(keys, [generated(r, depth - 1) for _ in range(size)])


def tree(value):
    root = Node([value])
    root.value.append(Node("child", root))
    return root


def state(seed):
    """Return a machine's attributes. Some are as long as pickle's batches, or have a cycle."""
    r = Random(seed)
    attributes = {name: generated(r, 3) for name in "abc"}
    if seed % 10 == 0:
        numbers = [*range(r.choice([999, 1000, 1001, 2000]))]
        attributes["long"] = r.choice(CONTAINERS)(numbers, numbers)
    if seed % 7 == 0:
        attributes["tree"] = tree(generated(r, 1))
    return attributes


def every_kind(with_cycle):
    r = Random(0)
    leaves = [make(r) for make in LEAVES]
    return {
        "leaves": tree(leaves) if with_cycle else leaves,
        "containers": [make([1, 2], ["a", "b"]) for make in CONTAINERS],
    }
