"""The simulation runner: shrinking and reporting failing seeds, and recording campaigns."""

from __future__ import annotations

import pytest

from tests.sim import __main__ as runner
from tests.sim.cover import EXPECTED
from tests.sim.plan import Fault, Plan, plan
from tests.sim.run import replay
from tests.sim.shrink import fails, kind, shrink


@pytest.fixture(scope="module")
def failing():
    """Return a failing plan and its error. The clock drift is far beyond what leases tolerate."""
    for seed in range(200):
        p = plan(seed, nodes=3, load_ms=4000)
        p.drift_ppm = 900_000
        p.faults = [Fault(at, "isolate leader", -1, 0, 900) for at in range(500, 4000, 500)]
        error = fails(p)
        if error is not None and "primary" in str(error):
            return p, error
    pytest.fail("no seed fails: a check is missing")


def test_plan_round_trips_through_text():
    p = plan(7)
    assert Plan.loads(p.dumps()) == p


def test_failing_plan_is_shrunk(failing):
    p, error = failing
    short, again = shrink(p, error, seconds=20)
    assert kind(again) == kind(error)
    assert len(short.faults) < len(p.faults)
    assert short.sessions <= p.sessions
    assert kind(fails(Plan.loads(short.dumps()))) == kind(error)


def test_replay_prints_the_failure(failing):
    p, error = failing
    lines = []
    assert kind(replay(p, lines.append)) == kind(error)
    assert any("becomes leader" in line for line in lines)
    assert "primary" in lines[-1]
    assert len(lines) <= 203  # the plan, 200 events, the digest, the error


@pytest.mark.long
def test_failing_seed_saves_its_plan(failing, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert runner.failed(failing[0], trace=False) == 1
    assert "primary" in capsys.readouterr().out
    kept = Plan.loads((tmp_path / "logs" / "sim" / f"{failing[0].seed}.json").read_text())
    assert fails(kept) is not None
    assert runner.failed(plan(1), trace=False) == 0


@pytest.mark.long
def test_campaign_reports_its_totals_and_missing_coverage():
    done = runner.campaign(1, 2, 2, None)
    assert done["seeds"] == 2
    assert done["steps"] > 1000
    assert done["violations"] == []
    done["counts"] = dict.fromkeys(EXPECTED, 1)
    assert runner.never_met(done) == []
    del done["counts"]["kill"]
    assert runner.never_met(done) == ["kill"]


def test_campaign_records_a_failing_seed(monkeypatch):
    monkeypatch.setattr(runner, "run", lambda seed: 1 / 0)
    assert "ZeroDivisionError" in runner.one(5)["wrong"]


@pytest.mark.long
def test_nondeterministic_seed_is_a_failure(monkeypatch):
    real, seeds = runner.run, iter([1, 2])  # the second run uses a different seed
    monkeypatch.setattr(runner, "run", lambda _: real(next(seeds)))
    assert "two runs differ" in runner.one(runner.REPEAT_EVERY)["wrong"]
