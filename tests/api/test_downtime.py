"""`count_downtime`. The tests move the system's clocks instead of waiting."""

import asyncio
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

import dengine
from dengine import config
from dengine._core.node import downtime
from dengine._node import datadir
from tests.cli import invoke
from tests.support.cluster import ROOT, Cluster, eventually, request
from tests.support.features import needs_boot_id

HOUR_S = 3600


@pytest.fixture
def wait(monkeypatch):
    """Let time pass, or with `step` only set the wall clock."""

    def move(seconds, step=False):
        def moved(driver, clocks=downtime.system_clocks):
            wall_ms, boot_ms = clocks(driver)
            return wall_ms + 1000 * seconds, boot_ms + (0 if step else 1000 * seconds)

        monkeypatch.setattr(downtime, "system_clocks", moved)

    return move


@pytest.fixture
def reboot(monkeypatch):
    return lambda: monkeypatch.setattr(datadir, "kernel_boot_id", lambda: b"another boot ID.")


@contextmanager
def engine_on(directory):
    with asyncio.Runner() as runner:
        engine = dengine.Engine.open(directory)
        runner.run(engine.start())
        try:
            yield
        finally:
            runner.run(engine.close())


def remaining(directory, count_downtime=None, key="k"):
    with dengine.open(directory, count_downtime=count_downtime) as store:
        return round(store.item(key).remaining / HOUR_S) if key in store else None


def test_ttls_run_while_the_store_is_closed(tmp_path, wait, reboot):
    with dengine.open(tmp_path, count_downtime=True) as store:
        for part in range(3):  # more than one tick deletes
            store.txn(
                then=[
                    {"put": {"key": f"{part}/{i}", "value": "", "ttl": HOUR_S}} for i in range(5000)
                ]
            )
        store.put("k", "v", ttl=10 * HOUR_S)
    wait(2 * HOUR_S)
    with dengine.open(tmp_path, count_downtime=True) as store:
        assert list(store) == [b"k"]
    wait(3 * HOUR_S)
    assert remaining(tmp_path, True) == 5
    wait(-24 * HOUR_S, step=True)
    reboot()
    assert remaining(tmp_path, True) == 5
    wait(6 * HOUR_S)
    assert remaining(tmp_path, True) is None


def test_a_store_keeps_its_last_choice(tmp_path, wait):
    with dengine.open(tmp_path, count_downtime=False) as store:
        store.put("k", "v", ttl=10 * HOUR_S)
    for counts, hours in [
        (None, 10),
        (True, 10),
        (None, 9),
        (False, 9),
        (None, 9),
        (True, 9),
        (True, 8),
    ]:
        wait(HOUR_S)
        assert remaining(tmp_path, counts) == hours


@pytest.mark.parametrize("create", [dengine.open, dengine.connect, engine_on, None])
def test_it_is_the_default_however_the_store_was_created(tmp_path, wait, create):
    node = Cluster(tmp_path, 1).nodes[1]
    with create(node.data) if create else engine_on(node.config):
        pass
    with dengine.open(node.data) as store:
        store.put("k", "v", ttl=10 * HOUR_S)
    wait(HOUR_S)
    assert remaining(node.data) == 9


@needs_boot_id
def test_setting_the_clock_is_no_downtime(tmp_path, wait, reboot):
    with dengine.open(tmp_path) as store:
        store.put("k", "v", ttl=10 * HOUR_S)
    wait(24 * HOUR_S, step=True)
    assert remaining(tmp_path) == 10
    wait(HOUR_S, step=True)
    reboot()  # now only the wall clock can tell
    assert remaining(tmp_path) == 9


@pytest.mark.parametrize("opened", [dengine.open, engine_on])
def test_a_step_is_recorded_before_a_power_cut(tmp_path, wait, reboot, opened):
    with dengine.open(tmp_path) as store:
        store.put("k", "v", ttl=10 * HOUR_S)
    clock = tmp_path / "clock"
    offset_ms = int(clock.read_bytes().split()[0])
    with opened(tmp_path):
        wait(24 * HOUR_S, step=True)
        recorded = eventually(
            "the step is recorded",
            lambda: (
                (text := clock.read_bytes())
                and (int(text.split()[0]) > offset_ms + 1000 * HOUR_S)
                and text
            ),
            10,
        )
    clock.write_bytes(recorded)  # as if it had not been closed
    reboot()
    assert remaining(tmp_path) == 10


@pytest.mark.parametrize("counts", [True, False])
def test_backups_and_recovery_keep_the_choice(tmp_path, wait, monkeypatch, counts):
    monkeypatch.chdir(tmp_path)
    with dengine.open("store") as store:
        store.put("k", "v", ttl=10 * HOUR_S)
        store.snapshot()
    with dengine.open("store", count_downtime=counts) as store:
        shutil.copy(store.snapshot(), "online")
    assert invoke.dengine("backup", "store", "offline").exit_code == 0
    wait(2 * HOUR_S)
    for command in (["restore", "online"], ["restore", "offline"], ["recover", "--yes", "store"]):
        assert invoke.dengine(*command, "new").exit_code == 0
        assert remaining("new") == (8 if counts else 10)
        shutil.rmtree("new")


