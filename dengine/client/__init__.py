"""A blocking client over HTTP: keys and ranges of a cluster, through any of its nodes.

Decides how a thread waits. What is asked and what an answer is to the caller, `dengine.client._commands.kv` and
`dengine.pages` know; who is asked, and what is repeated, `dengine.client._retry`. It loads nothing of the
engine.
"""
from __future__ import annotations

import select
import threading
import time
import warnings
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Generic, TypeVar, get_args, overload

from dengine._model.arguments import check_watch
from dengine._model.outcomes import Outcome, Steps
from dengine._model.types import MOST_ITEMS, Bytes, Item, Page
from dengine._recipes import transact
from dengine._recipes.leases import Lease, Renewer
from dengine._recipes.locks import AGAIN_S, Lock, Place, ahead_in, fenced, lead
from dengine._recipes.mirrors import QUIET_S, Mirror, State
from dengine._recipes.transact import Seen, Transaction
from dengine.client._auth import File
from dengine.client._base import Nodes
from dengine.client._commands import kv, leases, ranges, txn
from dengine.client._commands.batch import Batch
from dengine.client._commands.kv import Consistency, Request
from dengine.client._commands.machines import RemoteCalls
from dengine.client._commands.ranges import Pair, Rows, bounds
from dengine.client._commands.watch import Feed
from dengine.client._connection import Rest
from dengine.client._retry import LONGEST_S, REPEAT_S
from dengine.errors import RequestError

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Entry, Event
    from dengine._machines.base import Machine

__all__ = ["LONGEST_S", "REPEAT_S", "Client", "Consistency", "Page"]
POLL_MS = 1e6  # at most, at once
T = TypeVar("T")
M = TypeVar("M", bound="Machine")


