"""`dengine serve` and `dengine cluster` with unread logs, closed streams and lost terminals."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pty
import signal
import subprocess
import sys
import termios
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import ROOT, Cluster, Node, eventually, request

pytestmark = pytest.mark.long

PIPE_BYTES = 4096
WAIT_S = 20.0


@contextlib.contextmanager
def started(node: Node, *before: str, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Start a single node, wait until it is ready, and kill it on exit."""
    command = [*before, sys.executable, "-m", "dengine", "serve", "--config-path", str(node.config)]
    with node.log.open("ab") as log:
        options = {
            "stdin": subprocess.DEVNULL,
            "stdout": log,
            "stderr": log,
            "start_new_session": True,
        } | options
        process = subprocess.Popen(command, env={**os.environ, "PYTHONPATH": str(ROOT)}, **options)
    try:
        eventually("it serves", lambda: request(node.health, "GET", "/ready").status == 200, WAIT_S)
        yield process
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Cluster(tmp_path, n=1).nodes[1]


def test_sighup_without_a_terminal_is_ignored(node: Node) -> None:
    """logrotate and `kill -HUP` use the signal to mean "reopen the log file"."""
    with started(node) as process:
        process.send_signal(signal.SIGHUP)
        eventually("the signal is logged", lambda: "SIGHUP ignored" in node.log.read_text(), WAIT_S)
        assert request(node.http, "PUT", "/kv/k", b"v").status == 200
        process.terminate()
        assert process.wait(WAIT_S) == 0


def own_terminal() -> None:
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)


def test_node_shuts_down_cleanly_when_its_terminal_closes(node: Node) -> None:
    ours, theirs = pty.openpty()
    with started(node, stdin=theirs, preexec_fn=own_terminal) as process:
        os.close(theirs)
        os.close(ours)
        assert process.wait(WAIT_S) == 0
    output = node.log.read_text()
    assert "SIGHUP: shutting down" in output
    assert "closed" in output


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_node_runs_with_closed_standard_streams(node: Node, closed: str) -> None:
    with started(node, "sh", "-c", f'exec "$0" "$@" {closed}') as process:
        targets = [os.readlink(f"/proc/{process.pid}/fd/{fd}") for fd in range(3)]
        assert all(target in ("/dev/null", str(node.log)) for target in targets), targets
        assert request(node.http, "PUT", "/kv/k", b"v").status == 200
        process.terminate()
        assert process.wait(WAIT_S) == 0


def test_blocked_log_pipe_delays_neither_requests_nor_shutdown(node: Node) -> None:
    reader, writer = os.pipe()
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    with started(node, stdout=writer, stderr=writer) as process:
        os.set_blocking(writer, False)
        with contextlib.suppress(BlockingIOError):
            while os.write(writer, b"x"):
                continue
        os.set_blocking(writer, True)
        for _ in range(5):
            process.send_signal(signal.SIGHUP)  # each one logs a line
        assert request(node.http, "PUT", "/kv/k", b"v").status == 200
        process.terminate()
        assert process.wait(WAIT_S) == 0
    os.close(reader)
    os.close(writer)


def test_paused_terminal_does_not_block_cluster_shutdown(tmp_path: Path) -> None:
    """Run the command that the startup hint suggests, then send Ctrl-S and SIGTERM."""
    cluster = Cluster(tmp_path)
    ours, theirs = pty.openpty()
    output: list[bytes] = []

    def read() -> None:
        with contextlib.suppress(OSError):  # the other side is closed
            while data := os.read(ours, 4096):
                output.append(data)

    files = [word for node in cluster.nodes.values() for word in ("--config", str(node.config))]
    reader = threading.Thread(target=read)
    reader.start()
    with subprocess.Popen(
        [sys.executable, "-m", "dengine", "cluster", *files],
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        start_new_session=True,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    ) as process:
        os.close(theirs)
        try:
            eventually("it is ready", lambda: b"[cluster] ready" in b"".join(output), WAIT_S)
            hint = b"".join(output).decode().partition("another terminal: ")[2].splitlines()[0]
            tried = subprocess.run(["sh", "-c", hint], capture_output=True, text=True, timeout=30)
            assert '{"value":"world"}' in tried.stdout, tried
            os.write(ours, b"\x13")  # Ctrl-S
            process.terminate()
            assert process.wait(WAIT_S) == 0
            assert not any(cluster.health(i) for i in cluster.nodes)
        finally:
            process.terminate()  # also stops its nodes
    reader.join()
    os.close(ours)


def test_cluster_stops_when_its_terminal_closes(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, n=1)
    node = cluster.nodes[1]
    ours, theirs = pty.openpty()
    with subprocess.Popen(
        [sys.executable, "-m", "dengine", "cluster", "--config", str(node.config)],
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        start_new_session=True,
        preexec_fn=own_terminal,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    ) as process:
        os.close(theirs)
        try:
            eventually("it is ready", lambda: cluster.health(1), WAIT_S)
            os.close(ours)
            assert process.wait(WAIT_S) == 0
            assert not cluster.health(1)
        finally:
            process.terminate()


def test_port_conflict_names_both_files(tmp_path: Path) -> None:
    one, two = Cluster(tmp_path, n=2).nodes.values()
    two.config.write_text(two.config.read_text().replace(str(two.http), str(one.http)))
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "dengine",
            "cluster",
            "--config",
            str(one.config),
            "--config",
            str(two.config),
        ],
        capture_output=True,
        text=True,
        cwd=ROOT,
        timeout=WAIT_S,
    )
    assert done.returncode == 2
    assert f"port {one.http} is both http.port in {one.config} and http.port in" in done.stderr


def test_joining_nodes_cannot_share_a_port(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, n=1)
    first, second = cluster.join(2), cluster.join(3)
    second.config.write_text(
        second.config.read_text().replace(
            f'listen_address = "127.0.0.1:{second.raft}"',
            f'listen_address = "0.0.0.0:{first.raft}"',
        )
    )
    cluster.nodes[2].process, refused = cluster.spawn(2), None
    try:
        eventually("it waits", lambda: "waits to join" in first.log.read_text(), WAIT_S)
        refused = cluster.spawn(3)
        assert refused.wait(WAIT_S) == 2
        output = second.log.read_text()
        assert f"port {first.raft} of 127.0.0.1 is already in use" in output
        assert "cluster.listen_address of node 3" in output
        assert cluster.terminate(2) == 0
    finally:
        if refused is not None:
            refused.kill()
            refused.wait()
        cluster.stop()
