"""Who holds a lock, at a store that is played; and what a keeper ends. Each rule is removed once,
in a copy of the module: the checks must notice.
"""
from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from dengine._recipes import locks
from dengine._recipes.transact import KeyValue
from dengine.cli import watchdog
from dengine.errors import LeaseLostError
from tests.support.cluster import eventually

SOON_S = 10.0
CAUGHT = (AssertionError, pytest.fail.Exception, TimeoutError)
LOCKS, KEEPER = Path(locks.__file__).read_text(), Path(watchdog.__file__).read_text()
LOCK_BUGS = {
    "the newest one holds it": ("if each.revision <= token", "if each.revision >= token"),
    "whoever has no key any more holds it": (
        "if found.pop(token, None) == key else None", "if found.pop(token, 1) else None"),
    "it is given though its lease is over": (
        "        self._lease.check()  # the process may have been paused\n", ""),
    "its key stays when it is given up": ("if_revision=0, lease=self._lease.id", "if_revision=0"),
    "a lock has the keys of another one": (
        "self.waiters = self.raw + WAITERS", "self.waiters = self.raw"),
}
KEEPER_BUGS = {
    "waits for news": ("or now() >= self.until - self.grace", "or False"),
    "asks only": ("            kill_all()\n", ""),
    "forgets who left their parents": ("    adopt()\n", ""),
}


class Lease:
    """`over`: its time is over when somebody has looked so often who waits."""

    def __init__(self, store: Store, id: int, over: int) -> None:
        self.store, self.id, self.over = store, id, over
        self.ttl, self.why, self.remaining = 10.0, "", 5.0

    @property
    def lost(self) -> bool:
        return self.store.looks >= self.over

    def check(self) -> None:
        if self.lost:
            raise LeaseLostError("over")

    def __enter__(self) -> None: ...

    def __exit__(self, *_: object) -> None:
        self.store.keys = [each for each in self.store.keys if each[1] != self.id]


class Store:
    """It has keys, each with its lease, and a revision."""

    def __init__(self, *over: int) -> None:
        self.keys: list[tuple[KeyValue, int | None]] = []
        self.revision = self.looks = self.leases = 0
        self.over = [*over]

    def lease(self, ttl: float) -> Lease:
        self.leases += 1
        return Lease(self, self.leases, self.over.pop(0) if self.over and self.leases > 1 else 99)

    def put(self, key: bytes, value: str, *, if_revision: int, lease: int | None = None) -> int:
        self.revision += 1
        self.keys.append((KeyValue(key, value.encode(), self.revision), lease))
        return self.revision

    def _lock_position(self, prefix: bytes, key: bytes, token: int, timeout: float) -> locks.QueuePosition:
        self.looks += 1
        waiting = [seen for seen, _ in self.keys if seen.key.startswith(prefix)]
        return locks.QueuePosition(locks.key_ahead(waiting, key, token), self.revision)


def check_locks(module: Any) -> None:
    module.RETRY_DELAY_S = 0.0
    store = Store()
    with module.Lock(store, "a", 10, 0) as first:
        with pytest.raises(TimeoutError), module.Lock(store, "a", 10, 0):
            pass
        with module.Lock(store, "a/b", 10, 0) as other:
            assert other.token > first.token
    with module.Lock(store, "a/b", 10, 0), module.Lock(store, "a", 10, 0):
        pass
    assert store.keys == []

    store = Store(1)                            # over while it is asked who waits
    with module.Lock(store, "a", 10, 1) as lock:
        assert not lock.lost
        assert lock.token == 2, "it has asked again"

    waiting = [KeyValue(b"a1", b"", 4), KeyValue(b"a2", b"", 9), KeyValue(b"a3", b"", 6)]
    assert module.key_ahead(waiting, b"a1", 4) == b""
    assert module.key_ahead(waiting, b"a2", 9) == b"a3"
    for key, token in ((b"a1", 5), (b"a0", 4)):
        assert module.key_ahead(waiting, key, token) is None


def module_of(source: str) -> ModuleType:
    module = ModuleType("dengine.locks")
    exec(compile(source, "locks", "exec"), vars(module))
    return module


def test_a_lock_has_one_holder() -> None:
    check_locks(module_of(LOCKS))


@pytest.mark.parametrize("bug", LOCK_BUGS)
def test_a_lock_with_this_bug_is_noticed(bug: str) -> None:
    old, new = LOCK_BUGS[bug]
    assert LOCKS.count(old) == 1
    with pytest.raises(CAUGHT):
        check_locks(module_of(LOCKS.replace(old, new)))


# --------------------------------------------------------------------------------------- keepers
@contextmanager
def kept(source: str, folder: Path, seconds: float) -> Iterator[tuple[list[int], socket.socket]]:
    """A command that obeys no SIGTERM, with what it has started in a session of its own and left;
    and the channel of its keeper, which has so many seconds."""
    file = folder / "keeper.py"
    file.write_text(source)
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    pids: list[int] = []
    with ours, theirs:
        process = subprocess.Popen(
            [sys.executable, "-I", "-S", str(file), str(theirs.fileno()),
             str(watchdog.now() + seconds), "0.05", "sh", "-c",
             "trap '' TERM; (setsid sleep 100 & echo $! >> pids); echo $$ >> pids; "
             "while :; do sleep 0.01; done"], cwd=folder, pass_fds=[theirs.fileno()])
        theirs.close()
        try:
            written = folder / "pids"
            pids += eventually("both run", lambda: (found := [
                *map(int, written.read_text().split())] if written.exists() else [])[1:] and found,
                SOON_S)
            yield pids, ours
        finally:
            for pid in (process.pid, *pids):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            process.wait()


def runs(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] not in "ZX"
    except OSError:
        return False


def check_keeper(source: str, folder: Path) -> None:
    """It was told nothing more, and its time is over."""
    with kept(source, folder, 0.5) as (pids, channel):
        channel.settimeout(1.5)
        with suppress(TimeoutError):
            channel.recv(watchdog.ENDED.size)
        assert not any(map(runs, pids))


def test_a_keeper_ends_all(tmp_path: Path) -> None:
    check_keeper(KEEPER, tmp_path)


@pytest.mark.parametrize("bug", KEEPER_BUGS)
def test_a_keeper_with_this_bug_is_noticed(bug: str, tmp_path: Path) -> None:
    old, new = KEEPER_BUGS[bug]
    assert KEEPER.count(old) == 1
    with pytest.raises(CAUGHT):
        check_keeper(KEEPER.replace(old, new), tmp_path)


def test_a_keeper_ends_all_when_nobody_is_there_any_more(tmp_path: Path) -> None:
    with kept(KEEPER, tmp_path, 100) as (pids, channel):
        channel.close()
        eventually("they end", lambda: not any(map(runs, pids)), SOON_S)
