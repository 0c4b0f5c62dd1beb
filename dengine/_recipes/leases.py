"""Self-renewing leases: how long one is safely held, and when it is renewed.

The leases of one store, engine or client are renewed together, a third of their TTL after the last
renewal was sent, even if that one is still in flight. This module has the shared logic and the
threaded renewer; async_leases.py has asyncio's.
"""

from __future__ import annotations

import contextlib
import logging
import os
import queue
import threading
import time
import weakref
from collections.abc import Callable, Collection, Iterable
from types import MethodType, TracebackType
from typing import Any, Protocol, Self

from dengine._model.arguments import Duration, check_ttl
from dengine._model.types import public
from dengine._system.fork_hooks import check_fork, register
from dengine.errors import (
    ClosedError,
    Error,
    FatalError,
    LeaseLostError,
    NoSpaceError,
    UnavailableError,
)

log = logging.getLogger("dengine.leases")
Block = Callable[[], object]  # returns a true value until a `with` block has ended

# Fractions of the TTL, counted from when the last confirmed renewal was sent.
SAFE_FRACTION = 0.8  # leaves a margin for a leader's faster clock and for the holder to react
RENEW_FRACTION = 1 / 3  # a renewal is due
BATCH_FRACTION = 1 / 5  # the lease joins the renewal of another one

RETRY_DELAY_S = 0.5  # delay after a failed renewal
RECHECK_S = 1.0  # longest sleep: timers do not advance while the machine is suspended
REVOKE_TIMEOUT_S = 1.0  # timeout for revoking a lease that is lost, or whose task was cancelled
SIDE_TIMEOUT_S = 0.3  # timeout for the renewer's requests other than renewals
LATE_S = 1.0  # a renewal that is overdue by this much shows an outage, for twice as long after it
MAX_VERIFIED = 16  # lock keys that are checked after one renewal
ENDED = "it was released by its holder"
NO_BLOCK, ENDED_BLOCK = lambda: True, lambda: False  # see `block_of`
ALREADY_USED = "a lease can be entered only once; create a new one"


def now() -> float:
    """Return a monotonic time that keeps advancing while the machine is suspended."""
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if hasattr(time, "CLOCK_MONOTONIC"):  # counts sleep on macOS, unlike time.monotonic()
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return time.monotonic()  # counts sleep on Windows


class BlockExit:
    """Wraps an `__exit__`, so that its object can tell when a `with` block has ended.

    Ctrl-C can end `__exit__` before its first instruction. But only the `with` statement refers to
    the bound method, which it looks up before it calls `__enter__`.
    """

    def __init__(self, function: Callable[..., None]) -> None:
        self.function = function

    def __get__(self, instance: Any, _: object = None) -> Callable[..., None]:
        if instance is None:
            return self.function
        bound = MethodType(self.function, instance)
        instance._next_block = weakref.ref(bound)
        return bound


def block_of(instance: Any) -> Block:
    """In `__enter__`, return a function that is true until the block has ended, if there is one."""
    block = getattr(instance, "_next_block", None)
    return block if block is not None and block() else NO_BLOCK


