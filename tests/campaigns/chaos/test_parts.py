"""Unit tests of the chaos runner's plans, checks and reports. No nodes are started.

The history checkers are tested in tests/campaigns/histories.
"""

import argparse
import asyncio
import random
import time
from dataclasses import asdict
from pathlib import Path

import pytest

from dengine import Change, Event
from tests.campaigns.chaos import changes, net, plan, report, run
from tests.campaigns.chaos.__main__ import run_seed
from tests.campaigns.chaos.changes import WatchLog
from tests.campaigns.chaos.http import Response
from tests.campaigns.chaos.load import new, record_outcome
from tests.campaigns.chaos.net import sh
from tests.campaigns.chaos.nodes import Node
from tests.campaigns.chaos.run import SILENCE_S, STALL_S, START_S, Run, Verdict, settle, silences
from tests.campaigns.chaos.watch import Watch, pulse
from tests.campaigns.histories.history import Operation
from tests.campaigns.histories.witness import check

pytestmark = pytest.mark.long


# ------------------------------------------------------------------------------------ plans
def test_plan_is_determined_by_its_seed():
    assert asdict(plan.make(7, 24)) == asdict(plan.make(7, 24))
    assert asdict(plan.make(7, 24)) != asdict(plan.make(8, 24))


def test_plans_have_every_fault_and_overlap():
    plans = [plan.make(seed, 24) for seed in range(60)]
    seen = {f.kind for p in plans for f in p.faults}
    assert seen == {*plan.LINK_KINDS, *plan.NODE_KINDS, *plan.MEMBER_KINDS}
    assert {(p.nodes, p.strategy) for p in plans} == {
        (n, s) for n in (3, 4, 5) for s in ("MemFirst", "DiskFirst")
    }
    for p in plans:
        for storm in p.storms:
            faults = [p.faults[n] for n in storm]
            assert 2 <= len(faults) <= 4
            assert all(f.at_s < faults[0].at_s + faults[0].lasts_s for f in faults)


def test_memfirst_plans_never_cut_power_to_all_nodes():
    for seed in range(200):
        p = plan.make(seed, 24)
        for storm in p.storms if p.strategy == "MemFirst" else []:
            kinds = {p.faults[n].kind for n in storm}
            assert "cut-all" not in kinds


@pytest.mark.parametrize("kind", plan.LINK_KINDS)
def test_network_faults_select_valid_links(kind):
    for n in (3, 4, 5):
        for seed in range(50):
            ids = list(range(1, n + 1))
            links = plan.links(kind, ids, 2, random.Random(seed))
            assert links
            assert all(a != b and {a, b} <= set(ids) for a, b in links)
            if kind == "ring" and n > 3:
                assert all(sum((i, j) not in links for j in ids if j != i) == 2 for i in ids)
            if kind == "isolate-leader":
                assert links == {p for i in ids if i != 2 for p in ((i, 2), (2, i))}


# ------------------------------------------------------------------------------------ watch
def watched(*samples: tuple[int, int, int, int]) -> list[str]:
    """Return the violations for these (node, term, sent, got) responses of 200 from /primary."""
    watch = Watch()
    for node, term, sent, got in samples:
        watch.take(node, "/primary", 200, {"term": term}, sent, got)
    return watch.violations


def test_conflicting_primaries_are_detected():
    assert watched((1, 3, 10, 11), (2, 4, 12, 13), (2, 4, 20, 21)) == []
    assert watched((2, 4, 10, 20), (1, 3, 11, 30)) == []  # concurrent, so their order is unknown
    assert watched((2, 4, 10, 20), (1, 3, 21, 22)) != []  # an old leader after a new one
    assert watched((1, 3, 10, 11), (2, 3, 12, 13)) != []  # two in one term


def test_decreasing_terms_and_failed_health_checks_are_detected():
    watch = Watch()
    watch.take(1, "/primary", 503, {"term": 5}, 1, 2)
    watch.take(2, "/primary", 503, {"term": 4}, 3, 4)
    assert watch.violations == []
    watch.take(1, "/primary", 503, {"term": 4}, 5, 6)
    watch.take(1, "/health", 503, {"term": 4}, 7, 8)
    assert len(watch.violations) == 1
    assert watch.falls == [(1, 5, 4, 2, 6)]
    node = Node(1, "", 0, 0, 0, Path())
    assert not node.was_wiped(2, 6)
    node.journal = [(3, "wipe")]
    assert node.was_wiped(2, 6)
    assert not node.was_wiped(3, 6)


