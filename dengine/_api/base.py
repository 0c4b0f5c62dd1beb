"""The base class of Database, with the dict operations that only the blocking classes have."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, filterfalse
from typing import TYPE_CHECKING, Any

import dengine
from dengine._model.arguments import MAX_KEYS
from dengine._model.names import WAITERS
from dengine._model.types import Bytes
from dengine.errors import NoSpaceError

if TYPE_CHECKING:
    from dengine._api.leases.threads import LeaseBackend
else:
    # LeaseBackend adds only types to Backend, so it is not needed at run time.
    from dengine._api.backend._sync import Backend as LeaseBackend

POPITEM_TURN_S = 1.0  # the longest wait for another thread, whose request may be stuck


class DatabaseBase(LeaseBackend):
    """A Store has compiled operators."""

    # A store has at most one renewer. It is kept in a dict, because `setdefault` is atomic.
    _renewers: dict[None, dengine._api.leases.threads.Renewer]
    # This is DEFERRED of _model/deferred.py. Each call runs `_write_deferred` if it has entries.
    _deferred: dict[Callable[[], None], tuple[int, int]]

    if TYPE_CHECKING:  # supplied by Database

        def get(self, key: Bytes) -> bytes | None: ...
        def put(self, key: Bytes, value: Bytes) -> int: ...
        def delete_range(self, *, start: Bytes | None = None) -> int: ...
        def pop(self, key: Bytes, default: None) -> bytes | None: ...
        def _write(
            self,
            changes: Sequence[tuple[bytes, bytes | None]],
            progress: dengine._api.many.Progress,
        ) -> None: ...
        # Only subclasses define this. If the base class did, a mock of Database would be false.
        def __len__(self) -> int: ...

    @property
    def _renewer(self) -> dengine._api.leases.threads.Renewer:
        return self._renewers.get(None) or self._renewers.setdefault(
            None, dengine._api.leases.threads.Renewer()
        )

    def _join_renewer(self) -> None:
        if self._renewers:
            self._renewer.join()

    @contextmanager
    def _deferring(self, write: Callable[[], None]) -> Iterator[bool]:
        """Within this block, call `write` before this thread uses the store in any way."""
        self._deferred[write] = os.getpid(), threading.get_ident()
        try:
            yield True
        finally:
            del self._deferred[write]

    def _write_deferred(self) -> None:
        for write, owner in self._deferred.copy().items():
            if owner == (os.getpid(), threading.get_ident()):
                write()

    def __getitem__(self, key: Bytes) -> bytes:
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        self.put(key, value)

    def __delitem__(self, key: Bytes) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __contains__(self, key: Any) -> bool:
        # `get` raises TypeError for an object that cannot be a key.
        return self.get(key) is not None

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._iterate("keys", (b"", b"", b"", None, False, False), None, None))

    # Without this, `reversed` would call `__getitem__` with indexes as keys.
    __reversed__: Any = None

    def popitem(self) -> tuple[bytes, bytes]:
        """Delete the first key and return it with its value. Raise KeyError if there is none."""
        # All callers want the same key, so the threads of a process take turns.
        turn = dengine._api.transact.key_lock((id(self), "popitem"), threading.Lock)
        has_turn = turn.acquire(timeout=POPITEM_TURN_S)
        try:
            return self._pop_first_key()
        finally:
            if has_turn:
                turn.release()

    def _pop_first_key(self) -> tuple[bytes, bytes]:
        conflicts = 0
        began = time.monotonic()
        while key := next(filterfalse(self._is_lock, chain.from_iterable(self._pages(1))), None):
            if (value := self._pop_any_key(key)) is not None:
                return key, value
            conflicts += 1
            time.sleep(dengine._api.transact.backoff(time.monotonic() - began, conflicts))
            began = time.monotonic()
        locks = " except for the keys of locks" if len(self) else ""
        raise KeyError(f"the store is empty{locks}")

    def _pop_any_key(self, key: bytes) -> bytes | None:
        """Pop a key that the caller has not chosen. Return None if another write came first."""
        return self.pop(key, None)

    def clear(self) -> None:
        """Delete all keys except those of locks, in batches that need little memory."""
        with dengine._api.many.Progress("deleted") as progress:
            for keys in self._pages(MAX_KEYS):
                try:
                    self._write([(key, None) for key in keys if not self._is_lock(key)], progress)
                except NoSpaceError:  # a range deletion takes less log space than its keys
                    progress.count += self.delete_range(start=keys[0])

    def _pages(self, size: int) -> Iterator[list[bytes]]:
        """Yield all keys, in lists that are each read at the latest revision."""
        start = b""
        while keys := [
            *self._iterate("keys", (b"", start, b"", size, False, False), "linearizable", None)
        ]:
            yield keys
            if not (start := dengine._api.transact.after(keys[-1])):
                return

    def _is_lock(self, key: bytes) -> bool:
        found = self._item(key, "linearizable", None) if WAITERS in key else None
        return found is not None and dengine._api.locks.is_lock_key(key, found.lease)
