"""The rules for holding a lock, against a fake store, and the processes that the watchdog kills.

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
from dengine._api import backend, locks
from dengine.cli import watchdog
from dengine.errors import LeaseLostError
from tests.sim.locking import KeyValue, key_ahead
from tests.support.cluster import eventually

SOON_S = 10.0
CAUGHT = (AssertionError, pytest.fail.Exception, TimeoutError)
WATCHDOG = Path(watchdog.__file__).read_text()
WATCHDOG_MUTANTS = {
    "ignores the deadline": ("or now() >= self.until - self.grace", "or False"),
    "never sends SIGKILL": ("            kill_all()\n", ""),
    "misses orphaned processes": ("    adopt()\n", ""),
}


class Lease:
    """A fake lease without a key, which expires after `expires_after` reads of a queue."""

    def __init__(self, store: Store, expires_after: int) -> None:
        self.store, self.expires_after = store, expires_after
        self.id, self._id, self._exiting = 0, 0, False
        self.ttl, self.why, self.remaining = 10.0, "", 5.0

    @property
    def lost(self) -> bool:
        return self.store.queue_reads >= self.expires_after

    def check(self) -> None:
        if self.lost:
            raise LeaseLostError("expired")

    def _enter(self, grant: Any, block: object) -> None:
        self.id = self._id = grant(self.ttl, None)

    def _expect_grant(self, id: int) -> None: ...
    def _set_timeout(self, timeout: float | None) -> None: ...
    def _end_block(self) -> None: ...

    def _hold_lock(self, key: bytes) -> None:
        self._lock_key = key

    def __exit__(self, *_: object) -> None:
        self.store.keys = [each for each in self.store.keys if each[1] != self.id]


class Store:
    """A fake store with a revision and a list of (key, lease ID) pairs."""

    _waits_for_nodes = False

    def __init__(self, *expires_after: int) -> None:
        self.keys: list[tuple[KeyValue, int | None]] = []
        self.revision = self.queue_reads = self.leases = 0
        self.expires_after = [*expires_after]

    def lease(self, ttl: float) -> Lease:
        self.leases += 1
        expires_after = self.expires_after.pop(0) if self.expires_after and self.leases > 1 else 99
        return Lease(self, expires_after)

    def _join_lock(self, key: bytes, value: str, lease: int, *_: object) -> tuple[int, bool]:
        """It never says that the key is first, so that the lock reads its position."""
        self.revision += 1
        self.keys.append((KeyValue(key, value.encode(), self.revision), lease))
        return self.revision, False

    def _lock_entry(self, key: bytes, timeout: float) -> KeyValue | None:
        return next((seen for seen, _ in self.keys if seen.key == key), None)

    def _revoke(self, id: int, timeout: float | None) -> None:
        self.keys = [each for each in self.keys if each[1] != id]

    def _lock_position(
        self, prefix: bytes, key: bytes, token: int, timeout: float
    ) -> backend.QueuePosition:
        self.queue_reads += 1
        waiting = [seen for seen, _ in self.keys if seen.key.startswith(prefix)]
        return backend.QueuePosition(key_ahead(waiting, key, token), self.revision)


def test_lock_has_one_holder(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locks, "RETRY_DELAY_S", 0.0)
    store = Store()
    with locks.Lock(store, "a", 10, 0) as first:
        with pytest.raises(TimeoutError), locks.Lock(store, "a", 10, 0):
            pass
        with locks.Lock(store, "a/b", 10, 0) as other:
            assert other.token > first.token
    with locks.Lock(store, "a/b", 10, 0), locks.Lock(store, "a", 10, 0):
        pass
    assert store.keys == []

    store = Store(1)  # the lease expires during the first queue read
    with locks.Lock(store, "a", 10, 1) as lock:
        assert not lock.lost
        assert lock.token == 2, "the waiter must have queued again"


def test_waiter_whose_key_is_gone_queues_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its lease was revoked, which it has yet to learn from a renewal."""

    def revoke_first(*arguments: Any) -> backend.QueuePosition:
        if not store.queue_reads:
            store.keys.clear()
        return Store._lock_position(store, *arguments)

    store = Store()
    monkeypatch.setattr(locks, "RETRY_DELAY_S", 0.0)
    monkeypatch.setattr(store, "_lock_position", revoke_first)
    with locks.Lock(store, "a", 10, None) as lock:
        assert [seen.revision for seen, _ in store.keys] == [lock.token] == [2]


def test_waiter_stays_behind_the_holder_when_another_leaves(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The holder and the other waiter are in other processes, so only the store orders them."""

    async def leave(_: locks.Lock, key: bytes, *__: object) -> None:
        store.keys = [each for each in store.keys if each[0].key != key]

    store = Store()
    for id in (101, 102):
        store._join_lock(locks.Name("a").key(id), "another process", id)
    monkeypatch.setattr(locks.Lock, "_next_event", leave)
    with locks.Lock(store, "a", 10, None) as lock:
        assert [seen.revision for seen, _ in store.keys] == [lock.token]


def test_candidate_revokes_only_its_own_abandoned_lease() -> None:
    store = Store()
    with locks.Lock(store, "a", 10, 0) as previous:
        id = previous._lease.id
    key = locks.Name("a").key(id)
    store._join_lock(key, previous._owner(), id)
    with locks.Lock(store, "a", 10, 0)._campaign(previous):
        assert store._lock_entry(key, 0) is None
    store._join_lock(key, "another process", id)
    with pytest.raises(TimeoutError), locks.Lock(store, "a", 10, 0)._campaign(previous):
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
