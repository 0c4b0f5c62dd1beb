"""A time names the revision that the store had then, or is refused."""

import os
import signal
import time
from datetime import UTC, datetime

import pytest

import dengine
from dengine._node.past import times
from dengine._node.past.times import Recorder, Timeline
from dengine._system.files import Files
from dengine.cli import past as sources
from dengine.errors import CompactedError, RequestError
from tests.cli.invoke import dengine as cli
from tests.past.harness import changes, exported, health_of
from tests.support.cluster import Cluster, eventually

NOON_MS = 1_780_000_000_000  # a time in the past


def at(seconds):
    return datetime.fromtimestamp(NOON_MS / 1000 + seconds, UTC)


class Clocks:
    """The system clock, which can be set, and the one that cannot, for the record of times."""

    def __init__(self, monkeypatch):
        self.passed = self.set_by = 0.0
        monkeypatch.setattr(times, "system_clocks", self.read)
        # A Store otherwise waits for real time to pass before it takes its next sample.
        monkeypatch.setattr(dengine.store._unshared, "PERIOD_MS", 0)

    def read(self, _):
        return NOON_MS + int((self.passed + self.set_by) * 1000), 10**6 + int(self.passed * 1000)


@pytest.fixture
def clocks(monkeypatch):
    return Clocks(monkeypatch)


def value_at(path, point):
    with dengine.open(path, readonly=True, at=point) as past:
        return past.get("k")


def put_at(path, clocks, **values):
    """Open the store, and put each value at its time."""
    with dengine.open(path, strategy="MemFirst") as db:
        for value, clocks.passed in values.items():
            db["k"] = value


def test_a_store_knows_the_times_between_its_writes_and_while_it_was_closed(tmp_path, clocks):
    put_at(tmp_path, clocks, a=10, b=70, c=3600)
    clocks.passed = 7000
    put_at(tmp_path, clocks, d=7200)
    expected = {5: None, 11: b"a", 69: b"a", 71: b"b", 3599: b"b", 5000: b"c", 7199: b"c"}
    assert {seconds: value_at(tmp_path, at(seconds)) for seconds in expected} == expected
    assert value_at(tmp_path, "1s ago") == b"d"
    with pytest.raises(CompactedError, match="the oldest revision is 0, and the oldest time is"):
        value_at(tmp_path, at(-60))
    with pytest.raises(RequestError, match="is in the future"):
        value_at(tmp_path, "9999-01-01T00:00Z")


def test_the_time_that_history_shows_includes_the_change(tmp_path, clocks):
    put_at(tmp_path, clocks, a=10.7, b=20.2, c=30)
    for line in cli("history", "--since", 0, "--dir", tmp_path, status=0).stdout.splitlines():
        _, shown, *_, value = line.split("\t")
        assert value_at(tmp_path, shown) == value.encode()


def test_times_that_occurred_twice_are_refused(tmp_path, clocks):
    with dengine.open(tmp_path, strategy="MemFirst") as db:
        for clocks.passed, clocks.set_by, db["k"] in [
            (10, 0, "a"),
            (100, 0, "b"),
            (200, 0, "c"),
            (201, -150, "d"),
            (400, -150, "e"),
        ]:
            pass
    assert [value_at(tmp_path, at(seconds)) for seconds in (20, 230, 251)] == [b"a", b"d", b"e"]
    with pytest.raises(RequestError, match=r"clock was set back; use .* revisions 2 and 4"):
        value_at(tmp_path, at(150))


def test_a_damaged_or_foreign_record_makes_times_unknown_but_never_wrong(tmp_path, clocks):
    path, other = tmp_path / "db", tmp_path / "other"
    put_at(other, clocks, x=1, y=2, z=3)
    put_at(path, clocks, a=10, b=20, c=30)
    record = path / "log" / "times"
    whole = record.read_bytes()
    damaged = [whole[:n] + bytes([whole[n] ^ 1]) + whole[n + 1 :] for n in range(0, len(whole), 4)]
    refused = 0
    for data in *damaged, whole[:50], b"", (other / "log" / "times").read_bytes():
        record.write_bytes(data)
        assert value_at(path, 2) == b"b"
        for seconds, value in (15, b"a"), (25, b"b"):
            try:
                assert value_at(path, at(seconds)) == value
            except RequestError:
                refused += 1
    assert refused


