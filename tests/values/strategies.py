"""The types that applications store and pass, and values of them."""

import enum
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePath
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar
from uuid import UUID

import attrs
import msgspec
import pydantic
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st

T = TypeVar("T")
quickly = settings(
    max_examples=200,
    derandomize=True,
    deadline=None,
    database=None,
    suppress_health_check=list(HealthCheck),
)


class Color(enum.Enum):
    RED = "1"
    BLUE = "blue"


@dataclass
class Data(Generic[T]):
    value: T


@attrs.define
class Attrs(Generic[T]):
    value: T


@attrs.define
class Private:
    _value: Any = None


class Struct(msgspec.Struct, Generic[T], rename="upper", tag=True):
    value: T


class Named(NamedTuple, Generic[T]):
    value: T


class Row(TypedDict, Generic[T]):
    value: T


class Model(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    name: str = pydantic.Field(alias="userName")
    born: date | None = None


TEXTS = st.lists(st.sampled_from('a1"\\\0é😀'), max_size=4).map("".join)
SCALARS = {
    bool: st.booleans(),
    int: st.integers(-(2**63), 2**63),
    str: TEXTS,
    float: st.floats(allow_nan=False, allow_infinity=False),
    bytes: st.binary(max_size=4),
    Decimal: st.decimals(allow_nan=False),
    UUID: st.uuids(),
    Color: st.sampled_from(Color),
    date: st.dates(),
    time: st.times().map(lambda each: each.replace(fold=0)),
    datetime: st.datetimes().map(lambda each: each.replace(fold=0)),
    timedelta: st.timedeltas(),
    int | None: st.none(),
    Model: st.builds(Model, userName=TEXTS, born=st.dates()),
}
# Each wraps a type and a value of it.
CONTAINERS = [
    lambda kind, value: (list[kind], [value]),
    lambda kind, value: (tuple[kind, int], (value, 1)),
    lambda kind, value: (dict[str, kind], {"k": value}),
    lambda kind, value: (dict[int, kind], {1: value}),
    *(
        lambda kind, value, record=record: (record[kind], record(value=value))
        for record in (Data, Attrs, Struct, Named, Row)
    ),
]
# Values that some encoding confuses with each other.
SIMILAR = [
    None,
    1,
    1.0,
    True,
    "1",
    b"1",
    "MQ==",
    bytearray(b"1"),
    Decimal(1),
    Decimal("1.0"),
    Fraction(1),
    1 + 0j,
    Color.RED,
    PurePath("1"),
    0.0,
    -0.0,
    2**70,
    2**53 + 1,
    float("inf"),
    "None",
    "1,1",
    [1],
    (1,),
    {1},
    frozenset({1}),
    deque([1]),
    range(1, 2),
    [1, 1],
    {1: 1},
    {"1": 1},
    Counter([1]),
    OrderedDict({1: 1}),
    {"value": 1},
    Data(1),
    Attrs(1),
    Struct(1),
    Named(1),
    Private(1),
    Private(2),
    Model(userName="1"),
    Model(userName="2"),
    date(2000, 1, 1),
    "2000-01-01",
    datetime(2000, 1, 1),
    datetime(2000, 1, 1, fold=1),
    UUID(int=1),
    str(UUID(int=1)),
]
nestings = st.lists(st.sampled_from(CONTAINERS), max_size=3)
typed_scalars = st.one_of(st.tuples(st.just(kind), values) for kind, values in SCALARS.items())


def nest(containers, kind, value):
    for wrap in containers:
        kind, value = wrap(kind, value)
    return kind, value
