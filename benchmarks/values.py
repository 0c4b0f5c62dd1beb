"""The CPU time of writing and reading Python values, beside another release and by hand.

python -m benchmarks.values [TREE]      TREE is a built release, such as build/released/5ba338b
"""

import itertools
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from statistics import median
from timeit import timeit
from typing import Any
from uuid import UUID

import attrs
import msgspec
import pydantic

import dengine

ROUNDS = 15


@dataclass
class Line:
    article: str
    quantity: int
    price: float


@dataclass
class Order:
    customer: str
    lines: list[Line]


class LineModel(pydantic.BaseModel):
    article: str
    quantity: int
    price: float


class OrderModel(pydantic.BaseModel):
    customer: str
    lines: list[LineModel]


class Event(pydantic.BaseModel):
    id: UUID
    at: datetime
    note: str | None
    details: dict[str, Any]


class Note(pydantic.BaseModel):
    text: str
    author: str | None = None
    tags: list[str] = pydantic.Field(default_factory=list)


class LineStruct(msgspec.Struct):
    article: str
    quantity: int
    price: float


@attrs.define
class LineAttrs:
    article: str
    quantity: int
    price: float


def count(*args: object, **named: object) -> int:
    return len(args) + len(named)


def first_order(customer: str) -> OrderModel:
    return OrderModel(customer=customer, lines=[{"article": "a", "quantity": 1, "price": 1}])


def missing(cache: dengine.Cache, name: str, kind: Any, result: Any) -> Callable[[], object]:
    """Return a memoized function whose every call is a miss."""

    def compute() -> Any:
        return result

    compute.__annotations__["return"] = kind
    numbers = itertools.count()
    return cache.memoize(key=lambda: f"{name}/{next(numbers)}")(compute)


def cpu_us(call: Callable[[], object]) -> float:
    """Return the lowest CPU time of a call in several batches of about 2 ms."""

    def batch(times: int) -> float:
        began = time.thread_time()
        for _ in range(times):
            call()
        return (time.thread_time() - began) / times * 1e6

    call()
    times = 1 + int(2000 / batch(10))
    return min(batch(times) for _ in range(15))


def typed_values() -> dict[str, tuple[Any, Any]]:
    lines = [{"article": f"article-{n}", "quantity": n, "price": n + 0.99} for n in range(200)]
    event = partial(Event, id=UUID(int=1), at=datetime.now(UTC), note="paid")
    return {
        "pydantic line": (LineModel, LineModel(**lines[0])),
        "pydantic order": (OrderModel, OrderModel(customer="Ada", lines=lines[:20])),
        "pydantic order of 200": (OrderModel, OrderModel(customer="Ada", lines=lines)),
        "pydantic event": (Event, event(details={"tags": ["a"], "n": 1})),
        "pydantic event, converted": (Event, event(details={"user": UUID(int=2), "n": 1})),
        "pydantic dict": (OrderModel, {"customer": "Ada", "lines": lines[:20]}),
        "pydantic defaults": (list[Note], [Note(text="tea") for _ in range(50)]),
        "dataclass order of 200": (Order, Order("Ada", [Line(**each) for each in lines])),
        "dataclass line": (Line, Line(**lines[0])),
        "dataclass order": (Order, Order("Ada", [Line(**each) for each in lines[:20]])),
        "attrs lines": (list[LineAttrs], [LineAttrs(**each) for each in lines[:20]]),
        "struct lines": (list[LineStruct], [LineStruct(**each) for each in lines[:20]]),
        "plain lines": (Any, lines[:20]),
    }


def measure(directory: str) -> dict[str, float]:
    rows = [{"id": n, "name": f"user {n}", "score": n / 7, "tags": ["a", "b"]} for n in range(1000)]
    with dengine.open(directory, strategy="MemFirst") as store:
        cache, calls = dengine.Cache(store, max_bytes=1 << 30), {}
        for name, (kind, value) in typed_values().items():
            if dengine.__version__ >= "0.4" or not name.startswith("pydantic"):
                view = store.typed(f"{name}/", kind)
                calls[f"put {name}"] = partial(view.put, "1", value)
                calls[f"get {name}"] = partial(view.get, "1")
                calls[f"miss {name}"] = missing(cache, name, kind, value)
        model, counted = typed_values()["pydantic order"][1], cache.memoize()(count)

        def by_hand() -> None:
            OrderModel.model_validate_json(data := model.model_dump_json())
            store.put("models/1", data)

        cache.set("small", rows[0])
        calls |= {
            "pydantic order by hand": by_hand,
            "cache set of 1,000 rows": partial(cache.set, "rows", rows),
            "cache hit": partial(cache.get, "small"),
            "memoize hit, number": partial(counted, 7),
            "memoize hit, bytes": partial(counted, b"7"),
            "memoize hit, named": partial(counted, 7, page=2),
            "memoize hit, record": partial(counted, Line("a", 1, 1.0)),
        }
        if dengine.__version__ >= "0.4":
            calls["memoize hit, model result"] = partial(cache.memoize()(first_order), "Ada")
        return {name: cpu_us(call) for name, call in calls.items()}


def update_ratio() -> float:
    """Return the time of a typed `update` with fsync, as a multiple of encoding without checks."""
    lines = {str(n): Line(f"article-{n}", n, n + 0.99) for n in range(10_000)}
    with tempfile.TemporaryDirectory() as directory, dengine.connect(directory) as db:
        typed = partial(db.typed("lines/", Line).update, lines)

        def by_hand() -> None:
            db.update({f"lines/{key}": msgspec.json.encode(line) for key, line in lines.items()})

        return median(timeit(typed, number=3) / timeit(by_hand, number=3) for _ in range(ROUNDS))


def run(tree: Path) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as directory:
        command = [sys.executable, "-P", __file__, "--measure", directory]
        output = subprocess.check_output(command, env={**os.environ, "PYTHONPATH": str(tree)})
    return dict(json.loads(output))


def main() -> None:
    trees = [Path(__file__).parents[1], *(Path(each).resolve() for each in sys.argv[1:])]
    rounds = [[run(tree) for tree in trees] for _ in range(ROUNDS)]
    for name in rounds[0][0]:
        line = f"{name:30} {median(each[0][name] for each in rounds):8.1f} µs"
        if trees[1:] and name in rounds[0][1]:
            ratio = median(ours[name] / theirs[name] for ours, theirs in rounds)
            line += f"  {ratio:.2f} times {trees[1].name}"
        print(line)
    ratio = median(
        each[0]["put pydantic order"] / each[0]["pydantic order by hand"] for each in rounds
    )
    print(f"a pydantic put takes {ratio:.2f} times the CPU time of doing it by hand")
    print(f"a typed update of 10,000 records takes {update_ratio():.2f} times as long as unchecked")


if __name__ == "__main__":
    print(json.dumps(measure(sys.argv[2]))) if "--measure" in sys.argv else main()
