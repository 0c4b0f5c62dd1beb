"""The ports of a node: nobody else gets them, and each refusal names what mends it."""
from __future__ import annotations

import asyncio
import errno
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from dengine._node import ports, resolver
from dengine.config import Config, loads
from dengine.errors import ConfigError
from tests.support.cluster import ROOT, free_ports
from tests.support.engines import run

HERE = "127.0.0.1"


def settings(host: str = HERE, listen: str = "127.0.0.1:9081") -> Config:
    http, health = free_ports(2)
    return loads(f"""
        cluster = {{ node_id = 1, db_root_dir = "db", listen_address = "{listen}",
            initial_cluster = [{{ id = 1, address = "{listen}" }}, {{ id = 2, address = "b:1" }}] }}
        http = {{ host = "{host}", port = {http}, health_port = {health} }}
        """.replace("\n            ", " "), "test")


@contextmanager
def held(port: ports.Port) -> Iterator[list[socket.socket]]:
    with ExitStack() as stack:
        yield [stack.enter_context(each) for each in run(ports.hold(port))]


def refusal(port: ports.Port) -> str:
    with pytest.raises(ConfigError) as refused, held(port):
        pass
    return str(refused.value)


def test_a_port_is_held_before_anybody_listens_and_refuses_connections() -> None:
    port, other = ports.http_ports(settings())
    with held(port) as (own,), held(other):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((HERE, port.number))
        said = refusal(port)
        for word in (f"port {port.number}", "already in use", "http.port of node 1", "--port",
                     "$DENGINE__HTTP__PORT"):
            assert word in said
        ports.ready(own)
        own.listen()
        with socket.create_connection((HERE, port.number)):
            assert "already in use" in refusal(port)
            own.accept()[0].close()             # first: here the old connection lingers
    with held(port) as (own,):                  # and hinders nobody
        ports.ready(own)
        own.listen()


def test_a_port_that_another_program_only_bound_is_taken() -> None:
    port, _ = ports.http_ports(settings())
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind((HERE, port.number))
        assert "already in use" in refusal(port)


def test_any_address_of_ipv6_is_any_of_ipv4_too(monkeypatch: pytest.MonkeyPatch) -> None:
    port, _ = ports.http_ports(settings("::"))
    with held(port) as (own,):
        own.listen()
        socket.create_connection((HERE, port.number)).close()
    bind = ports._bind

    def without_ipv6(number: str, at: int) -> socket.socket:
        if ":" in number:
            raise OSError(errno.EAFNOSUPPORT, "no IPv6")
        return bind(number, at)

    monkeypatch.setattr(ports, "_bind", without_ipv6)
    with held(port) as (own,):
        assert own.family == socket.AF_INET


def test_an_address_that_the_machine_lacks_is_left_out_where_the_name_has_others(
        monkeypatch: pytest.MonkeyPatch) -> None:
    async def found(_: str) -> list[str]:
        return ["192.0.2.7", HERE]

    monkeypatch.setattr(ports, "addresses_of", found)
    port, _ = ports.http_ports(settings("localhost"))
    with held(port) as (own,):
        assert own.getsockname()[0] == HERE
        assert "already in use" in refusal(port)


def test_an_address_of_another_machine_is_said_to_be_one() -> None:
    config = settings("192.0.2.7", "192.0.2.7:9081")
    for port, key in ((ports.http_ports(config)[1], "http.host"),
                      (ports.raft_port(config), "cluster.listen_address")):
        said = refusal(port)
        assert f"{key} = 192.0.2.7: this machine has no address 192.0.2.7" in said
        assert "0.0.0.0" in said
        assert "in use" not in said


def test_a_missing_address_ends_with_a_status_that_allows_restarts(tmp_path: Path) -> None:
    (tmp_path / "n.toml").write_text(
        'cluster = { node_id = 1, db_root_dir = "db", initial_cluster = [{ id = 1, address = '
        '"a:1" }] }\nhttp.host = "192.0.2.7"')
    done = subprocess.run([sys.executable, "-m", "dengine", "serve", "n.toml"], cwd=tmp_path,
                          capture_output=True, text=True, timeout=20,
                          env={**os.environ, "PYTHONPATH": str(ROOT)})
    assert (done.returncode, "no address 192.0.2.7" in done.stderr) == (1, True)


def test_a_port_without_the_right_to_it(monkeypatch: pytest.MonkeyPatch) -> None:
    def bind(number: str, at: int) -> socket.socket:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(ports, "_bind", bind)
    assert "ports below 1024 require root" in refusal(ports.http_ports(settings())[0])


def test_a_name_is_waited_for(monkeypatch: pytest.MonkeyPatch,
                              caplog: pytest.LogCaptureFixture) -> None:
    asked: list[str] = []

    async def found(host: str) -> list[str]:
        asked.append(host)
        if len(asked) < 3:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [HERE]

    monkeypatch.setattr(ports, "addresses_of", found)
    monkeypatch.setattr(ports, "RETRY_S", 0)
    port = ports.raft_port(settings(listen=f"node-1:{free_ports(1)[0]}"))
    with held(port):
        assert asked == ["node-1"] * 3
    asked.clear()
    monkeypatch.setattr(ports, "NAME_S", -1)
    said = refusal(port)
    for word in ("cluster.listen_address = node-1: host name not known", "correct the name"):
        assert word in said
    assert caplog.text.count("host name not known") == 1


# --------------------------------------------------------------------------------------- dialling
def test_all_addresses_of_a_name_are_tried(monkeypatch: pytest.MonkeyPatch) -> None:
    """One is silent, one refuses, one is that of a node."""
    numbers = ["192.0.2.7", "127.0.0.2", HERE]
    connect = resolver._connect

    async def addresses(_: str) -> list[str]:
        return list(numbers)

    async def one(number: str, port: int) -> socket.socket:
        if number == "192.0.2.7":
            await asyncio.Event().wait()
        return await connect(number, port)

    async def main() -> None:
        with socket.create_server((HERE, 0)) as server:
            port = server.getsockname()[1]
            async with asyncio.timeout(5):
                connection = await resolver.connect("several", port)
            assert connection.getpeername() == (HERE, port)
            connection.close()
        del numbers[0]
        with pytest.raises(ConnectionRefusedError):
            await resolver.connect("several", port)

    monkeypatch.setattr(resolver, "addresses_of", addresses)
    monkeypatch.setattr(resolver, "_connect", one)
    run(main())


@pytest.mark.parametrize(("error", "words"), [
    (ConnectionRefusedError(errno.ECONNREFUSED, "Connect call failed ('127.0.0.1', 1)"),
     "Connection refused"),
    (TimeoutError(), "timed out"),
    (OSError(errno.EHOSTUNREACH, "x"), "No route to host"),
    (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), "host name not known"),
    (UnicodeError("label too long"), "invalid host name"),
    (ValueError("no dengine peer"), "no dengine peer"),
])
def test_reasons_are_words(error: Exception, words: str) -> None:
    assert words in resolver.reason(error)
