"""Running a function in a forked child: results, failures and isolation from the parent."""

from __future__ import annotations

import os
import socket
import threading
from typing import Any

import pytest

from dengine._system import fork

WAIT_S = 10.0


def result(work: Any) -> tuple[bytes | None, str]:
    finished = threading.Event()
    found = []

    def done(data: bytes | None, error: str) -> None:
        found.append((data, error))
        finished.set()

    fork.fork(work, done)
    assert finished.wait(WAIT_S)
    return found[0]


def test_large_result_arrives_complete() -> None:
    assert result(lambda: b"x" * 5_000_000)[0] == b"x" * 5_000_000


def test_exception_is_reported() -> None:
    data, error = result(lambda: b"%d" % (1 // 0))
    assert data is None
    assert "ZeroDivisionError" in error


def test_child_closes_inherited_descriptors() -> None:
    """Otherwise ports would stay bound and clients would hang until the child exits."""
    with socket.create_server(("127.0.0.1", 0)) as port:
        data, _ = result(lambda: " ".join(os.listdir("/proc/self/fd")).encode())
        assert data is not None
        assert str(port.fileno()) not in data.decode().split()
        assert len(data.split()) <= 6  # 0 to 2, the pipe, listdir, /dev/null


def test_child_can_be_killed() -> None:
    finished = threading.Event()
    found = []

    def done(data: bytes | None, error: str) -> None:
        found.append((data, error))
        finished.set()

    child = fork.fork(lambda: b"%d" % finished.wait(2 * WAIT_S), done)
    child.end()
    assert finished.wait(WAIT_S)
    assert found[0][0] is None
    child.end()  # must not kill a reused pid


def refuse_thread(thread):
    raise RuntimeError("can't start new thread")


def test_child_is_ended_if_no_thread_can_collect_its_result(monkeypatch) -> None:
    pids = []
    real_fork = os.fork
    monkeypatch.setattr(os, "fork", lambda: pids.append(real_fork()) or pids[-1])
    monkeypatch.setattr(threading.Thread, "start", refuse_thread)
    with pytest.raises(OSError, match="can't start new thread"):
        result(lambda: bytes(5_000_000))
    with pytest.raises(ChildProcessError):
        os.waitpid(pids[0], os.WNOHANG)


def test_failure_is_reported_if_the_timer_cannot_start(monkeypatch) -> None:
    monkeypatch.setattr(threading.Timer, "start", refuse_thread)
    data, error = result(lambda: bytes(5_000_000))
    assert data is None
    assert "can't start new thread" in error