class BaseLease:
    """The holder's view of a lease.

    The leader may start the TTL at any moment after the request was sent. The holder therefore
    counts from the time of sending, and trusts only part of the TTL. A lost lease stays lost.
    """

    def __init__(self, ttl: Duration, timeout: float | None = None) -> None:
        self.ttl: float = check_ttl(ttl)
        """The time to live, in seconds."""
        self._timeout = timeout  # of its requests; None means the backend's default
        self._sent = 0.0  # when the last confirmed renewal was sent
        self._late_at = float("-inf")  # when an overdue renewal was last confirmed
        self._id = 0
        self._why = ""  # why it was lost; empty while it is held
        self._process = 0  # the process that may revoke it; 0 if there is nothing to revoke
        self._block: Block = NO_BLOCK
        self._lock_key = b""  # the key of the lock that it holds, if any
        self._lock_token = 0  # the revision of that key
        self._verified = 0.0  # when that key was last read

    @property
    def _exiting(self) -> bool:
        """Whether its block has ended. It is then not renewed, even if cleanup was cut short."""
        return not self._block()

    def _begin(self, id: int, sent: float) -> None:
        process = os.getpid()  # first, so that no interrupt comes between the assignments
        self._id = id
        self._sent = sent
        self._why = ""
        self._process = process

    def _expect_grant(self, id: int) -> None:
        """Take the id of a grant that is yet to be sent.

        Leaving the block then revokes it, even after a lost response or an interrupt.
        """
        self._timeout = SIDE_TIMEOUT_S  # after that, the renewer goes on trying
        self._begin(id, now())

    def _forget_grant(self) -> None:
        """Give up that id, as the grant was refused: there is no such lease, or it is not ours."""
        self._id = 0
        self._process = 0

    def _set_timeout(self, timeout: float | None) -> None:
        self._timeout = timeout

    def _hold_lock(self, key: bytes, token: int) -> None:
        """Record that `key` holds a lock. Requests get the default timeout from now on."""
        self._lock_token = token  # first, as the renewer verifies it once it sees the key
        self._lock_key = key
        self._timeout = None

    def _end_block(self) -> None:
        """Stop the renewals, in case the release that follows is interrupted."""
        self._block = ENDED_BLOCK

    def _confirm(self, sent: float) -> None:
        if self._is_overdue():
            self._late_at = now()
        self._sent = max(self._sent, sent)

    def _is_overdue(self) -> bool:
        return now() > self._sent + RENEW_FRACTION * self.ttl + LATE_S

    def _shows_outage(self) -> bool:
        """Return whether the cluster is failing to renew the lease, or was until a moment ago."""
        return self._is_overdue() or now() < self._late_at + 2 * LATE_S

    def _verify(self, entry: Any) -> None:
        """Check the lock's key, which any write can remove below cluster version 3."""
        self._verified = now()
        if (
            self._lock_key
            and not self._exiting
            and (entry is None or entry.mod_revision != self._lock_token)
        ):
            self._lose("its key was deleted or overwritten")

    def _lose(self, why: str) -> None:
        self._why = self._why or why

    @property
    def id(self) -> int:
        """The lease's id, accepted by `lease=`. Raises LeaseLostError if the lease is lost."""
        self.check()
        return self._id

    @property
    def remaining(self) -> float:
        """The seconds for which the lease is certain to be held, or 0 if it is lost."""
        if self._id == 0 or self._why:
            return 0.0
        left = self._sent + SAFE_FRACTION * self.ttl - now()
        if left <= 0:
            self._lose(f"it was not renewed for {SAFE_FRACTION * self.ttl:g} s")
        elif self._process != os.getpid():
            self._lose("it belongs to the parent process")
        return 0.0 if self._why else left

    @property
    def why(self) -> str:
        """The reason why the lease was lost, or an empty string."""
        return self._why

    @property
    def lost(self) -> bool:
        """Whether the lease has ended or may have expired."""
        return self.remaining == 0

    def check(self) -> None:
        """Raise LeaseLostError if the lease is lost, or RuntimeError if it was never entered."""
        if self._id == 0:
            raise RuntimeError("the lease is not held; use `with`")
        if self.lost:
            raise self._lost_error()

    def _lost_error(self) -> LeaseLostError:
        return LeaseLostError(
            f"lease {self._id} was lost because {self._why}; its keys are or "
            "will be deleted, so stop relying on them and create a new lease"
        )

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._id}, {self.remaining:.1f} of {self.ttl:g} s left>"


