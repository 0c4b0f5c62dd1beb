"""How a forked child gives up what belongs to its parent.

An object records the ID of its process, and compares it before each use. Python's fork hook is not
enough, because uWSGI forks without running it.

An object that the child must reset, since it has descriptors, locks or threads, calls `register`
once and `check_fork` before each use. Its `_after_fork` then runs once in each child: from Python's
hook, or else from the first check. One that only refuses to work in a child, such as a lease or a
watch, needs no more than the comparison.

Clients, log queues and tables of waiters are reset only by Python's hook. A later reset could come
from another thread while they are in use.
"""

import os
import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import Protocol, TypeVar

T = TypeVar("T")

# Not a WeakSet, whose callback would swallow Ctrl-C.
_registered: dict[int, weakref.ref["Inheritable"]] = {}
_locks: dict[int, threading.RLock] = {}  # by process, as a fork may leave the parent's held


class Inheritable(Protocol):
    _pid: int

    def _after_fork(self) -> None:
        """Reset the object. It is called again if a signal handler interrupts it."""


def register(item: Inheritable) -> None:
    item._pid = os.getpid()
    _registered[id(item)] = weakref.ref(item, partial(_registered.pop, id(item)))


def registered(kind: type[T]) -> list[T]:
    return [item for each in _registered.copy().values() if isinstance(item := each(), kind)]


def check_fork(item: Inheritable) -> None:
    """Reset `item` if it was inherited, or wait for the thread that is doing so."""
    if item._pid != os.getpid():
        with _locks.setdefault(os.getpid(), threading.RLock()):
            if item._pid != os.getpid():
                _reset(item)


def check_all(check: Callable[[Inheritable], None] = check_fork) -> None:
    """Check every object. The compiled calls do so when they first run in a child."""
    for each in _registered.copy().values():
        if (item := each()) is not None:
            check(item)


def call_after_fork(function: Callable[[], object]) -> None:
    """Call `function` from Python's hook only, for state that is unsafe to reset any later."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)


def _reset(item: Inheritable) -> None:
    item._after_fork()
    item._pid = os.getpid()


call_after_fork(partial(check_all, _reset))  # in a new PID namespace, the ID may be the same
