"""Fair distributed locks with fencing tokens, and leader election on top of them.

Each contender creates a key from the lock's name and the id of its own lease, and attaches the key
to that lease. The oldest key holds the lock. Its revision is the fencing token, which therefore
grows with each holder. A waiter watches only the key just ahead of its own, and within a process
only the first waiter watches at all, so a release wakes a single waiter. One commit creates the
lease and the key, and says whether the key is the oldest.

BaseLock has the protocol. Lock adds waiting for threads, and tasks.py for asyncio tasks.

The contender chooses the lease's id, so that it can revoke the lease after a lost response. The
request has an idempotency key, or a delayed attempt could take the lock again after its release. If
no attempt was confirmed, the revocation could overtake them all. A client therefore first sends it
with that same key: whichever of the two comes second is refused.
"""

from __future__ import annotations

import json
import os
import re
import socket
import sys
import threading
import time
from abc import ABC, abstractmethod
from bisect import insort
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from inspect import (
    Parameter,
    isasyncgenfunction,
    iscoroutine,
    iscoroutinefunction,
    isgeneratorfunction,
    signature,
)
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Never, Self, TypeVar

from dengine import _later as later
from dengine._api.backend import QueuePosition, Writes
from dengine._api.blocking import resolve, run_blocking
from dengine._api.leases.state import (
    ENDED,
    MIN_TIMEOUT_S,
    REVOKE_TIMEOUT_S,
    SIDE_TIMEOUT_S,
    BaseLease,
    Block,
)
from dengine._api.leases.threads import BlockExit, Lease, LeaseBackend, block_of
from dengine._model.arguments import Duration, Fence, RangeArguments, as_bytes, check_fence
from dengine._model.interrupts import ignoring_watch_timeout
from dengine._model.names import WAITERS as WAITERS
from dengine._model.names import masked_lock
from dengine._model.outcomes import Operations, Outcome, PackedOperations, fence_error
from dengine._model.types import Bytes, Write, public
from dengine._system.clock import monotonic
from dengine._system.fork_hooks import call_after_fork
from dengine.errors import (
    Error,
    LeaseLostError,
    NotProposedError,
    RequestError,
    UnavailableError,
)

if TYPE_CHECKING:
    import asyncio

    from dengine._api.leases.tasks import AsyncLease, AsyncLeaseBackend
    from dengine._api.locks import tasks  # noqa: F401

later.import_on_use(globals())

log = later.Logger("dengine.locks")
T = TypeVar("T")
E = TypeVar("E", bound="threading.Event | asyncio.Event")

MAX_NAME_BYTES = 4096 - len(WAITERS) - 16  # the lease id takes 16 hex digits
LEASE_ID = re.compile(b"[0-9a-f]{16}")
CHOSEN_IDS = 2**52  # contenders choose lease ids below this, where the generated ones begin
RETRY_DELAY_S = 0.5  # delay after a transient failure
RECHECK_S = 60.0  # a waiter rechecks its position this often, in case it missed an event
# The requests of a lock with a short timeout get what is left of it, but at least the minimum.
SHORT_TIMEOUT_S = 5.0
MIN_REQUEST_S = 1.0
# Long waits are split into parts of this length. On Windows, Ctrl-C does not interrupt a thread's
# wait, and a long timeout overflows.
MAX_WAIT_S = 1.0
IN_USE = "this lock object is already in use; call lock(name) in each thread, task and process"
INTERRUPTIONS = LeaseLostError, UnavailableError  # errors after which `lead` may campaign again
LEADERSHIP_LOST = "lost leadership, campaigning again: %s"


