"""A node holds its ports exclusively, and each bind error says how to fix it."""

from __future__ import annotations

import asyncio
import errno
import gc
import os
import socket
import subprocess
import sys
import weakref
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from dengine._node import ports, resolver
from dengine.config import Config, loads
from dengine.errors import ConfigError
from tests.support.cluster import ROOT, free_ports
from tests.support.engines import run

LOOPBACK = "127.0.0.1"


def settings(host: str = LOOPBACK, listen: str = "127.0.0.1:9081") -> Config:
    http, health = free_ports(2)
    return loads(
        f"""
        cluster = {{ node_id = 1, db_root_dir = "db", listen_address = "{listen}",
            initial_cluster = [{{ id = 1, address = "{listen}" }}, {{ id = 2, address = "b:1" }}] }}
        http = {{ host = "{host}", port = {http}, health_port = {health} }}
        access.trusted_network = true
        """.replace("\n            ", " "),
        "test",
    )


@contextmanager
def held(port: ports.Port) -> Iterator[list[socket.socket]]:
    with ExitStack() as stack:
        yield [stack.enter_context(each) for each in run(ports.hold(port))]


def bind_error(port: ports.Port) -> str:
    with pytest.raises(ConfigError) as refused, held(port):
        pass
    return str(refused.value)


def test_port_is_reserved_before_listening_and_refuses_connections() -> None:
    port, other = ports.http_ports(settings())
    with held(port) as (own,), held(other):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((LOOPBACK, port.number))
        message = bind_error(port)
        for word in (
            f"port {port.number}",
            "already in use",
            "http.port of node 1",
            "--port",
            "$DENGINE__HTTP__PORT",
        ):
            assert word in message
        ports.ready(own)
        own.listen()
        with socket.create_connection((LOOPBACK, port.number)):
            assert "already in use" in bind_error(port)
            own.accept()[0].close()  # closing first leaves TIME_WAIT here
    with held(port) as (own,):  # which does not prevent binding again
        ports.ready(own)
        own.listen()


def test_ipv6_wildcard_includes_ipv4(monkeypatch: pytest.MonkeyPatch) -> None:
    port, _ = ports.http_ports(settings("::"))
    with held(port) as (own,):
        own.listen()
        socket.create_connection((LOOPBACK, port.number)).close()
    bind = ports._bind

    def without_ipv6(number: str, at: int) -> socket.socket:
        if ":" in number:
            raise OSError(errno.EAFNOSUPPORT, "no IPv6")
        return bind(number, at)

    monkeypatch.setattr(ports, "_bind", without_ipv6)
    with held(port) as (own,):
        assert own.family == socket.AF_INET


def test_non_local_address_is_skipped_if_the_name_has_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def found(_: str) -> list[str]:
        return ["192.0.2.7", LOOPBACK]

    monkeypatch.setattr(ports, "addresses_of", found)
    port, _ = ports.http_ports(settings("localhost"))
    with held(port) as (own,):
        assert own.getsockname()[0] == LOOPBACK
        assert "already in use" in bind_error(port)


def test_non_local_address_is_reported() -> None:
    config = settings("192.0.2.7", "192.0.2.7:9081")
    for port, key in (
        (ports.http_ports(config)[1], "http.host"),
        (ports.raft_port(config), "cluster.listen_address"),
    ):
        message = bind_error(port)
        assert f"{key} = 192.0.2.7: this machine has no address 192.0.2.7" in message
        assert "0.0.0.0" in message
        assert "in use" not in message


