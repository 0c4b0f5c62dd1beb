"""`dengine run --lead`, with real processes that are paused and killed.

The commands of two successive leaders must never run at the same time.
"""

from __future__ import annotations

import os
import pty
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from dengine import Client
from dengine.cli import watchdog
from dengine.cli.run import Supervisor
from tests.support.cluster import ROOT, Cluster, eventually
from tests.support.processes import finish

SOON_S = 15.0
# Ignores SIGTERM and keeps logging its fencing token, also from a child in a separate session.
STUBBORN = """
trap '' TERM
loop='while :; do echo "$DENGINE_TOKEN" >> "$LOG"; sleep 0.01; done'
setsid sh -c "trap '' TERM; $loop" &
eval "$loop"
"""


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield f"http://127.0.0.1:{cluster.nodes[1].http}"


def start(url: str, name: str, *command: str, **more: Any) -> subprocess.Popen[bytes]:
    environment = {
        **os.environ,
        "PYTHONPATH": str(ROOT),
        "DENGINE_ENDPOINT": url,
        **more.pop("env", {}),
    }
    more = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **more}
    return subprocess.Popen(
        [sys.executable, "-m", "dengine", "run", "--lead", name, "--ttl", "1", *command],
        env=environment,
        **more,
    )


def test_exit_status_is_that_of_the_command(url: str) -> None:
    wanted: list[tuple[tuple[str, ...], int, str]] = [
        (("--", "sh", "-c", 'echo "$DENGINE_LOCK" $((DENGINE_TOKEN > 0)); exit 7'), 7, "n0 1\n"),
        (("echo", "--All", "-x"), 0, "--All -x\n"),
        (("--", "sh", "-c", "kill -9 $$"), 137, ""),
        (("no-such-command",), 127, ""),
        (("/etc/passwd",), 126, ""),
    ]
    running = [start(url, f"n{n}", *command) for n, (command, _, _) in enumerate(wanted)]
    assert [finish(run)[:2] for run in running] == [(status, out) for _, status, out in wanted]


@pytest.mark.long
def test_signals_are_forwarded_to_the_command(url: str, tmp_path: Path) -> None:
    """Processes that the command leaves behind are killed when it exits."""
    left = tmp_path / "left"
    run = start(
        url,
        "signals",
        "--",
        "sh",
        "-c",
        f"""
        setsid sh -c 'echo $$ > {left}; exec sleep 100' &
        until [ -s {left} ]; do sleep 0.01; done
        trap 'echo usr1' USR1
        trap 'echo term; exit 4' TERM
        while :; do echo here; sleep 0.02; done""",
    )
    assert run.stdout is not None
    assert run.stdout.readline() == b"here\n"
    run.send_signal(signal.SIGUSR1)
    while run.stdout.readline() != b"usr1\n":
        pass
    run.terminate()
    status, out, _ = finish(run)
    assert (status, out.splitlines()[-1]) == (4, "term")
    assert not Path(f"/proc/{left.read_text().strip()}").exists()
    waiting = start(url, "signals", "cat", stdin=subprocess.PIPE)
    with Client(url) as client:
        eventually("it leads", lambda: client.count("signals/"), SOON_S)
        other = start(url, "signals", "true")
        eventually("another one waits", lambda: client.count("signals/") == 2, SOON_S)
        other.terminate()
        assert finish(other)[0] == 128 + signal.SIGTERM
        assert client.count("signals/") == 1, "the waiter must have left the queue"
    assert finish(waiting)[0] == 0


@pytest.mark.long
def test_commands_of_successive_leaders_never_overlap(url: str, tmp_path: Path) -> None:
    """`dengine run` is paused, is killed, has its lease revoked, and loses its watchdog."""
    log = tmp_path / "log"
    log.touch()

    def begin() -> subprocess.Popen[bytes]:
        return start(url, "only", "--", "sh", "-c", STUBBORN, env={"LOG": str(log)})

    def tokens() -> list[int]:
        return [int(line) for line in log.read_text().split()]

    def next_leads(count: int) -> bool:
        return len({*tokens()}) == count

    with Client(url) as client:
        first = begin()
        eventually("the first leads", lambda: next_leads(1), SOON_S)
        second = begin()
        eventually("the second waits", lambda: client.count("only/") == 2, SOON_S)
        first.send_signal(signal.SIGSTOP)
        eventually("the second leads", lambda: next_leads(2), SOON_S)
        first.send_signal(signal.SIGCONT)
        eventually("the first waits", lambda: client.count("only/") == 2, SOON_S)
        second.kill()
        eventually("the first leads again", lambda: next_leads(3), SOON_S)
        client._revoke(int(next(client.keys("only/"))[-16:], 16), None)
        eventually("the first leads once more", lambda: next_leads(4), SOON_S)
        watchdogs = subprocess.run(
            ["pgrep", "-P", str(first.pid)], capture_output=True, text=True, check=True
        ).stdout.split()
        assert len(watchdogs) == 1
        os.kill(int(watchdogs[0]), signal.SIGKILL)
        status, _, output = finish(first)
        assert (status, "because its watchdog" in output) == (137, True)
        finish(second)
        before = log.stat().st_size
        assert tokens() == sorted(tokens()), "an old leader wrote after its successor"
        with client.lock("only", timeout=SOON_S):
            assert log.stat().st_size == before