class Name:
    """A validated lock name. Raises RequestError for an invalid one."""

    def __init__(self, name: Bytes) -> None:
        self.raw = as_bytes(name)
        self.waiters = self.raw + WAITERS  # prefix of the keys of the holder and all waiters
        self.range: RangeArguments = self.waiters, b"", b"", None, False, False
        if not 1 <= len(self.raw) <= MAX_NAME_BYTES:
            raise RequestError(
                f"lock name must be 1 to {MAX_NAME_BYTES} bytes long, not {len(self.raw)}"
            )
        if WAITERS in self.raw:
            raise RequestError(
                f"lock name must not contain {WAITERS.decode()!r}, which separates "
                "the name from the holder in its keys"
            )

    def key(self, lease: int) -> bytes:
        return self.waiters + b"%016x" % lease

    def __str__(self) -> str:
        return repr(masked_lock(self.raw))

    def timeout_error(self) -> TimeoutError:
        return TimeoutError(
            f"timed out waiting for the lock {self}, which has another holder or "
            "an earlier waiter; retry, or use a longer timeout"
        )

    def lost_error(self, why: str) -> LeaseLostError:
        return LeaseLostError(
            f"the lock {self} was lost because {why}; it may have a new holder, "
            "so stop the work that it protects and acquire it again"
        )


def is_lock_key(key: bytes, lease: int | None) -> bool:
    """Return whether `key`, which is attached to `lease`, holds or waits for a lock."""
    if not lease:
        return False
    return key.endswith(b"%b%016x" % (WAITERS, lease))


@public
class Holder(NamedTuple):
    """Who holds a lock or leads an election, as returned by `holder`.

    `token` is its fencing token. `label` is that of `lock` or `lead`, or else a host name and a
    process id.
    """

    token: int
    label: str


def queue_of(keys: Iterable[tuple[bytes, bytes, int]]) -> list[Holder]:
    """Return the holder and the waiters, given the keys of one lock with values and revisions."""
    return sorted(Holder(token, value.decode(errors="replace")) for _, value, token in keys)


def new_lease_id() -> int:
    return int.from_bytes(os.urandom(8)) % CHOSEN_IDS or 1


class Waiter(NamedTuple):
    """A thread or task in this process's queue for a lock.

    Waiters compare by their first two fields, without running Python code, so that threads can
    share a queue without a lock.
    """

    token: int
    event_id: int  # tells apart waiters with the same token
    event: threading.Event | asyncio.Event
    lease: BaseLease


Queue = list[Waiter]  # sorted
_queues: dict[object, Queue] = {}
call_after_fork(_queues.clear)


@contextmanager
def queued(
    name: object, token: int, event: threading.Event | asyncio.Event, lease: BaseLease
) -> Iterator[Queue]:
    """Join this process's queue for a lock, and set `event` on reaching the front.

    The local queue only saves requests. The cluster alone decides who holds the lock.
    """
    waiters = _queues.setdefault(name, [])
    waiter = Waiter(token, id(event), event, lease)
    try:
        insort(waiters, waiter)
        wake_first(waiters)
        yield waiters
    finally:
        with suppress(ValueError):
            waiters.remove(waiter)
        wake_first(waiters)
        if not waiters and _queues.get(name) is waiters:
            _queues.pop(name, None)


def wake_first(waiters: Queue) -> None:
    """Set the event of the first waiter, after dropping any that Ctrl-C has left in the queue."""
    while (first := next(iter(waiters), None)) is not None and first.lease._exiting:
        with suppress(ValueError):  # another thread has removed it
            waiters.remove(first)
    # `set` takes a lock, which Ctrl-C may have left held.
    if first is not None and not first.event.is_set():
        first.event.set()