@pytest.mark.long
def test_missing_address_exits_with_a_status_that_allows_restarts(tmp_path: Path) -> None:
    (tmp_path / "n.toml").write_text(
        'cluster = { node_id = 1, db_root_dir = "db", initial_cluster = [{ id = 1, address = '
        '"a:1" }] }\nhttp.host = "192.0.2.7"\naccess.required = true'
    )
    done = subprocess.run(
        [sys.executable, "-m", "dengine", "serve", "n.toml"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=20,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    assert (done.returncode, "no address 192.0.2.7" in done.stderr) == (1, True)


def test_privileged_port_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    def bind(number: str, at: int) -> socket.socket:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(ports, "_bind", bind)
    assert "ports below 1024 require root" in bind_error(ports.http_ports(settings())[0])


def test_name_resolution_is_retried(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    lookups: list[str] = []

    async def found(host: str) -> list[str]:
        lookups.append(host)
        if len(lookups) < 3:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [LOOPBACK]

    monkeypatch.setattr(ports, "addresses_of", found)
    monkeypatch.setattr(ports, "RETRY_S", 0)
    port = ports.raft_port(settings(listen=f"node-1:{free_ports(1)[0]}"))
    with held(port):
        assert lookups == ["node-1"] * 3
    lookups.clear()
    monkeypatch.setattr(ports, "NAME_S", -1)
    message = bind_error(port)
    for word in ("cluster.listen_address = node-1: host name not known", "correct the name"):
        assert word in message
    assert caplog.text.count("host name not known") == 1


# --------------------------------------------------------------------------------------- connecting
both_loops = pytest.mark.parametrize("uv", [True, False], ids=["uvloop", "asyncio"])
SILENT, REFUSING = "127.0.0.2", "127.0.0.3"


def resolve_to(monkeypatch: pytest.MonkeyPatch, *numbers: str) -> None:
    async def addresses(_: str) -> list[str]:
        return list(numbers)

    monkeypatch.setattr(resolver, "addresses_of", addresses)


@pytest.fixture
def port() -> Iterator[int]:
    """A port that accepts at LOOPBACK. At SILENT its backlog is full, so connecting hangs."""
    [port] = free_ports(1)
    with (
        socket.create_server((LOOPBACK, port)),
        socket.create_server((SILENT, port), backlog=0),
        socket.create_connection((SILENT, port)),
    ):
        yield port


@both_loops
def test_all_addresses_of_a_name_are_tried(
    monkeypatch: pytest.MonkeyPatch, port: int, uv: bool
) -> None:
    resolve_to(monkeypatch, SILENT, REFUSING, LOOPBACK)
    with run(resolver.connect("several", port), uv) as connection:
        assert connection.getpeername() == (LOOPBACK, port)


@both_loops
@pytest.mark.parametrize("first", ["127.0.0.4", "::1"])
def test_refusal_is_reported_among_the_errors_of_several_addresses(
    monkeypatch: pytest.MonkeyPatch, port: int, first: str, uv: bool
) -> None:
    """As on a machine without IPv6."""

    class OnlyIpv4(socket.socket):
        def __init__(self, family: int = -1, *more: Any, **named: Any) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "no IPv6")
            super().__init__(family, *more, **named)

    monkeypatch.setattr(socket, "socket", OnlyIpv4)
    resolve_to(monkeypatch, first, REFUSING)
    with pytest.raises(OSError, match="Errno") as failed:
        run(resolver.connect("several", port), uv)
    other = f"{os.strerror(errno.EAFNOSUPPORT)}, " if first == "::1" else ""
    assert resolver.reason(failed.value) == f"{other}Connection refused"


@both_loops
@pytest.mark.parametrize("numbers", [[REFUSING], [REFUSING, "127.0.0.4"]], ids=["one", "two"])
def test_failure_keeps_the_caller_in_no_cycle(
    monkeypatch: pytest.MonkeyPatch, port: int, numbers: list[str], uv: bool
) -> None:
    async def dial(node: object) -> None:
        with suppress(ConnectionRefusedError):
            await resolver.connect("several", port)

    async def main() -> None:
        nodes = [asyncio.Event()]
        reference = weakref.ref(nodes[0])
        await dial(nodes.pop())
        await asyncio.sleep(0)
        assert reference() is None

    resolve_to(monkeypatch, *numbers)
    gc.disable()
    try:
        run(main(), uv)
    finally:
        gc.enable()


@both_loops
def test_connecting_can_be_cancelled_at_any_turn(
    monkeypatch: pytest.MonkeyPatch, port: int, uv: bool
) -> None:
    """A node that missed the cancellation would go on dialling, and never close."""

    async def main() -> None:
        for turns in count():
            task = asyncio.create_task(resolver.connect("several", port))
            for _ in range(turns):
                await asyncio.sleep(0)
            if not task.cancel():
                task.result().close()
                break
            await asyncio.wait([task])
            assert task.cancelled()

    resolve_to(monkeypatch, SILENT, LOOPBACK)
    monkeypatch.setattr(resolver, "NEXT_S", 1e-9)
    run(main(), uv)


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (
            ConnectionRefusedError(errno.ECONNREFUSED, "Connect call failed ('127.0.0.1', 1)"),
            "Connection refused",
        ),
        (TimeoutError(), "timed out"),
        (OSError(errno.EHOSTUNREACH, "x"), "No route to host"),
        (socket.gaierror(socket.EAI_NONAME, "Name or service not known"), "host name not known"),
        (UnicodeError("label too long"), "invalid host name"),
        (ValueError("no dengine peer"), "no dengine peer"),
    ],
)
def test_connection_errors_are_described_in_plain_words(error: Exception, words: str) -> None:
    assert words in resolver.reason(error)