class Renewals:
    """Schedules the renewals of held leases, in batches, and the retries of failed releases."""

    def __init__(self) -> None:
        self._held: dict[int, BaseLease] = {}
        self._unreleased: dict[int, BaseLease] = {}  # leases whose release failed
        self._in_flight: dict[int, float] = {}  # when a lease's latest unfinished renewal was sent
        self._retry_at = 0.0  # earliest time of the next attempt

    def __bool__(self) -> bool:
        return bool(self._held or self._unreleased)

    def add(self, id: int, lease: BaseLease) -> None:
        self._held[id] = lease

    def discard(self, id: int) -> None:
        self._held.pop(id, None)

    def wait(self) -> float | None:
        """Return the seconds until there is work to do, or None if there are no leases."""
        times = [self._after(lease, RENEW_FRACTION) for lease in list(self._held.values())]
        times += [0.0] if self._unreleased else []
        return max(0.0, max(min(times), self._retry_at) - now()) if times else None

    def due(self) -> dict[int, BaseLease]:
        at = now()
        return {
            id: lease
            for id, lease in list(self._held.items())
            if at >= self._after(lease, BATCH_FRACTION) and not (lease.lost or lease._exiting)
        }

    def _after(self, lease: BaseLease, fraction: float) -> float:
        """Return when that much of the TTL will have passed since the latest renewal was sent."""
        return max(lease._sent, self._in_flight.get(lease._id, 0.0)) + fraction * lease.ttl

    def begin(self, due: dict[int, BaseLease]) -> tuple[float, float]:
        """Record a renewal, and return its start and its timeout.

        It may take until the first of the leases would be lost, if earlier renewals succeed.
        """
        sent = now()
        timeout = min(self._after(lease, SAFE_FRACTION) for lease in due.values()) - sent
        self._in_flight.update(dict.fromkeys(due, sent))
        return sent, max(0.1, timeout)

    def end(self, due: dict[int, BaseLease], sent: float) -> None:
        """Record that a renewal is over, after `confirm` or `failed`."""
        for id in due:
            if self._in_flight.get(id) == sent:
                self._in_flight.pop(id, None)

    def confirm(self, due: dict[int, BaseLease], gone: Collection[int], sent: float) -> None:
        gone = set(gone)
        for id, lease in due.items():
            if id not in self._held:  # released meanwhile, so not a loss
                continue
            if id in gone:
                lease._lose("it expired or was revoked")
            else:
                lease._confirm(sent)
        self._forget_lost()

    def failed(self) -> None:
        self._retry_at = now() + RETRY_DELAY_S
        self._forget_lost()

    def _forget_lost(self) -> None:
        for id in [id for id, lease in list(self._held.items()) if lease.lost]:
            self.discard(id)

    def release_later(self, id: int, lease: BaseLease, error: Error) -> bool:
        """Record a failed release, and return whether it will be retried."""
        if isinstance(error, (ClosedError, FatalError)) or now() > lease._sent + lease.ttl:
            return False
        log.warning(
            "lease %d could not be released; retrying, and it expires within %g s anyway: %s",
            id,
            lease.ttl,
            error,
        )
        self._unreleased[id] = lease
        return True

    def next_release(self) -> tuple[int, Any] | None:
        return next(iter(list(self._unreleased.items())), None)

    def released(self, id: int, error: Exception | None) -> None:
        lease = self._unreleased.pop(id, None)
        if lease is not None and isinstance(error, (UnavailableError, NoSpaceError)):
            self.failed()
            if now() < lease._sent + 2 * lease.ttl:  # leases do not age while there is no leader
                self._unreleased[id] = lease


def to_verify(leases: Iterable[Any]) -> list[Any]:
    """Return the leases whose lock keys should be checked next."""
    return sorted(
        (each for each in leases if each._lock_key and not each.lost),
        key=lambda each: each._verified,
    )[:MAX_VERIFIED]


# -------------------------------------------------------------------------------------- threads
class Backend(Protocol):
    """What a lease needs from a Store or Client. A `timeout` of None means the default."""

    _renewer: Renewer

    def _grant(self, ttl: float, timeout: float | None) -> int: ...

    def _renew(self, ids: Collection[int], timeout: float) -> Collection[int]:
        """Renew the leases, and return the ids of those that no longer exist."""

    def _revoke(self, id: int, timeout: float | None) -> bool: ...

    def _keys_of(self, id: int, timeout: float | None) -> list[bytes]: ...

    def _lock_entry(self, key: bytes, timeout: float) -> Any: ...


@public
class Lease(BaseLease):
    """A lease whose keys are deleted when its holder exits or dies. Returned by `lease`.

        with store.lease(10) as lease:
            store.put(key, value, lease=lease)

    A background thread renews it. Leaving the `with` block revokes it and deletes its keys. If it
    cannot be renewed in time, `lost` becomes true and every later use raises LeaseLostError,
    including leaving the block.
    """

    def __init__(self, backend: Backend, ttl: Duration, timeout: float | None) -> None:
        super().__init__(ttl, timeout)
        self._backend = backend

    def __enter__(self) -> Self:
        return self._enter(self._backend._grant, block_of(self))

    def _enter(self, grant: Callable[[float, float | None], int], block: Block) -> Self:
        """Create the lease with `grant`, and renew it until `block` has ended."""
        if self._id:
            raise RuntimeError(ALREADY_USED)
        sent = now()
        self._block = block
        self._begin(grant(self.ttl, self._timeout), sent)
        self._backend._renewer.hold(self._id, self)
        return self

    @BlockExit
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._block = ENDED_BLOCK
        if self._process != os.getpid() or self._why == ENDED:
            return
        renewer = self._backend._renewer
        renewer.drop(self._id)
        lost = self.lost
        try:
            self._backend._revoke(self._id, REVOKE_TIMEOUT_S if lost else self._timeout)
        except Error as failure:
            if not lost and renewer.renewals.release_later(self._id, self, failure):
                renewer.wake()
        if lost and kind is None:
            raise self._lost_error()
        self._lose(ENDED)

    def keys(self) -> list[bytes]:
        """Return the keys that are attached to the lease."""
        return self._backend._keys_of(self.id, self._timeout)

    def revoke(self) -> None:
        """End the lease now and delete its keys."""
        id = self.id
        self._backend._renewer.drop(id)
        self._backend._revoke(id, self._timeout)
        self._lose(ENDED)


