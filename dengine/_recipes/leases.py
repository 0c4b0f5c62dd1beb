"""Leases that renew themselves: for how long one is surely held, and when it is renewed.

All leases of a store, an engine or a client are renewed together, a third of their time after they
were renewed last. How a thread waits for that stands here, how a task does in async_leases.py.
"""
from __future__ import annotations

import contextlib
import logging
import os
import queue
import threading
import time
import weakref
from collections.abc import Collection, Iterable
from types import TracebackType
from typing import Any, Protocol, Self

from dengine.errors import (
    ClosedError,
    Error,
    FatalError,
    LeaseLostError,
    NoSpaceError,
    RequestError,
    UnavailableError,
)

log = logging.getLogger("dengine.leases")

HELD = 0.8  # of its time: the clocks of leaders may run faster, and whoever is told needs a while
RENEWED = 1 / 3  # of its time after the last renewal
TOGETHER = 1 / 5  # or with another one, from here on
AGAIN_S = 0.5  # after a renewal that failed
LOOK_S = 1.0  # a thread wakes so often: its timers stand still while the machine sleeps
LAST_S = 1.0  # for a node to hear that a lease is not needed any more
EXTRA_S = 0.3  # for a request of the renewer that is no renewal
VERIFIED = 16  # keys of locks that are read with one renewal
SHORTEST_S, LONGEST_S = 1.0, 1e9  # of a lease that somebody holds
ENDED = "it was ended here"
NOT_BEGUN = "the lease is not held: use `with`"


def now() -> float:
    """Goes on while the machine sleeps."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def check_ttl(ttl: float) -> float:
    """Raises RequestError."""
    if (isinstance(ttl, bool) or not isinstance(ttl, (int, float))
            or not SHORTEST_S <= ttl <= LONGEST_S):
        raise RequestError(f"a time to live of {ttl!r} s: nothing was changed; give a number from "
                           f"{SHORTEST_S:g} to {LONGEST_S:.0f}")
    return ttl


class Held:
    """A lease as its holder knows it.

    The node may have counted from any moment after the request was sent. So it is held from then
    on, and only for a part of its time. Once it is lost it stays so.
    """

    def __init__(self, ttl: float) -> None:
        self.ttl = check_ttl(ttl)
        self.sent = 0.0  # when the last renewal was sent that was confirmed
        self._id = 0
        self._why = ""  # it is lost; empty: it is not
        self._process = 0
        self.leaving = False  # its `with` is over: it is not renewed, whatever interrupts the rest
        self.lock: tuple[bytes, int] | None = None  # key and token of the lock that it holds
        self.verified = 0.0  # when that key was last read

    def begin(self, id: int, sent: float) -> None:
        self._id, self.sent, self._why, self._process = id, sent, "", os.getpid()

    def confirm(self, sent: float) -> None:
        self.sent = max(self.sent, sent)

    def verify(self, entry: Any) -> None:
        """Takes the entry of its lock's key. Below cluster level 3 any write can remove that."""
        self.verified = now()
        if self.lock is not None and not self.leaving and (
                entry is None or entry.mod_revision != self.lock[1]):
            self.lose("its key was deleted or overwritten")

    def lose(self, why: str) -> None:
        self._why = self._why or why

    @property
    def id(self) -> int:
        """Its number, which puts take. Raises LeaseLostError."""
        self.check()
        return self._id

    @property
    def remaining(self) -> float:
        """For how many seconds it is surely held; 0: it is lost."""
        if self._id == 0 or self._why:
            return 0.0
        left = self.sent + HELD * self.ttl - now()
        if left <= 0:
            self.lose(f"it was not renewed for {HELD * self.ttl:g} s")
        elif self._process != os.getpid():
            self.lose("it belongs to the parent of this process")
        return 0.0 if self._why else left

    @property
    def why(self) -> str:
        """It is lost; empty: it is not."""
        return self._why

    @property
    def lost(self) -> bool:
        return self.remaining == 0

    def check(self) -> None:
        """Raises LeaseLostError."""
        if self._id == 0:
            raise RuntimeError(NOT_BEGUN)
        if self.lost:
            raise self.error()

    def error(self) -> LeaseLostError:
        return LeaseLostError(f"lease {self._id} is lost, {self._why}: its keys go, or are gone; "
                              "stop what relies on them, and take a new lease")

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._id}, {self.remaining:.1f} of {self.ttl:g} s left>"


