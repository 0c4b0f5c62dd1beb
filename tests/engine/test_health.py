"""The health port of an Engine: its responses, and that it opens and closes with the node."""

import asyncio
import contextlib
import os
import socket
from pathlib import Path
from typing import Any

import pytest
import uvloop

import dengine
from dengine import Engine, errors
from dengine._node.node import Node
from tests.cli.invoke import dengine as cli
from tests.support.background import settle
from tests.support.cluster import Answer, Cluster, free_ports, request
from tests.support.data_directory import fail_log
from tests.support.engines import Loop, others, run, three, until
from tests.support.processes import child, finish, waiting_fork


async def fetch(port: int, path: str, method: str = "GET") -> Answer:
    return await asyncio.to_thread(request, port, method, path)


def command(*arguments: object) -> str:
    """Run `dengine` with these arguments, require success, and return its output."""
    done = cli(*arguments, status=0)
    return done.stdout


@pytest.mark.long
def test_cli_commands_work_as_with_a_server(tmp_path: Path) -> None:
    async def main() -> None:
        async with three(tmp_path, health=True) as engines:
            leader, followers = others(engines)
            await leader.put("k", "v")
            health = ",".join(f"127.0.0.1:{e.config.http.health_port}" for e in engines)
            output = asyncio.to_thread(command, "status", "--health", health)
            assert (await output).count(" ready ") == 3
            output = asyncio.to_thread(command, "member", "list", "--health", health)
            assert (await output).count("voter") == 3
            to = followers[0].config.cluster.node_id
            output = asyncio.to_thread(command, "transfer", "--to", to, "--health", health)
            assert await output == f"node {to} is now the leader\n"
            port = followers[0].config.http.health_port
            await asyncio.to_thread(command, "snapshot", "--health", f"127.0.0.1:{port}")
            backup = child(
                "from dengine.__main__ import main; main()",
                "backup",
                f"127.0.0.1:{port}",
                tmp_path / "backup",
            )
            assert (await asyncio.to_thread(finish, backup))[0] == 0
        command("restore", tmp_path / "backup", tmp_path / "restored")
        with dengine.open(tmp_path / "restored") as store:
            assert store["k"] == b"v"

    run(main())


@pytest.mark.parametrize("uv", [True, False])
def test_checks_and_metrics(tmp_path: Path, loop: Loop, uv: bool) -> None:
    async def main() -> None:
        [port] = free_ports(1)
        async with Engine.open(tmp_path / "n", loop=loop, health_port=port) as e:
            await e.put("k", "v")
            assert (await fetch(port, "/primary")).status == 200
            assert (await fetch(port, "/replica")).status == 503
            metrics = (await fetch(port, "/metrics")).body.decode()
            assert 'dengine_role{role="leader"} 1.0' in metrics
            assert "dengine_http" not in metrics  # an Engine has no HTTP API port
            refused = await fetch(
                port, f"/admin/member/add?id=2&address=127.0.0.1:{free_ports(1)[0]}", "POST"
            )
            assert (refused.status, refused.json["code"]) == (400, "bad_change")
            assert "opened by its directory only" in refused.json["detail"]
        assert (await fetch(port, "/health")).status == 0

    run(main(), uv)


def test_health_port_is_closed_by_default(tmp_path: Path) -> None:
    async def main() -> None:
        node = Cluster(tmp_path, n=1).nodes[1]
        with socket.create_server(("127.0.0.1", node.health)):  # the port in its configuration
            async with Engine.open(node.config) as e:
                await e.put("k", "v")

    run(main())


def test_bad_request_while_the_application_handles_an_exception(tmp_path: Path) -> None:
    def send(port: int, data: bytes) -> bytes:
        with socket.create_connection(("127.0.0.1", port), 10) as connection:
            connection.sendall(data)
            return connection.recv(12)

    async def main() -> None:
        [port] = free_ports(1)
        async with Engine.open(tmp_path / "n", loop="current", health_port=port):
            assert await asyncio.to_thread(send, port, b"rubbish\r\n\r\n") == b"HTTP/1.1 400"
            long = b"GET /%b HTTP/1.1\r\n\r\n" % (b"a" * 20_000)
            assert await asyncio.to_thread(send, port, long) == b"HTTP/1.1 431"

    try:
        raise KeyError("unrelated")
    except KeyError:
        run(main())


