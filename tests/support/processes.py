"""Helpers that run Python programs and forks as child processes, and always reap them."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from tests.support.cluster import ROOT, SLOWDOWN

WAIT_S = 20.0 * SLOWDOWN


def child(code: str, *arguments: object, **more: Any) -> "subprocess.Popen[bytes]":
    """Start a Python process that runs `code` with `arguments` in sys.argv[1:]."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    return subprocess.Popen(
        [sys.executable, "-c", code, *map(str, arguments)],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        **more,
    )


def finish(process: "subprocess.Popen[bytes]") -> tuple[int, str, str]:
    """Wait for the process and return its exit status, stdout and stderr."""
    with process:
        try:
            out, err = process.communicate(timeout=WAIT_S)
        finally:
            process.kill()
    return process.returncode, out.decode(), err.decode()


@contextmanager
def waiting_fork() -> Iterator[None]:
    """Keep an idle forked child alive until the end of the block."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        os.write(writer, b"!")
        signal.pause()
        os._exit(0)
    try:
        os.read(reader, 1)
        yield
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
        os.close(reader)
        os.close(writer)


def in_fork(check: Callable[[], None]) -> None:
    """Run `check` in a forked child, and fail if it raises or hangs."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        signal.alarm(int(WAIT_S))
        try:
            check()
        except BaseException as error:
            os.write(writer, repr(error).encode())
        finally:
            os._exit(0)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        output = pipe.read()
    _, status = os.waitpid(pid, 0)
    assert not output, output.decode()
    assert status == 0, "the child hung or crashed"
