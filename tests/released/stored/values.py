"""Generated values in views, caches and `once`, and as the arguments of logged commands."""

import enum
import random
import re
from collections import OrderedDict, deque
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar
from uuid import UUID

import attrs
import msgspec
import pydantic

import dengine

CASES = 1000
T = TypeVar("T")


class Color(enum.Enum):
    RED = "red"


@dataclass
class Data(Generic[T]):
    value: T


@dataclass
class Larger(Data[T]):
    more: int = 1


@dataclass
class Derived(Generic[T]):
    value: T
    runs: int = field(default=0)

    def __post_init__(self):
        self.runs += 1


@attrs.define
class Attrs(Generic[T]):
    value: T


@attrs.define
class Private:
    _value: int = 0


class Named(NamedTuple, Generic[T]):
    value: T


class Row(TypedDict, Generic[T]):
    value: T


class Model(pydantic.BaseModel):
    name: str
    born: date | None = None
    score: float | None = 0.0


def struct(kind, value):
    made = msgspec.defstruct("Struct", [("value", kind)], rename="upper", tag=True)
    return made, made(value)


SCALARS = [
    *((int, each) for each in (1, -(2**63), 2**70)),
    *((float, each) for each in (1.5, 1, float("nan"), float("inf"))),
    *((str, each) for each in ("", "é", "MQ==", "2000-01-02")),
    *((bytes, each) for each in (b"", b"1", bytearray(b"\xff"))),
    *((Model, Model(name="a", **more)) for more in ({}, {"born": date.min}, {"score": 1e999})),
    (Model, {"name": "a"}),
    (bool, True),
    (float | None, None),
    (Decimal, Decimal("9.50")),
    (UUID, UUID(int=1)),
    (Color, Color.RED),
    (date, date(2000, 1, 2)),
    (datetime, datetime(2000, 1, 2, tzinfo=UTC)),
    (timedelta, timedelta(1)),
    (set[int], {1}),
    (Private, Private()),
    (Private, Private(1)),
    (msgspec.Raw, msgspec.Raw(b"1")),
]
CONTAINERS = [
    lambda kind, value: (list[kind], [value]),
    lambda kind, value: (list[kind], (value,)),
    lambda kind, value: (list[kind], deque([value])),
    lambda kind, value: (tuple[kind, int], (value, 1)),
    lambda kind, value: (dict[str, kind], OrderedDict(k=value)),
    lambda kind, value: (dict[int, kind], {1: value}),
    lambda kind, value: (Data[kind], {"value": value}),
    lambda kind, value: (Data[kind], Larger(value)),
    lambda kind, value: (Row[kind], {"value": value, "more": 1}),
    struct,
    *(
        lambda kind, value, record=record: (record[kind], record(value=value))
        for record in (Data, Derived, Attrs, Named, Row)
    ),
]


def cases():
    """Yield types and values. Some types are those of another value, or leave a part undeclared."""
    draw = random.Random(65)
    for _ in range(CASES):
        kind, value = draw.choice(SCALARS)
        kind = draw.choice([kind, kind, kind, Any, draw.choice(SCALARS)[0]])
        for wrap in draw.choices(CONTAINERS, k=draw.randrange(3)):
            kind, value = wrap(kind, value)
            kind = Any if draw.random() < 0.1 else kind
        yield kind, value, draw.choice(["json", "msgpack"])


def write(directory, release):
    """Return what is read back of each value that the release accepts."""
    store = dengine.open(directory, machines={"m": (machine := recorder())})
    found = {}
    for n, (kind, value, codec) in enumerate(cases()):
        for way in ("view", "cache", "once"):
            with suppress(dengine.errors.Error, TypeError):
                found[f"{way}/{n}"] = stored(store, f"{way}/{n}", kind, codec, value)
        if hasattr(machine, f"take{n}"):
            with suppress(dengine.errors.Error, TypeError):
                getattr(store.machine("m"), f"take{n}")(value)
    store["accepted"] = " ".join(found)
    return found | machine.taken


def read(directory, release):
    with dengine.open(directory, machines={"m": (machine := recorder())}) as store:
        found, every = {}, [*cases()]
        for key in store["accepted"].decode().split():
            kind, _, codec = every[int(key.partition("/")[2])]
            found[key] = stored(store, key, kind, codec)
        return found | machine.taken


def stored(store, key, kind, codec, *value):
    """Write the value, if there is one, and return what the key then holds."""
    if key.startswith("once/"):
        store.once(key, lambda: value[0], kind, codec=codec)
        return shown(store.once(key, lambda: value[1], kind, codec=codec))
    if key.startswith("cache/"):
        holder = dengine.Cache(store, codec=codec)
        put = holder.set
    else:
        holder = store.typed("typed/", kind, codec=codec)
        put = holder.put
    if value:
        put(key, *value)
    return shown(holder.get(key, "missing"))


def shown(value):
    return re.sub(r" at 0x\w+", "", repr(value))


def recorder():
    """Return a machine with a command for every other case, which records its argument."""

    def command(n, kind):
        def take(self, value):
            self.taken[f"command/{n}"] = shown(value)

        take.__name__, take.__annotations__ = f"take{n}", {"value": kind}
        return dengine.command(take)

    commands = {f"take{n}": command(n, kind) for n, (kind, *_) in enumerate(cases()) if n % 2}
    machine = type("Recorder", (dengine.Machine,), commands)()
    machine.taken = {}
    return machine
