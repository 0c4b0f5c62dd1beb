"""Finds, kills and pauses the processes of a shared store."""

import ctypes
import os
import select
import signal
from contextlib import contextmanager, suppress
from pathlib import Path

from dengine import Engine
from dengine._shared.launch import HELPER
from tests.support.cluster import eventually

WAIT_S = 30.0
PIDFD_OPEN, PROCESS_MRELEASE = 434, 448


def helpers(root):
    """Return the IDs of the helper processes for the directories under `root`."""
    found, wanted = [], os.fsencode(f"{HELPER}\0{root}")
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            command = Path("/proc", pid, "cmdline").read_bytes()
            if wanted + b"\0" in command or wanted + b"/" in command:
                found.append(int(pid))
    return found


def node_pid(path):
    """Return the ID of the process that locked the directory last."""
    return int((path / "lock").read_text())


def kill(pid, reap=False):
    """Send SIGKILL, and wait until the process has exited. `reap` frees its memory at once."""
    syscall = ctypes.CDLL(None).syscall
    fd = syscall(PIDFD_OPEN, pid, 0)  # conda's Python has no os.pidfd_open
    if fd < 0:  # gVisor lacks it too
        os.kill(pid, signal.SIGKILL)
        eventually("the process exits", lambda: has_exited(pid), WAIT_S)
        return
    try:
        os.kill(pid, signal.SIGKILL)
        if reap:
            syscall(PROCESS_MRELEASE, fd, 0)
        assert select.select([fd], [], [], WAIT_S)[0]
    finally:
        os.close(fd)


def has_exited(pid):
    try:
        return state_of(pid) in "ZX" and len(os.listdir(f"/proc/{pid}/task")) <= 1
    except OSError:
        return True


def state_of(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]


@contextmanager
def paused(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        eventually("the process stops", lambda: state_of(pid) == "T", WAIT_S)
        yield
    finally:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def memory_mib(pid, field="VmHWM"):
    """Return the peak of a process's resident memory, or another field of its status."""
    return int(Path(f"/proc/{pid}/status").read_text().partition(f"{field}:")[2].split()[0]) >> 10


def engine_on(path, **options):
    """Return a shared Engine whose requests outlast a restart of the node on a busy machine."""
    overrides = {
        "http.request_timeout_ms": 30_000,
        "http.idempotency_retention_ms": 120_000,
        **options.pop("overrides", {}),
    }
    return Engine.open(path, shared=True, overrides=overrides, **options)


def lose_response(engine):
    """Wait for the response to a request, and discard it. The event loop must not run meanwhile."""
    [channel] = engine._attachment.channels.values()
    channel.flush()
    links = [link.fd for link in engine._attachment.links if link not in engine._attachment.idle]
    [fd] = select.select(links, [], [], WAIT_S)[0]
    assert os.read(fd, 1 << 20)