class Client(Nodes):
    """For all threads of a process, also after a fork: each call has a connection of its own, which
    is kept for the next.

    `endpoints`: the HTTP ports of the nodes, or of proxies before them. Who does not answer is
    passed over, and tried again, until `timeout` seconds are over. The default is above the nodes'
    own deadline (5 s), so that their answer, which says whether a write was proposed, comes first.
    `silence`: after so many seconds without a word a watch goes on at another node.
    `token`: who this client is, as `dengine token new` gave it, or a Path to its file. For https://
    `ca` is the file of the authority that signed the nodes' certificates, `certificate` that of
    this client, or a tuple of it and its key. What is not given is read from $DENGINE_ACCESS_TOKEN,
    $DENGINE_TOKEN_FILE, $DENGINE_CA, $DENGINE_CERTIFICATE and $DENGINE_KEY.
    """

    def __init__(self, endpoints: str | Sequence[str], timeout: float = 6.0, *,
                 silence: float = 10.0, token: File | None = None, ca: File | None = None,
                 certificate: File | tuple[File, File] | None = None) -> None:
        self._renewer = Renewer()
        super().__init__(endpoints, timeout, silence, token, ca, certificate)

    # ------------------------------------------------------------------------------------- keys
    def put(self, key: Bytes, value: Bytes, *, if_revision: int | None = None,
            ttl: float | None = None, lease: Any = None, fence: Any = None,
            timeout: float | None = None, if_match: int | None = None,
            if_none_match: bool = False) -> int:
        """The revision of the write. `if_revision`: only if this is the key's `mod_revision`, 0:
        there is no such key; else `ConflictError`. `ttl`: the key ends after so many seconds;
        `lease`: with that one. `fence`: only while that lock is held; else `LeaseLostError`.
        `if_match` and `if_none_match` are older names for `if_revision`."""
        wanted = kv.condition(if_revision, if_match, if_none_match)
        return self._ask(kv.put(key, value, wanted, ttl, lease, fence), timeout)

    @overload
    def get(self, key: Bytes, default: None = None, *, consistency: Consistency | None = None,
            timeout: float | None = None) -> bytes | None: ...
    @overload
    def get(self, key: Bytes, default: T, *, consistency: Consistency | None = None,
            timeout: float | None = None) -> bytes | T: ...
    def get(self, key: Bytes, default: Any = None, *, consistency: Consistency | None = None,
            timeout: float | None = None) -> Any:
        """The value, or `default`. Without a consistency the node's default decides."""
        if isinstance(default, str) and default in get_args(Consistency):
            warnings.warn(f"get(key, {default!r}) reads with this consistency; from the next "
                          f"version on it is the default value: write consistency={default!r}",
                          DeprecationWarning, stacklevel=2)
            default, consistency = None, default
        return self._ask(kv.get(key, default, consistency), timeout)

    def entry(self, key: Bytes, consistency: Consistency | None = None, *,
              timeout: float | None = None) -> Entry | None:
        """The value with its revisions, or None."""
        return self._ask(kv.entry(key, consistency), timeout)

    def delete(self, key: Bytes, *, if_revision: int | None = None, fence: Any = None,
               timeout: float | None = None, if_match: int | None = None) -> bool:
        """Whether there was such a key. `if_match` is an older name for `if_revision`."""
        wanted = kv.condition(if_revision, if_match, False)
        return self._ask(kv.delete(key, wanted, fence), timeout)

    # ------------------------------------------------------------------------------ transactions
    def add(self, key: Bytes, n: int = 1, *, ttl: float | None = None,
            timeout: float | None = None) -> int:
        """Adds to a number, which is kept as decimal text; a missing one counts as 0. Gives the new
        number. `ttl` counts from when the key was made."""
        return self._ask(txn.add(key, n, ttl), timeout)

    def delete_range(self, prefix: Bytes | None = None, start: Bytes | None = None,
                     end: Bytes | None = None, limit: int | None = None, *,
                     timeout: float | None = None) -> int:
        """Deletes the keys of a range, of which at least one bound is given, or its first `limit`;
        gives how many. More than 10,000 are deleted in several steps, each of which is one change.
        """
        return self._ask(txn.clear(prefix, start, end, limit), timeout)

    def batch(self, *, if_revisions: Mapping[Bytes, int] | None = None, fence: Any = None,
              timeout: float | None = None) -> Batch:
        """Many changes as one write: `with client.batch() as b: b[key] = value`. See
        Store.batch."""
        return Batch(lambda wanted: self._ask(wanted, timeout), if_revisions, fence)

    def txn(self, compare: Steps = (), then: Steps = (), otherwise: Steps = (), *,
            fence: Any = None, timeout: float | None = None) -> Outcome:
        """Does all of `then` if all comparisons hold, else all of `otherwise`, in one step: see
        Store.txn. Gives an Outcome(succeeded, revision, results)."""
        return self._ask(fenced(txn.ask, compare, then, otherwise, fence), timeout)

    @overload
    def machine(self, name: str) -> RemoteCalls: ...
    @overload
    def machine(self, name: str, kind: type[M]) -> M: ...
    def machine(self, name: str, kind: type[Machine] | None = None) -> Any:
        """A state machine of the cluster, to call its commands and queries:
        `client.machine("ledger").transfer("ann", "bob", 5)`. It raises Refused if the machine
        refused a command, and what `put` raises. With its class as `kind`, results have their
        annotated types and calls are type-checked; without it results are JSON values."""
        return RemoteCalls(self._ask, name, kind)

    def transact(self, function: Callable[[Transaction], T], *, fence: Any = None,
                 timeout: float | None = None) -> T:
        """Runs function(t), which reads and writes keys of t like those of a dict. What it wrote is
        written in one step if nothing that it read has changed meanwhile; else it runs again. Gives
        what it returned. `timeout` is for each request, and for the retries together (60 s by
        default; then ConflictError)."""
        def commit(compare: Steps, then: Steps) -> bool:
            return self.txn(compare, then, fence=fence, timeout=timeout).succeeded

        return transact.run(function, lambda: (_Reader(self, timeout), False), commit,
                            transact.Retries(self, timeout))

    # ------------------------------------------------------------------------------------- leases
    def item(self, key: Bytes, *, consistency: Consistency | None = None,
             timeout: float | None = None) -> Item | None:
        """All that is known of a key: Item(value, create_revision, mod_revision, version, lease,
        remaining), or None."""
        return self._ask(leases.item(key, consistency), timeout)

    def lease(self, ttl: float = 10, *, timeout: float | None = None) -> Lease:
        """Keys that go when this process does: `with client.lease() as lease: client.put(key,
        value, lease=lease)`. It renews itself while the `with` lasts; see Lease."""
        return Lease(self, ttl, timeout)

    def _grant(self, ttl: float, timeout: float | None) -> int:
        return self._ask(leases.grant(ttl), timeout)

    def _renew(self, ids: Collection[int], timeout: float) -> Collection[int]:
        return self._ask(leases.renew(ids), min(timeout, self._timeout))

    def _revoke(self, id: int, timeout: float | None) -> bool:
        return self._ask(leases.revoke(id), timeout)

    def _keys_of(self, id: int, timeout: float | None) -> list[bytes]:
        return self._ask(leases.look(id), timeout) or []

    # ------------------------------------------------------------------------------------- locks
    def lock(self, name: Bytes, ttl: float = 10, timeout: float | None = None) -> Lock:
        """A lock that one of many holds, in the order in which they ask: `with client.lock("name")
        as lock: client.put(key, value, fence=lock)`. After `ttl` seconds without a word from its
        holder somebody else gets it. Waits for `timeout` seconds (TimeoutError); see Lock."""
        return Lock(self, name, ttl, timeout)

    def lead(self, name: Bytes, main: Callable[..., T], *, ttl: float = 10) -> T:
        """Runs main(lock), or main(), while this process has the lead `name`, and gives what it
        returns. When `lock.lost` becomes true main has to return; then this asks again."""
        return lead(lambda: self.lock(name, ttl), main)

    def _place(self, prefix: bytes, key: bytes, token: int, timeout: float) -> Place:
        seconds = min(timeout, self._timeout)
        with suppress(RequestError):  # a node of version 0.2 does not have the route
            return self._ask(leases.place(key, token), seconds)
        found = self._ask(ranges.entries(bounds(prefix, b"", None, None, False, "linearizable")),
                          seconds)
        return Place(ahead_in(Items(found, seconds), key, token), found.revision)

    def _watch_key(self, key: bytes, since: int, timeout: float) -> Watch:
        feed = Feed(key, None, None, None, since, False, self._silence)
        return Watch(feed, lambda wanted: self._ask(wanted, AGAIN_S), timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return self.entry(key, "linearizable", timeout=timeout)

    # ------------------------------------------------------------------------------------- ranges
    def items(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
              limit: int | None = None, reverse: bool = False,
              consistency: Consistency | None = None,
              timeout: float | None = None) -> Items[Pair]:
        """(key, value) pairs in key order, of keys that begin with `prefix`, are not below `start`
        and are below `end`, at most `limit`; `reverse` begins with the last one. All are as they
        are at this call, whatever is written then. `timeout`: for the first one, and for each
        silence afterwards."""
        wanted = bounds(prefix, start, end, limit, reverse, consistency)
        return Items(self._ask(ranges.items(wanted), timeout), self._seconds(timeout))

    def keys(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
             limit: int | None = None, reverse: bool = False,
             consistency: Consistency | None = None, timeout: float | None = None) -> Items[bytes]:
        """Keys in order; see `items`."""
        wanted = bounds(prefix, start, end, limit, reverse, consistency)
        return Items(self._ask(ranges.keys(wanted), timeout), self._seconds(timeout))

    def values(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
               limit: int | None = None, reverse: bool = False,
               consistency: Consistency | None = None,
               timeout: float | None = None) -> Items[bytes]:
        """Values in the order of their keys; see `items`."""
        wanted = bounds(prefix, start, end, limit, reverse, consistency)
        return Items(self._ask(ranges.values(wanted), timeout), self._seconds(timeout))

    def count(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
              limit: int | None = None, reverse: bool = False,
              consistency: Consistency | None = None, timeout: float | None = None) -> int:
        """How many keys `items` of the same arguments gives."""
        wanted = bounds(prefix, start, end, limit, reverse, consistency)
        return self._ask(ranges.count(wanted), timeout)

    def scan(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
             limit: int | None = None, reverse: bool = False,
             consistency: Consistency | None = None, timeout: float | None = None) -> Page:
        """A page of a range: Page(items, revision, next), for whoever reads a range in parts.

        It has 1,000 items or `limit`, 10,000 at most, and fewer where they have more than 1 MiB.
        `next` is the `start` of the next page or, in reverse, its `end`; None: nothing is left.
        """
        wanted = bounds(prefix, start, end, limit, reverse, consistency, MOST_ITEMS)
        return self._ask(ranges.page(wanted), timeout)

    # ------------------------------------------------------------------------------------- changes
    def watch(self, key: Bytes | None = None, *, prefix: Bytes | None = None,
              start: Bytes | None = None, end: Bytes | None = None, since: int | None = None,
              previous: bool = False, timeout: float | None = None) -> Watch:
        """An iterator over the changes of a key, or of a range as `items` has it, from now on or
        after the revision `since`: an Event(revision, changes) for each revision, once and in
        order. It waits for the next one, for `timeout` seconds (TimeoutError), and goes on at
        another node where one falls silent.

        `watch.revision` is where to go on later. `previous`: with the values before. CompactedError
        where no node keeps all changes that are needed.
        """
        check_watch(key, prefix, start, end, since, timeout)
        feed = Feed(key, prefix, start, end, since, previous, self._silence)
        return Watch(feed, lambda wanted: self._ask(wanted, None), timeout)

    def mirror(self, prefix: Bytes = b"", *,
               on_change: Callable[[Event], object] | None = None) -> Mirror:
        """A read-only dict of the keys that begin with `prefix`, kept up to date: see Store.mirror.
        While no node answers, it stays as it is."""
        def read() -> State:
            found = self._ask(ranges.items(bounds(prefix, b"", None, None, False, None)), None)
            return State(dict(Items(found, self._timeout)), found.revision)

        return Mirror(read, lambda since: self.watch(prefix=prefix, since=since, timeout=QUIET_S),
                      on_change)

    # ------------------------------------------------------------------------------------- life
    def close(self) -> None:
        """Closes the connections that nobody uses now; the others when their calls end."""
        self._close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ask(self, wanted: Request[T], timeout: float | None) -> T:
        poll = select.poll()
        steps = self._steps(wanted, self._seconds(timeout), poll)
        try:
            seconds = next(steps)
            while True:
                seconds = steps.send(_wait(poll, seconds))
        except StopIteration as done:
            result: T = done.value
            return result
        finally:
            steps.close()


def _wait(poll: select.poll, seconds: float) -> list[tuple[int, int]]:
    """A deadline that has passed gives a negative time, for which poll would wait for ever."""
    return poll.poll(min(max(0.0, seconds) * 1000, POLL_MS))


class _Reader:
    """What the function of a transact reads: each as it is when it is asked for."""

    def __init__(self, client: Client, timeout: float | None) -> None:
        self._client, self._timeout = client, timeout

    def entry(self, key: bytes) -> Seen | None:
        found = self._client.entry(key, timeout=self._timeout)
        return None if found is None else Seen(key, found.value, found.mod_revision)

    def range(self, prefix: bytes, start: bytes, end: bytes) -> Iterator[Seen]:
        wanted = bounds(prefix, start, end, None, False, "linearizable")
        return Items(self._client._ask(ranges.entries(wanted), self._timeout),
                     self._client._seconds(self._timeout))


class Items(Iterator[T], Generic[T]):
    """What a range has, one by one. It has a connection until all is read, it is closed, or nobody
    refers to it."""

    def __init__(self, found: Rows[T], timeout: float) -> None:
        self._rows, self._timeout = found, timeout

    def __next__(self) -> T:
        while not self._rows.ready():
            poll = select.poll()
            poll.register(self._rows, select.POLLIN)
            if not _wait(poll, self._timeout):
                raise self._rows.broken(f"no answer for {self._timeout:g} s")
        return next(self._rows)

    def close(self) -> None:
        self._rows.close()


class Watch(Iterator["Event"]):
    """The changes of keys, one revision after the other: see Client.watch. Threads may share it.
    Closed by `close`, `with`, or when nobody refers to it; then it ends."""

    def __init__(self, feed: Feed, ask: Callable[[Request[Rest]], Rest],
                 timeout: float | None) -> None:
        self._feed, self._ask, self._timeout = feed, ask, timeout
        self._lock = threading.Lock()
        while not feed.begun():  # what is changed from now on comes
            self._listen(float("inf"))

    @property
    def revision(self) -> int:
        """Everything up to here was given, and the next event asked for: `since=watch.revision`
        goes on without a gap or a repeat, at any node."""
        return self._feed.revision or 0

    def __next__(self) -> Event:
        end = time.monotonic() + (float("inf") if self._timeout is None else self._timeout)
        self._feed.check_process()
        with self._lock:
            while (event := self._feed.next()) is None:
                if self._feed.closed:
                    raise StopIteration
                if not self._listen(end - time.monotonic()):
                    raise TimeoutError("nothing that this watch is for was changed in its time; it "
                                       "goes on with the next call")
            return event

    def _listen(self, seconds: float) -> bool:
        """To a node, for some time. False: it is over."""
        feed = self._feed
        poll = select.poll()
        if feed.rest is None and feed.pause_s() > 0:
            _wait(poll, min(seconds, feed.pause_s()))
            return seconds > 0
        if feed.rest is None:
            feed.begin(self._ask(feed.request()))
            return True
        poll.register(feed.rest, select.POLLIN)
        if _wait(poll, min(seconds, feed.silent_s())):
            feed.read()
        elif feed.silent_s() <= 0:
            feed.leave()
        else:
            return False
        return True

    def close(self) -> None:
        """Also for a thread that waits."""
        self._feed.closed = True
        if self._feed.is_inherited():
            return
        if self._lock.acquire(blocking=False):
            self._feed.close()
            self._lock.release()
        elif (rest := self._feed.rest) is not None:
            with suppress(OSError):
                rest.wake()

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