@pytest.mark.long
def test_ctrl_c_reaches_the_command_once(url: str) -> None:
    """The terminal already signals the whole process group, so it must not be forwarded."""
    ours, child_end = pty.openpty()
    run = start(
        url,
        "terminal",
        "--",
        "sh",
        "-c",
        "trap 'echo int; exit 5' INT; echo ready; while :; do sleep 0.02; done",
        stdin=child_end,
        stdout=child_end,
        stderr=child_end,
        start_new_session=True,
        preexec_fn=lambda: os.close(os.open(os.ttyname(child_end), os.O_RDWR)),
    )
    os.close(child_end)
    output = b""
    try:
        while b"ready" not in output:
            output += os.read(ours, 1024)
        os.write(ours, b"\x03")
        assert run.wait(SOON_S) == 5
        with suppress(OSError):  # the other end is closed
            while more := os.read(ours, 1024):
                output += more
        assert output.count(b"int\r\n") == 1
        assert b"Traceback" not in output
    finally:
        run.kill()
        os.close(ours)


def run_late_watchdog(messages: list[bytes], *command: str) -> tuple[int, int]:
    """Return the report of a watchdog that finds its first deadline past, and these messages."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, theirs:
        for message in messages:
            ours.send(message)
        arguments = str(theirs.fileno()), str(watchdog.now()), "0.1", *command
        subprocess.run(
            [sys.executable, "-I", "-S", watchdog.__file__, *arguments],
            pass_fds=[theirs.fileno()],
            timeout=SOON_S,
            check=True,
        )
        return watchdog.ENDED.unpack(ours.recv(watchdog.ENDED.size))


def test_late_watchdog_does_not_start_the_command() -> None:
    """Another process may lead by then. Any attempt would be reported as NOT_STARTED."""
    assert run_late_watchdog([], "no-such-command") == (watchdog.EXPIRED, 0)


def test_late_watchdog_uses_the_renewals_and_signals_that_it_missed() -> None:
    messages = [
        watchdog.SIGNAL.pack(watchdog.SIGNAL_TAG, signal.SIGUSR1),
        watchdog.UNTIL.pack(watchdog.UNTIL_TAG, watchdog.now() + 100),
    ]
    assert run_late_watchdog(messages, "sleep", "100") == (watchdog.EXITED, -signal.SIGUSR1)


def test_watchdog_may_exit_with_a_renewal_unread() -> None:
    supervisor = Supervisor(None, 1.0, ("true",))
    ended = watchdog.ENDED.pack(watchdog.EXITED, 7)
    with supervisor.channel:
        with supervisor.child_end:
            supervisor.send(watchdog.UNTIL.pack(0, 1.0))
            supervisor.child_end.send(ended)
        assert supervisor.read_report() == ended


@pytest.mark.parametrize("number", [signal.SIGTTIN, signal.SIGTTOU])
@pytest.mark.long
def test_command_is_killed_while_the_terminal_stops_its_job(url: str, number: int) -> None:
    command = "setsid", "sh", "-c", "echo $$; exec sleep 30"
    with start(url, f"stopped{number}", *command, process_group=0) as run:
        try:
            assert run.stdout is not None
            process = Path(f"/proc/{int(run.stdout.readline())}")
            os.killpg(run.pid, number)
            eventually("the command is dead", lambda: not process.exists(), SOON_S)
        finally:
            os.killpg(run.pid, signal.SIGKILL)


def test_process_whose_main_thread_has_exited_is_alive() -> None:
    code = (
        "import ctypes, threading, time; threading.Thread(target=time.sleep, args=[30]).start(); "
        "ctypes.CDLL(None).pthread_exit(None)"
    )
    with subprocess.Popen([sys.executable, "-c", code]) as child:
        try:
            stat = Path(f"/proc/{child.pid}/stat")
            eventually("the main thread exits", lambda: ") Z " in stat.read_text(), SOON_S)
            assert child.pid in watchdog.descendants()
        finally:
            child.kill()


def test_process_forked_during_the_search_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    listdir, earlier = os.listdir, [os.listdir("/proc")]
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        monkeypatch.setattr(os, "listdir", lambda path: earlier.pop() if earlier else listdir(path))
        assert child.pid in watchdog.descendants()
