"""Processes that work on the state of a moment: what they give, and what they leave alone."""
from __future__ import annotations

import os
import socket
import threading
from typing import Any

from dengine._system import fork

WAIT_S = 10.0


def result(work: Any) -> tuple[bytes | None, str]:
    told = threading.Event()
    found = []

    def done(data: bytes | None, why: str) -> None:
        found.append((data, why))
        told.set()

    fork.fork(work, done)
    assert told.wait(WAIT_S)
    return found[0]


def test_a_large_result_comes_whole() -> None:
    assert result(lambda: b"x" * 5_000_000)[0] == b"x" * 5_000_000


def test_a_fault_is_told() -> None:
    data, why = result(lambda: b"%d" % (1 // 0))
    assert data is None
    assert "ZeroDivisionError" in why


def test_it_holds_nothing_of_its_parent() -> None:
    """A port would be taken, and a client would wait, until the child has ended."""
    with socket.create_server(("127.0.0.1", 0)) as port:
        data, _ = result(lambda: " ".join(os.listdir("/proc/self/fd")).encode())
        assert data is not None
        assert str(port.fileno()) not in data.decode().split()
        assert len(data.split()) <= 6           # 0 to 2, the pipe, the list, /dev/null


def test_one_that_is_ended() -> None:
    told = threading.Event()
    found = []

    def done(data: bytes | None, why: str) -> None:
        found.append((data, why))
        told.set()

    child = fork.fork(lambda: b"%d" % threading.Event().wait(WAIT_S), done)
    child.end()
    assert told.wait(WAIT_S)
    assert found[0][0] is None
    child.end()                                 # it is over: nobody else is meant