class BaseLock(ABC, Generic[E]):
    """The locking protocol. Its coroutines suspend only in AsyncLock; see blocking.py."""

    def __init__(
        self,
        backend: LeaseBackend | AsyncLeaseBackend,
        name: Bytes,
        ttl: Duration,
        timeout: float | None,
        label: str,
    ) -> None:
        if not isinstance(label, str):
            raise TypeError(f"the label must be a str, not {type(label).__name__}")
        self._label = label
        self._backend = backend
        self._name = Name(name)
        self._timeout = timeout
        self._lease: Lease | AsyncLease = backend.lease(ttl)
        self._retry_unavailable = False  # keep waiting while the cluster is unavailable
        self._abandoned = 0  # an earlier lease of this contender that may still be in the queue
        self._queue: Queue = []  # this process's waiters
        self._revision = 0  # of our key; it becomes the token once we hold the lock
        self._is_first = False  # the commit that created our key found no other
        self.token: int = 0
        """The fencing token, which grows with each holder. It is 0 until the lock is acquired."""

    @property
    def name(self) -> bytes:
        """The name of the lock."""
        return self._name.raw

    @property
    def lost(self) -> bool:
        """Whether the lock is no longer safely held, so that it may have another holder."""
        return self._lease.lost or not self._lease._lock_key

    @property
    def fence(self) -> tuple[bytes, int]:
        """The (name, fencing token) pair, which `fence=` accepts even in another process.

        Raises LeaseLostError if the lock is lost.
        """
        self.check()
        return self.name, self.token

    def check(self) -> None:
        """Raise LeaseLostError if the lock is lost, or RuntimeError if it was never acquired."""
        if self.token == 0:
            raise RuntimeError(f"the lock is not held; use `{self._statement}`")
        if self.lost:
            raise self._name.lost_error(self._lease.why or ENDED)

    def __repr__(self) -> str:
        return f"<dengine.{type(self).__name__} {self._name}, token {self.token}, {self._lease!r}>"

    def _owner(self) -> str:
        """Return the value of our key."""
        return self._label or f"{socket.gethostname()} {os.getpid()}"

    def _campaign(self, previous: BaseLock[E] | None) -> Self:
        """Make this lock wait through outages. `previous` is the one that this candidate lost."""
        self._retry_unavailable = True
        self._abandoned = 0 if previous is None else previous._lease._id
        return self

    async def _acquire(self) -> None:
        """Wait for the lock. If the lease is lost meanwhile, queue again with a new one."""
        end = monotonic() + (float("inf") if self._timeout is None else self._timeout)
        is_retry = False
        while True:
            self._lease = self._backend.lease(self._lease.ttl)
            try:
                await self._revoke_abandoned()
                self._lease._set_timeout(self._request_timeout(end))
                return await self._wait_with_lease(end)
            except LeaseLostError as error:
                if is_retry and monotonic() > end:
                    raise TimeoutError(
                        f"timed out waiting for the lock {self._name}: {error}"
                    ) from error
                is_retry = True
                log.warning("lost our place in the queue for the lock %s: %s", self._name, error)
            except UnavailableError as error:
                if not self._retry_unavailable:
                    raise
                log.warning(
                    "cluster unavailable, still waiting for the lock %s: %s", self._name, error
                )
            self._abandoned = self._lease._id or self._abandoned
            await self._sleep(RETRY_DELAY_S)

    async def _revoke_abandoned(self) -> None:
        """Leases do not age during an outage, so ours would block the lock for a TTL after it."""
        if self._abandoned:
            entry = await resolve(
                self._backend._lock_entry(self._name.key(self._abandoned), SHORT_TIMEOUT_S)
            )
            if entry is not None and entry.value == self._owner().encode():
                await resolve(self._backend._revoke(self._abandoned, None))
            self._abandoned = 0

    def _request_timeout(self, end: float) -> float | None:
        """Return the timeout for a request that must end near `end`, or None for the default."""
        if not self._backend._waits_for_nodes:
            return None
        left = end - monotonic()
        return max(left, MIN_REQUEST_S) if self._timeout and left < SHORT_TIMEOUT_S else None

    async def _grant(self, ttl: float, seconds: float | None) -> int:
        """Create the lease and our key. Return the lease's id."""
        # Try twice, because the ID may be in use, and that error has no code of its own.
        with suppress(RequestError):
            return await self._join(new_lease_id(), ttl, seconds)
        return await self._join(new_lease_id(), ttl, seconds)

    async def _join(self, id: int, ttl: float, seconds: float | None) -> int:
        try:
            self._lease._expect_grant(id)
            self._revision, self._is_first = await resolve(
                self._backend._join_lock(self._name.key(id), self._owner(), id, ttl, seconds)
            )
        except (RequestError, NotProposedError):
            self._lease._forget_grant()
            raise
        return id

    async def _wait(self, end: float, new_event: Callable[[], E], loop: object = None) -> None:
        """Return once we hold the lock. The event is a thread's or a task's."""
        key = self._name.key(self._lease.id)
        # If we give up on the lock, revoking the lease must not overrun our timeout by much.
        self._lease._set_timeout(REVOKE_TIMEOUT_S if self._timeout else None)
        if not self._is_first:
            await self._wait_in_queue(end, new_event(), loop)
        # The lease may have been lost while the process was paused.
        self._lease.check()
        self.token = self._revision
        self._lease._hold_lock(key)

    async def _wait_in_queue(self, end: float, event: E, loop: object) -> None:
        name = id(self._backend), self._name.raw, loop
        with queued(name, self._revision, event, self._lease) as self._queue:
            await self._wait_for_event(event, end)
            while (position := await self._position_by(end)).ahead:
                is_waiter = LEASE_ID.fullmatch(position.ahead, len(self._name.waiters))
                if not is_waiter:
                    log.warning(
                        "the lock %s is blocked by a key that continues its name with %r",
                        self._name,
                        WAITERS.decode(),
                    )
                if is_waiter and position.orphan:
                    log.warning(
                        "deleting a key that blocks the lock %s and has no lease (it may be a "
                        "copied key)",
                        self._name,
                    )
                    await resolve(self._backend.delete(position.ahead))
                else:
                    await self._wait_for_change(position.ahead, position.revision, end)

    async def _position_by(self, end: float) -> QueuePosition:
        while True:
            try:
                return await self._position(self._request_timeout(end))
            except UnavailableError:
                if self._lease.lost or monotonic() > end:
                    raise
                await self._sleep(RETRY_DELAY_S)

    async def _position(self, seconds: float | None) -> QueuePosition:
        """Read our position, waiting no longer than the lease lasts. Raise LeaseLostError."""
        position = await resolve(
            self._backend._lock_position(
                self._name.waiters,
                self._name.key(self._lease.id),
                self._revision,
                max(MIN_TIMEOUT_S, min(self._lease.remaining, seconds or float("inf"))),
            )
        )
        if position.ahead is None:
            raise LeaseLostError("its lease ended")
        return position

    async def _wait_for_change(self, key: bytes, since: int, end: float) -> None:
        """Return when `key` changes, or when it is time to check the position anyway."""
        left = self._watch_time(min(end - monotonic(), RECHECK_S))
        if left <= 0:
            raise self._name.timeout_error()
        try:
            await self._next_event(key, since, left)
        except RequestError:  # the node keeps no history, so poll
            await self._sleep(min(left, RETRY_DELAY_S))
        except UnavailableError:  # no watch is available; the caller polls instead
            pass

    async def _is_own_error(self, error: Exception) -> bool:
        """Return whether the holder's `error` is due neither to losing this lock nor to an outage.

        In an outage, a write times out before the lock counts as lost.
        """
        is_loss = consists_of(error, LeaseLostError)
        if not consists_of(error, INTERRUPTIONS):
            return True
        if is_table_full(error):
            return False
        with suppress(Error):
            if not is_loss and self._lease._shows_outage():
                return False
            position = await self._position(None if is_loss else SIDE_TIMEOUT_S)
            return not position.ahead  # we still hold the lock
        return False

    # Waiting and cancellation differ between threads and tasks.
    _statement: str  # the statement that acquires the lock, for messages

    @abstractmethod
    async def _wait_with_lease(self, end: float) -> None:
        """Enter the lease and call `_wait`. Release the lease if that fails."""

    @abstractmethod
    async def _wait_for_event(self, event: E, end: float) -> None:
        """Wait until we are first in this process's queue. Raise TimeoutError at `end`."""

    @abstractmethod
    async def _next_event(self, key: bytes, since: int, seconds: float) -> None:
        """Watch `key` until it changes, the lease is lost or `seconds` have passed."""

    @abstractmethod
    async def _sleep(self, seconds: float) -> None: ...

    def _watch_time(self, seconds: float) -> float:
        """Return how much of `seconds` one watch may take."""
        return seconds