class Renewals:
    """Which of the leases that are held are renewed next. All that are not new go together."""

    def __init__(self) -> None:
        self._held: dict[int, Held] = {}
        self._unreleased: dict[int, Held] = {}  # whose release has failed
        self._again = 0.0  # not before

    def __bool__(self) -> bool:
        return bool(self._held or self._unreleased)

    def add(self, id: int, lease: Held) -> None:
        self._held[id] = lease

    def discard(self, id: int) -> None:
        self._held.pop(id, None)

    def wait(self) -> float | None:
        """For how many seconds nothing is to be done; None: nothing is held."""
        times = [lease.sent + RENEWED * lease.ttl for lease in list(self._held.values())]
        times += [0.0] if self._unreleased else []
        return max(0.0, max(min(times), self._again) - now()) if times else None

    def due(self) -> dict[int, Held]:
        at = now()
        return {id: lease for id, lease in list(self._held.items())
                if at >= lease.sent + TOGETHER * lease.ttl and not (lease.lost or lease.leaving)}

    def confirm(self, asked: dict[int, Held], gone: Collection[int], sent: float) -> None:
        gone = set(gone)
        for id, lease in asked.items():
            if id not in self._held:  # given up meanwhile: that it is gone is no loss
                continue
            if id in gone:
                lease.lose("its time was over, or somebody ended it")
            else:
                lease.confirm(sent)
        self._forget_lost()

    def failed(self) -> None:
        self._again = now() + AGAIN_S
        self._forget_lost()

    def _forget_lost(self) -> None:
        for id in [id for id, lease in list(self._held.items()) if lease.lost]:
            self.discard(id)

    def release_later(self, id: int, lease: Held, error: Error) -> bool:
        """Notes a release that has failed. Returns whether it will be retried."""
        if isinstance(error, (ClosedError, FatalError)) or now() > lease.sent + lease.ttl:
            return False
        log.warning("lease %d could not be released; this is retried, and it expires within %g s: "
                    "%s", id, lease.ttl, error)
        self._unreleased[id] = lease
        return True

    def next_release(self) -> tuple[int, Any] | None:
        return next(iter(list(self._unreleased.items())), None)

    def released(self, id: int, error: Exception | None) -> None:
        lease = self._unreleased.pop(id, None)
        if lease is not None and isinstance(error, (UnavailableError, NoSpaceError)):
            self.failed()
            if now() < lease.sent + 2 * lease.ttl:  # leases do not age while there is no leader
                self._unreleased[id] = lease


def to_verify(leases: Iterable[Any]) -> list[Any]:
    """Returns the leases of locks whose keys are read next."""
    return sorted((each for each in leases if each.lock is not None and not each.lost),
                  key=lambda each: each.verified)[:VERIFIED]


def time_for(asked: Iterable[Held]) -> float:
    """For a request that renews these: no longer than one of them is held."""
    return max(0.1, min(lease.remaining for lease in asked))


# -------------------------------------------------------------------------------------- threads
class Holder(Protocol):
    """A store or a client: what it asks of the nodes. `timeout`: None: its own."""

    _renewer: Renewer

    def _grant(self, ttl: float, timeout: float | None) -> int: ...

    def _renew(self, ids: Collection[int], timeout: float) -> Collection[int]:
        """Those that have ended."""

    def _revoke(self, id: int, timeout: float | None) -> bool: ...

    def _keys_of(self, id: int, timeout: float | None) -> list[bytes]: ...

    def _lock_entry(self, key: bytes, timeout: float) -> Any: ...