def test_health_outage_is_excused_by_pause_kill_or_start():
    second = 1_000_000_000
    start, long = int(START_S * second), int((SILENCE_S + 1) * second)

    node = Node(1, "", 0, 0, 0, Path())
    node.journal = [
        (0, "start"),
        (start + long, "pause"),
        (start + 2 * long, "go"),
        (start + 3 * long, "stop"),
        (start + 4 * long, "start"),
    ]
    assert silences(node, [[1, 0, start]]) == []
    assert silences(node, [[1, start + long, start + 2 * long]]) == []
    assert silences(node, [[2, start, start + long]]) == []
    assert len(silences(node, [[1, start, start + long]])) == 1
    assert len(silences(node, [[1, start + 2 * long, start + 4 * long]])) == 1


def test_response_belongs_to_the_process_that_ran_throughout():
    node = Node(1, "", 0, 0, 0, Path())
    node.journal = [(10, "start"), (20, "pause"), (30, "go"), (40, "stop"), (50, "start")]
    assert [node.life(*at) for at in ((10, 40), (15, 35), (50, 99))] == [1, 1, 2]
    assert [node.life(*at) for at in ((5, 15), (35, 41), (42, 48), (45, 55))] == [0, 0, 0, 0]


@pytest.mark.parametrize(
    ("kind", "status", "body", "outcome"),
    [
        ("put", 200, '{"revision":7}', "ok"),
        ("delete", 200, '{"revision":7,"deleted":0}', "missing"),
        ("delete", 200, '{"revision":7,"deleted":1}', "ok"),
        ("cas", 412, '{"revision":3}', "conflict"),
        ("put", 503, '{"code":"not_proposed"}', "refused"),
        ("put", 503, '{"code":"stopped"}', "unknown"),
        ("put", 504, '{"code":"outcome_unknown"}', "unknown"),
        ("get", 503, '{"code":"unavailable"}', "refused"),
        ("get", 404, '{"code":"key_not_found"}', "missing"),
    ],
)
def test_only_conclusive_responses_set_an_outcome(kind, status, body, outcome):
    op = new(1, kind, "k", 1)
    record_outcome(op, Response(status, {"dengine-revision": "7"}, body.encode()))
    assert op.outcome == outcome
    assert op.mod == (3 if outcome == "conflict" else 0)


# ---------------------------------------------------------------------------------- changes
def event(revision: int, value: bytes | None, previous: bytes | None, key: bytes = b"k") -> Event:
    return Event(revision, (Change(key, value, revision, previous),))


def log_of(*events: Event, **limits: bytes) -> WatchLog:
    found = WatchLog(**limits)
    for each in events:
        found.take(each)
    return found


def test_missing_duplicated_and_reordered_events_are_detected():
    events = [
        event(1, b"a", None),
        event(3, b"b", b"a"),
        event(4, None, b"b"),
        event(6, b"c", None),
        event(7, b"d", b"c"),
    ]
    assert log_of(*events).violations == []
    assert log_of(*events).state == {b"k": b"d"}
    for n in range(len(events) - 1):
        assert log_of(*events[:n], *events[n + 1 :]).violations
        assert log_of(*events[: n + 1], *events[n:]).violations
        assert log_of(*events[:n], events[n + 1], events[n], *events[n + 2 :]).violations
    assert log_of(event(1, b"a", None, b"other"), prefix=b"k").violations


def test_watch_is_compared_with_acknowledged_writes():
    seen = log_of(event(1, b"a", None))
    seen.resync(5, {b"k": b"b"})
    seen.take(event(7, b"c", b"b"))
    seen.compare({1: {b"k": b"a"}, 3: {b"k": b"x"}, 7: {b"k": b"c"}, 9: {b"k": b"later"}})
    assert seen.violations == []
    seen.compare({7: {b"k": b"c", b"l": b"c"}})
    seen.compare({6: {b"k": b"c"}})
    assert len(seen.violations) == 2


def test_incomplete_revision_in_a_watch_is_detected():
    def pair(revision: int, *keys: bytes) -> Event:
        return Event(revision, tuple(Change(key, b"v", revision, None) for key in keys))

    wide = log_of(pair(1, b"a1", b"b1"), pair(2, b"b2"), pair(3, b"a2", b"a3"))

    def contradictions(*events: Event) -> int:
        narrow = log_of(*events, prefix=b"a")
        narrow.revision = 3  # as after a progress notification
        narrow.compare(wide.expected_for(narrow))
        return len(narrow.violations)

    assert contradictions(pair(1, b"a1"), pair(3, b"a2", b"a3")) == 0
    assert contradictions(pair(1, b"a1"), pair(3, b"a2")) == 1
    assert contradictions(pair(1, b"a1")) == 1
    assert contradictions(pair(1, b"a1"), pair(2, b"a4"), pair(3, b"a2", b"a3")) == 1


