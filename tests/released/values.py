"""Stores generated values with any version since 0.3, and prints what is read back.

PYTHONPATH=TREE python values.py DIRECTORY values|commands|replay
"""

import enum
import json
import logging
import os
import random
import re
import sys
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar
from uuid import UUID

import attrs
import msgspec
import pydantic

import dengine

CASES = 3000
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


def outcome(call):
    try:
        return {"read": repr(call())}
    except (dengine.errors.Error, TypeError) as error:
        return {"error": str(error)}


def store_values(directory):
    def typed():
        store.typed("v/", kind, codec=codec)["k"] = value
        return store.typed("v/", kind, codec=codec)["k"]

    def cached():
        dengine.Cache(store, codec=codec).set("k", value)
        return dengine.Cache(store, codec=codec).get("k")

    def once():
        return store.once(f"once/{n}", lambda: value, kind, codec=codec)

    found = []
    with dengine.open(directory, strategy="MemFirst") as store:
        for n, (kind, value, codec) in enumerate(cases()):  # noqa: B007
            case = {"case": f"{kind} {value!r} {codec}"}
            found += [case | outcome(each) for each in (typed, cached, once)]
    return found


def recorder():
    """Return a machine with one command for each case, whose state is what they were passed."""

    def command(n, kind):
        def take(self, value):
            self.taken[n] = repr(value)
            return repr(value)

        take.__name__, take.__annotations__ = f"take{n}", {"value": kind}
        return dengine.command(take)

    commands = {
        f"take{n}": command(n, kind) for n, (kind, _, _) in enumerate(cases()) if n % 4 == 0
    }
    machine = type("Recorder", (dengine.Machine,), commands)()
    machine.taken = Counter()
    return machine


def run_commands(directory, is_replay):
    store = dengine.open(directory, strategy="MemFirst", machines={"m": (machine := recorder())})
    if is_replay:
        return machine.taken
    proxy = store.machine("m")
    return [
        {"case": f"{kind} {value!r}"} | outcome(lambda: getattr(proxy, f"take{n}")(value))  # noqa: B023
        for n, (kind, value, _) in enumerate(cases())
        if n % 4 == 0
    ], machine.taken


if __name__ == "__main__":
    logging.disable()
    where, what = sys.argv[1:]
    result = store_values(where) if what == "values" else run_commands(where, what == "replay")
    print(re.sub(r" at 0x\w+", "", json.dumps(result)), flush=True)
    os._exit(0)  # without a snapshot, so that the next version replays the log