def test_the_record_stays_bounded_and_keeps_what_is_within_reach(tmp_path, clocks, monkeypatch):
    monkeypatch.setattr(times, "ROTATE_BYTES", 10 * times.SAMPLE.size)
    (tmp_path / "log").mkdir()
    (tmp_path / "meta").touch()
    with Files(str(tmp_path)) as files:
        recorder = Recorder(files, None, 7)
        for revision in range(1, 1000):
            clocks.passed, reach = revision, max(revision - 50, 1)
            recorder.note(revision)
            recorder.write(lambda reach=reach: reach)
            parts = [x.read_bytes() for name in times.NAMES if (x := tmp_path / name).exists()]
            kept = [each for _, each in Timeline(parts, 7).samples()]
            assert kept[0] <= reach
            assert len(kept) <= 130


def test_a_restored_store_begins_with_its_backup(tmp_path, clocks):
    path, restored = tmp_path / "db", tmp_path / "restored"
    put_at(path, clocks, a=10, b=20, c=30)
    cli("backup", "--dir", path, tmp_path / "b.backup", "--at", at(25).isoformat(), status=0)
    cli("restore", tmp_path / "b.backup", restored, status=0)
    clocks.passed = 100
    put_at(restored, clocks, d=110)
    assert [value_at(restored, at(seconds)) for seconds in (105, 111)] == [b"b", b"d"]
    for point in at(25), at(35), 1:
        with pytest.raises(CompactedError, match="is before the past that is kept"):
            value_at(restored, point)
    [(revision, *change)] = changes("--dir", restored, "--since", at(105).isoformat())
    assert change == [b"k", b"b", b"d"]
    for each in 2, 3, revision - 1:  # a restore lets the revision jump
        try:
            assert value_at(restored, each) == b"b"
            assert each != 3
        except RequestError:
            assert each != revision - 1


def wait_for_sample(cluster, i, after):
    """Wait until node i has recorded a time that is later by a margin."""

    def has_sample():
        data = (cluster.nodes[i].data / "log" / "times").read_bytes()
        return any(time_ms > after * 1000 for time_ms, _, _ in times.SAMPLE.iter_unpack(data))

    eventually(
        f"node {i} records a time",
        lambda: cluster.put(cluster.wait_leader(), "noise", "1") and has_sample(),
        30,
    )


@pytest.mark.long
@pytest.mark.parametrize("fault", ["down", "paused", "cut off"])
def test_a_node_that_was_not_current_does_not_know_the_time(tmp_path, fault):
    with Cluster(tmp_path) as cluster:
        leader = cluster.wait_leader()
        away, *others = sorted(cluster.nodes, key=lambda i: i == leader)
        cluster.put(leader, "k", "old")
        eventually("a record", (cluster.nodes[away].data / "log" / "times").exists, 30)
        wait_for_sample(cluster, away, time.time())
        if fault == "paused":
            os.kill(cluster.nodes[away].process.pid, signal.SIGSTOP)
        else:
            cluster.kill(away)
        assert cluster.put(leader, "k", "new").status == 200
        moment = time.time() + 2
        wait_for_sample(cluster, leader, moment + 0.5)
        if fault == "cut off":  # it runs alone with the old value, at a time after the new one
            cluster.kill(*others)
            cluster.start(away)
            moment = time.time() + 1
            eventually("that time passes", lambda: time.time() > moment + 1, 30)
            cluster.start(*others)
        elif fault == "down":
            cluster.start(away)
        else:
            os.kill(cluster.nodes[away].process.pid, signal.SIGCONT)
        wait_for_sample(cluster, away, time.time())
        point = datetime.fromtimestamp(moment, UTC)
        with (
            sources.opened(None, health_of(cluster, away), 30) as past,
            pytest.raises(RequestError, match=r"no node has recorded .* nearest known points are"),
        ):
            past.resolve(point)
        if fault != "cut off":
            where = "--at", point.isoformat(), "--health", health_of(cluster)
            assert exported("k", *where) == {b"k": b"new"}
