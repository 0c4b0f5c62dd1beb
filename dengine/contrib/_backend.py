"""What the backends have in common, above all one connection for each URL and process."""

from __future__ import annotations

import logging
import os
import struct
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote
from weakref import WeakSet, ref

from dengine._api.latest import Linearizable, latest
from dengine._connect import Url, connect, parse
from dengine._system.unpatched import monotonic
from dengine.errors import ClosedError, StorageError

if TYPE_CHECKING:
    from dengine.client import Client
    from dengine.store import Store

log = logging.getLogger("dengine.contrib")
CHECK_S = 1.0  # between checks of whether a directory is still there
SIGN_BIT = 1 << 63  # of a double
ALL_BITS = (1 << 64) - 1


class Connection:
    """A store or client. It stays open until its last user closes it, or the process exits.

    Users that are merely dropped leave it open, as Django may make a backend for each request.
    """

    def __init__(self, url: Url) -> None:
        self.url = url
        self.users: WeakSet[Backend] = WeakSet()
        self.recent_user: ref[Backend] | None = None  # is in `users`, and quicker to check
        self.current: Store | Client | None = None  # None while closed
        self._directory: Url | None = None  # as an absolute URL
        self._check_at = 0.0

    def store(self) -> Store | Client:
        if self.current is not None and monotonic() >= self._check_at:
            self.reopen_if_removed()
        if (store := self.current) is None:
            self._directory = absolute(self.url)
            store = self._open(None)
        return store

    def reopen_if_removed(self) -> None:
        self._check_at = monotonic() + CHECK_S
        if self._directory is not None and (store := self.current) is not None:
            try:
                store.get(b"\0")  # usually from the node's memory
            except (StorageError, ClosedError) as error:
                log.warning("opening the store again: %s", error)
                self._open(store)
                store.close()

    def _open(self, old: Store | Client | None) -> Store | Client:
        store = connect(self._directory or self.url)
        if (other := self.current) is not old and other is not None:  # another thread was faster
            store.close()
            return other
        self.current = store
        return store

    def join(self, user: Backend) -> None:
        self.recent_user = ref(user)
        self.users.add(user)

    def leave(self, user: Backend) -> None:
        self.users.discard(user)
        self.recent_user = None
        if not self.users and (store := self.current) is not None:
            self.current = None
            store.close()


connection_to: Callable[[Any], Connection] = cache(Connection)


class Backend:
    """Checks its URL at once, but connects on first use, as frameworks are set up on import."""

    def __init__(self, url: Url) -> None:
        parse(url)
        self.url = url

    @property
    def store(self) -> Any:
        """The store or client. Do not keep it, as it changes if its directory is removed."""
        connection = connection_to(self.url)
        if ref(self) is not connection.recent_user:
            connection.join(self)
        return connection.store()

    @property
    def _current_store(self) -> Store | Client:
        """`store` with its type. That one is `Any`, as only its caller knows which class it has."""
        store: Store | Client = self.store
        return store

    @property
    def _latest(self) -> Store | Client | Linearizable:
        """For all reads, since the frameworks expect those of a single server."""
        return latest(self.store)

    def disconnect(self) -> None:
        """Close the store, unless other backends of this process use it. A call opens it again."""
        connection_to(self.url).leave(self)

    def close(self) -> None:
        """The same as `disconnect`."""
        self.disconnect()


def absolute(url: Url) -> Url | None:
    """Return the URL of a directory in a form that survives `chdir`, or None for a cluster."""
    directory, _, options = parse(url)
    if not directory:
        return None
    path = os.path.abspath(directory)
    _, _, query = str(url).partition("?")
    return f"file:{quote(path)}?{query}" if options else Path(path)


@cache
def warn_once(message: str) -> None:
    log.warning("%s", message)


def segment(name: str) -> str:
    """Return a part of a prefix. No two names give prefixes of which one contains the other."""
    return quote(name, safe="") + "/"


def sortable(number: float) -> str:
    """Return 16 characters that sort as the numbers do."""
    bits = int.from_bytes(struct.pack(">d", number + 0.0))  # -0.0 + 0.0 is 0.0
    # Setting the sign puts positive numbers last. Negative ones sort backwards unless inverted.
    flipped = ALL_BITS if bits & SIGN_BIT else SIGN_BIT
    return f"{bits ^ flipped:016x}"


def unchanged(key: str, value: bytes | None) -> dict[str, object]:
    """Return the comparison that holds if a key still has the value that `get` returned."""
    return {"key": key, "exists": False} if value is None else {"key": key, "value": value}
