"""Client, and how a thread waits for requests, range streams and watches."""

# ruff: noqa: ASYNC109 - the coroutines here block; see _recipes/blocking.py
from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, overload

from dengine._model import compat
from dengine._model.arguments import Duration, check_watch
from dengine._model.outcomes import Operations, Outcome
from dengine._model.types import (
    MAX_PAGE_ITEMS,
    Bytes,
    Consistency,
    Entry,
    Event,
    Item,
    Page,
    public,
)
from dengine._recipes import many, transact
from dengine._recipes.blocking import run_blocking
from dengine._recipes.interfaces import Batch, MachineProxy, RangeIterator, Watch
from dengine._recipes.leases import Lease, Renewer
from dengine._recipes.locks import RETRY_DELAY_S, Lock, QueuePosition, fenced, lead
from dengine._recipes.mirrors import IDLE_CHECK_S, Mirror
from dengine._recipes.transact import KeyValue, Transaction
from dengine._system.clock import monotonic
from dengine.client import _tracing
from dengine.client._auth import File
from dengine.client._base import BaseClient, BaseClientWatch
from dengine.client._commands import kv, leases, ranges, txn
from dengine.client._commands.batch import ClientBatch
from dengine.client._commands.kv import Request
from dengine.client._commands.machines import RemoteMachine
from dengine.client._commands.ranges import Pair, Rows, bounds
from dengine.client._commands.watch import WatchState
from dengine.client._connection import ResponseStream
from dengine.client._retry import Steps, decode
from dengine.client._short_path import WAIT_S, FirstAttempt
from dengine.client._wait import is_readable, wait
from dengine.typed import ValueMethods

if TYPE_CHECKING:
    from dengine._machines.base import Machine

T = TypeVar("T")
M = TypeVar("M", bound="Machine")


