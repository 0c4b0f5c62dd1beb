"""Client, and how a thread waits for requests, range streams and watches."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, TypeVar

from dengine._api._sync import Database
from dengine._api.blocking import run_blocking
from dengine._api.docstrings import copy_docstrings
from dengine._api.interfaces import Batch, Watch
from dengine._api.ranges import NoSet
from dengine._model.arguments import Fence, as_bytes
from dengine._model.deferred import DEFERRED
from dengine._model.types import (
    Bytes,
    Entry,
    Event,
    Write,
    public,
)
from dengine._system.readiness import is_readable, wait
from dengine.client._auth import File
from dengine.client._backend._sync import HttpBackend
from dengine.client._base import BaseClientWatch
from dengine.client._commands import kv, txn
from dengine.client._commands.batch import LIMITS, ClientBatch
from dengine.client._commands.kv import Request
from dengine.client._commands.ranges import Rows
from dengine.client._commands.watch import Connect, WatchState
from dengine.client._connection import Connection
from dengine.client._retry import FIRST_WAIT_S

T = TypeVar("T")


@public
class Client(HttpBackend, Database):
    """A blocking HTTP client for a cluster. Thread-safe, and usable after a fork.

    Requests fail over between the endpoints and are retried; a retried write is applied at most
    once. Connections are opened on demand and pooled.

    A client can be pickled. The pickle holds its settings and no connections. It contains the
    token, unless that comes from a file, so keep it secret.

    Raises ConfigError for invalid arguments.

    Args:
        endpoints: The HTTP URLs of the nodes or of proxies in front of them, or Unix sockets as
            `unix:PATH`. A scheme applies to later hosts without one, as in `https://a,b`.
        timeout: For how many seconds a request is retried. The default of 6 is longer than the
            nodes' own deadline of 5 s, so that a node can still report whether a write was
            proposed. Most methods accept a `timeout` that overrides it.
        silence: A watch switches to another node after this many seconds without data, 5 by
            default.
        token: An access token from `dengine token new`, or a Path to a file that contains one. The
            default is `$DENGINE_ACCESS_TOKEN` or `$DENGINE_TOKEN_FILE`.
        ca: For https, the file of the CA that signed the nodes' certificates. The default is
            `$DENGINE_CA`.
        certificate: For https, the client's certificate file or a (certificate, key) pair. The
            default is `$DENGINE_CERTIFICATE` with `$DENGINE_KEY`.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        timeout: float = 6.0,
        *,
        silence: float = 5.0,
        token: File | None = None,
        ca: File | None = None,
        certificate: File | tuple[File, File] | None = None,
    ) -> None:
        self._renewers = {}
        self._deferred = DEFERRED
        super().__init__(endpoints, timeout, silence, token, ca, certificate)

    def __len__(self) -> int:
        return self.count()

    def __bool__(self) -> bool:
        """A client is true without a request, whereas a Store is false if it is empty."""
        return True

    def close(self) -> None:
        """Close idle connections now, and the others when their calls end."""
        self._close()
        self._join_renewer()

    # ------------------------------------------------------------------------------------ backend
    def _pop_any_key(self, key: bytes) -> bytes | None:
        if kv.passes_proxies(key):
            return super()._pop_any_key(key)
        read = self._request(txn.request((), [{"entry": {"key": key}}], ()), None)
        entry: Entry | None = read.results[0] if read.results else None
        if entry is None:
            return None
        unchanged = {"key": key, "revision": entry.mod_revision}
        outcome = self._request(txn.request([unchanged], [{"delete": {"key": key}}], ()), None)
        return entry.value if outcome.succeeded else None

    def _batch(
        self, if_revisions: Mapping[Bytes, int] | None, fence: Fence | None, timeout: float | None
    ) -> Batch:
        return ClientBatch(
            self,
            lambda request: self._request(request, timeout),
            lambda: self._request(LIMITS, timeout),
            if_revisions,
            fence,
        )

    def _open_watch(self, state: WatchState, send: Connect, timeout: float | None) -> Watch:
        return ClientWatch(state, send, timeout)

    def _stream(self, request: Request[Rows[T]], timeout: float | None) -> Items[T]:
        return Items(lambda: self._request(request, timeout), self._seconds(timeout))

    def _read_all(self, request: Request[Rows[T]], timeout: float | None) -> tuple[list[T], int]:
        stream = self._stream(request, timeout)
        return list(stream), stream._rows.revision

    def _request(self, request: Request[T], timeout: float | None) -> T:
        if self._deferred:
            self._write_deferred()
        seconds = self._timeout if timeout is None else self._seconds(timeout)
        results: list[T] = []
        steps = self._steps(request, seconds, results)
        try:
            for step in steps:
                if isinstance(step, Connection):
                    step.is_readable(FIRST_WAIT_S)
                else:
                    self._network.wait(*step)
        except BaseException:
            steps.close()
            raise
        return results[0]

    # Threads never wait for a slot, so these three are the same.
    _drive = _request_for_lease = _request

    if TYPE_CHECKING:  # every write that `_writes` builds is a Request

        def _commit(self, write: Write[T], timeout: float | None, /) -> T: ...

    else:
        _commit = _request


