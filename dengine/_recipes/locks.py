"""Locks that one of many processes holds, in the order in which they asked.

Each who asks has a key, made of the name of the lock and the id of a lease of its own, on which the
key hangs. Whose key was made first holds the lock; the revision at which it was made is the token,
which grows with each holder. A waiter watches only the key before its own, and of the waiters in
one process only the first does that, so a hand-over wakes one of them. This module is for threads,
and async_locks.py is for tasks.
"""
from __future__ import annotations

import logging
import os
import socket
import threading
import time
from bisect import insort
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from inspect import Parameter, isasyncgenfunction, iscoroutine, iscoroutinefunction, signature
from types import TracebackType
from typing import Any, NamedTuple, Protocol, Self, TypeVar, cast

from dengine._model.outcomes import OUTCOMES, Outcome, Steps, unfenced
from dengine._model.types import Bytes, as_bytes, fence_of
from dengine._recipes.leases import Lease
from dengine._recipes.transact import Seen
from dengine.errors import (
    ConflictError,
    Error,
    LeaseLostError,
    OutcomeUnknownError,
    RequestError,
    UnavailableError,
)

log = logging.getLogger("dengine.locks")
T = TypeVar("T")

# Between the name of a lock and the id of a lease. No name has it, so that no key of one lock is
# under another lock: neither those of "a/b" under "a", nor any other key of the store.
WAITERS = b"/lock@"
MOST_NAME = 4096 - len(WAITERS) - 16  # bytes: the id has 16 digits
AGAIN_S = 0.5  # after something failed that may succeed the next time
LOOK_S = 60.0  # who waits looks again so often, should it have missed a change
ORPHAN = "deleting %r, which blocks a lock and is on no lease; was it copied?"
IN_USE = ("this lock is in use: each thread, task and process needs one of its own, made by "
          "lock(name)")


class Place(NamedTuple):
    """Where a waiter is in the queue of a lock."""

    ahead: bytes | None  # the key before its own; empty: it is the first; None: its key is gone
    revision: int  # at which that was so
    orphan: bool = False  # `ahead` is on no lease, so nobody holds it and it would never go


class Watched(Protocol):
    def __iter__(self) -> Iterator[Any]: ...
    def __next__(self) -> Any: ...
    def close(self) -> None: ...


class Holder(Protocol):
    """A store or a client."""

    def lease(self, ttl: float = 10) -> Lease: ...
    def put(self, key: Bytes, value: Bytes, *, if_revision: int | None = None,
            lease: Any = None) -> int: ...
    def delete(self, key: Bytes) -> bool: ...
    def _place(self, prefix: bytes, key: bytes, token: int, timeout: float) -> Place: ...
    def _watch_key(self, key: bytes, since: int, timeout: float) -> Watched: ...


class Name:
    """Of a lock. Raises RequestError for one that no lock can have."""

    def __init__(self, name: Bytes) -> None:
        self.raw = as_bytes(name)
        self.waiters = self.raw + WAITERS  # what the keys of all who ask begin with
        if not 1 <= len(self.raw) <= MOST_NAME:
            raise RequestError(f"the name of the lock has {len(self.raw)} bytes: nothing was "
                               f"changed; give one of 1 to {MOST_NAME}")
        if WAITERS in self.raw:
            raise RequestError(f"the name of the lock has {WAITERS.decode()!r} in it, which "
                               "separates names from holders: nothing was changed; give another")

    def key(self, lease: int) -> bytes:
        return self.waiters + b"%016x" % lease

    def __str__(self) -> str:
        return repr(self.raw.decode("utf-8", "backslashreplace"))

    def late(self) -> TimeoutError:
        return TimeoutError(f"another holds the lock {self}, or asked before: nothing was changed; "
                            "ask again, or wait longer")

    def lost(self, why: str) -> LeaseLostError:
        return LeaseLostError(f"the lock {self} is lost, {why}: somebody else may hold it; stop "
                              "what needs it, then ask again")


def is_lock_key(key: bytes, lease: int | None) -> bool:
    """Returns whether a key that is on this lease holds a lock or waits for it."""
    return bool(lease) and key.endswith(b"%b%016x" % (WAITERS, lease or 0))


def owner() -> str:
    """The value of the key: who that is."""
    return f"{socket.gethostname()} {os.getpid()}"


def ahead_in(waiting: Iterable[Seen], key: bytes, token: int) -> bytes | None:
    """Returns `Place.ahead` from all keys of a lock, for nodes that cannot tell it."""
    found = {each.revision: each.key for each in waiting if each.revision <= token}
    return found.get(max(found, default=0), b"") if found.pop(token, None) == key else None


