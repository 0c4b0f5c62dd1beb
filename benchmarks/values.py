"""The CPU time of writing Python values, beside another release and beside doing it by hand.

python -m benchmarks.values [TREE]      TREE is a built release, such as build/released/5ba338b
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from timeit import timeit

import msgspec
import pydantic

import dengine

ROUNDS = 7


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


def cpu_us(call: Callable[[], object], times: int) -> float:
    began = time.thread_time()
    for _ in range(times):
        call()
    return (time.thread_time() - began) / times * 1e6


def measure(directory: str) -> dict[str, float]:
    lines = [{"article": f"article-{n}", "quantity": n, "price": n + 0.99} for n in range(20)]
    order = Order("Ada", [Line(**each) for each in lines])
    model = OrderModel(customer="Ada", lines=lines)
    rows = [{"id": n, "name": f"user {n}", "score": n / 7, "tags": ["a", "b"]} for n in range(1000)]
    with dengine.open(directory, strategy="MemFirst") as store:
        orders, cache = store.typed("orders/", Order), dengine.Cache(store)

        def by_hand() -> None:
            OrderModel.model_validate_json(data := model.model_dump_json())
            store.put("models/1", data)

        calls = {
            "typed put of an order": (lambda: orders.put("1", order), 2000),
            "cache set of 1,000 rows": (lambda: cache.set("rows", rows), 40),
        }
        if dengine.__version__ >= "0.4":
            models = store.typed("models/", OrderModel)
            calls["pydantic put"] = lambda: models.put("1", model), 1000
            calls["pydantic by hand"] = by_hand, 1000
        return {name: min(cpu_us(*call) for _ in range(3)) for name, call in calls.items()}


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
        line = f"{name:24} {median(each[0][name] for each in rounds):8.1f} µs"
        if trees[1:] and name in rounds[0][1]:
            ratio = median(ours[name] / theirs[name] for ours, theirs in rounds)
            line += f"  {ratio:.2f} times {trees[1].name}"
        print(line)
    ratio = median(each[0]["pydantic put"] / each[0]["pydantic by hand"] for each in rounds)
    print(f"a pydantic put takes {ratio:.2f} times the CPU time of doing it by hand")
    print(f"a typed update of 10,000 records takes {update_ratio():.2f} times as long as unchecked")


if __name__ == "__main__":
    print(json.dumps(measure(sys.argv[2]))) if "--measure" in sys.argv else main()
