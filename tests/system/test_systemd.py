"""The sd_notify protocol, against a socket that stands in for systemd."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from dengine._system import systemd
from dengine._system.systemd import Systemd
from dengine.cli.cluster import child_environment
from tests.support.engines import until
from tests.support.fake_systemd import Manager


@pytest.fixture(params=["path", "abstract"])
def manager(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Manager]:
    name = str(tmp_path / "notify") if request.param == "path" else f"@dengine-{os.getpid()}"
    manager = Manager(name)
    yield manager
    manager.socket.close()


def test_watchdog_is_pinged_only_while_the_loop_runs(manager: Manager) -> None:
    async def main() -> None:
        environ = {
            "NOTIFY_SOCKET": manager.name,
            "WATCHDOG_USEC": "20000",
            "WATCHDOG_PID": str(os.getpid()),
            "HOME": "/",
        }
        notifier = Systemd(environ, asyncio.get_running_loop())
        assert environ == {"HOME": "/"}, "children must not inherit these variables"
        notifier.notify_ready()
        await until("pings arrive", lambda: manager.read().count("WATCHDOG=1") > 2)
        manager.received.clear()
        time.sleep(0.1)  # noqa: ASYNC251
        assert manager.read() == []
        await until("pings resume", lambda: "WATCHDOG=1" in manager.read())
        notifier.set_status("leader")
        notifier.set_status("leader")
        notifier.notify_stopping()
        assert [line for line in manager.read() if "WATCHDOG" not in line] == [
            "STATUS=leader",
            "STOPPING=1",
        ]
        notifier.close()

    asyncio.run(main())


def test_slow_startup_extends_the_timeout(
    manager: Manager, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The loop is blocked while the node reads its log."""
    monkeypatch.setattr(systemd, "EXTEND_S", 0.01)

    async def main() -> None:
        notifier = Systemd({"NOTIFY_SOCKET": manager.name}, asyncio.get_running_loop())
        manager.wait("EXTEND_TIMEOUT_USEC=30000")
        notifier.notify_ready()
        assert "READY=1" in manager.read()
        notifier.close()

    asyncio.run(main())


def test_notifications_are_retried_when_the_socket_is_full(
    manager: Manager, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(systemd, "RETRY_S", 0.0)

    async def main() -> None:
        notifier = Systemd({"NOTIFY_SOCKET": manager.name}, asyncio.get_running_loop())
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as other:
            for lines in (100, 0):  # Linux counts the messages in its queue, and gVisor the bytes
                with suppress(BlockingIOError):
                    while True:
                        other.sendto(b"X=1\n" * lines + b"X=1", manager.name.replace("@", "\0"))
        notifier.set_status("candidate")
        notifier.notify_ready()
        notifier.set_status("leader")
        assert {*manager.read()} == {"X=1"}
        await until("READY arrives", lambda: "READY=1" in manager.read())
        assert [line for line in manager.received if line != "X=1"] == ["STATUS=leader", "READY=1"]
        notifier.close()

    asyncio.run(main())


@pytest.mark.parametrize("where", ["", "/nowhere/notify", "vsock:2:1"])
def test_node_runs_without_systemd(where: str, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        notifier = Systemd({"NOTIFY_SOCKET": where}, asyncio.get_running_loop())
        notifier.notify_ready()
        notifier.notify_stopping()
        notifier.close()

    asyncio.run(main())
    assert ("No such file or directory" in caplog.text) == where.startswith("/")


def test_cluster_children_do_not_inherit_the_notify_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", "/run/systemd/notify")
    assert "NOTIFY_SOCKET" not in child_environment()
    assert child_environment()["PATH"] == os.environ["PATH"]
