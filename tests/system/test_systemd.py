"""What systemd is told, by its own protocol: a socket of this test stands for it."""
from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from threading import Event

import pytest

from dengine._system import systemd
from dengine._system.systemd import Systemd
from dengine.cli.cluster import child_environment
from tests.support.cluster import eventually
from tests.support.engines import until

WAIT_S = 10.0


class Manager:
    """The other side. `told`: all messages so far, in lines."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.socket.bind(name.replace("@", "\0"))
        self.told: list[str] = []

    def read(self) -> list[str]:
        with suppress(BlockingIOError):
            while True:
                self.told += self.socket.recv(4096).decode().split("\n")
        return self.told

    def wait(self, line: str) -> None:
        """Until it was told this, a pattern."""
        eventually(f"systemd is told {line}",
                   lambda: any(re.fullmatch(line, each) for each in self.read()), WAIT_S)


@pytest.fixture(params=["path", "abstract"])
def manager(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Manager]:
    name = str(tmp_path / "notify") if request.param == "path" else f"@dengine-{os.getpid()}"
    manager = Manager(name)
    yield manager
    manager.socket.close()


def test_the_watchdog_is_fed_while_the_loop_turns(manager: Manager) -> None:
    async def main() -> None:
        environ = {"NOTIFY_SOCKET": manager.name, "WATCHDOG_USEC": "20000",
                   "WATCHDOG_PID": str(os.getpid()), "HOME": "/"}
        speaker = Systemd(environ, asyncio.get_running_loop())
        assert environ == {"HOME": "/"}, "what is started from here could speak for this process"
        speaker.notify_ready()
        await until("it is fed", lambda: manager.read().count("WATCHDOG=1") > 2)
        manager.told.clear()
        Event().wait(0.1)                       # the loop stands still
        assert manager.read() == []
        await until("it is fed again", lambda: "WATCHDOG=1" in manager.read())
        speaker.set_status("leader")
        speaker.set_status("leader")
        speaker.notify_stopping()
        assert [line for line in manager.read() if "WATCHDOG" not in line] == [
            "STATUS=leader", "STOPPING=1"]
        speaker.close()

    asyncio.run(main())


def test_a_long_start_is_given_time(manager: Manager, monkeypatch: pytest.MonkeyPatch) -> None:
    """The loop stands still while it reads a log."""
    monkeypatch.setattr(systemd, "EXTEND_S", 0.01)

    async def main() -> None:
        speaker = Systemd({"NOTIFY_SOCKET": manager.name}, asyncio.get_running_loop())
        manager.wait("EXTEND_TIMEOUT_USEC=30000")
        speaker.notify_ready()
        assert "READY=1" in manager.read()
        speaker.close()

    asyncio.run(main())


def test_nothing_is_lost_while_systemd_does_not_listen(
        manager: Manager, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(systemd, "RETRY_S", 0.0)

    async def main() -> None:
        speaker = Systemd({"NOTIFY_SOCKET": manager.name}, asyncio.get_running_loop())
        with suppress(BlockingIOError), socket.socket(
                socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as other:
            while True:                         # until its queue is full
                other.sendto(b"X=1", manager.name.replace("@", "\0"))
        speaker.set_status("candidate")
        speaker.notify_ready()
        speaker.set_status("leader")
        assert {*manager.read()} == {"X=1"}
        await until("it is told", lambda: "READY=1" in manager.read())
        assert [line for line in manager.told if line != "X=1"] == ["STATUS=leader", "READY=1"]
        speaker.close()

    asyncio.run(main())


@pytest.mark.parametrize("where", ["", "/nowhere/notify", "vsock:2:1"])
def test_without_systemd_a_node_goes_on(where: str, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        speaker = Systemd({"NOTIFY_SOCKET": where}, asyncio.get_running_loop())
        speaker.notify_ready()
        speaker.notify_stopping()
        speaker.close()

    asyncio.run(main())
    assert ("No such file or directory" in caplog.text) == where.startswith("/")


def test_the_nodes_of_a_cluster_do_not_speak_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", "/run/systemd/notify")
    assert "NOTIFY_SOCKET" not in child_environment()
    assert child_environment()["PATH"] == os.environ["PATH"]
