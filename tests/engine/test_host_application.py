"""A node inside an uncooperative application: stopped loops, failing log handlers, slow DNS."""

import asyncio
import gc
import logging
import os
import socket
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
import uvloop

import dengine
from dengine import Engine, Store
from dengine._core.shared.table import NodeTable
from dengine._node import datadir, resolver, transport
from dengine._node.snapshot_request import SnapshotRequest
from dengine._server import service
from dengine._system.dirlock import Lock
from dengine.errors import ClosedError, RequestError
from tests.support.cluster import Cluster, free_ports
from tests.support.engines import run, three
from tests.support.features import needs_unsent_limit


def test_all_tasks_are_cancelled_while_the_engine_closes(tmp_path: Path) -> None:
    async def main() -> None:
        engine = Engine.open(tmp_path / "n", loop="current")
        await engine.start()
        await engine.put("k", "v")
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()  # `asyncio.run` then cancels the remaining tasks again

    asyncio.run(main())
    with dengine.open(tmp_path / "n") as store:
        assert store["k"] == b"v"


@pytest.mark.parametrize("iterations", range(10))
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_close_ends_connections_that_are_just_being_accepted(tmp_path, new_loop, iterations):
    """Clients connect in each loop iteration from before the close until after it."""
    node = Cluster(tmp_path).nodes[2]

    async def close_soon(engine: Engine) -> None:
        for _ in range(4):
            await asyncio.sleep(0)
        await engine.close()

    async def main() -> None:
        engine = Engine.open(node.config, loop="current", health_port=node.health)
        await engine.start()
        closing = asyncio.ensure_future(close_soon(engine))
        for _ in range(iterations):
            await asyncio.sleep(0)
        for port in (node.raft, node.health):
            with suppress(ConnectionRefusedError):
                clients.append(stack.enter_context(socket.create_connection(("127.0.0.1", port))))
        await closing

    clients: list[socket.socket] = []
    with ExitStack() as stack:
        gc.disable()  # a collection would close what the node has left open
        stack.callback(gc.enable)
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(main())
        for client in clients:
            client.settimeout(5)
            with suppress(ConnectionResetError):
                assert client.recv(1) == b""


def test_plaintext_connection_has_no_handshake_timeout(tmp_path, monkeypatch):
    """An application can block its loop for any time while a connection is being accepted."""
    monkeypatch.setattr(transport, "HANDSHAKE_S", 0)
    (port,) = free_ports(1)

    async def main() -> None:
        async with Engine.open(tmp_path / "n", loop="current", health_port=port) as engine:
            await engine.put("k", "v")
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.sendall(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
                client.settimeout(10)
                assert (await asyncio.to_thread(client.recv, 1000)).startswith(b"HTTP/1.1 200 ")

    asyncio.run(main())


def test_close_while_the_loop_is_stopped(tmp_path: Path) -> None:
    """The node must not connect to its peers when the loop runs again."""
    node = Cluster(tmp_path).nodes[2]
    node_loop = asyncio.new_event_loop()
    engine = Engine.open(node.config, loop="current")
    node_loop.run_until_complete(engine.start())
    run(asyncio.wait_for(engine.close(), 10))
    datadir.Directory(node.data).close()
    _, left = node_loop.run_until_complete(asyncio.wait(asyncio.all_tasks(node_loop), timeout=10))
    node_loop.close()
    assert not left


@pytest.mark.long
def test_failing_log_handler_does_not_hide_leader_changes(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    class Broken(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if "leads" in record.getMessage():
                raise ConnectionError("the log server is down")

    async def main() -> None:
        async with three(tmp_path) as engines:
            leader = await engines[0].wait_leader()
            changes = engines[leader % 3].leadership()
            assert (await anext(changes)).leader == leader
            await engines[leader - 1].transfer()
            async with asyncio.timeout(10):
                while (await anext(changes)).leader in (None, leader):
                    pass

    logger, handler = logging.getLogger("dengine"), Broken()
    logger.addHandler(handler)
    try:
        with caplog.at_level("INFO", "dengine"):
            run(main())
    finally:
        logger.removeHandler(handler)


def test_engine_opened_by_directory_cannot_add_members(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "n") as engine:
            with pytest.raises(
                RequestError, match=r"opened by its directory.*open it with a configuration"
            ):
                await engine.change_members("add", 2, f"127.0.0.1:{free_ports(1)[0]}")

    run(main())


def test_hanging_dns_lookup_does_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    lookups: list[str] = []
    released = threading.Event()
    getaddrinfo = socket.getaddrinfo

    def slowly(host: str, *more: Any, **options: Any) -> Any:
        if not options.get("flags"):
            lookups.append(host)
            if host == "silent":
                released.wait()
            return getaddrinfo("127.0.0.1", *more, **options)
        return getaddrinfo(host, *more, **options)

    async def main() -> None:
        silent = [asyncio.ensure_future(resolver.addresses_of("silent")) for _ in range(50)]
        assert await resolver.addresses_of("quick") == ["127.0.0.1"]
        assert await resolver.addresses_of("::1") == ["::1"]
        silent.pop().cancel()
        released.set()
        assert await asyncio.gather(*silent) == [["127.0.0.1"]] * 49
        monkeypatch.undo()
        with pytest.raises(OSError, match=r"Name or service|failure"):
            await resolver.addresses_of("no.such.name.invalid")

    monkeypatch.setattr(socket, "getaddrinfo", slowly)
    run(main())
    assert sorted(lookups) == ["quick", "silent"]


def test_store_is_usable_before_init(tmp_path: Path) -> None:
    arguments = datadir.Directory(tmp_path / "n"), dengine.config.single(tmp_path / "n")
    store = Store.__new__(Store, *arguments)
    found = store.get("k")
    Store.__init__(store, *arguments)
    with store:
        assert found is None
    with pytest.raises(TypeError):
        Store.__new__(Store)  # type: ignore[call-arg]


def test_interrupted_open_releases_the_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(_: Lock) -> None:
        acquire(_)
        raise KeyboardInterrupt

    acquire = Lock.acquire
    monkeypatch.setattr(Lock, "acquire", interrupt)
    with pytest.raises(KeyboardInterrupt):
        dengine.open(tmp_path / "n")
    monkeypatch.undo()
    dengine.open(tmp_path / "n").close()


def test_close_during_a_snapshot(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    done = SnapshotRequest.done
    monkeypatch.setattr(SnapshotRequest, "done", lambda saving: store.close() or done(saving))
    store["k"] = "v"
    with pytest.raises(ClosedError):
        store.snapshot()


def test_python_without_memfd_create(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Conda's Python lacks it, and every server creates this table."""
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with dengine.open(tmp_path) as store:
        table = NodeTable(store._driver)
        before = os.pread(table.fds[0], 1 << 24, 0)
        store["k"] = "v"
        assert os.pread(table.fds[0], 1 << 24, 0) != before
        with pytest.raises(PermissionError):  # it is sealed
            os.ftruncate(table.fds[0], 0)
        table.close()


@needs_unsent_limit
def test_python_built_with_old_kernel_headers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Conda's Python lacks the constants for some socket options that Linux has long supported."""
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    with socket.socket() as port:
        service.set_client_timeouts(port, 1000)
        assert port.getsockopt(socket.IPPROTO_TCP, service.TCP_NOTSENT_LOWAT) == service.UNSENT
