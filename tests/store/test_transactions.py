"""Transactions, counters, batches and range deletes, compared with a model of the store.

Also tests `transact` with concurrent writers, lost responses and leader changes.
"""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Client, Engine, Store, Transaction
from dengine._api import deletions
from dengine._api.transact import Retries, _sync
from dengine.errors import OutcomeUnknownError, RequestError, UnavailableError
from tests.model import Command, Generator, Model, perform, perform_async
from tests.support.cluster import Cluster
from tests.support.engines import leader_of, others, run, three, until
from tests.support.fake_node import Peer, drop

COMMANDS = 5000  # with one seed; `python -m tests.model` runs more


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a single-node cluster."""
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield f"http://127.0.0.1:{cluster.nodes[1].http}"


# ------------------------------------------------------------------------------- the model
def test_store_matches_the_model(memory: Store) -> None:
    model = Model()
    generator = Generator(random.Random(1), model)
    for _ in range(COMMANDS):
        command = generator.command()
        assert perform(memory, command) == perform(model, command), command
        assert memory.revision == model.revision
    assert dict(memory.items()) == {key: item.value for key, item in model.store.items()}


@pytest.mark.long
def test_nodes_agree_on_each_transaction(tmp_path: Path) -> None:
    """Send each command to a random node. All nodes must end up with the same state."""

    async def main() -> None:
        async with three(tmp_path) as engines:
            model, rng = Model(), random.Random(3)
            generator = Generator(rng, model)
            for _ in range(300):
                command = generator.command()
                result = await perform_async(rng.choice(engines), command)
                assert result == perform(model, command), command
            digests = {(await e._pin()).digest() for e in engines}
            assert len(digests) == 1

    run(main())


def test_interrupted_range_delete_reports_its_progress(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(deletions, "DELETE_CHUNK", 1)

    async def main() -> None:
        engine = Engine.open(tmp_path / "e")
        await engine.start()
        async with engine.batch() as batch:
            for i in range(5000):
                batch[f"k{i}"] = ""
        watch = await engine.watch(prefix="k").begin()
        deletion = asyncio.create_task(engine.delete_range("k"))
        await anext(watch)
        await engine.close()
        with pytest.raises(OutcomeUnknownError, match=r"(key was|keys were) deleted"):
            await deletion

    run(main())


# ------------------------------------------------------------------------------- transact
def count_runs(store: Any, then: Callable[[], object], read: Callable[[Any], object]) -> int:
    """Return how often a transaction runs if `then` is called once between its read and commit."""
    runs = []

    def function(t: Any) -> None:
        read(t)
        runs.append(1)
        if len(runs) == 1:
            then()
        t["out"] = "x"

    store.transact(function)
    return len(runs)


CONFLICTS: dict[str, Callable[[Any], object]] = {
    "insert": lambda s: s.put("r/3", ""),
    "delete": lambda s: s.delete("r/1"),
    "update": lambda s: s.put("r/1", "y"),
    "delete and insert": lambda s: (s.delete("r/1"), s.put("r/3", "")),
    "delete the newest": lambda s: s.delete("r/2"),
    "delete the newest and update": lambda s: (s.delete("r/2"), s.put("r/1", "z")),
    "delete all": lambda s: s.delete_range("r/"),
}


@pytest.mark.parametrize("kind", ["Store", "Client"])
def test_transact_detects_changes_in_a_range_that_it_read(
    kind: str, memory: Store, url: str
) -> None:
    with Client(url) as client:
        store: Any = memory if kind == "Store" else client
        for what, write in CONFLICTS.items():
            store.put("r/1", "x")
            store.put("r/2", "x")
            assert count_runs(store, partial(write, store), lambda t: [*t.items("r/")]) == 2, what
            store.delete_range("r/")
        assert count_runs(store, lambda: store.put("other", "x"), lambda t: [*t.items("r/")]) == 1
        assert count_runs(store, lambda: store.put("r/1", "x"), lambda t: t.get("r/1")) == 2
        assert count_runs(store, lambda: store.delete("r/1"), lambda t: t.get("r/1")) == 2
        assert count_runs(store, lambda: store.put("none", "x"), lambda t: "none" in t) == 2
        store.delete_range(start="\0")


def test_exception_propagates_only_if_the_reads_are_still_valid(url: str) -> None:
    """Over HTTP each read may see a different revision, so the function may see a broken sum."""
    with Client(url) as client:

        def move(n: int) -> None:
            client.txn(then=[{"add": {"key": "x/a", "n": n}}, {"add": {"key": "x/b", "n": -n}}])

        def audit(t: Transaction) -> int:
            a = int(t["x/a"])
            if len(runs) == 0:
                move(5)
            runs.append(a)
            if a + int(t["x/b"]) != 10:
                raise LookupError("money is lost")
            return a

        runs: list[int] = []
        client.put("x/a", "7")
        client.put("x/b", "3")
        assert client.transact(audit) == 12
        assert runs == [7, 12]
        client.put("x/a", "0")
        with pytest.raises(LookupError):
            client.transact(audit)
        with pytest.raises(KeyError):
            client.transact(lambda t: t["none"])


def test_transact_reruns_only_after_a_failed_comparison() -> None:
    """Any other error is raised, because the transaction may already have been applied."""
    results: list[Any] = [False, False, OutcomeUnknownError("lost")]
    runs = []

    class Reader:
        def entry(self, key):
            return key, b"v", 3

    def commit(compare: list[Any], then: list[Any]) -> bool:
        assert compare == [(b"a", 3)]
        assert then == [(b"b", b"v")]
        if isinstance(outcome := results.pop(0), Exception):
            raise outcome
        return bool(outcome)

    def function(t: Transaction) -> None:
        runs.append(1)
        t["b"] = t["a"]

    with pytest.raises(OutcomeUnknownError):
        _sync.run(function, lambda: (Reader(), True), commit, Retries(None, None))
    assert len(runs) == 3


@pytest.mark.usefixtures("client_clock")
def test_lost_response_retries_the_request_without_rerunning_the_function(peer: Peer) -> None:
    """Every retry has the same idempotency key, and the outcome is finally reported as unknown."""
    runs = []
    peer.fail = lambda h: h.command == "POST" and drop(h)

    def function(t: Transaction) -> None:
        runs.append(1)
        t["a"] = "x"

    with Client(peer.url, timeout=0.3) as client, pytest.raises(OutcomeUnknownError):
        client.transact(function)
    assert len(runs) == 1
    assert len(peer.keys) > 1
    assert len({*peer.keys}) == 1
    assert peer.keys[0]


def test_concurrent_increments_from_threads_are_not_lost(memory: Store) -> None:
    def count(t: Transaction) -> None:
        t["n"] = str(int(t.get("n", b"0")) + 1)

    def work() -> None:
        for _ in range(100):
            memory.transact(count)
            memory.add("m")

    threads = [threading.Thread(target=work) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (memory["n"], memory["m"]) == (b"600", b"600")


@pytest.mark.long
def test_increments_are_not_lost_during_leadership_transfers(tmp_path: Path) -> None:
    """Each increment also writes a marker key. The counter must equal the number of markers, and
    every acknowledged increment must have its marker."""

    async def main() -> None:
        async with three(tmp_path) as engines:
            done, unknown = set(), set()

            async def count(name: str, e: Engine) -> None:
                async def function(t: Any) -> None:
                    t["n"] = str(int(await t.get("n", b"0")) + 1)
                    t[f"by/{name}"] = ""

                try:
                    await e.transact(function)
                    done.add(f"by/{name}".encode())
                except OutcomeUnknownError:
                    unknown.add(f"by/{name}".encode())
                except UnavailableError:
                    pass

            async def task(i: int) -> None:
                for j in range(12):
                    await count(f"{i}.{j}", engines[i % 3])

            async def end() -> None:
                for _ in range(3):
                    await until("a leader", lambda: leader_of(engines))
                    leader, rest = others(engines)
                    await leader.transfer(rest[0].config.cluster.node_id)

            await asyncio.gather(end(), *[task(i) for i in range(6)])
            markers = {*await engines[0].keys("by/", consistency="linearizable")}
            assert int(await engines[0].get("n", b"0")) == len(markers)
            assert done <= markers <= done | unknown
            assert len(done) > 36

    run(main())


# --------------------------------------------------------------------------------- arguments
def test_blocking_transact_rejects_an_async_function(memory: Store) -> None:
    async def function(t: Any) -> None:
        t["a"] = "x"

    with pytest.raises(RequestError, match="the function is async"):
        memory.transact(function)
    assert len(memory) == 0


def write_batch(store: Any, **conditions: Any) -> None:
    with store.batch(**conditions) as b:
        b["a"] = "1"


BAD_CALLS: dict[str, Callable[[Any], object]] = {
    "807, not 1.5": lambda s: s.add("n", 1.5),
    "807, not True": lambda s: s.add("n", True),
    "100 years, not 0": lambda s: s.add("n", ttl=0),
    "not an integer": lambda s: (s.put("text", "x"), s.add("text")),
    "a range without bounds": lambda s: s.delete_range(""),
    "limit must be a": lambda s: s.delete_range("a", limit="3"),
    "compare must be a list of dicts, not this dict": lambda s: s.txn({"key": "a"}),
    "then must be a list of dicts, not this dict": lambda s: s.txn(
        then={"put": {"key": "a", "value": "b"}}
    ),
    "then must be a list of dicts, not this str": lambda s: s.txn(then="put"),
    "a key is required": lambda s: s.txn([{"key": None, "exists": False}]),
    "in then[0].then[1]: unknown operation 'set'": lambda s: s.txn(
        then=[{"txn": {"then": [{"get": {"key": "a"}}, {"set": {}}]}}]
    ),
    "in the put of '…': ttl must be a number": lambda s: s.transact(
        lambda t: t.put("a", "x", ttl=-1)
    ),
    "ttl and lease are mutually exclusive": lambda s: s.put("a", "b", ttl=1, lease=3),
    "(name, token) pair": lambda s: s.put("a", "b", fence="lock"),
    "token) pair": lambda s: s.delete("a", fence=5),
    "token": lambda s: s.put("a", "b", fence=("lock", "x")),
    "not list": lambda s: write_batch(s, if_revisions=["a"]),
}


@pytest.mark.parametrize("kind", ["Store", "Client"])
def test_wrong_arguments_are_explained(kind: str, memory: Store, url: str) -> None:
    """Store and Client use the same wording."""
    with Client(url) as client:
        store: Any = memory if kind == "Store" else client
        store.delete_range(start="\0")
        for fragment, call in BAD_CALLS.items():
            with pytest.raises(RequestError) as raised:
                call(store)
            text = str(raised.value)
            assert fragment in text[:1].lower() + text[1:]
        with pytest.raises(TypeError):
            store.delete_range(5)
        store.delete_range("text")
        assert store.count() == 0


def test_range_delete_larger_than_one_operation_allows(memory: Store) -> None:
    memory.update({f"{i:05}": "" for i in range(20_003)})
    before = memory.revision
    assert memory.delete_range(start="0", limit=10_001) == 10_001
    assert memory.revision == before + 2
    assert memory.delete_range(end="9") == 10_002
    assert memory.delete_range(end="9") == 0
    assert perform(memory, Command("delete_range", {"limit": 3})) == (RequestError, 0)


@pytest.mark.parametrize(
    ("branches", "message"),
    [
        ({"compare": [{1: 2}]}, "compare[0]: field names must be strings"),
        ({"then": [{b"get": {}}]}, "then[0]: field names must be strings"),
        ({"then": [{"txn": {"then": 5}}]}, "then[0]: then must be a list of dicts, not 5"),
        (
            {"otherwise": [{"txn": {"then": [{"get": {"key": ""}}]}}]},
            "otherwise[0].then[0]: key must not be empty",
        ),
    ],
)
def test_error_states_its_place_and_effect_once(memory: Store, branches: Any, message: str) -> None:
    with pytest.raises(RequestError) as raised:
        memory.txn(**branches)
    assert str(raised.value) == f"in {message}; nothing was changed"


def test_watchers_get_the_writes_of_transact_in_their_order(tmp_path) -> None:
    def write(t: Transaction) -> None:
        t.put("c", "1", ttl=60)
        t["a"] = "2"
        t.put("b", "3", ttl=60)

    with dengine.open(tmp_path) as db, db.watch(prefix="", timeout=20) as watch:
        db.transact(write)
        assert [change.key for change in next(watch).changes] == [b"c", b"a", b"b"]