def test_early_expiry_and_overlapping_lock_holders_are_detected():
    assert changes.early_expiries({b"a": 2.0, b"b": 2.0}, {b"a": 1.5, b"b": 2.5}) == [
        "b'b' expired 0.500 s early"
    ]
    assert changes.decreasing_tokens([3, 3, 7, 7, 9]) == []
    assert changes.decreasing_tokens([3, 7, 3, 9]) == ["token 3 was written after 7"]
    notes = [(1, 10.0), (1, 10.5), (5, 10.7), (7, 11.0), (5, 11.2)]
    assert changes.overlaps(notes) == ["token 5 overlapped token 7 for 0.200 s"]


def test_acknowledged_writes_must_reach_the_watches():
    def done(kind: str, revision: int, value: str | None = None) -> Operation:
        return Operation(
            process=1,
            kind=kind,
            key="k",
            value=value,
            outcome="ok",
            start=1,
            end=2,
            revision=revision,
        )

    known = {
        "changes": {"1": {"k": "a"}, "2": {"other": "x"}, "3": {"k": None}},
        "last": 3,
        "whole": True,
    }
    assert (
        changes.undelivered([done("put", 1, "a"), done("delete", 3), done("put", 4, "b")], known)
        == []
    )
    assert len(changes.undelivered([done("put", 1, "b")], known)) == 1
    known["changes"].pop("3")
    assert len(changes.undelivered([done("delete", 3)], known)) == 1
    assert changes.undelivered([done("delete", 3)], {**known, "whole": False}) == []
    assert check([done("put", 1, "a"), done("put", 3, "b")], base=0) is not None
    assert (
        check([done("put", 1, "a"), done("put", 3, "b"), *changes.foreign_writes([2], 100)], base=0)
        is None
    )


# ------------------------------------------------------------------------------------- void
def test_missed_deadline_voids_the_run_if_the_machine_stalled():
    def settled(stall_s: float, *found: str) -> Verdict:
        verdict = Verdict(1, 3, "MemFirst", "", violations=[*found], late=["too slow"])
        settle(verdict, stall_s)
        assert verdict.late == []
        return verdict

    assert settled(STALL_S / 2).violations == ["too slow"]
    assert settled(STALL_S / 2).void == []
    stalled = settled(STALL_S * 2)
    assert stalled.violations == []
    assert "stalled" in stalled.void[0]
    assert stalled.void[1] == "too slow"
    assert "void" in report.line(stalled)
    stale = settled(STALL_S * 2, "a stale read")  # a stall does not excuse this
    assert stale.violations == ["a stale read"]
    assert "FAILED" in report.line(stale)


def test_machine_stall_is_detected():
    async def stall() -> float:
        seen, end = Watch(), asyncio.Event()
        task = asyncio.create_task(pulse(seen, end))
        await asyncio.sleep(0)
        time.sleep(0.3)  # noqa: ASYNC251 - simulates the stall
        end.set()
        await task
        return seen.stall_s

    assert asyncio.run(stall()) > 0.2


@pytest.mark.parametrize("kept", [[], ["all nodes agree: not within 15 s"]])
def test_command_timeout_voids_the_run(kept, tmp_path, monkeypatch):
    """On a stalled machine, the C compiler, mkfs or nft may time out."""

    def build(*_: object) -> dict[int, Node]:
        sh("sleep", "10")
        return {}

    async def go(self: Run) -> None:
        self.verdict.late += kept
        sh("sleep", "10")

    monkeypatch.setattr(net, "COMMAND_S", 0.05)
    if kept:
        monkeypatch.setattr(run, "build", lambda *_: {})
        monkeypatch.setattr(Run, "go", go)
    else:
        monkeypatch.setattr(run, "build", build)
    options = argparse.Namespace(seconds=24.0, loopback=True, operations=1)
    verdict = run_seed(1, tmp_path, options)
    assert verdict.violations == []
    assert verdict.void == ["TimeoutError: sleep 10: not within 0.05 s", *kept]


# ----------------------------------------------------------------------------------- report
def test_void_runs_are_counted_separately():
    passed = Verdict(1, 3, "MemFirst", "", operations=2000, faults={"kill": 2})
    void = Verdict(2, 3, "MemFirst", "", void=["why"], operations=10)
    failed = Verdict(3, 5, "DiskFirst", "", violations=["what"], operations=2000)
    sums = report.total([passed, void, failed])
    assert (sums["runs"], sums["void"], sums["failed"]) == (2, 1, [3])
    assert sums["operations"] == 4000