class Renewer:
    """Renews the leases of a Store or Client, in a thread that ends a second after the last one.

    Each renewal gets a further thread, so that a slow one does not delay the next. The renewer
    refers to the backend only through the leases, and takes no locks, which a KeyboardInterrupt
    could leave held.
    """

    _pid: int

    def __init__(self) -> None:
        self._after_fork()
        register(self)

    def _after_fork(self) -> None:
        """Begin without leases and threads."""
        self.renewals = Renewals()
        self._inbox: queue.SimpleQueue[None] | None = None  # of the active thread
        self._threads: list[threading.Thread] = []
        self._wakes_at = 0.0
        self._may_linger = False  # a lease was held lately, so another may follow

    def drop(self, id: int) -> None:
        self.renewals.discard(id)

    def hold(self, id: int, lease: Lease) -> None:
        check_fork(self)
        self.renewals.add(id, lease)
        self._may_linger = True
        if self._inbox is None or lease._sent + RENEW_FRACTION * lease.ttl < self._wakes_at:
            self.wake()

    def wake(self) -> None:
        if (inbox := self._inbox) is not None:
            inbox.put(None)
        else:
            self._start(self._run)

    def _start(self, target: Callable[..., None], *args: object) -> None:
        thread = threading.Thread(target=target, args=args, name="dengine-leases", daemon=True)
        self._threads = [*filter(threading.Thread.is_alive, self._threads), thread]
        thread.start()

    def join(self) -> None:
        """Wait for the threads to exit, unless there are still leases to renew."""
        check_fork(self)
        if not self.renewals:
            self._may_linger = False
            if (inbox := self._inbox) is not None:
                inbox.put(None)
            for thread in self._threads:
                with contextlib.suppress(RuntimeError):  # it is this thread, or has yet to start
                    thread.join(RECHECK_S)

    def _run(self) -> None:
        inbox: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._inbox = inbox
        while self._inbox is inbox:  # if two threads started at once, only the later one continues
            self._wakes_at = float("inf")
            wait = self.renewals.wait()
            if wait is None and self._may_linger:
                wait, self._may_linger = RECHECK_S, False
            if wait is None:
                self._inbox = None
                if self.renewals:  # a lease was added by a thread that still saw this inbox
                    self._inbox = inbox
            elif wait:
                self._wakes_at = now() + min(wait, RECHECK_S)
                with contextlib.suppress(queue.Empty):
                    inbox.get(timeout=min(wait, RECHECK_S))
            else:
                self._work()

    def _work(self) -> None:
        if not (due := self.renewals.due()):
            self._release()
            return
        sent, timeout = self.renewals.begin(due)
        try:
            self._start(self._renew, due, sent, timeout)
        except RuntimeError:  # the process has too many threads, or is exiting
            self._renew(due, sent, timeout)

    def _renew(self, due: dict[int, Any], sent: float, timeout: float) -> None:
        backend = next(iter(due.values()))._backend
        try:
            self.renewals.confirm(due, backend._renew(due.keys(), timeout), sent)
        except ClosedError as error:
            for lease in due.values():
                lease._lose(str(error))
            self.renewals.failed()
        except Exception as error:  # the next attempt may succeed
            log.warning("failed to renew %d leases: %s", len(due), error)
            self.renewals.failed()
        else:
            with contextlib.suppress(Error):
                for lease in to_verify(due.values()):
                    lease._verify(backend._lock_entry(lease._lock_key, SIDE_TIMEOUT_S))
        self.renewals.end(due, sent)
        if (inbox := self._inbox) is not None:
            inbox.put(None)

    def _release(self) -> None:
        if (found := self.renewals.next_release()) is None:
            self.renewals.failed()
            return
        id, lease = found
        try:
            lease._backend._revoke(id, SIDE_TIMEOUT_S)
        except Exception as error:
            self.renewals.released(id, error)
        else:
            self.renewals.released(id, None)
