"""How long a lease is safely held, and when it is renewed. This module sends nothing.

The leases of one store, engine or client are renewed together, a third of their TTL after the last
renewal was sent, even if that one is still in flight. threads.py does that in threads, and
tasks.py in tasks.

A holder's deadline counts from when it sent the request. The cluster starts counting later, so the
holder always stops first, even after a lost response or a suspend.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Generic, TypeVar

from dengine import _later as later
from dengine._model.arguments import Duration, check_ttl
from dengine.errors import (
    ClosedError,
    Error,
    FatalError,
    LeaseLostError,
    NoSpaceError,
    UnavailableError,
)

if TYPE_CHECKING:
    from dengine._api.backend._async import AsyncBackend
    from dengine._api.backend._sync import Backend

log = later.Logger("dengine.leases")
L = TypeVar("L", bound="BaseLease")
Block = Callable[[], object]  # returns a true value until a `with` block has ended

# Fractions of the TTL, counted from when the last confirmed renewal was sent.
SAFE_FRACTION = 0.8  # leaves a margin for a leader's faster clock and for the holder to react
RENEW_FRACTION = 1 / 3  # a renewal is due
BATCH_FRACTION = 1 / 5  # the lease joins the renewal of another one

RETRY_DELAY_S = 0.5  # delay after a failed renewal
RECHECK_S = 1.0  # longest sleep: timers do not advance while the machine is suspended
REVOKE_TIMEOUT_S = 1.0  # timeout for revoking a lease that is lost, or whose task was cancelled
SIDE_TIMEOUT_S = 0.3  # timeout for the renewer's requests other than renewals
MIN_TIMEOUT_S = 0.1  # shortest timeout of a request for a lease that is about to be lost
# A renewal that is overdue by this much indicates an outage. Once it is confirmed, the outage still
# counts for twice this time.
LATE_S = 1.0
ENDED = "it was released by its holder"
ALREADY_USED = "a lease can be entered only once; create a new one"


def no_block() -> bool:
    """The Block of a lease that was entered without a `with` statement. It never ends."""
    return True


def ended_block() -> bool:
    """The Block of a lease whose `__exit__` has begun."""
    return False


# A pickled lease would be a second holder that nothing renews, so pickling must fail. Every lease
# has a Block, and pickle refuses a function that it cannot find by its name. The name set here
# appears in that error. A `__reduce__` that raises would go too far: it would also stop `copy`, and
# keep cloudpickle from sending an unused lock to a worker.
no_block.__qualname__ = ended_block.__qualname__ = "<part of a lock or lease>"


def now() -> float:
    """Return a monotonic time that keeps advancing while the machine is suspended."""
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if hasattr(time, "CLOCK_MONOTONIC"):  # counts sleep on macOS, unlike time.monotonic()
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return time.monotonic()  # counts sleep on Windows


class BaseLease:
    """The holder's view of a lease.

    The leader may start the TTL at any moment after the request was sent. The holder therefore
    counts from the time of sending, and trusts only part of the TTL. A lost lease stays lost.
    """

    if TYPE_CHECKING:  # see `public`
        _backend: Backend | AsyncBackend

    def __init__(self, ttl: Duration, timeout: float | None = None) -> None:
        self.ttl: float = check_ttl(ttl)
        """The time to live, in seconds."""
        self._timeout = timeout  # of its requests; None means the backend's default
        self._sent = 0.0  # when the last confirmed renewal was sent
        self._late_at = float("-inf")  # when an overdue renewal was last confirmed
        self._id = 0
        self._why = ""  # why it was lost; empty while it is held
        self._process = 0  # the process that may revoke it; 0 if there is nothing to revoke
        self._block: Block = no_block
        self._lock_key = b""  # the key of the lock that it holds, if any

    @property
    def _exiting(self) -> bool:
        """Whether its block has ended. It is then not renewed, even if cleanup was cut short."""
        return not self._block()

    def _begin(self, id: int, sent: float) -> None:
        # This call comes first, so that no interrupt can arrive between the assignments.
        process = os.getpid()
        self._id = id
        self._sent = sent
        self._why = ""
        self._process = process

    def _expect_grant(self, id: int) -> None:
        """Take the id of a grant that is yet to be sent.

        Leaving the block then revokes it, even after a lost response or an interrupt.
        """
        # The timeout for revoking is short, because the renewer goes on trying afterwards.
        self._timeout = SIDE_TIMEOUT_S
        self._begin(id, now())

    def _forget_grant(self) -> None:
        """Give up that id, as the grant was refused: there is no such lease, or it is not ours."""
        self._id = 0
        self._process = 0

    def _set_timeout(self, timeout: float | None) -> None:
        self._timeout = timeout

    def _hold_lock(self, key: bytes) -> None:
        """Record that `key` holds a lock. Requests get the default timeout from now on."""
        self._lock_key = key
        self._timeout = None

    def _end_block(self) -> None:
        """Stop the renewals, in case the release that follows is interrupted."""
        self._block = ended_block

    def _confirm(self, sent: float) -> None:
        if self._is_overdue():
            self._late_at = now()
        self._sent = max(self._sent, sent)

    def _renewal_due_at(self) -> float:
        return self._sent + RENEW_FRACTION * self.ttl

    def _is_overdue(self) -> bool:
        return now() > self._renewal_due_at() + LATE_S

    def _shows_outage(self) -> bool:
        """Return whether the cluster is failing to renew the lease, or was until a moment ago."""
        return self._is_overdue() or now() < self._late_at + 2 * LATE_S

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


class Renewals(Generic[L]):
    """Schedules the renewals of held leases, in batches, and the retries of failed releases."""

    def __init__(self) -> None:
        self._held: dict[int, L] = {}
        self._unreleased: dict[int, L] = {}  # leases whose release failed
        self._in_flight: dict[int, float] = {}  # when a lease's latest unfinished renewal was sent
        self._retry_at = 0.0  # earliest time of the next attempt

    def __bool__(self) -> bool:
        return bool(self._held or self._unreleased)

    def add(self, id: int, lease: L) -> None:
        self._held[id] = lease

    def discard(self, id: int) -> None:
        self._held.pop(id, None)

    def wait(self) -> float | None:
        """Return the seconds until there is work to do, or None if there are no leases."""
        times = [self._after(lease, RENEW_FRACTION) for lease in list(self._held.values())]
        if self._unreleased:
            times.append(0.0)
        if not times:
            return None
        next_at = max(min(times), self._retry_at)
        return max(0.0, next_at - now())

    def due(self) -> dict[int, L]:
        at = now()
        return {
            id: lease
            for id, lease in self._held.copy().items()
            if at >= self._after(lease, BATCH_FRACTION) and not (lease.lost or lease._exiting)
        }

    def _after(self, lease: L, fraction: float) -> float:
        """Return when that much of the TTL will have passed since the latest renewal was sent."""
        return max(lease._sent, self._in_flight.get(lease._id, 0.0)) + fraction * lease.ttl

    def begin(self, due: dict[int, L]) -> tuple[float, float]:
        """Record a renewal, and return its start and its timeout.

        It may take until the first of the leases would be lost, if earlier renewals succeed.
        """
        sent = now()
        timeout = min(self._after(lease, SAFE_FRACTION) for lease in due.values()) - sent
        self._in_flight.update(dict.fromkeys(due, sent))
        return sent, max(MIN_TIMEOUT_S, timeout)

    def end(self, due: dict[int, L], sent: float) -> None:
        """Record that a renewal is over, after `confirm` or `failed`."""
        for id in due:
            if self._in_flight.get(id) == sent:
                self._in_flight.pop(id, None)

    def confirm(self, due: dict[int, L], gone: Collection[int], sent: float) -> None:
        gone = set(gone)
        for id, lease in due.items():
            # A lease that was released meanwhile has not been lost.
            if id not in self._held:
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
        for id, lease in self._held.copy().items():
            if lease.lost and self._held.pop(id, None) and not lease._exiting:
                log.warning("lease %d is no longer renewed, because %s", id, lease.why)

    def release_later(self, id: int, lease: L, error: Error) -> bool:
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

    def next_release(self) -> tuple[int, L] | None:
        return next(iter(self._unreleased.copy().items()), None)

    def released(self, id: int, error: Exception | None) -> None:
        lease = self._unreleased.pop(id, None)
        if lease is not None and isinstance(error, (UnavailableError, NoSpaceError)):
            self.failed()
            # The release is retried beyond the TTL, because leases do not age without a leader.
            if now() < lease._sent + 2 * lease.ttl:
                self._unreleased[id] = lease