@public
class Client(BaseClient, ValueMethods):
    """A blocking HTTP client for a cluster. Thread-safe, and usable after a fork.

    `endpoints` are the HTTP URLs of the nodes or of proxies in front of them, or Unix sockets as
    `unix:PATH`. Requests fail over between them and are retried until `timeout` seconds have
    passed; a retried write is applied at most once. The default is longer than the nodes' own
    deadline of 5 s, so that a node can still report whether a write was proposed. Most methods
    accept a `timeout` that overrides it. A watch switches to another node after `silence` seconds
    without data.

    `token` is an access token from `dengine token new`, or a Path to a file that contains one. For
    https, `ca` is the file of the CA that signed the nodes' certificates, and `certificate` is the
    client's certificate file or a (certificate, key) pair. They default to `$DENGINE_ACCESS_TOKEN`
    or `$DENGINE_TOKEN_FILE`, `$DENGINE_CA`, and `$DENGINE_CERTIFICATE` with `$DENGINE_KEY`.

    A client can be pickled. The pickle holds its settings and no connections. It contains the
    token, unless that comes from a file, so keep it secret.

    Raises ConfigError for invalid arguments. Connections are opened on demand and pooled.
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
        self._renewer = Renewer()
        super().__init__(endpoints, timeout, silence, token, ca, certificate)

    def __setstate__(self, arguments: dict[str, Any]) -> None:
        Client.__init__(self, **arguments)

    # ------------------------------------------------------------------------------------- keys
    def put(
        self,
        key: Bytes,
        value: Bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        lease: Any = None,
        fence: Any = None,
        timeout: float | None = None,
        if_match: int | None = None,
        if_none_match: bool = False,
    ) -> int:
        """Set a key and return the revision of the write.

        With `if_revision`, raise ConflictError unless that is the key's `mod_revision`; 0 means
        that the key must not exist. The key expires after `ttl` seconds, or with `lease`. With
        `fence`, raise LeaseLostError unless that lock is still held. `if_match` and `if_none_match`
        are older spellings of `if_revision`.

        On a timeout, raises NotProposedError if nothing was changed, else OutcomeUnknownError.
        """
        if if_match is not None or if_none_match:
            if_revision = compat.merge_conditions(if_revision, if_match, if_none_match)
        return self._request(kv.put(key, value, if_revision, ttl, lease, fence), timeout)

    @overload
    def get(
        self,
        key: Bytes,
        default: None = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> bytes | None: ...
    @overload
    def get(
        self,
        key: Bytes,
        default: T,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> bytes | T: ...
    def get(
        self,
        key: Bytes,
        default: Any = None,
        *,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Return the key's value as bytes, or `default` if the key does not exist.

        `consistency` is "linearizable", "lease" or "eventual", and defaults to the node's setting.
        As in version 0.1, one of these three strings in place of `default` sets the consistency.
        """
        if isinstance(default, str):
            default, consistency = compat.split_default(default, consistency)
        return self._request(kv.get(key, default, consistency), timeout)

    def entry(
        self, key: Bytes, consistency: Consistency | None = None, *, timeout: float | None = None
    ) -> Entry | None:
        """Return the key's value with the revision that `if_revision` needs, or None."""
        return self._request(kv.entry(key, consistency), timeout)

    def delete(
        self,
        key: Bytes,
        *,
        if_revision: int | None = None,
        fence: Any = None,
        timeout: float | None = None,
        if_match: int | None = None,
    ) -> bool:
        """Delete a key and return whether it existed. Conditions and errors are as in `put`."""
        if if_match is not None:
            if_revision = compat.merge_conditions(if_revision, if_match, False)
        return self._request(kv.delete(key, if_revision, fence), timeout)

    # ------------------------------------------------------------------------------ transactions
    def add(
        self, key: Bytes, n: int = 1, *, ttl: Duration | None = None, timeout: float | None = None
    ) -> int:
        """Atomically add `n` to a counter and return its new value.

        The value is stored as decimal text, and a missing key counts as 0. `ttl` counts from the
        creation of the key.
        """
        return self._request(txn.add(key, n, ttl), timeout)

    def get_many(
        self, keys: Iterable[Bytes], *, timeout: float | None = None
    ) -> list[bytes | None]:
        """Return the values of several keys at one revision. See `Store.get_many`."""
        return run_blocking(many.from_txn(partial(self.txn, timeout=timeout), keys))

    def touch(self, key: Bytes, ttl: Duration | None, *, timeout: float | None = None) -> bool:
        """Replace the key's TTL, and return whether the key exists. See `Store.touch`."""
        return run_blocking(many.touch(partial(self.txn, timeout=timeout), key, ttl))

    def delete_range(
        self,
        prefix: Bytes | None = None,
        start: Bytes | None = None,
        end: Bytes | None = None,
        limit: int | None = None,
        *,
        timeout: float | None = None,
    ) -> int:
        """Delete the keys of a range, or only the first `limit`, and return their number.

        At least one bound is required. Keys are deleted in atomic groups of up to 10,000.
        """
        return self._request(txn.clear(prefix, start, end, limit), timeout)

    def batch(
        self,
        *,
        if_revisions: Mapping[Bytes, int] | None = None,
        fence: Any = None,
        timeout: float | None = None,
    ) -> Batch:
        """Return a batch of atomic changes: `with client.batch() as b: b[key] = value`.

        Committing raises ConflictError unless every key in `if_revisions` is at its given revision,
        and LeaseLostError unless the lock `fence` is still held. See `Batch`.
        """
        return ClientBatch(lambda request: self._request(request, timeout), if_revisions, fence)

    def txn(
        self,
        compare: Operations = (),
        then: Operations = (),
        otherwise: Operations = (),
        *,
        fence: Any = None,
        timeout: float | None = None,
    ) -> Outcome:
        """Atomically run `then` if all comparisons hold, else `otherwise`, and return the Outcome.

        See `Store.txn` for the format. With `fence`, raise LeaseLostError unless that lock is held.
        """
        return self._request(fenced(txn.request, compare, then, otherwise, fence), timeout)

    @overload
    def machine(self, name: str) -> MachineProxy: ...
    @overload
    def machine(self, name: str, kind: type[M]) -> M: ...
    def machine(self, name: str, kind: type[Machine] | None = None) -> Any:
        """Return a proxy for a state machine: `client.machine("ledger").transfer("ann", "bob", 5)`.

        Calls raise Refused if the machine rejects a command, and otherwise the errors of `put`. If
        `kind` is the machine's class, arguments are type-checked and results have their annotated
        types. Otherwise results are JSON values.
        """
        return RemoteMachine(self._request, name, kind)

    def transact(
        self,
        function: Callable[[Transaction], T],
        *,
        fence: Any = None,
        timeout: float | None = None,
    ) -> T:
        """Run `function(t)` as a transaction and return its result.

        The function uses `t` like a dict; see `Transaction`. Its writes are committed atomically if
        nothing that it read has changed. Otherwise it runs again, so it should have no side
        effects. `timeout` applies to each request and to all retries together, which by default
        raise ConflictError after 60 s. `fence` is as in `put`.
        """

        def commit(compare: Operations, then: Operations) -> bool:
            return self.txn(compare, then, fence=fence, timeout=timeout).succeeded

        return transact.run(
            function,
            lambda: (_Reader(self, timeout), False),
            commit,
            transact.Retries(self, timeout),
        )

    # ------------------------------------------------------------------------------------- leases
    def item(
        self, key: Bytes, *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> Item | None:
        """Return the key's value and metadata, or None if it does not exist."""
        return self._request(leases.item(key, consistency), timeout)

    def lease(self, ttl: Duration = 10, *, timeout: float | None = None) -> Lease:
        """Return a self-renewing lease of `ttl` seconds, for a `with` block. See `Lease`."""
        return Lease(self, ttl, timeout)

    def _grant(self, ttl: float, timeout: float | None) -> int:
        return self._request(leases.grant(ttl), timeout)

    def _renew(self, ids: Collection[int], timeout: float) -> Collection[int]:
        return self._request(leases.renew(ids), min(timeout, self._timeout))

    def _revoke(self, id: int, timeout: float | None) -> bool:
        return self._request(leases.revoke(id), timeout)

    def _keys_of(self, id: int, timeout: float | None) -> list[bytes]:
        return self._request(leases.keys_of(id), timeout) or []

    # ------------------------------------------------------------------------------------- locks
    def lock(self, name: Bytes, ttl: Duration = 10, timeout: float | None = None) -> Lock:
        """Return a fair distributed lock, for a `with` block. See `Lock`.

        The lock passes to the next waiter if its holder fails to renew it for `ttl` seconds.
        Entering the block raises TimeoutError after waiting for `timeout` seconds.
        """
        return Lock(self, name, ttl, timeout)

    def lead(self, name: Bytes, main: Callable[..., T], *, ttl: Duration = 10) -> T:
        """Win the leader election `name`, then run `main(lock)` or `main()` and return its result.

        `main` must return when `lock.lost` becomes true. This then campaigns again and reruns it.
        If the leader dies, another candidate takes over after about `ttl` seconds.
        """
        return lead(lambda: self.lock(name, ttl), main)

    def _lock_position(
        self, prefix: bytes, key: bytes, token: int, timeout: float
    ) -> QueuePosition:
        return run_blocking(self._read_position(self._request, prefix, key, token, timeout))

    def _watch_key(self, key: bytes, since: int, timeout: float) -> Watch:
        state = WatchState(key, None, None, None, since, False, self._silence)
        return ClientWatch(state, lambda request: self._request(request, RETRY_DELAY_S), timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return self.entry(key, "linearizable", timeout=timeout)

    # ------------------------------------------------------------------------------------- ranges
    def items(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Items[Pair]:
        """Return an iterator over the (key, value) pairs of a range, in key order.

        The range has the keys that begin with `prefix` and satisfy `start <= key < end`, up to
        `limit` of them. `reverse` begins with the last key. All pairs are read at the revision of
        this call. `timeout` applies to the request and to each pause in the stream.
        """
        return self._stream(
            ranges.items(bounds(prefix, start, end, limit, reverse, consistency)), timeout
        )

    def keys(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Items[bytes]:
        """Return an iterator over the keys of a range, in order. See `items`."""
        return self._stream(
            ranges.keys(bounds(prefix, start, end, limit, reverse, consistency)), timeout
        )

    def values(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Items[bytes]:
        """Return an iterator over the values of a range, in key order. See `items`."""
        return self._stream(
            ranges.values(bounds(prefix, start, end, limit, reverse, consistency)), timeout
        )

    def _stream(self, request: Request[Rows[T]], timeout: float | None) -> Items[T]:
        return Items(self._request(request, timeout), self._seconds(timeout))

    async def _read_all(
        self, request: Request[Rows[T]], timeout: float | None
    ) -> tuple[list[T], int]:
        stream = self._stream(request, timeout)
        return list(stream), stream._rows.revision

    def count(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> int:
        """Return the number of keys in a range. See `items`."""
        selected = bounds(prefix, start, end, limit, reverse, consistency)
        return self._request(ranges.count(selected), timeout)

    def scan(
        self,
        prefix: Bytes = b"",
        start: Bytes = b"",
        *,
        end: Bytes | None = None,
        limit: int | None = None,
        reverse: bool = False,
        consistency: Consistency | None = None,
        timeout: float | None = None,
    ) -> Page:
        """Return one page of a range. See `items` for the arguments, and `Page` for continuing.

        A page has up to `limit` items (1,000 by default, 10,000 at most), and ends early once it
        reaches 1 MiB.
        """
        selected = bounds(prefix, start, end, limit, reverse, consistency, MAX_PAGE_ITEMS)
        return self._request(ranges.page(selected), timeout)

    # ------------------------------------------------------------------------------------- watches
    def watch(
        self,
        key: Bytes | None = None,
        *,
        prefix: Bytes | None = None,
        start: Bytes | None = None,
        end: Bytes | None = None,
        since: int | None = None,
        previous: bool = False,
        timeout: float | None = None,
    ) -> Watch:
        """Return an iterator over the changes to a key or a range, one Event per revision.

        It starts now, or after the revision `since`, and fails over between nodes without gaps or
        duplicates. With `previous`, changes include the old value. Iterating raises TimeoutError
        after `timeout` seconds without an event, and CompactedError if no node still has the
        history that it needs. See `Watch`.
        """
        check_watch(key, prefix, start, end, since, timeout)
        state = WatchState(key, prefix, start, end, since, previous, self._silence)
        return ClientWatch(state, lambda request: self._request(request, None), timeout)

    def mirror(
        self, prefix: Bytes = b"", *, on_change: Callable[[Event], object] | None = None
    ) -> Mirror:
        """Return a live, read-only dict of the keys that begin with `prefix`. See `Store.mirror`.

        While the cluster is unreachable, the mirror keeps its last contents.
        """
        return Mirror(
            lambda: run_blocking(self._read_mirror(prefix)),
            lambda since: self.watch(prefix=prefix, since=since, timeout=IDLE_CHECK_S),
            on_change,
        )

    # ---------------------------------------------------------------------------------- life cycle
    def close(self) -> None:
        """Close idle connections now, and the others when their calls end."""
        self._close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _request(self, request: Request[T], timeout: float | None) -> T:
        seconds = self._timeout if timeout is None else self._seconds(timeout)
        first = FirstAttempt()
        try:
            if (
                not _tracing.is_active()
                and first.send(self._endpoints, request, seconds)
                and is_readable(first.fd, WAIT_S)
                and (response := first.receive(request))
            ):
                self._latency.record(monotonic() - first.started)
                return decode(request, response)
            return _run(self._steps(first, request, seconds))
        except BaseException:
            first.abort()
            raise


def _run(steps: Steps[T]) -> T:
    """Run the retry loop of one request, blocking between its steps."""
    try:
        step = next(steps)
        while True:
            step = steps.send(wait(*step))
    except StopIteration as done:
        result: T = done.value
        return result
    finally:
        steps.close()


class _Reader:
    """Reads for `transact`. Each read sees the latest revision."""

    def __init__(self, client: Client, timeout: float | None) -> None:
        self._client, self._timeout = client, timeout

    def entry(self, key: bytes) -> KeyValue | None:
        return run_blocking(self._client._read_entry(key, self._timeout))

    def range(self, prefix: bytes, start: bytes, end: bytes) -> list[KeyValue]:
        return run_blocking(self._client._read_entries(prefix, start, end, self._timeout))[0]


class Items(RangeIterator[T]):
    """A streamed range."""

    def __init__(self, found: Rows[T], timeout: float) -> None:
        self._rows, self._timeout = found, timeout

    def __next__(self) -> T:
        while not self._rows.ready():
            if not is_readable(self._rows.fileno(), self._timeout):
                raise self._rows.fail(f"no response for {self._timeout:g} s")
        return next(self._rows)

    def close(self) -> None:
        """End the iteration and release the connection."""
        self._rows.close()


class ClientWatch(BaseClientWatch, Watch):
    """The watch that `Client.watch` returns."""

    def __init__(
        self,
        state: WatchState,
        send: Callable[[Request[ResponseStream]], ResponseStream],
        timeout: float | None,
    ) -> None:
        super().__init__(state, send, timeout)
        self._lock = threading.Lock()
        while not state.has_started():  # so that no later change is missed
            self._listen(float("inf"))

    def __next__(self) -> Event:
        end = self._deadline()
        with self._lock:
            if (event := run_blocking(self._next_event(end))) is None:
                raise StopIteration
            return event

    def _listen(self, seconds: float) -> bool:
        state = self._state
        if state.stream is None and state.pause_s() > 0:
            wait((), (), min(seconds, state.pause_s()))
            return seconds > 0
        if state.stream is None:
            state.begin(self._request(state.request()))
            return True
        if is_readable(state.stream.fileno(), min(seconds, state.silent_s())):
            state.read()
        elif state.silent_s() <= 0:
            state.disconnect()
        else:
            return False
        return True

    def close(self) -> None:
        self._state.closed = True
        if self._state.is_inherited():
            return
        if self._lock.acquire(blocking=False):
            self._state.close()
            self._lock.release()
        elif (stream := self._state.stream) is not None:
            stream.wake()
