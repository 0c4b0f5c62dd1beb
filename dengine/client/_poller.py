"""Watches sockets in a thread, for event loops without `add_reader`, such as Windows' default.

The threads only report readiness. All reads and writes stay in the loop.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from dengine._system.fork_hooks import call_after_fork
from dengine._system.readiness import wait
from dengine._system.threads import start_thread

MAX_SOCKETS = 500  # per thread; Python's select takes at most 512 on Windows
IDLE_S = 5.0  # a thread ends after this time without work


@dataclass(eq=False)
class Waiter:
    readers: set[int]
    writers: set[int]  # every writer is also among `readers`
    notify: Callable[[], object]


@contextmanager
def polled(
    readers: Collection[int], writers: Collection[int], notify: Callable[[], object]
) -> Iterator[None]:
    """Call `notify` once, from another thread, when one of the descriptors is ready."""
    waiter = Waiter(set(readers), set(writers), notify)
    with _lock:
        poller = (
            next((each for each in _pollers if each.sockets + len(readers) <= MAX_SOCKETS), None)
            or Poller()
        )
        poller.add(waiter)
    try:
        yield
    finally:
        with _lock:
            if poller.remove(waiter):
                # End the current poll, as a polled socket may stay open after it is closed.
                poller.wake()


class Poller:
    """One thread and its waiters. All methods but `run` require the lock."""

    def __init__(self) -> None:
        self.waiters: set[Waiter] = set()
        self.sockets = 0  # of all waiters
        self.is_woken = False  # a byte is on its way to `receiver`
        self.receiver, self.sender = socket.socketpair()
        start_thread(threading.Thread(target=self.run, name="dengine-poller", daemon=True))
        _pollers.append(self)

    def add(self, waiter: Waiter) -> None:
        self.waiters.add(waiter)
        self.sockets += len(waiter.readers)
        self.wake()

    def remove(self, waiter: Waiter) -> bool:
        """Return whether it was still waiting."""
        if waiter not in self.waiters:
            return False
        self.waiters.remove(waiter)
        self.sockets -= len(waiter.readers)
        return True

    def wake(self) -> None:
        if not self.is_woken:
            self.sender.send(b"\0")
            self.is_woken = True

    def run(self) -> None:
        with self.receiver, self.sender:
            while self.poll():
                pass

    def poll(self) -> bool:
        """Wait once, and notify the waiters that are ready. Return False if the thread may end."""
        with _lock:
            waiters = [*self.waiters]
        wakeup = self.receiver.fileno()
        readers = {wakeup}.union(*(waiter.readers for waiter in waiters))
        try:
            writers = {fd for waiter in waiters for fd in waiter.writers}
            ready = [fd for fd, _ in wait(readers, writers, IDLE_S)]
        except (OSError, ValueError):  # a socket was closed meanwhile
            ready = [fd for fd in readers if is_ready(fd)]
        with _lock:
            if wakeup in ready:
                self.receiver.recv(1)
                self.is_woken = False
            elif not (waiters or self.waiters):
                _pollers.remove(self)
                return False
            due = []
            for waiter in waiters:
                if not waiter.readers.isdisjoint(ready) and self.remove(waiter):
                    due.append(waiter)
        for waiter in due:
            with suppress(RuntimeError):  # its loop is closed
                waiter.notify()
        return True


def is_ready(fd: int) -> bool:
    """Return whether `fd` is readable or closed, which is how poll treats it."""
    try:
        return bool(wait((fd,), (), 0.0))
    except (OSError, ValueError):
        return True


def _reset() -> None:
    global _lock, _pollers
    _lock = threading.RLock()
    _pollers = []


# Reentrant, because the garbage collector may end an abandoned task's wait in any thread.
_lock = threading.RLock()
_pollers: list[Poller] = []
call_after_fork(_reset)
