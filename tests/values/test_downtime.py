"""`count_downtime`. The tests move the wall clock instead of waiting."""
import asyncio
import signal
import subprocess
import sys
import time

import pytest

import dengine
from dengine import config
from tests.cli import invoke
from tests.support.cluster import ROOT

HOUR_S = 3600


@pytest.fixture
def wait(monkeypatch):
    def move(seconds):
        monkeypatch.setattr(time, "time_ns", lambda now=time.time_ns: now() + seconds * 10**9)

    return move


def remaining(directory, count_downtime, key="k"):
    with dengine.open(directory, count_downtime=count_downtime) as store:
        return round(store.item(key).remaining / HOUR_S) if key in store else None


def test_ttls_run_while_the_store_is_closed(tmp_path, wait):
    with dengine.open(tmp_path, count_downtime=True) as store:
        for part in range(3):  # more than one tick deletes
            store.txn(then=[{"put": {"key": f"{part}/{i}", "value": "", "ttl": HOUR_S}}
                            for i in range(5000)])
        store.put("k", "v", ttl=10 * HOUR_S)
    wait(2 * HOUR_S)
    with dengine.open(tmp_path, count_downtime=True) as store:
        assert list(store) == [b"k"]
    wait(3 * HOUR_S)
    assert remaining(tmp_path, True) == 5
    wait(-24 * HOUR_S)
    assert remaining(tmp_path, True) == 5
    wait(6 * HOUR_S)
    assert remaining(tmp_path, True) is None


def test_only_downtime_between_two_counting_runs_counts(tmp_path, wait):
    with dengine.open(tmp_path) as store:
        store.put("k", "v", ttl=10 * HOUR_S)
    for counts, hours in [(False, 10), (True, 10), (True, 9), (False, 9), (True, 9), (True, 8)]:
        wait(HOUR_S)
        assert remaining(tmp_path, counts) == hours


@pytest.mark.parametrize("count_downtime", [False, True])
@pytest.mark.parametrize("command", [["list"], ["status"], ["backup", "copy"]], ids=" ".join)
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