class Lease(Held):
    """Keys that go when this process does: `with store.lease(10) as lease: store.put(key, value,
    lease=lease)`.

    It renews itself, and ends with the `with`: then its keys are deleted. If that was not possible
    in time it is `lost`, and raises LeaseLostError at its next use, the end of the `with` included.
    """

    def __init__(self, holder: Holder, ttl: float, timeout: float | None) -> None:
        super().__init__(ttl)
        self._holder, self._timeout = holder, timeout

    def __enter__(self) -> Self:
        if self._id:
            raise RuntimeError("a lease is held once: make a new one")
        sent = now()
        self.begin(self._holder._grant(self.ttl, self._timeout), sent)
        self._holder._renewer.hold(self._id, self)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        self.leaving = True
        if self._process != os.getpid() or self._why == ENDED:
            return
        renewer = self._holder._renewer
        renewer.drop(self._id)
        lost = self.lost
        try:
            self._holder._revoke(self._id, LAST_S if lost else self._timeout)
        except Error as failure:
            if not lost and renewer.renewals.release_later(self._id, self, failure):
                renewer.wake()
        if lost and kind is None:
            raise self.error()
        self.lose(ENDED)

    def keys(self) -> list[bytes]:
        """The keys that are on it."""
        return self._holder._keys_of(self.id, self._timeout)

    def revoke(self) -> None:
        """Ends it now, and deletes its keys."""
        id = self.id
        self._holder._renewer.drop(id)
        self._holder._revoke(id, self._timeout)
        self.lose(ENDED)


class Renewer:
    """Renews the leases of a store or a client, in a thread that is there while one is held. It
    refers to their holder through them only. It takes no locks, which Ctrl-C could leave held."""

    def __init__(self) -> None:
        self._begin()
        _renewers.add(self)

    def _begin(self) -> None:
        self.renewals = Renewals()
        self._inbox: queue.SimpleQueue[None] | None = None  # of the thread that is in charge
        self._wakes_at = 0.0

    def drop(self, id: int) -> None:
        self.renewals.discard(id)
        if not self.renewals and (inbox := self._inbox) is not None:
            inbox.put(None)  # the thread ends

    def hold(self, id: int, lease: Lease) -> None:
        self.renewals.add(id, lease)
        if self._inbox is None or lease.sent + RENEWED * lease.ttl < self._wakes_at:
            self.wake()

    def wake(self) -> None:
        if (inbox := self._inbox) is not None:
            inbox.put(None)
        else:
            threading.Thread(target=self._run, name="dengine-leases", daemon=True).start()

    def _run(self) -> None:
        inbox: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._inbox = inbox
        while self._inbox is inbox:  # else two were started at once, and the other one goes on
            self._wakes_at = float("inf")
            wait = self.renewals.wait()
            if wait is None:
                self._inbox = None
                if self.renewals:  # one was added before its thread could see that
                    self._inbox = inbox
            elif wait:
                self._wakes_at = now() + min(wait, LOOK_S)
                with contextlib.suppress(queue.Empty):
                    inbox.get(timeout=min(wait, LOOK_S))
            else:
                self._renew()

    def _renew(self) -> None:
        asked: dict[int, Any] = self.renewals.due()
        if not asked:
            self._release()
            return
        sent = now()
        holder = next(iter(asked.values()))._holder
        try:
            self.renewals.confirm(asked, holder._renew(asked.keys(), time_for(asked.values())),
                                  sent)
        except ClosedError as error:
            for lease in asked.values():
                lease.lose(str(error))
            self.renewals.failed()
        except Exception as error:  # the next attempt may fare better
            log.warning("%d leases were not renewed: %s", len(asked), error)
            self.renewals.failed()
        else:
            with contextlib.suppress(Error):
                for lease in to_verify(asked.values()):
                    if self.renewals.wait() == 0:  # renewals come first
                        break
                    lease.verify(holder._lock_entry(lease.lock[0], EXTRA_S))

    def _release(self) -> None:
        if (found := self.renewals.next_release()) is None:
            self.renewals.failed()
            return
        id, lease = found
        try:
            lease._holder._revoke(id, EXTRA_S)
        except Exception as error:
            self.renewals.released(id, error)
        else:
            self.renewals.released(id, None)


_renewers: weakref.WeakSet[Renewer] = weakref.WeakSet()


def _after_fork() -> None:
    """The leases are the parent's, and so is the thread."""
    for renewer in list(_renewers):
        renewer._begin()


os.register_at_fork(after_in_child=_after_fork)
