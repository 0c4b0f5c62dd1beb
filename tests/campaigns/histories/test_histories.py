"""Tests of the history checkers and the recorder, including one history from a real cluster.

The full campaigns are power.py and campaign.py.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Sequence
from copy import copy
from pathlib import Path
from typing import Any

import pytest
import uvloop
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.campaigns.histories import campaign, power
from tests.campaigns.histories.history import ANY, Operation, read, read_header, write
from tests.campaigns.histories.history_client import parse_response, record
from tests.campaigns.histories.model import generate
from tests.campaigns.histories.mutate import MUTATIONS
from tests.campaigns.histories.oracle import register_explains, store_explains
from tests.campaigns.histories.search import Key, by_key, search, search_all
from tests.campaigns.histories.witness import check, check_file
from tests.support.cluster import Cluster
from tests.support.engines import until

pytestmark = pytest.mark.long

BAD = 30  # histories of each kind of fault
TINY = 1500  # histories that are compared with the oracles


class Builder:
    """Builds a history. By default operations are sequential, 10 ns long and 10 ns apart."""

    def __init__(self) -> None:
        self.operations: list[Operation] = []
        self.now = 0

    def add(
        self,
        kind: str,
        outcome: str = "ok",
        start: int | None = None,
        end: int | None = None,
        **more: Any,
    ) -> Operation:
        if start is None:
            start, self.now = self.now, self.now + 20
        process = len(self.operations)
        if kind == "get":
            more.setdefault("policy", "linearizable")
        op = Operation(
            process=process,
            kind=kind,
            key=more.pop("key", "k"),
            outcome=outcome,
            start=start,
            end=start + 10 if end is None else end,
            **more,
        )
        self.operations.append(op)
        return op

    def put(self, value: str, revision: int, **more: Any) -> Operation:
        return self.add("put", value=value, revision=revision, **more)

    def get(self, value: str | None, mod: int, revision: int, **more: Any) -> Operation:
        outcome = "ok" if mod else "missing"
        return self.add("get", outcome, value=value, mod=mod, revision=revision, **more)

    def flagged(self, base: int | None = 0) -> str:
        violation = check(self.operations, base)
        return violation.what if violation else ""


# ---------------------------------------------------------------- valid histories
def test_history_round_trips_through_a_file(tmp_path: Path) -> None:
    operations = generate(1, 200)
    path = tmp_path / "history"
    write(path, operations, base=7)
    assert read(path) == operations
    assert read_header(path).base == 7
    with path.open("ab") as file:
        file.write(b'{"process":1,"kind":"put')  # the recorder was killed
    assert read(path) == operations


def test_good_histories_are_accepted() -> None:
    assert power.false_alarms(500, seed=1_000_000) == []
    for seed in range(1000):
        history = generate(
            seed, 3 + seed % 30, clients=1 + seed % 8, keys=1 + seed % 3, unknown=seed % 5 * 0.1
        )
        assert check(history, 0) is None, seed
        assert check(history) is None, seed
        assert search_all(history).good, seed


@settings(max_examples=100, deadline=None, derandomize=True)
@given(
    seed=st.integers(0, 2**63),
    operations=st.integers(1, 60),
    clients=st.integers(1, 10),
    keys=st.integers(1, 4),
    unknown=st.floats(0, 0.5),
    refused=st.floats(0, 0.3),
)
def test_good_histories_of_any_shape(seed: int, operations: int, **shape: Any) -> None:
    history = generate(seed, operations, **shape)
    assert check(history, 0) is None
    assert search_all(history).good


def test_long_history_of_ten_clients_fits_the_search_budget() -> None:
    assert search_all(generate(3, 1000, clients=10, keys=1, unknown=0.03)).good


# ---------------------------------------------------------------- invalid histories
@pytest.mark.parametrize("kind", MUTATIONS)
def test_anomalies_are_detected(kind: str) -> None:
    measured = power.measure(kind, BAD, seed=1)
    assert measured.histories == BAD
    assert measured.complete, measured


def perturbed(history: Sequence[Operation], rng: random.Random) -> list[Operation]:
    """Change up to two responses or times. The result may still be valid."""
    ops = [copy(op) for op in history]
    revisions = [r for op in ops for r in (op.revision, op.mod) if r] or [1]
    writes = [op for op in ops if op.kind in ("put", "cas")]
    for _ in range(rng.choice((0, 1, 1, 2))):
        op, change = rng.choice(ops), rng.randrange(7)
        answered = op.outcome in ("ok", "missing")
        if change == 0 and answered:
            op.revision = max(1, op.revision + rng.choice((-1, 1)))
        elif change == 1 and op.kind == "get" and answered and writes:
            w = rng.choice(writes)
            op.value, op.mod, op.outcome = w.value, w.revision or rng.choice(revisions), "ok"
        elif change == 2 and op.kind == "get" and answered:
            op.value, op.mod, op.outcome = None, 0, "missing"
        elif change == 3 and op.outcome == "conflict":
            op.mod = rng.choice([0, *revisions])
        elif change == 4 and op.kind != "get" and op.outcome == "unknown":
            op.outcome, op.revision = "ok", rng.choice(revisions)
        elif change == 5 and op.kind != "get" and op.outcome == "ok":
            op.outcome, op.revision = rng.choice(("refused", "unknown")), 0
        elif change == 6:
            moved = rng.randrange(-6, 6) * 4096
            op.start, op.end = op.start + moved, op.end + moved
    return ops


def test_checkers_agree_with_the_brute_force_oracles() -> None:
    """The search agrees exactly. The witness has no false positives, and misses violations only
    if there are writes with unknown outcomes."""
    compared: Counter[tuple[bool, bool]] = Counter()
    for seed in range(TINY):
        rng = random.Random(seed)
        history = perturbed(
            generate(
                seed,
                rng.randint(2, 6),
                clients=rng.randint(1, 4),
                keys=rng.randint(1, 2),
                unknown=rng.choice((0, 0.2, 0.4)),
                refused=0.05,
            ),
            rng,
        )
        good, accepted = store_explains(history), check(history, 0) is None
        compared[good, accepted] += 1
        assert accepted or not good, seed
        assert good or not accepted or any(op.outcome == "unknown" for op in history), seed
        if not any(op.policy == "eventual" for op in history):
            for operations in by_key(history).values():
                explained = register_explains(operations, Key(operations).values)
                assert search(operations).good == explained, seed
    assert compared[False, False] > 20 * compared[False, True], compared
    assert compared[True, True] > TINY / 2


def test_violation_lists_the_operations_involved() -> None:
    builder = Builder()
    builder.put("a", 1)
    builder.put("b", 2)
    builder.get("a", 1, 1, policy="lease", node=3)
    violation = check(builder.operations, 0)
    assert violation is not None
    what, put, get = str(violation).splitlines()
    assert what.startswith("a stale response")
    assert "put k = b -> ok, revision 2" in put
    assert "at node 3 (life 0): lease get k -> a of revision 1, read at 1" in get
    found = search(builder.operations)
    assert (found.result, found.operation) == ("violation", builder.operations[2])


# ---------------------------------------------------------------- unknown outcomes
def test_an_unknown_write_may_appear_once_and_late() -> None:
    builder = Builder()
    builder.put("a", 1)
    unknown = builder.add("put", "unknown", value="b")
    builder.get("a", 1, 1)
    builder.get("b", 2, 2)
    assert not builder.flagged()
    builder.put("c", 3)
    builder.get("b", 4, 4)
    assert "applied twice" in builder.flagged()
    assert not search(builder.operations).good
    unknown.outcome = "refused"
    assert "refused was applied" in builder.flagged()


def test_an_unknown_write_has_no_effect_before_it_began() -> None:
    builder = Builder()
    builder.get("b", 1, 1)
    builder.add("put", "unknown", value="b")
    assert "before it began" in builder.flagged()
    assert not search(builder.operations).good


def test_an_unknown_delete_explains_one_disappearance() -> None:
    builder = Builder()
    builder.put("a", 1)
    builder.add("delete", "unknown")
    builder.get(None, 0, 2)
    builder.put("b", 3)
    assert not builder.flagged()
    assert search(builder.operations).good
    builder.get(None, 0, 4)
    assert "still there" in builder.flagged()
    assert not search(builder.operations).good


def test_every_revision_needs_a_write_if_the_base_is_known() -> None:
    builder = Builder()
    builder.put("a", 1)
    builder.put("b", 3)
    assert "revision 2 belongs to no write" in builder.flagged()
    assert not builder.flagged(base=None)
    builder.add("put", "unknown", value="c", start=5)
    assert not builder.flagged()


def test_conflicts_are_checked() -> None:
    builder = Builder()
    builder.put("a", 1)
    builder.put("b", 2)
    conflict = builder.add("cas", "conflict", value="c", expect=7, mod=2)
    assert not builder.flagged()
    conflict.mod = 1
    assert "stale conflict" in builder.flagged()
    conflict.mod = 0
    assert "missing a key that was there" in builder.flagged()
    conflict.mod = conflict.expect = 2
    assert "a condition that held" in builder.flagged()
    assert not search(builder.operations).good
    conflict.expect = ANY
    assert "a condition that held" in builder.flagged()


def test_revision_of_a_node_may_decrease_only_after_a_restart() -> None:
    builder = Builder()
    builder.put("a", 1)
    builder.get("a", 1, 1, policy="eventual", node=2, life=1)
    later = builder.get(None, 0, 0, policy="eventual", node=2, life=2)
    assert not builder.flagged()
    later.life = 1
    assert "a node went back" in builder.flagged()


def test_search_reports_unknown_beyond_its_limits() -> None:
    builder = Builder()
    for i in range(65):
        builder.put(f"v{i}", i + 1, start=i, end=1000)
    assert search(builder.operations).result == "unknown"
    assert search_all(generate(1, 300, clients=10, keys=1), budget=100).result == "unknown"


def test_duplicate_values_are_rejected() -> None:
    builder = Builder()
    builder.put("a", 1)
    builder.put("a", 2)
    with pytest.raises(ValueError, match="same value"):
        check(builder.operations)


# ---------------------------------------------------------------- the recorder
@pytest.mark.parametrize(
    ("kind", "status", "body", "outcome"),
    [
        ("put", "200 OK", '{"revision":7}', "ok"),
        ("delete", "200 OK", '{"revision":7,"deleted":0}', "missing"),
        ("cas", "412 Precondition Failed", '{"code":"conflict","revision":6}', "conflict"),
        ("put", "503 Service Unavailable", '{"code":"not_proposed"}', "refused"),
        ("put", "503 Service Unavailable", '{"code":"stopped"}', "unknown"),
        ("get", "503 Service Unavailable", '{"code":"unavailable"}', "refused"),
        ("put", "504 Gateway Timeout", '{"code":"outcome_unknown"}', "unknown"),
    ],
)
def test_responses_map_to_outcomes(kind: str, status: str, body: str, outcome: str) -> None:
    op = Builder().add(kind, "unknown", expect=5 if kind == "cas" else None)
    answer = f"HTTP/1.1 {status}\r\nDengine-Revision: 7\r\n\r\n{body}".encode()
    assert parse_response(op, answer)
    assert op.outcome == outcome
    assert op.revision == (7 if outcome in ("ok", "missing") else 0)
    assert op.mod == (6 if outcome == "conflict" else 0)


@pytest.mark.parametrize("closes", [False, True])
def test_missing_response_is_recorded_as_unknown(closes: bool, tmp_path: Path) -> None:
    async def never(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(10)
        if not closes:
            await reader.read()
        writer.transport.abort()

    async def main() -> None:
        server = await asyncio.start_server(never, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        totals = await record({1: ("127.0.0.1", port)}, tmp_path / "h", seconds=0.5, clients=3)
        server.close()
        assert totals.operations == totals.of("unknown") > 0

    uvloop.run(main())
    sent = read(tmp_path / "h")
    assert {op.outcome for op in sent} == {"unknown"}
    assert len({op.process for op in sent}) == len(sent)
    assert len({op.value for op in sent if op.value}) == sum(
        op.kind in ("put", "cas") for op in sent
    )


def test_real_history_across_a_leader_crash(tmp_path: Path) -> None:
    path = tmp_path / "history"

    async def main(cluster: Cluster) -> None:
        lives = dict.fromkeys(cluster.nodes, 1)
        endpoints = {i: ("127.0.0.1", node.http) for i, node in cluster.nodes.items()}
        started = asyncio.Future()
        recording = asyncio.create_task(
            record(
                endpoints,
                path,
                seconds=60,
                clients=12,
                seed=1,
                keys=4,
                lives=lives,
                alone=True,
                started=started.set_result,
            )
        )
        recorder = await started
        loop, early = asyncio.get_running_loop(), asyncio.Future()
        loop.call_later(3.0, lambda: early.set_result(recorder.totals.of("ok")))
        await asyncio.wait([recording], timeout=1.0)
        await until("operations succeed", lambda: recorder.totals.of("ok") > 150)
        leader = await asyncio.to_thread(cluster.wait_leader)
        await asyncio.to_thread(cluster.kill, leader)
        lives[leader] += 1
        await asyncio.to_thread(cluster.restart, leader)
        before = recorder.totals.of("ok")
        await until("operations succeed again", lambda: recorder.totals.of("ok") > before + 150)
        assert await early > 300
        recorder.finished = True
        totals = await recording
        assert totals.unexpected == []
        assert totals.of("unknown") > 0

    with Cluster(tmp_path / "nodes") as cluster:
        uvloop.run(main(cluster))
    operations, violation = check_file(path)
    assert operations == len(read(path))
    assert violation is None, violation
    for operations_of_key in by_key(read(path)).values():
        assert search(operations_of_key).good


# ---------------------------------------------------------------- campaigns
def test_campaign_of_void_runs_does_not_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    runs = [campaign.Run(1, 10, operations=10, kills={"any": 1}), campaign.Run(1, 10)]
    monkeypatch.setattr(campaign, "run", lambda *_: runs.pop(0))
    monkeypatch.setattr(campaign, "interrupt_on_signals", lambda: None)
    monkeypatch.setattr("sys.argv", ["campaign", "--operations=10"])
    for status in (0, 2):  # the second run is void
        with pytest.raises(SystemExit, match=f"^{status}$"):
            campaign.main()
    assert runs == []


def test_void_runs_are_counted_separately() -> None:
    good = campaign.Run(1, 1000, operations=1000, unknown=20, kills={"any": 2}, searched=3)
    few = campaign.Run(2, 1000, operations=800, kills={"any": 2})
    quiet = campaign.Run(3, 1000, operations=1000)
    assert campaign.summed([good, few, quiet]) == {
        "histories": 1,
        "void": 2,
        "operations": 1000,
        "unknown_fraction": 0.02,
        "kills": 2,
        "keys_searched": 3,
        "violations": 0,
    }