copy_docstrings(Database, Client)


class Stream(Iterator[T]):
    """The rows of a response, which waits for them."""

    def __init__(self, rows: Rows[T], timeout: float) -> None:
        self.rows = rows
        self.timeout = timeout
        self.lock = threading.RLock()  # for reading from the connection

    def __next__(self) -> T:
        while True:
            try:
                return self.rows.take()
            except IndexError:
                # No row is buffered, perhaps because another thread has taken the last one.
                pass
            if self.has_ended():
                raise StopIteration

    def has_ended(self) -> bool:
        """Wait for the next row or the end."""
        with self.lock:
            while not self.rows.ready():
                self._wait()
            return self.rows.is_exhausted()

    def _wait(self) -> None:
        if (fd := self.rows.fileno()) >= 0 and not is_readable(fd, self.timeout):
            raise self.rows.fail(f"no response for {self.timeout:g} s")

    def close(self) -> None:
        self.rows.close()


class Items(NoSet[T]):
    """A streamed range."""

    _iterator: Stream[T]

    def __init__(self, send: Callable[[], Rows[T]], timeout: float) -> None:
        self._rows = send()
        self._send = send
        self._iterator = Stream(self._rows, timeout)
        self._whole: dict[T, None] | None = None  # the whole range, once `in` has read it

    def _has_ended(self) -> bool:
        return self._iterator.has_ended()

    def __bool__(self) -> bool:
        if not self._rows.has_items:
            self._has_ended()  # waits for the first row
        return self._rows.has_items

    def __contains__(self, item: object) -> bool:
        member: bytes | tuple[bytes, ...]
        try:
            if not self._rows.has_pairs:
                member = as_bytes(item)
            elif isinstance(item, tuple) and len(item) == 2:
                member = tuple(map(as_bytes, item))
            else:
                return False
        except (TypeError, ValueError):  # it cannot be a key or value
            return False
        return member in self._all_rows()

    def _all_rows(self) -> Collection[T]:
        """Equal values count as one. That does no harm, since typed views read keys or pairs."""
        whole = self._iterator
        with whole.lock:
            if self._whole is None:
                if self._has_begun:
                    whole = Stream(self._send(), whole.timeout)
                whole.rows.put_back(items := list(whole))
                self._whole = dict.fromkeys(items)
        return self._whole

    def close(self) -> None:
        """End the iteration and release the connection."""
        super().close()
        self._rows.close()
        self._whole = {}


class ClientWatch(BaseClientWatch, Watch):
    """The watch that `Client.watch` returns."""

    def __init__(self, state: WatchState, send: Connect, timeout: float | None) -> None:
        super().__init__(state, send, timeout)
        self._lock = threading.Lock()
        run_blocking(self._start())

    def __next__(self) -> Event:
        end = self._deadline()
        with self._lock:
            if (event := run_blocking(self._next_event(end))) is None:
                raise StopIteration
            return event

    def _is_readable(self, fd: int, seconds: float) -> bool:
        return is_readable(fd, seconds)

    def _sleep(self, seconds: float) -> None:
        wait((), (), seconds)

    def close(self) -> None:
        self._state.closed = True
        if self._state.is_inherited():
            return
        if self._lock.acquire(blocking=False):
            self._state.close()
            self._lock.release()
        elif (stream := self._state.stream) is not None:
            stream.wake()