class Claim:
    """One use of a Lock object. Claims differ by identity, even those without a `with` block."""

    def __init__(self, block: Block) -> None:
        self.block = block


@public
class Lock(BaseLock[threading.Event]):
    """A fair distributed lock, held for the duration of a `with` block. Returned by `lock`.

        with store.lock("name") as lock:
            store.put(key, value, fence=lock)

    `token` is the fencing token, which grows with each holder. If the lock's lease cannot be
    renewed in time, `lost` becomes true and another holder may take over. From then on `check()`,
    writes with `fence=lock` and leaving the block raise LeaseLostError.
    """

    if TYPE_CHECKING:  # see `public`
        _backend: LeaseBackend
        _lease: Lease
        _next_block: Block | None

    _statement = "with"
    _next_block = None

    def __init__(
        self,
        backend: LeaseBackend,
        name: Bytes,
        ttl: Duration,
        timeout: float | None,
        label: str = "",
    ) -> None:
        super().__init__(backend, name, ttl, timeout, label)
        # Empty unless the lock is in use. It is a dict because `setdefault` is atomic.
        self._claims: dict[str, Claim] = {}

    def __enter__(self) -> Self:
        claim = Claim(block_of(self))
        if (other := self._claims.setdefault("current", claim)) is not claim:
            if other.block():
                raise RuntimeError(IN_USE)
            # The claim is stale, because Ctrl-C kept the last block from cleaning up.
            self._claims["current"] = claim
        try:
            run_blocking(self._acquire())
        except BaseException as error:
            try:
                if not self._lease._exiting:
                    # Ctrl-C came just after the lock was acquired, so it is released again.
                    self._lease.__exit__(type(error), error, None)
            finally:
                self._claims.clear()
            raise
        return self

    @BlockExit
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._lease._end_block()
        try:
            self._lease.__exit__(kind, error, trace)
        except LeaseLostError:
            raise self._name.lost_error(self._lease.why) from error
        finally:
            self._claims.clear()

    @property
    def renewed(self) -> float:
        """The time, on CLOCK_BOOTTIME on Linux, at which the last confirmed renewal was sent."""
        return self._lease._sent

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Block until the lock is lost or `timeout` seconds pass, and return whether it is lost."""
        end = monotonic() + (float("inf") if timeout is None else timeout)
        while (left := self._lease.remaining) and monotonic() < end:
            time.sleep(min(left, 0.1, max(0.0, end - monotonic())))
        return left == 0

    def _release(self) -> None:
        """Release the lock, for a caller without a block. It may be unacquired, or released."""
        self._lease.__exit__(None, None, None)

    async def _wait_with_lease(self, end: float) -> None:
        try:
            # The lease is entered inside the try, as KeyboardInterrupt can arrive at any point.
            self._lease._enter(
                lambda ttl, seconds: run_blocking(self._grant(ttl, seconds)),
                self._claims["current"].block,
            )
            await self._wait(end, threading.Event)
        except BaseException as error:
            self._lease.__exit__(type(error), error, error.__traceback__)
            raise

    async def _wait_for_event(self, event: threading.Event, end: float) -> None:
        while not event.wait(max(0.0, min(end - monotonic(), self._lease.remaining, MAX_WAIT_S))):
            wake_first(self._queue)
            self._lease.check()
            if monotonic() >= end:
                raise self._name.timeout_error()

    async def _next_event(self, key: bytes, since: int, seconds: float) -> None:
        # The wait is split, to check in between whether the renewer has found the lease lost.
        waits = int(seconds / MAX_WAIT_S) + 1
        with self._backend._watch_key(key, since, seconds / waits) as watch:
            for _ in range(waits):
                with ignoring_watch_timeout():
                    next(watch, None)
                    return
                if self._lease.lost:
                    return

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - runs in run_blocking, not in an event loop

    def _watch_time(self, seconds: float) -> float:
        """A thread cannot be cancelled when its lease is lost, so it must wake up by then."""
        left = min(seconds, self._lease.remaining)
        if left <= 0:
            self._lease.check()
        return left


def fenced(
    build: Callable[[Any, Any, Any], Write[Outcome]],
    compare: PackedOperations,
    then: PackedOperations,
    otherwise: Operations,
    fence: object,
) -> Write[Outcome]:
    """Build a transaction that runs only while the lock `fence` is held.

    `build` returns a request with a `result` function, which is wrapped to raise LeaseLostError.
    """
    # A `compare` of any other type is passed on for `build` to reject.
    if fence is None or not isinstance(compare, list | tuple | None):
        return build(compare, then, otherwise)
    name, token = check_fence(fence)
    held = {"prefix": name + WAITERS, "oldest": token}
    # The nested transaction is left out if possible, because a full node accepts deletes, but no
    # nested transaction.
    nested = [{"txn": {"compare": [held], "then": otherwise}}] if otherwise else []
    request = build([held, *(compare or ())], then, nested)

    def result(response: Never) -> Outcome:
        outcome = request.result(response)
        if outcome.succeeded:
            return outcome
        if number_in(response) == 0:
            raise fence_error(name, token)
        # The only result of `otherwise` is that of the nested transaction.
        return Outcome(False, outcome.revision, outcome.results and outcome.results[0].results)

    return with_result(request, result)


def fenced_count(writes: Writes, operations: Operations, fence: Fence) -> Write[int]:
    """Build a fenced `add` or `delete_range`, whose result even a deduplicated retry has."""
    write = fenced(writes.txn, (), operations, (), fence)

    def result(response: Never) -> int:
        write.result(response)  # raises LeaseLostError if the fence did not hold
        return number_in(response)

    return with_result(write, result)


def with_result(write: Any, result: Callable[[Never], T]) -> Write[T]:
    """Return a copy of a write of either backend, with another converter of its response."""
    copy: Write[T] = write._replace(result=result)
    return copy


def number_in(response: Any) -> int:
    """Return the index of a transaction's failed comparison, or else its last operation's count.

    `response` is the core's result or an HTTP response. A deduplicated retry has the number too.
    """
    if hasattr(response, "body"):
        return int(json.loads(response.body)["number"])
    # The core returns the number as unsigned, so its sign is restored.
    number: int = response.number
    return number - 2**64 if number >= 2**63 else number


def lead(new_lock: Callable[[], Lock], main: Callable[..., T]) -> T:
    """Run `main` while holding the lock, and campaign again if it is lost. See `Database.lead`."""
    if iscoroutinefunction(main) or isasyncgenfunction(main):
        raise async_main_error()
    if isgeneratorfunction(main):
        raise RequestError("main is a generator, so it would run after leadership has ended")
    lock = None
    while True:
        own_error = False
        lock = new_lock()._campaign(lock)
        try:
            with lock:
                try:
                    result = call_main(main, lock)
                except Exception as error:
                    own_error = run_blocking(lock._is_own_error(error))
                    raise
                if iscoroutine(result):
                    result.close()
                    raise async_main_error()
                return result
        except Exception as error:
            if own_error or not consists_of(error, INTERRUPTIONS):
                raise
            log.warning(LEADERSHIP_LOST, error)
            time.sleep(RETRY_DELAY_S)


def async_main_error() -> RequestError:
    return RequestError(
        "main is async, so a blocking lead() cannot run it; use Engine.lead or AsyncClient.lead"
    )


def consists_of(error: BaseException, kinds: type[Error] | tuple[type[Error], ...]) -> bool:
    """Return whether `error` is of these kinds, or a group that contains nothing else."""
    if isinstance(error, BaseExceptionGroup):
        return all(consists_of(each, kinds) for each in error.exceptions)
    return isinstance(error, kinds)


def is_table_full(error: BaseException) -> bool:
    """Return whether a write found no room for its idempotency key, which passes like an outage."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_table_full, error.exceptions))
    return isinstance(error, Error) and error.outcome == "NO_MORE_KEYS"


def call_main(main: Callable[..., T], lock: object) -> T:
    """Call `main`, passing the lock if it has a required parameter or one named lock or lead."""
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):
        # By default, `signature` would evaluate lazy annotations, which can fail.
        options["annotation_format"] = later.annotationlib.Format.FORWARDREF
    try:
        parameters = signature(main, **options).parameters.values()
    except (TypeError, ValueError):  # some built-in functions have no signature
        return main()
    positional = Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD
    if any(each.kind in positional and each.default is each.empty for each in parameters):
        return main(lock)
    for each in parameters:
        if each.name in ("lock", "lead") and each.kind is Parameter.POSITIONAL_ONLY:
            return main(lock)
        if each.kind in (*positional, Parameter.KEYWORD_ONLY) and (
            each.name == "lock" or (each.name == "lead" and each.default in (None, each.empty))
        ):
            return main(**{each.name: lock})
    return main()