Queue = list[tuple[int, int, Any]]  # token, id and Event of each waiter, in that order
_queues: dict[object, Queue] = {}
os.register_at_fork(after_in_child=_queues.clear)


@contextmanager
def queued(name: object, token: int, turn: Any) -> Iterator[None]:
    """Puts a waiter into the queue of this process, and sets the event `turn` when it is the first.
    The queue only saves requests: who holds the lock is always decided by the cluster."""
    waiters, entry = _queues.setdefault(name, []), (token, id(turn), turn)
    try:
        insort(waiters, entry)
        if waiters[0] is entry:
            turn.set()
        yield
    finally:
        with suppress(ValueError):
            waiters.remove(entry)
        for _, _, first in waiters[:1]:
            first.set()
        if not waiters and _queues.get(name) is waiters:
            _queues.pop(name, None)


class Lock:
    """`with store.lock("name") as lock: store.put(key, value, fence=lock)`.

    `token` grows with each holder. Once its lease is not renewed in time it is `lost`: somebody
    else may hold it. From then on `check()`, `fence=lock` and the end of the `with` raise
    LeaseLostError.
    """

    def __init__(self, holder: Holder, name: Bytes, ttl: float, timeout: float | None) -> None:
        self._holder, self._name, self._timeout = holder, Name(name), timeout
        self._lease = holder.lease(ttl)
        self._used = threading.Lock()
        self.patient = False  # it waits for nodes, too, as long as it has to
        self.token = 0

    def __enter__(self) -> Self:
        if not self._used.acquire(blocking=False):
            raise RuntimeError(IN_USE)
        end = time.monotonic() + (float("inf") if self._timeout is None else self._timeout)
        try:
            while not self._is_taken(end):
                pass
        except BaseException:
            self._used.release()
            raise
        return self

    def _is_taken(self, end: float) -> bool:
        """Waits with one lease. False: it has lost its place, and asks again."""
        self._lease = lease = self._holder.lease(self._lease.ttl)
        try:
            try:
                lease.__enter__()
                self._wait(end)
            except BaseException as error:
                lease.__exit__(type(error), error, error.__traceback__)
                raise
        except LeaseLostError as error:
            log.warning("a place among those who wait for the lock %s is lost: %s", self._name,
                        error)
        except UnavailableError as error:
            if not self.patient:
                raise
            log.warning("nobody can be asked for the lock %s: %s", self._name, error)
        else:
            return True
        time.sleep(AGAIN_S)
        return False

    def _wait(self, end: float) -> None:
        """Returns when it is its turn."""
        key = self._name.key(self._lease.id)
        self.token = self._retrying(lambda: self._ask(key), end)
        turn = threading.Event()
        with queued((id(self._holder), self._name.raw), self.token, turn):
            while not turn.wait(max(0.0, min(end - time.monotonic(), self._lease.remaining))):
                self._lease.check()
                if time.monotonic() >= end:
                    raise self._name.late()
            while (place := self._retrying(self._look, end)).ahead:
                if place.orphan:
                    log.warning(ORPHAN, place.ahead)
                    self._holder.delete(place.ahead)
                else:
                    self._follow(place.ahead, place.revision, end)
        self._lease.check()  # this process may have stood still
        self._lease.lock = key, self.token

    def _retrying(self, request: Callable[[], T], end: float) -> T:
        while True:
            try:
                return request()
            except UnavailableError:
                if self._lease.lost or time.monotonic() > end:
                    raise
                time.sleep(AGAIN_S)

    def _look(self) -> Place:
        """Raises LeaseLostError. After the end of its lease an answer is worth nothing."""
        place = self._holder._place(self._name.waiters, self._name.key(self._lease.id), self.token,
                                    max(0.1, self._lease.remaining))
        if place.ahead is None:
            raise LeaseLostError("its lease ended")
        return place

    def _ask(self, key: bytes) -> int:
        """The revision at which its key was made."""
        try:
            return self._holder.put(key, owner(), if_revision=0, lease=self._lease.id)
        except ConflictError as made:  # by an earlier attempt, whose outcome was unknown
            return made.revision

    def _follow(self, key: bytes, since: int, end: float) -> None:
        """Returns when the key was changed, or after a while."""
        left = min(end - time.monotonic(), LOOK_S, self._lease.remaining)
        if left <= 0:
            self._lease.check()
            raise self._name.late()
        try:
            watch = self._holder._watch_key(key, since, left)
            try:
                with suppress(TimeoutError):
                    next(watch, None)
            finally:
                watch.close()
        except RequestError:  # the node keeps no changes
            time.sleep(min(left, AGAIN_S))
        except UnavailableError:  # or has no watch to spare: the caller polls instead
            pass

    def _is_first(self) -> bool:
        """Does the cluster say so?"""
        with suppress(Error):
            return not self._look().ahead
        return False

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:
        self._lease.leaving = True
        try:
            self._lease.__exit__(kind, error, trace)
        except LeaseLostError:
            raise self._name.lost(self._lease.why) from error
        finally:
            self._used.release()

    @property
    def name(self) -> bytes:
        return self._name.raw

    @property
    def lost(self) -> bool:
        """May somebody else hold it?"""
        return self._lease.lost

    @property
    def renewed(self) -> float:
        """When the last renewal was sent that was confirmed, by CLOCK_BOOTTIME."""
        return self._lease.sent

    def check(self) -> None:
        """Raises LeaseLostError."""
        if self.token == 0:
            raise RuntimeError("the lock is not held: use `with`")
        if self.lost:
            raise self._name.lost(self._lease.why)

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Returns when the lock is lost, or after so many seconds; whether it is."""
        end = time.monotonic() + (float("inf") if timeout is None else timeout)
        while (left := self._lease.remaining) and time.monotonic() < end:
            time.sleep(min(left, 0.1, max(0.0, end - time.monotonic())))
        return left == 0

    @property
    def fence(self) -> tuple[bytes, int]:
        """Its name and its token: what `fence=` takes, also in another process. Raises
        LeaseLostError."""
        self.check()
        return self.name, self.token

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name}, token {self.token}, {self._lease!r}>"


def fenced(make: Callable[[Steps, Steps, Steps], T], compare: Steps, then: Steps, otherwise: Steps,
           fence: Any) -> T:
    """A transaction that does something only while that lock is held. `make` gives what is sent,
    with the function `result`, which then raises LeaseLostError."""
    if fence is None or not isinstance(compare, (list, tuple)):  # which `make` refuses
        return make(compare, then, otherwise)
    name, token = fence_of(fence)
    held = {"prefix": name + WAITERS, "oldest": token}
    made: Any = make([held, *compare], then, [{"txn": {"compare": [held], "then": otherwise}}])

    def result(answer: Any) -> Outcome:
        told = made.result(answer)
        if told.succeeded:
            return cast("Outcome", told)
        if told.results is None:  # of a copy: which comparison failed is not known any more
            if otherwise:
                row = OUTCOMES["OUTCOME_UNKNOWN"]
                raise OutcomeUnknownError(row.message(
                    "a node had applied this transaction before, and the answer was lost that said "
                    "whether the lock was still held"))
            return cast("Outcome", told)
        if not told.results[0].succeeded:
            raise unfenced(name, token)
        return Outcome(False, told.revision, told.results[0].results)

    return cast("T", made._replace(result=result))


def lead(lock: Callable[[], Lock], main: Callable[..., T]) -> T:
    """Runs main(lock), or main(), while this process has the lead, and gives what it returns. When
    the lead is lost `lock.lost` is true, and main has to return: then this asks for the lead again.
    """
    if iscoroutinefunction(main) or isasyncgenfunction(main):
        raise not_blocking()
    while True:
        leads = False
        asked = lock()
        asked.patient = True
        try:
            with asked as held:
                try:
                    result = called(main, held)
                except Exception as error:
                    leads = is_loss(error) and held._is_first()
                    raise
                if iscoroutine(result):
                    result.close()
                    raise not_blocking()
                return result
        except Exception as error:
            if leads or not is_loss(error):  # it was another lease, which is main's business
                raise
            log.warning("the lead is lost, and asked for again: %s", error)
            time.sleep(AGAIN_S)


def not_blocking() -> RequestError:
    return RequestError("main is async, so it would run after the lead was given up: it was not "
                        "run; use lead of an Engine or an AsyncClient")


def is_loss(error: BaseException) -> bool:
    """Returns whether it is a LeaseLostError, or a group of nothing else."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_loss, error.exceptions))
    return isinstance(error, LeaseLostError)


def called(main: Callable[..., T], lock: object) -> T:
    """Calls main with the lock if it has a required argument, or one that is meant for it."""
    try:
        known = signature(main).parameters.values()
    except (TypeError, ValueError):  # of C
        return main()
    positional = Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD
    if any(each.kind in positional and each.default is each.empty for each in known):
        return main(lock)
    for each in known:
        if each.name in ("lock", "lead") and each.kind is Parameter.POSITIONAL_ONLY:
            return main(lock)
        if each.kind in (*positional, Parameter.KEYWORD_ONLY) and (each.name == "lock" or (
                each.name == "lead" and each.default in (None, each.empty))):
            return main(**{each.name: lock})
    return main()
