"""The rules for holding a lock, and the processes that the watchdog kills.

Each mutant of the watchdog removes one rule from a copy of it, and the checks must detect it.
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
from typing import Any

import pytest

import dengine
from dengine import Store
from dengine._api import backend, locks
from dengine.cli import watchdog
from dengine.errors import LeaseLostError
from tests.support.cluster import eventually

SOON_S = 10.0
CAUGHT = (AssertionError, pytest.fail.Exception, TimeoutError)
WATCHDOG = Path(watchdog.__file__).read_text()
WATCHDOG_MUTANTS = {
    "ignores the deadline": ("or now() >= self.until - self.grace", "or False"),
    "never sends SIGKILL": ("            kill_all()\n", ""),
    "misses orphaned processes": ("    adopt()\n", ""),
}


@pytest.fixture
def store(store: Store, monkeypatch: pytest.MonkeyPatch) -> Store:
    """A store that never says that a new key is first, so that every lock reads its position."""
    commit = store._join_lock
    monkeypatch.setattr(store, "_join_lock", lambda *arguments: (commit(*arguments)[0], False))
    monkeypatch.setattr(locks, "RETRY_DELAY_S", 0.0)
    return store


def join(store: Store, lease: int, owner: str = "another process") -> bytes:
    """Queue for the lock "a" without a Lock object in this process. Return the key."""
    key = locks.Name("a").key(lease)
    store._join_lock(key, owner, lease, 60, None)
    return key


def tokens(store: Store) -> list[int]:
    """Return the revision at which each key was written."""
    return [store.entry(key).mod_revision for key in store]


def test_lock_has_one_holder(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    with store.lock("a", timeout=0) as first:
        with pytest.raises(TimeoutError), store.lock("a", timeout=0):
            pass
        with store.lock("a/b", timeout=0) as other:
            assert other.token > first.token
    with store.lock("a/b", timeout=0), store.lock("a", timeout=0):
        pass
    assert tokens(store) == []

    def expire_during_first_read(*arguments: Any) -> backend.QueuePosition:
        monkeypatch.setattr(store, "_lock_position", read)
        lock._lease._lose("it expired")
        return read(*arguments)

    read, before = store._lock_position, store.revision
    monkeypatch.setattr(store, "_lock_position", expire_during_first_read)
    with (lock := store.lock("a", timeout=1)):
        assert not lock.lost
        assert lock.token == before + 3, "the waiter must have queued, left and queued again"


def test_waiter_whose_key_is_gone_queues_again(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its lease was revoked, which it has yet to learn from a renewal."""

    def revoke_before_first_read(*arguments: Any) -> backend.QueuePosition:
        monkeypatch.setattr(store, "_lock_position", read)
        assert store._revoke(lock._lease.id, None)
        return read(*arguments)

    read = store._lock_position
    monkeypatch.setattr(store, "_lock_position", revoke_before_first_read)
    with (lock := store.lock("a")):
        assert tokens(store) == [lock.token] == [3]  # the revocation has revision 2


def test_waiter_stays_behind_the_holder_when_another_leaves(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The holder and the other waiter are in other processes, so only the store orders them."""

    async def leave(_: locks.Lock, key: bytes, *__: object) -> None:
        assert store._revoke(leases[key], None)

    leases = {join(store, id): id for id in (101, 102)}
    monkeypatch.setattr(locks.Lock, "_next_event", leave)
    with store.lock("a") as lock:
        assert tokens(store) == [lock.token]


def test_candidate_revokes_only_its_own_abandoned_lease(store: Store) -> None:
    with store.lock("a", timeout=0) as previous:
        id = previous._lease.id
    key = join(store, id, previous._owner())
    with store.lock("a", timeout=0)._campaign(previous):
        assert key not in store
    join(store, id)
    with pytest.raises(TimeoutError), store.lock("a", timeout=0)._campaign(previous):
        pass


# ---------------------------------------------------------------------------------------- watchdog
@contextmanager
def watched(
    source: str, directory: Path, seconds: float
) -> Iterator[tuple[list[int], socket.socket]]:
    """Run a command under a watchdog that expires in `seconds`. Yield the PIDs and its channel.

    The command ignores SIGTERM and leaves an orphan in another session.
    """
    file = directory / "watchdog.py"
    file.write_text(source)
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    pids: list[int] = []
    with ours, theirs:
        process = subprocess.Popen(
            [
                sys.executable,
                "-I",
                "-S",
                str(file),
                str(theirs.fileno()),
                str(watchdog.now() + seconds),
                "0.05",
                "sh",
                "-c",
                "trap '' TERM; (setsid sleep 100 & echo $! >> pids); echo $$ >> pids; "
                "while :; do sleep 0.01; done",
            ],
            cwd=directory,
            pass_fds=[theirs.fileno()],
        )
        theirs.close()
        try:
            written = directory / "pids"
            pids += eventually(
                "both processes start",
                lambda: (
                    (found := [*map(int, written.read_text().split())] if written.exists() else [])[
                        1:
                    ]
                    and found
                ),
                SOON_S,
            )
            yield pids, ours
        finally:
            for pid in (process.pid, *pids):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            process.wait()


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] not in "ZX"
    except OSError:
        return False


def check_watchdog(source: str, directory: Path) -> None:
    """Check that the watchdog kills both processes if its deadline is not extended."""
    with watched(source, directory, 0.5) as (pids, channel):
        channel.settimeout(1.5)
        with suppress(TimeoutError):
            channel.recv(watchdog.ENDED.size)
        assert not any(map(is_running, pids))


@pytest.mark.long
def test_watchdog_kills_all_processes_at_its_deadline(tmp_path: Path) -> None:
    check_watchdog(WATCHDOG, tmp_path)


@pytest.mark.parametrize("mutant", WATCHDOG_MUTANTS)
@pytest.mark.long
def test_watchdog_mutant_is_detected(mutant: str, tmp_path: Path) -> None:
    old, new = WATCHDOG_MUTANTS[mutant]
    assert WATCHDOG.count(old) == 1
    with pytest.raises(CAUGHT):
        check_watchdog(WATCHDOG.replace(old, new), tmp_path)


@pytest.mark.parametrize("option", ["36", "-1"], ids=["subreaper", "none"])
def test_watchdog_kills_all_processes_when_its_channel_closes(tmp_path: Path, option: str) -> None:
    source = WATCHDOG.replace("SUBREAPER = 36", f"SUBREAPER = {option}")
    with watched(source, tmp_path, 100) as (pids, channel):
        channel.close()
        eventually("both processes exit", lambda: not any(map(is_running, pids)), SOON_S)


def test_waiter_does_not_claim_the_lock(tmp_path, monkeypatch):
    async def look(lock, *_):
        assert (lock.token, lock.lost) == (0, True)
        lock.check()

    monkeypatch.setattr(dengine.Lock, "_next_event", look)
    with (
        dengine.open(tmp_path / "s") as s,
        s.lock("job"),
        pytest.raises(RuntimeError, match="not held"),
    ):
        s.lock("job").__enter__()


@pytest.mark.long
def test_timeout_ends_a_wait_that_keeps_losing_its_lease(tmp_path, monkeypatch):
    attempts = []

    async def lose(*_):
        attempts.append(1)
        assert len(attempts) < 3
        raise LeaseLostError("too slow")

    monkeypatch.setattr(dengine.Lock, "_wait", lose)
    with dengine.open(tmp_path / "s") as s, pytest.raises(TimeoutError, match="too slow"):
        s.lock("job", timeout=0.1).__enter__()