@pytest.mark.long
def test_an_idle_node_writes_nothing_and_knows_a_retry(tmp_path, wait):
    def put():
        return request(node.http, "PUT", "/kv/k", b"v", {"Idempotency-Key": "one"}).json

    cluster = Cluster(tmp_path, 1)
    node = cluster.nodes[1]
    wait(-HOUR_S)  # the server's clocks are real, so its last entry is an hour old
    dengine.open(node.data).close()
    with cluster, dengine.Client(f"127.0.0.1:{node.http}") as client:
        applied = cluster.health(1)["applied"]
        with client.watch("k", timeout=0.5) as events, pytest.raises(TimeoutError):
            next(events)
        assert cluster.health(1)["applied"] == applied
        first = put()
        client.put("brief", "v", ttl=0.2)
        eventually("a tick follows", lambda: client.get("brief") is None, 10)
        assert put() == first == {"revision": 1}


@pytest.mark.long
def test_it_lapses_with_a_second_member(tmp_path):
    cluster = Cluster(tmp_path, 1)
    node = cluster.nodes[1]
    dengine.open(node.data).close()
    with cluster:
        assert (node.data / "clock").exists()
        added = invoke.dengine(
            "member",
            "add",
            "2",
            f"127.0.0.1:{cluster.join(2).raft}",
            "--health",
            f"127.0.0.1:{node.health}",
        )
        assert added.exit_code == 0, added.output
        eventually("the file is removed", lambda: not (node.data / "clock").exists(), 10)


@pytest.mark.parametrize("count_downtime", [False, True])
@pytest.mark.parametrize("command", [["list"], ["status"], ["backup", "copy"]], ids=" ".join)
@pytest.mark.long
def test_a_command_keeps_the_setting(tmp_path, wait, monkeypatch, command, count_downtime):
    monkeypatch.chdir(tmp_path)
    with dengine.open("store", count_downtime=count_downtime) as store:
        store.put("k", "v", ttl=10 * HOUR_S)
    assert invoke.dengine(*command, "--dir", "store").exit_code == 0
    wait(2 * HOUR_S)
    assert remaining("store", True) == (8 if count_downtime else 10)


@pytest.mark.parametrize("content", [b"", b"12", b"1 2", b"\xff\0"])
def test_a_damaged_clock_file_expires_nothing(tmp_path, content):
    with dengine.open(tmp_path, count_downtime=True) as store:
        store.put("k", "v", ttl=HOUR_S)
    (tmp_path / "clock").write_bytes(content)
    assert remaining(tmp_path, True) == 1


def test_an_engine_counts_the_downtime_after_a_crash(tmp_path, wait):
    program = f"""import dengine, os
store = dengine.open({str(tmp_path)!r}, count_downtime=True)
store.put("short", "", ttl=3600), store.put("long", "", ttl=36000), os.kill(os.getpid(), 9)"""
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT).returncode == -signal.SIGKILL
    wait(2 * HOUR_S)

    async def keys():
        async with dengine.Engine.open(tmp_path, overrides={"cluster.count_downtime": True}) as e:
            return await e.keys(consistency="eventual")

    assert asyncio.run(keys()) == [b"long"]


def test_a_cluster_rejects_it():
    with pytest.raises(dengine.errors.ConfigError, match="several nodes"):
        config.load(ROOT / "config" / "n1.toml", {"cluster.count_downtime": True})


@pytest.mark.long
def test_ttl_is_paused_while_the_store_is_closed_unless_it_counts_downtime(tmp_path, wait):
    with dengine.open(tmp_path, count_downtime=False) as store:
        store.put("long", "v", ttl=600)
        store.put("short", "v", ttl=0.4)
    wait(HOUR_S)
    with dengine.open(tmp_path) as store:
        eventually("the time runs again", lambda: "short" not in store, 10)
        assert "long" in store


@pytest.mark.long
def test_a_renewal_in_the_step_that_starts_the_clock_expires_nothing(tmp_path):
    """It takes a step within a millisecond of the start, so there are several attempts."""

    async def write_and_renew():
        async with dengine.Engine.open(tmp_path, loop="current", strategy="MemFirst") as engine:
            await asyncio.gather(engine.put("other", "v", ttl=HOUR_S), engine._renew([lease], 60))

    with dengine.open(tmp_path, count_downtime=False) as store:
        store.put("k", "v", ttl=24 * HOUR_S)
        lease = store._grant(HOUR_S, None)
    for _ in range(30):
        asyncio.run(write_and_renew())
    assert remaining(tmp_path) == 24


def test_the_remaining_time_of_a_key_is_a_valid_ttl(tmp_path):
    with dengine.open(tmp_path, strategy="MemFirst") as store:
        store.put("k", "v", ttl=0.01)
        while item := store.item("k"):
            assert item.remaining >= 0.001


@pytest.mark.long
def test_an_idle_store_closes_after_its_directory_was_deleted(tmp_path):
    with dengine.open(tmp_path / "store") as store:
        store.put("k", "v", ttl=HOUR_S)
        eventually("closing needs a tick", lambda: store.item("k").remaining < HOUR_S - 1.5, 10)
        shutil.rmtree(tmp_path / "store")
