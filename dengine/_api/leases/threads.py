"""Leases for blocking code, which threads renew. Their rules are in state.py."""

from __future__ import annotations

import contextlib
import os
import queue
import threading
import weakref
from abc import abstractmethod
from collections.abc import Callable
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Protocol, Self

from dengine._api.backend._sync import Backend
from dengine._api.blocking import run_blocking
from dengine._api.leases.requests import retry_release, send_renewal
from dengine._api.leases.state import (
    ALREADY_USED,
    ENDED,
    RECHECK_S,
    REVOKE_TIMEOUT_S,
    BaseLease,
    Block,
    Renewals,
    ended_block,
    no_block,
    now,
)
from dengine._model.arguments import Duration
from dengine._model.types import public
from dengine._system.fork_hooks import check_fork, register
from dengine._system.threads import start_unless_exiting
from dengine.errors import (
    Error,
)


class HasBlock(Protocol):
    """A context manager whose `__exit__` is a BlockExit, which maintains this field."""

    _next_block: Block | None


class BlockExit:
    """Wraps an `__exit__`, so that its object can tell when a `with` block has ended.

    Ctrl-C can end `__exit__` before its first instruction. But only the `with` statement refers to
    the bound method, which it looks up before it calls `__enter__`.
    """

    def __init__(self, function: Callable[..., None]) -> None:
        self.function = function

    def __get__(self, instance: HasBlock | None, _: object = None) -> Callable[..., None]:
        if instance is None:
            return self.function
        bound = MethodType(self.function, instance)
        instance._next_block = weakref.ref(bound)
        return bound


def block_of(instance: HasBlock) -> Block:
    """In `__enter__`, return a function that is true until the block has ended, if there is one."""
    block = instance._next_block
    return block if block is not None and block() else no_block


class LeaseBackend(Backend):
    """Adds what Backend cannot name without an import cycle. To type checkers, Database is one."""

    @property
    @abstractmethod
    def _renewer(self) -> Renewer: ...

    @abstractmethod
    def lease(self, ttl: Duration = 10) -> Lease: ...


@public
class Lease(BaseLease):
    """A lease whose keys are deleted when its holder exits or dies. Returned by `lease`.

        with store.lease(10) as lease:
            store.put(key, value, lease=lease)

    A background thread renews it. Leaving the `with` block revokes it and deletes its keys. If it
    cannot be renewed in time, `lost` becomes true and every later use raises LeaseLostError,
    including leaving the block.
    """

    if TYPE_CHECKING:  # see `public`
        _backend: LeaseBackend
        _next_block: Block | None

    _next_block = None

    def __init__(self, backend: LeaseBackend, ttl: Duration, timeout: float | None) -> None:
        super().__init__(ttl, timeout)
        self._backend = backend

    def keys(self) -> list[bytes]:
        """Return the keys that are attached to the lease."""
        return self._backend._keys_of(self.id, self._timeout)

    def revoke(self) -> None:
        """End the lease now and delete its keys."""
        id = self.id
        self._backend._renewer.drop(id)
        self._backend._revoke(id, self._timeout)
        self._lose(ENDED)

    def __enter__(self) -> Self:
        return self._enter(self._backend._grant, block_of(self))

    def _enter(self, grant: Callable[[float, float | None], int], block: Block) -> Self:
        """Create the lease with `grant`, and renew it until `block` has ended."""
        if self._id:
            raise RuntimeError(ALREADY_USED)
        self._block = block
        sent = now()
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
        self._block = ended_block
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


class Renewer:
    """Renews the leases of a Store or Client, in a thread that ends a second after the last one.

    Each renewal gets a further thread, so that a slow one does not delay the next. The renewer
    refers to the backend only through the leases, and takes no locks, which a KeyboardInterrupt
    could leave held.
    """

    _pid: int  # set by fork_hooks

    def __init__(self) -> None:
        self._after_fork()
        register(self)

    def _after_fork(self) -> None:
        """Begin without leases and threads."""
        self.renewals: Renewals[Lease] = Renewals()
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
        if self._inbox is None or lease._renewal_due_at() < self._wakes_at:
            self.wake()

    def wake(self) -> None:
        if (inbox := self._inbox) is not None:
            inbox.put(None)
        else:
            # At exit it may be too late to start a thread. The lease then lasts for its TTL.
            self._start(self._run)

    def _start(self, target: Callable[..., None], *args: object) -> bool:
        thread = threading.Thread(target=target, args=args, name="dengine-leases", daemon=True)
        self._threads = [*filter(threading.Thread.is_alive, self._threads), thread]
        return start_unless_exiting(thread)

    def join(self) -> None:
        """Wait for the threads to exit, unless there are still leases to renew."""
        check_fork(self)
        if not self.renewals:
            self._may_linger = False
            if (inbox := self._inbox) is not None:
                inbox.put(None)
            for thread in self._threads:
                # Joining fails for the current thread, and for one that has yet to start.
                with contextlib.suppress(RuntimeError):
                    thread.join(RECHECK_S)

    def _run(self) -> None:
        inbox: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._inbox = inbox
        while self._inbox is inbox:  # if two threads started at once, only the later one continues
            self._wakes_at = float("inf")
            wait = self.renewals.wait()
            if wait is None and self._may_linger:
                wait = RECHECK_S
                self._may_linger = False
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
            run_blocking(retry_release(self.renewals))
            return
        sent, timeout = self.renewals.begin(due)
        with contextlib.suppress(RuntimeError):  # the process has too many threads
            if self._start(self._renew, due, sent, timeout):
                return
        self._renew(due, sent, timeout)

    def _renew(self, due: dict[int, Lease], sent: float, timeout: float) -> None:
        run_blocking(send_renewal(self.renewals, due, sent, timeout))
        if (inbox := self._inbox) is not None:
            inbox.put(None)
