"""One call at a time on each kind of store and client, with one MemFirst node and skewed keys."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import cycle
from typing import Any

import msgspec
import pytest
from greenlet import getcurrent, greenlet
from pytest_benchmark.fixture import BenchmarkFixture

import dengine
from benchmarks.harness.load import HOST, skewed
from tests.support.cluster import Cluster

KINDS = ["Store", "Engine", "shared Store", "shared Engine", "Client", "AsyncClient"]
KEYS = [f"k{i:03}" for i in range(200)]
VALUE = b"v" * 256
Call = Callable[[str], Any]  # takes a key, and returns a result or an awaitable


class User(msgspec.Struct):
    name: str
    age: int


@dataclass
class Subject:
    """An open store or client, with its event loop if it is asynchronous."""

    db: Any
    runner: asyncio.Runner | None

    def for_all_keys(self, call: Call) -> None:
        self.run(lambda blocking: [blocking(key) for key in KEYS], call)

    def measure(self, benchmark: BenchmarkFixture, call: Call) -> Any:
        """Warm up, measure the call, and return its last result."""
        self.for_all_keys(call)
        keys = cycle([KEYS[i] for i in skewed(len(KEYS), 10_000)])
        return self.run(lambda blocking: benchmark(lambda: blocking(next(keys))), call)

    def run(self, function: Callable[[Call], Any], call: Call) -> Any:
        return self.runner.run(awaiting(function, call)) if self.runner else function(call)


async def awaiting(function: Callable[[Call], Any], call: Callable[[str], Awaitable[Any]]) -> Any:
    """Pass `function` a blocking form of `call`, which this task awaits on its behalf.

    pytest-benchmark cannot await, and starting the loop for each call would cost many times more
    than a local read does. Switching greenlets costs a microsecond or two.
    """
    child = greenlet(function)
    passed = child.switch(getcurrent().switch)
    while not child.dead:
        passed = child.switch(await call(passed))
    return passed


@pytest.fixture(scope="module", params=KINDS)
def subject(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Subject]:
    kind, directory = request.param, tmp_path_factory.mktemp("node")
    with ExitStack() as stack:
        if "Client" in kind:
            port = stack.enter_context(Cluster(directory, 1)).nodes[1].http
            db = getattr(dengine, kind)(f"http://{HOST}:{port}")
        elif "Engine" in kind:
            db = dengine.Engine.open(Cluster(directory, 1).nodes[1].config, shared="shared" in kind)
        else:
            db = dengine.open(directory, strategy="MemFirst", shared="shared" in kind)
        if kind.endswith(("Engine", "AsyncClient")):
            runner = stack.enter_context(asyncio.Runner())
            opened = Subject(runner.run(db.__aenter__()), runner)
            stack.callback(lambda: runner.run(db.__aexit__(None, None, None)))
        else:
            opened = Subject(stack.enter_context(db), None)
        opened.for_all_keys(lambda key: opened.db.put(key, VALUE))
        yield opened


def test_get(benchmark: BenchmarkFixture, subject: Subject) -> None:
    assert subject.measure(benchmark, subject.db.get) == VALUE


def test_put(benchmark: BenchmarkFixture, subject: Subject) -> None:
    assert subject.measure(benchmark, lambda key: subject.db.put(key, VALUE)) > len(KEYS)


def test_batch_of_ten(benchmark: BenchmarkFixture, subject: Subject) -> None:
    def fill(batch: Any, key: str) -> None:
        for digit in "0123456789":
            batch[key[:-1] + digit] = VALUE

    def write(key: str) -> Any:
        with subject.db.batch() as batch:
            fill(batch, key)
        return batch.revision

    async def write_async(key: str) -> Any:
        async with subject.db.batch() as batch:
            fill(batch, key)
        return batch.revision

    assert subject.measure(benchmark, write_async if subject.runner else write) > len(KEYS)


def test_transaction(benchmark: BenchmarkFixture, subject: Subject) -> None:
    def txn(key: str) -> Any:
        put = {"put": {"key": key, "value": VALUE}}
        return subject.db.txn([{"key": key, "exists": True}], [put])

    assert subject.measure(benchmark, txn).succeeded


def test_range_of_ten(benchmark: BenchmarkFixture, subject: Subject) -> None:
    assert len(subject.measure(benchmark, lambda key: subject.db.scan(key[:-1])).items) == 10


def test_typed_get(benchmark: BenchmarkFixture, subject: Subject) -> None:
    users, user = subject.db.typed("users/", User), User("Ada Lovelace", 36)
    subject.for_all_keys(lambda key: users.put(key, user))
    assert subject.measure(benchmark, users.get) == user


def test_cache_hit(benchmark: BenchmarkFixture, subject: Subject) -> None:
    cache = (dengine.AsyncCache if subject.runner else dengine.Cache)(subject.db)
    subject.for_all_keys(lambda key: cache.set(key, VALUE, ttl=3600))
    assert subject.measure(benchmark, cache.get) == VALUE
