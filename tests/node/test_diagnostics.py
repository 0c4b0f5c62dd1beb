"""Warnings that a node logs about its peers and its disk. All nodes run in this process."""

from __future__ import annotations

import asyncio
import logging
import shutil
import socket
from pathlib import Path

import pytest

import dengine
from dengine import Engine
from dengine._node import datadir, diagnostics
from dengine._node.diagnostics import Diagnostics
from dengine._node.node import Node
from tests.support.cluster import Cluster, eventually, free_ports
from tests.support.engines import leader_of, run, three, until


def node_of(engine: Engine) -> Node:
    assert engine._node is not None
    return engine._node


@pytest.mark.long
def test_unreachable_peer_is_reported_with_address_and_reason(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(diagnostics, "GRACE_S", 0.5)
    cluster = Cluster(tmp_path)
    named = f"127.0.0.1:{cluster.nodes[3].raft}"

    async def main() -> None:
        engines = [Engine.open(cluster.nodes[i].config) for i in (1, 2)]
        await asyncio.gather(*[e.start() for e in engines])
        await until(
            "it is logged",
            lambda: caplog.text.count(f"node 3 is unreachable at {named}: Connection refused") == 2,
        )
        assert "the cluster starts when" in caplog.text
        (peer,) = node_of(engines[0]).status()["unreached"]
        assert (peer["id"], peer["address"], peer["why"]) == (3, named, "Connection refused")
        async with Engine.open(cluster.nodes[3].config):
            await until("all are connected", lambda: not node_of(engines[0]).status()["unreached"])
        await until("it is unreachable again", lambda: node_of(engines[0]).status()["unreached"])
        await asyncio.gather(*[e.close() for e in engines])

    run(main())


@pytest.mark.long
def test_lost_directory_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(tmp_path)

    async def main() -> None:
        engines = [Engine.open(node.config) for node in cluster.nodes.values()]
        await asyncio.gather(*[e.start() for e in engines])
        for engine in engines:
            await engine.put("k", "v")
        await engines.pop().close()
        assert "this directory is empty" not in caplog.text
        shutil.rmtree(cluster.nodes[3].data)
        async with Engine.open(cluster.nodes[3].config):
            await until("it is logged", lambda: "`dengine member replace 3`" in caplog.text)
        await asyncio.gather(*[e.close() for e in engines])

    run(main())


@pytest.mark.long
def test_removed_member_is_not_reported_as_unreachable(tmp_path: Path) -> None:
    async def main() -> None:
        async with three(tmp_path) as engines:
            node = node_of(leader_of(engines))
            removed = next(e for e in engines if node_of(e) is not node)
            await node.change_members("remove", node_of(removed).id)
            await until("it is disconnected", lambda: len(node.status()["connected"]) == 1)
            await removed.close()
            await until("its connections have ended", lambda: len(node.connections._peers) == 2)
            assert not node.status()["unreached"]

    run(main())


@pytest.mark.long
def test_foreign_cluster_and_foreign_program_are_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(diagnostics, "GRACE_S", 0.5)
    cluster = Cluster(tmp_path)
    file = cluster.nodes[2].config
    file.write_text(file.read_text().replace('name = "dengine"', 'name = "other"'))

    async def main() -> None:
        closes = await asyncio.start_server(
            lambda _, writer: writer.close(), "127.0.0.1", cluster.nodes[3].raft
        )
        engines = [Engine.open(cluster.nodes[i].config) for i in (1, 2)]
        await asyncio.gather(*[e.start() for e in engines])
        await until(
            "both are logged",
            lambda: (
                "may not be a dengine node" in caplog.text
                and "the peer reported: peer belongs to another cluster" in caplog.text
            ),
        )
        reasons = {peer["id"]: peer["why"] for peer in node_of(engines[0]).status()["unreached"]}
        assert "check cluster.name" in reasons[2]
        await asyncio.gather(*[e.close() for e in engines])
        closes.close()

    run(main())
    lines = [
        record.getMessage().partition("(")[0]
        for record in caplog.records
        if "is not connected" in record.getMessage()
    ]
    assert lines
    assert len(lines) == len({*lines})  # one per node


@pytest.mark.long
def test_repeated_non_peer_connections_are_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with three(tmp_path) as engines:
            host, port = node_of(engines[0]).config.cluster.listen_address.split(":")
            for _ in range(30):
                reader, writer = await asyncio.open_connection(host, int(port))
                writer.write(b"GET / HTTP/1.0\r\n\r\n")
                assert b"not a dengine peer" in await reader.read()
                writer.close()

    run(main())
    assert caplog.text.count("not a dengine peer") == 1


def test_failure_to_listen_later_is_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A single-node cluster gains a second member, but its Raft port is in use."""
    monkeypatch.setattr("dengine._node.connections.LISTEN_RETRY_S", 0.01)
    cluster = Cluster(tmp_path, n=1)

    async def main() -> None:
        async with Engine.open(cluster.nodes[1].config) as engine:
            with socket.create_server(("127.0.0.1", cluster.nodes[1].raft)):
                await engine.put("k", "v")
                await engine.change_members("add", 2, f"127.0.0.1:{free_ports(1)[0]}")
                await until("it is logged", lambda: "no other node can reach" in caplog.text)
                for _ in range(20):
                    await engine.put("k", "v")
            await until("it listens", lambda: node_of(engine).connections._servers)

    run(main())
    assert caplog.text.count("no other node can reach this one: port") == 1


def test_slow_disk_and_pause_are_reported(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [100.0]
    monkeypatch.setattr(diagnostics.time, "monotonic", lambda: now[0])
    monitor = Diagnostics()
    for disk_s in (0.0, 0.9, 1.2, 1.4, 0.0, 1.1, 0.0):
        monitor.check(0.25, disk_s, "/data/n1")
        now[0] += 0.25
    now[0] += 2.0
    monitor.check(0.25, 0.0, "/data/n1")
    disk, pause = [record.getMessage() for record in caplog.records]
    assert "the disk of /data/n1 is slow: a sync has taken 1.2 s so far" in disk
    assert "was paused for 2.0 s" in pause
    assert [what for _, what in monitor.events] == [disk, pause]
    assert all(record.levelno == logging.WARNING for record in caplog.records)


def test_pause_is_not_blamed_on_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [100.0]
    monkeypatch.setattr(diagnostics.time, "monotonic", lambda: now[0])
    monitor = Diagnostics()
    monitor.check(0.25, 0.0, "/data/n1")
    now[0] += 3.25
    monitor.check(0.25, 3.1, "/data/n1")
    [(_, what)] = monitor.events
    assert "was paused" in what


def test_work_in_the_thread_is_neither_a_pause_nor_a_slow_disk(monkeypatch) -> None:
    now = [100.0]
    for clock in ("monotonic", "thread_time"):
        monkeypatch.setattr(diagnostics.time, clock, lambda: now[0])
    monitor = Diagnostics()
    for seconds in (0.0, 1.2, 2.25):
        now[0] += seconds
        monitor.note_tick(0.25)
        monitor.check(0.25, seconds, "/data/n1")
    [(_, what)] = monitor.events
    assert "was busy for 2.0 s" in what
    assert monitor.longest_delay_s == pytest.approx(2.0)


def test_slow_startup_is_logged_while_it_runs(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(diagnostics, "GRACE_S", 0.01)
    with diagnostics.opening("/data/n1"):
        eventually("it is logged", lambda: "still opening /data/n1" in caplog.text, 10)
    with diagnostics.opening("/data/n2"):
        pass
    assert "n2" not in caplog.text


def test_long_load_is_announced_before_it_begins(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(datadir, "LONG_LOAD_BYTES", 1)
    caplog.set_level(logging.INFO, "dengine.storage")
    dengine.open(tmp_path).close()
    assert not any(message.startswith("loading") for message in caplog.messages)
    caplog.clear()
    dengine.open(tmp_path).close()
    assert caplog.messages[0].startswith(f"loading {tmp_path} (")


def test_event_that_was_held_back_keeps_its_time(monkeypatch, caplog):
    now = 1000.0
    monkeypatch.setattr("time.time", lambda: now)
    monkeypatch.setattr("time.monotonic", lambda: now)
    monitor = Diagnostics()
    for text in ("lost", "lost again", "other"):
        monitor.report(logging.WARNING, text, text[0])
        now += 1
    now += 120
    monitor.check(1.0, 0.0, "")
    assert monitor.events == [(1000, "lost"), (1001, "lost again"), (1002, "other")]
    assert caplog.messages[-1] == "lost again (122 s ago)"