def test_port_in_use_is_reported_and_a_failed_start_releases_the_port(
    tmp_path: Path, loop: Loop
) -> None:
    async def main() -> None:
        [port] = free_ports(1)

        def engine() -> Engine:
            return Engine.open(tmp_path / "n", loop=loop, lock_timeout=0, health_port=port)

        with (
            socket.create_server(("127.0.0.1", port)),
            pytest.raises(
                errors.ConfigError, match=f"port {port} .* change health_port of Engine.open"
            ),
        ):
            await engine().start()
        with dengine.open(tmp_path / "n"), pytest.raises(errors.LockedError):
            await engine().start()
        for _ in range(2):
            async with engine():
                assert (await fetch(port, "/health")).status == 200

    run(main())


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"health_port": 0}, "health_port = 0: invalid port"),
        ({"health_port": "10001"}, "health_port = '10001': invalid port"),
        ({"health_port": True}, "health_port = True: invalid port"),
        ({"health_port": 1, "health_host": "http://a"}, "health_host = 'http://a': invalid host"),
        (
            {"health_port": 1, "health_host": "127.0.0.1:1"},
            "health_host = '127.0.0.1:1': invalid host",
        ),
        ({"health_port": 1, "health_host": "[::1]"}, "without port and brackets"),
    ],
)
def test_bad_arguments(tmp_path: Path, arguments: dict[str, Any], message: str) -> None:
    with pytest.raises(errors.ConfigError) as refused:
        Engine.open(tmp_path / "n", **arguments)
    assert message in str(refused.value)
    assert not (tmp_path / "n").exists()


def test_health_port_must_differ_from_the_raft_port(tmp_path: Path) -> None:
    node = Cluster(tmp_path).nodes[1]
    with pytest.raises(errors.ConfigError, match=r"cluster\.listen_address.*choose another port"):
        Engine.open(node.config, health_port=node.raft)


def test_checks_fail_during_shutdown(
    tmp_path: Path, loop: Loop, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[int] = []

    async def resign(_: Node) -> None:
        for path in ("/primary", "/ready", "/health"):
            seen.append((await fetch(port, path)).status)

    [port] = free_ports(1)

    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop=loop, health_port=port) as e:
            await e.put("k", "v")
            assert (await fetch(port, "/ready")).status == 200
            monkeypatch.setattr(Node, "resign", resign)

    run(main())
    assert seen == [503, 503, 200]


def test_failed_node_closes_its_health_port(tmp_path: Path, loop: Loop) -> None:
    """The process keeps running, so this is how a supervisor detects the failure."""

    async def main() -> None:
        [port] = free_ports(1)
        async with Engine.open(tmp_path / "n", loop=loop, health_port=port) as e:
            await e.put("k", "v")
            await asyncio.to_thread(settle, e)
            fail_log(tmp_path / "n")
            with contextlib.suppress(errors.OutcomeUnknownError, errors.StorageError):
                await e.put("k", "w")
            assert (await fetch(port, "/health")).status == 0

    run(main())


def test_forked_child_does_not_hold_the_port(tmp_path: Path, loop: Loop) -> None:
    async def main() -> None:
        [port] = free_ports(1)
        e = Engine.open(tmp_path / "n", loop=loop, health_port=port)
        await e.start()
        with waiting_fork():
            await e.close()
            async with Engine.open(tmp_path / "n", loop=loop, health_port=port):
                assert (await fetch(port, "/health")).status == 200

    run(main())


def test_unreferenced_engine_on_a_stopped_loop_releases_the_port(tmp_path: Path) -> None:
    [port] = free_ports(1)
    node_loop = asyncio.new_event_loop()
    e = Engine.open(tmp_path / "n", loop="current", health_port=port)
    node_loop.run_until_complete(e.start())
    del e
    with socket.create_server(("127.0.0.1", port)):
        pass
    node_loop.run_until_complete(asyncio.wait(asyncio.all_tasks(node_loop), timeout=10))
    node_loop.close()


@pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")  # or uvloop never closes it
def test_close_does_not_touch_descriptors_of_a_closed_loop(tmp_path: Path) -> None:
    """The loop has closed the port and its connections, and other files reuse the descriptors."""
    node_loop = uvloop.new_event_loop()
    [port] = free_ports(1)
    e = Engine.open(tmp_path / "n", loop="current", health_port=port)
    node_loop.run_until_complete(e.start())
    checks = e._engine_thread._health_server
    assert checks is not None
    with socket.create_connection(("127.0.0.1", port)):
        node_loop.run_until_complete(
            until("the connection is accepted", lambda: checks.health.server.connections)
        )
        node_loop.close()
        files = [(tmp_path / f"{n}").open("w+") for n in range(20)]
        asyncio.run(e.close())
    for file in files:
        assert os.path.samestat(os.fstat(file.fileno()), os.stat(file.name))
        file.close()
