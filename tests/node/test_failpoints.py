"""No acknowledged write is lost when a real process is killed or fails at a failpoint.

Failpoints exist only in a debug build or after `make mutants`. Otherwise these tests are skipped.

DENGINE_FAILPOINT=name:nth:action makes a process die (`kill`), fail (`eio`) or `pause` for a second
when it reaches that failpoint for the nth time. They are at these places:

    flush.write, .sync, .synced     before a job's write, its fsync, and the acknowledgement
    flush.name                      before a new segment's name is synced
    log.write, .remove              before a MemFirst write; before a segment is removed
    meta.slot                       between the two slots (odd n), and after both (even n)
    prepare.write, .renamed         during zero-filling; before the directory sync
    snapshot.create, .write, .sync, .read
                                    the stages of writing a snapshot
    snapshot.rename, .renamed, .named
                                    before the rename, the directory sync, and removing older ones
    transfer.write, .rename, .renamed
                                    before writing a piece, the rename, and the directory sync
    install.log, .done              before and after the log is restarted behind a snapshot
    recovery.tidy                   before recovery removes dead segments
    step.send, .apply, .deliver     before a step sends frames, applies entries, delivers results

To add one, write `FAILPOINT(b"module.what")` as a statement, or combine it with `or` with a call
that returns an errno. Add its name to a test here and to this list.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import dengine
from tests.support import cluster
from tests.support.builds import FAILING, why_not
from tests.support.cluster import Cluster, eventually
from tests.support.processes import WAIT_S

# Prints each acknowledged write. Values are several KB, so that segments fill up.
WRITER = """
import os, sys
from dengine import config
from dengine._node.datadir import Directory
from dengine.store import Store
directory, strategy, count = sys.argv[1:]
small = {"raft.snapshot.entries": 20, "log.segment_bytes": 1 << 20}
settings = config.single(directory, strategy=strategy, overrides=small)
with Store(Directory(directory), settings) as store:
    for i in range(int(count)):
        store[b"%d" % i] = b"%d" % i * 2500
        print(i, flush=True)
    # How often background jobs reach a failpoint depends on timing, so go on until it kills.
    while os.environ["DENGINE_FAILPOINT"].endswith(":kill"):
        for _ in range(100):
            store[b"0"] = b"0" * 2500
        store.snapshot()
"""


pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(why_not()), reason=why_not())]


def write(directory: Path, strategy: str, count: int, failpoint: str) -> tuple[int, int, str]:
    """Run WRITER with a failpoint. Return its exit status, acknowledged writes and stderr."""
    env = {**os.environ, "PYTHONPATH": str(FAILING), "DENGINE_FAILPOINT": failpoint}
    done = subprocess.run(
        [sys.executable, "-c", WRITER, str(directory), strategy, str(count)],
        env=env,
        cwd=FAILING,
        capture_output=True,
        text=True,
        timeout=WAIT_S,
    )
    return done.returncode, len(done.stdout.split()), done.stderr


def kept(directory: Path) -> int:
    """Assert that the stored writes form a prefix without gaps, and return their number."""
    with dengine.open(directory) as store:
        count = len(store)
        assert [store[b"%d" % i] for i in range(count)] == [b"%d" % i * 2500 for i in range(count)]
    return count


@pytest.mark.parametrize(
    ("strategy", "failpoint", "least"),
    [
        ("DiskFirst", "flush.write:9", 1),
        ("DiskFirst", "flush.sync:9", 1),
        ("DiskFirst", "flush.synced:9", 1),
        ("MemFirst", "log.write:9", 1),
        ("MemFirst", "flush.sync:3", 1),
        ("DiskFirst", "step.apply:9", 1),
        ("MemFirst", "step.apply:9", 1),
        ("DiskFirst", "step.deliver:99", 1),
        ("DiskFirst", "meta.slot:1", 0),
        ("DiskFirst", "meta.slot:2", 0),
        ("DiskFirst", "flush.name:1", 0),
        ("MemFirst", "flush.name:1", 0),
        ("DiskFirst", "prepare.renamed:1", 0),
        ("MemFirst", "prepare.renamed:8", 100),
        ("MemFirst", "recovery.tidy:1", 0),
        ("DiskFirst", "prepare.write:2", 0),
        ("MemFirst", "prepare.write:90", 0),
        *(
            (strategy, f"{point}:{nth}", least)
            for strategy in ("DiskFirst", "MemFirst")
            for point, nth, least in (
                ("snapshot.create", 2, 30),
                ("snapshot.write", 5, 20),
                ("snapshot.sync", 2, 30),
                ("snapshot.read", 2, 30),
                ("snapshot.rename", 2, 30),
                ("snapshot.renamed", 2, 30),
                ("snapshot.named", 3, 50),
                ("log.remove", 5, 100),
            )
        ),
    ],
)
def test_killed_process_loses_no_acknowledged_write(
    tmp_path: Path, strategy: str, failpoint: str, least: int
) -> None:
    status, acknowledged, stderr = write(tmp_path / "s", strategy, 1200, failpoint + ":kill")
    assert status == -signal.SIGKILL, stderr
    assert acknowledged >= least
    assert acknowledged <= kept(tmp_path / "s") <= acknowledged + 1


@pytest.mark.parametrize("failpoint", ["flush.write:9", "flush.sync:9", "flush.synced:9"])
def test_disk_error_stops_the_node_and_loses_no_acknowledged_write(
    tmp_path: Path, failpoint: str
) -> None:
    status, acknowledged, stderr = write(tmp_path / "s", "DiskFirst", 300, failpoint + ":eio")
    assert status == 1
    assert "StorageError" in stderr
    assert "Input/output error" in stderr
    assert acknowledged <= kept(tmp_path / "s") <= acknowledged + 1


COUNTER = """
import sys, dengine
from dengine._core.node import status
with dengine.open(sys.argv[1], strategy="MemFirst") as store:
    for _ in range(20):
        store["k"] = "v"
    counted = status.report(store._driver)["counters"]
