"""`dengine serve` and `dengine cluster` among people: logs that nobody reads, terminals that pause
or go away, closed streams."""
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

PIPE_BYTES = 4096
WAIT_S = 20.0


@contextlib.contextmanager
def started(node: Node, *before: str, **how: Any) -> Iterator[subprocess.Popen[bytes]]:
    """A node alone that serves; its process is gone at the end."""
    command = [*before, sys.executable, "-m", "dengine", "serve", "--config-path", str(node.config)]
    with node.log.open("ab") as log:
        how = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log,
               "start_new_session": True} | how
        process = subprocess.Popen(command, env={**os.environ, "PYTHONPATH": str(ROOT)}, **how)
    try:
        eventually("it serves", lambda: request(node.health, "GET", "/ready").status == 200, WAIT_S)
        yield process
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Cluster(tmp_path, n=1).nodes[1]


def test_a_hangup_that_ends_no_terminal_stops_no_node(node: Node) -> None:
    """logrotate and `kill -HUP` mean a log file that is to be opened again."""
    with started(node) as process:
        process.send_signal(signal.SIGHUP)
        eventually("it says so", lambda: "SIGHUP ignored" in node.log.read_text(), WAIT_S)
        assert request(node.http, "PUT", "/kv/k", b"v").status == 200
        process.terminate()
        assert process.wait(WAIT_S) == 0


def own_terminal() -> None:
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)


def test_the_end_of_its_terminal_stops_a_node_gracefully(node: Node) -> None:
    ours, theirs = pty.openpty()
    with started(node, stdin=theirs, preexec_fn=own_terminal) as process:
        os.close(theirs)
        os.close(ours)
        assert process.wait(WAIT_S) == 0
    said = node.log.read_text()
    assert "SIGHUP: shutting down" in said
    assert "closed" in said


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_closed_streams_harm_nobody(node: Node, closed: str) -> None:
    with started(node, "sh", "-c", f'exec "$0" "$@" {closed}') as process:
        places = [os.readlink(f"/proc/{process.pid}/fd/{fd}") for fd in range(3)]
        assert all(place in ("/dev/null", str(node.log)) for place in places), places
        assert request(node.http, "PUT", "/kv/k", b"v").status == 200
        process.terminate()
        assert process.wait(WAIT_S) == 0


def test_a_log_that_nobody_reads_holds_up_neither_service_nor_stop(node: Node) -> None:
    reader, writer = os.pipe()
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    with started(node, stdout=writer, stderr=writer) as process:
        os.set_blocking(writer, False)
        with contextlib.suppress(BlockingIOError):
            while os.write(writer, b"x"):
                continue
        os.set_blocking(writer, True)
        for _ in range(5):
            process.send_signal(signal.SIGHUP)      # each is a line
        assert request(node.http, "PUT", "/kv/k", b"v").status == 200
        process.terminate()
        assert process.wait(WAIT_S) == 0
    os.close(reader)
    os.close(writer)


def test_a_paused_terminal_holds_up_no_cluster(tmp_path: Path) -> None:
    """Its last line of the start says what to try; Ctrl-S; SIGTERM."""
    cluster = Cluster(tmp_path)
    ours, theirs = pty.openpty()
    said: list[bytes] = []

    def read() -> None:
        with contextlib.suppress(OSError):          # the other side is closed
            while data := os.read(ours, 4096):
                said.append(data)

    files = [word for node in cluster.nodes.values() for word in ("--config", str(node.config))]
    reader = threading.Thread(target=read)
    reader.start()
    with subprocess.Popen([sys.executable, "-m", "dengine", "cluster", *files], stdin=theirs,
                          stdout=theirs, stderr=theirs, start_new_session=True,
                          env={**os.environ, "PYTHONPATH": str(ROOT)}) as process:
        os.close(theirs)
        try:
            eventually("it is ready", lambda: b"[cluster] ready" in b"".join(said), WAIT_S)
            hint = b"".join(said).decode().partition("another terminal: ")[2].splitlines()[0]
            tried = subprocess.run(["sh", "-c", hint], capture_output=True, text=True, timeout=30)
            assert '{"value":"world"}' in tried.stdout, tried
            os.write(ours, b"\x13")                 # Ctrl-S
            process.terminate()
            assert process.wait(WAIT_S) == 0
            assert not any(cluster.health(i) for i in cluster.nodes)
        finally:
            process.terminate()                     # it ends its nodes
    reader.join()
    os.close(ours)


def test_the_end_of_its_terminal_stops_a_cluster(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, n=1)
    node = cluster.nodes[1]
    ours, theirs = pty.openpty()
    with subprocess.Popen([sys.executable, "-m", "dengine", "cluster", "--config",
                           str(node.config)], stdin=theirs, stdout=theirs, stderr=theirs,
                          start_new_session=True, preexec_fn=own_terminal,
                          env={**os.environ, "PYTHONPATH": str(ROOT)}) as process:
        os.close(theirs)
        try:
            eventually("it is ready", lambda: cluster.health(1), WAIT_S)
            os.close(ours)
            assert process.wait(WAIT_S) == 0
            assert not cluster.health(1)
        finally:
            process.terminate()


def test_a_port_in_two_files_is_named_with_both(tmp_path: Path) -> None:
    one, two = Cluster(tmp_path, n=2).nodes.values()
    two.config.write_text(two.config.read_text().replace(str(two.http), str(one.http)))
    done = subprocess.run([sys.executable, "-m", "dengine", "cluster", "--config", str(one.config),
                           "--config", str(two.config)], capture_output=True, text=True,
                          cwd=ROOT, timeout=WAIT_S)
    assert done.returncode == 2
    assert f"port {one.http} is both http.port in {one.config} and http.port in" in done.stderr


def test_two_nodes_that_wait_to_join_share_no_port(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, n=1)
    first, second = cluster.join(2), cluster.join(3)
    second.config.write_text(second.config.read_text().replace(
        f'listen_address = "127.0.0.1:{second.raft}"', f'listen_address = "0.0.0.0:{first.raft}"'))
    cluster.nodes[2].process, refused = cluster.spawn(2), None
    try:
        eventually("it waits", lambda: "waits to join" in first.log.read_text(), WAIT_S)
        refused = cluster.spawn(3)
        assert refused.wait(WAIT_S) == 2
        said = second.log.read_text()
        assert f"port {first.raft} of 0.0.0.0 is already in use" in said
        assert "cluster.listen_address of node 3" in said
        assert cluster.terminate(2) == 0
    finally:
        if refused is not None:
            refused.kill()
            refused.wait()
        cluster.stop()