print(counted["turns_blocked"], counted["longest_turn_us"])
"""


def test_step_that_stalls_in_a_write_is_counted_as_blocked(tmp_path: Path) -> None:
    env = {**os.environ, "PYTHONPATH": str(FAILING), "DENGINE_FAILPOINT": "log.write:9:pause"}
    blocked, longest_us = map(
        int,
        subprocess.check_output(
            [sys.executable, "-c", COUNTER, str(tmp_path / "s")],
            env=env,
            cwd=FAILING,
            timeout=WAIT_S,
        ).split(),
    )
    assert blocked >= 1
    assert longest_us >= 900_000


CROWD = """
import sys, threading
import dengine
with dengine.open(sys.argv[1]) as store:
    store["k"] = "v"
    value = bytes(1 << 20)
    threads = [threading.Thread(target=store.put, args=(str(n), value)) for n in range(150)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print(len(store))
"""


def test_threads_wait_for_a_stalled_disk(tmp_path: Path) -> None:
    """A Store's writers may exceed the limit on waiting bytes, since its threads bound them."""
    env = {**os.environ, "PYTHONPATH": str(FAILING), "DENGINE_FAILPOINT": "flush.sync:3:pause"}
    done = subprocess.run(
        [sys.executable, "-c", CROWD, str(tmp_path / "s")],
        env=env,
        cwd=FAILING,
        capture_output=True,
        text=True,
        timeout=WAIT_S,
    )
    assert (done.stdout, done.stderr) == ("151\n", "")


def test_follower_killed_before_it_acknowledges(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other follower is down, so this one must have every write the leader acknowledged."""
    monkeypatch.setattr(cluster, "ROOT", FAILING)
    with Cluster(tmp_path) as three:
        leader = three.wait_leader()
        killed, down = (i for i in three.nodes if i != leader)
        three.kill(killed)
        monkeypatch.setenv("DENGINE_FAILPOINT", "step.send:300:kill")
        three.start(killed)
        monkeypatch.delenv("DENGINE_FAILPOINT")
        three.wait_caught_up(killed)
        three.kill(down)
        written = []
        while three.nodes[killed].alive:
            key = str(len(written))
            if three.put(leader, key, key, 1.0).status == 200:
                written.append(key)
        three.kill(leader)
        three.start(killed, down)
        eventually("a leader", lambda: three.leader() in (killed, down), 10.0)
        assert written != []
        assert [three.get(killed, k, "linearizable").json["value"] for k in written] == written


@pytest.mark.parametrize(
    "failpoint",
    [
        "transfer.write:1",
        "transfer.rename:1",
        "transfer.renamed:1",
        "install.log:1",
        "install.done:1",
    ],
)
def test_follower_killed_while_receiving_a_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failpoint: str
) -> None:
    monkeypatch.setattr(cluster, "ROOT", FAILING)
    with Cluster(
        tmp_path,
        settings={
            "raft.snapshot.entries": 200,
            "raft.snapshot.keep_bytes": 0,
            "log.segment_bytes": 1 << 20,
        },
    ) as three:
        leader = three.wait_leader()
        away = next(i for i in three.nodes if i != leader)
        three.kill(away)
        for n in range(900):
            assert three.put(leader, f"k{n % 50}", f"{n}" + "v" * 3000).status == 200
        eventually(
            "the log is compacted",
            lambda: (three.health(leader) or {"first": 0})["first"] > 1,
            20.0,
        )
        monkeypatch.setenv("DENGINE_FAILPOINT", failpoint + ":kill")
        three.nodes[away].process = three.spawn(away)
        monkeypatch.delenv("DENGINE_FAILPOINT")
        eventually("the failpoint", lambda: not three.nodes[away].alive, 30.0)
        three.start(away)
        eventually(
            "it has caught up",
            lambda: (
                three.get(away, "k49", "eventual").body
                and three.get(away, "k49", "eventual").json.get("value") == "899" + "v" * 3000
            ),
            30.0,
        )
        assert three.put(away, "k0", "more").status == 200


def test_writes_wait_for_a_slow_fsync(tmp_path: Path) -> None:
    assert write(tmp_path / "s", "DiskFirst", 20, "flush.sync:9:pause")[:2] == (0, 20)
    assert kept(tmp_path / "s") == 20
