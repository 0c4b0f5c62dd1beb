"""Engine: one node of a cluster inside an asyncio application.

    async with dengine.Engine.open("config/n1.toml") as e:
        await e.put(b"k", b"v")
        await e.get(b"k")
        e.get_eventual(b"k")

Decides what its user may call when, and what he is told. The node lives in a thread of its own by
default: a handler of yours that blocks delays no heartbeat (home.py). The calls are compiled, see
_core/calls/engine.pyx.
"""
from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections import deque
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Mapping,
)
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Self, TypeVar, overload

from dengine import config as configuration
from dengine._core.calls import leases, writes
from dengine._core.calls.engine import Gate
from dengine._core.calls.store import as_bytes
from dengine._core.node import status
from dengine._core.store.scan import Part
from dengine._local.iterators import Walk
from dengine._local.ranges import range_of
from dengine._local.read_view import Awaited, PinReader
from dengine._local.watches import AsyncWatch
from dengine._model.arguments import check_watch
from dengine._model.outcomes import Outcome, Steps, partly
from dengine._model.types import MOST_ITEMS, PAGE_BYTES, PAGE_ITEMS, Item, Page, awaited_item
from dengine._node import ports
from dengine._recipes import transact
from dengine._recipes.async_leases import AsyncLease, AsyncRenewer
from dengine._recipes.async_locks import AsyncLock, lead
from dengine._recipes.locks import LOOK_S, Place, fenced
from dengine._recipes.mirrors import QUIET_S, AsyncMirror, State
from dengine._recipes.transact import AsyncTransaction
from dengine._system.dirlock import LockTimeout, printable
from dengine._system.paths import user_path
from dengine.engine._thread import Home
from dengine.errors import (
    CLOSED,
    ClosedError,
    ConfigError,
    Error,
    OutcomeUnknownError,
    RequestError,
    forked,
)

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Event
    from dengine._core.calls.engine import Consistency
    from dengine._core.store.batch import _Bytes as Bytes
    from dengine._core.store.kv import Pin
    from dengine._machines.async_runner import AsyncCalls, AsyncRunner
    from dengine._machines.base import Machine
    from dengine._node.node import Node

log = logging.getLogger("dengine.engine")

CHANGES = 64  # of leadership kept for a listener that is late; older ones are dropped
POLICIES = {"LinearizableRead": "linearizable", "LeaseRead": "lease", "EventualRead": "eventual"}

T = TypeVar("T")
M = TypeVar("M", bound="Machine")


class Leadership(NamedTuple):
    """A change of leadership as this node sees it. `leader` is None while none is known."""

    term: int
    leader: int | None
    is_self: bool


def _settings(where: str | bytes | os.PathLike[str] | os.PathLike[bytes] | configuration.Config,
              overrides: dict[str, object]) -> tuple[configuration.Config, bool]:
    """The configuration in a .toml file; any other path is the directory of one node (True)."""
    if isinstance(where, configuration.Config):
        if overrides:
            raise ConfigError("overrides belong to a file or a directory: nothing was opened; put "
                              "the values into the Config")
        return configuration.checked(where), False
    path = Path(user_path(where, "configuration or directory"))
    if path.is_file() or (not path.is_dir() and (
            path.suffix == ".toml" or Path(f"{path}.toml").is_file())):
        return configuration.load(path, overrides), False
    if not path.is_dir() and (path.name[-1:].isdigit() or not path.parent.is_dir()):  # like n1
        log.warning("%s is neither a configuration nor a directory yet: a new node begins there, "
                    "alone; if you meant one of a cluster, name its .toml file", printable(str(path)))
    return configuration.single(path, overrides=overrides), True


class Engine(Gate):
    """An open node; use `Engine.open`. Its methods may be called from any event loop."""

    def __init__(self, settings: configuration.Config, loop: Literal["own", "current"] = "own",
                 from_directory: bool = False, lock_timeout: float | None = None,
                 machines: Mapping[str, Machine] | None = None,
                 health_port: ports.Port | None = None) -> None:
        if not isinstance(settings, configuration.Config):
            raise TypeError("an Engine is made by Engine.open(directory or configuration)")
        if loop not in ("own", "current"):
            raise ValueError(f"loop is 'own' or 'current', not {loop!r}")
        self.config = settings
        self._own_thread = loop == "own"
        self._listeners: list[_Listener] = []
        self._started = False
        self._renewers: dict[asyncio.AbstractEventLoop, AsyncRenewer] = {}
        self._machines = machines
        self._runner: AsyncRunner | None = None
        self._home = Home(
            settings, from_directory=from_directory, health_port=health_port,
            opened=self._opened, changed=self._role_changed, ended=self._ended,
            patience=LockTimeout(settings.cluster.lock_timeout_ms / 1000 if lock_timeout is None
                              else lock_timeout))

    @classmethod
    def open(cls, where: str | bytes | os.PathLike[str] | os.PathLike[bytes] | configuration.Config,
             *, loop: Literal["own", "current"] = "own",
             overrides: dict[str, object] | None = None, lock_timeout: float | None = None,
             machines: Mapping[str, Machine] | None = None, health_port: int | None = None,
             health_host: str = "127.0.0.1") -> Self:
        """A node by its configuration (a .toml file or a Config), or the one node in a directory.

        Use it as `async with`. loop="current" runs the node in the caller's event loop: lower
        latency, but a handler that blocks for longer than the lease costs the leadership.
        lock_timeout: seconds to wait, on entering, for a directory that another process has open;
        by default cluster.lock_timeout_ms, 10 s. machines: objects of your own classes that live on
        all nodes, see `machine`. health_port: where load balancers, Prometheus and the command
        `dengine` ask this node, and browsers see its page, as of `dengine serve`; None: nowhere.
        Whoever reaches it can read all data: health_host says on which address it is.
        Raises ConfigError here; LockedError, FormatError, StorageError on entering.
        """
        settings, from_directory = _settings(where, overrides or {})
        port = None if health_port is None else ports.engine_port(settings, health_host,
                                                                  health_port)
        return cls(settings, loop, from_directory, lock_timeout, machines, port)

    # ------------------------------------------------------------------------------------- life
    async def start(self) -> None:
        """Opens the directory and starts the node; `async with` does it."""
        if self._started or self._home.closed:
            raise ClosedError("this engine was started before: make a new one with Engine.open")
        self._started = True
        try:
            if self._machines is not None:
                from dengine._machines.async_runner import AsyncRunner  # few programs have machines

                self._runner = self._home.machines = AsyncRunner(self._machines)
            await self._home.start(self._own_thread)
            if self._runner is not None:
                assert self._node is not None
                await self._runner.replay(self)
                self._runner.start(self, self._node.id)
        except BaseException:  # it failed, or nobody waits for it any more
            await self.close()
            raise

    def _opened(self, node: Node) -> None:
        policy = POLICIES[self.config.raft.read_consistency.default_policy]
        self.attach(node.driver, node.loop, self.config.http.request_timeout_ms / 1000, policy)

    def _ended(self) -> None:
        self.shut()
        if self._runner is not None:
            self._runner.runner.moment.over = True
        if not self._home.forked:  # those who wait and listen are the parent's
            if self._runner is not None:
                self._runner.node_ended()
            for listener in list(self._listeners):
                listener.push(None)

    async def close(self) -> None:
        """Syncs what was written and stops the node; may be called again. An engine that nothing
        refers to any more closes itself."""
        try:
            if self._runner is not None and self.is_open:
                await self._runner.leave()
        finally:
            self.shut()
            if self._runner is not None:
                self._runner.close()
            await self._home.close()

    def __repr__(self) -> str:
        if not hasattr(self, "config"):  # a traceback shows one whose arguments were refused
            return super().__repr__()
        cluster = self.config.cluster
        state = "open" if self.is_open else "closed" if self._started else "not started"
        return f"<dengine.Engine {cluster.db_root_dir!r}: node {cluster.node_id}, {state}>"

    def __del__(self) -> None:
        if (home := getattr(self, "_home", None)) is not None:  # else it was never made
            home.forget()
            if self._runner is not None:
                self._runner.runner.close()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None,
                        trace: TracebackType | None) -> None:
        await self.close()

    @overload
    def machine(self, name: str) -> AsyncCalls: ...
    @overload
    def machine(self, name: str, kind: type[M]) -> type[M]: ...
    def machine(self, name: str, kind: type[Machine] | None = None) -> Any:
        """A state machine by its name, to call its commands and queries: `await
        engine.machine("ledger").transfer("ann", "bob", 5)`. A command runs on all nodes, and gives
        what it returned here. It raises Refused if the machine refused it, and what `put` raises.
        Raises RequestError for a name that there is not. `kind`, the class of the machine, is for
        type checkers."""
        if self._runner is None:
            if self._machines is not None:
                raise self.refusal()
            raise RequestError("this engine has no machines: nothing was changed; open it with "
                               "machines={name: object}")
        from dengine._machines.async_runner import AsyncCalls

        return AsyncCalls(self._runner, name)

    @property
    def _node(self) -> Node | None:
        return self._home.node

    def refusal(self) -> Exception:
        """Why calls are refused: the error that stopped the node, or its life."""
        if self._home.forked:
            return forked("engine")
        failed = self._node.driver.core.failed if self._node is not None else None
        if isinstance(failed, Error) and not isinstance(failed, ClosedError):
            return failed.again()
        if not self._started and not self._home.closed:
            return ClosedError("the engine is not started: nothing was changed; use `async with`")
        return ClosedError(CLOSED)

    # ----------------------------------------------------------------------------------- ranges
    def items(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
              limit: int | None = None, reverse: bool = False,
              consistency: Consistency | None = None,
              timeout: float | None = None) -> Walk[tuple[bytes, bytes]]:
        """(key, value) pairs in key order, of keys that begin with `prefix`, are not below `start`
        and are below `end`, at most `limit`; `reverse` begins with the last one.

        `async for` gives one after the other, `await` a list: of one state of the store, which is
        read as by `get`.
        """
        return Walk(range_of(prefix, start, end, limit, reverse), Part.PAIRS,
                    self.pin(consistency=consistency, timeout=timeout))

    def keys(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
             limit: int | None = None, reverse: bool = False,
             consistency: Consistency | None = None,
             timeout: float | None = None) -> Walk[bytes]:
        """Keys in order; see `items`."""
        return Walk(range_of(prefix, start, end, limit, reverse), Part.KEYS,
                    self.pin(consistency=consistency, timeout=timeout))

    def values(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
               limit: int | None = None, reverse: bool = False,
               consistency: Consistency | None = None,
               timeout: float | None = None) -> Walk[bytes]:
        """Values in the order of their keys; see `items`."""
        return Walk(range_of(prefix, start, end, limit, reverse), Part.VALUES,
                    self.pin(consistency=consistency, timeout=timeout))

    def count(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
              limit: int | None = None, reverse: bool = False,
              consistency: Consistency | None = None,
              timeout: float | None = None) -> Awaitable[int]:
        """How many keys `items` of the same arguments gives."""
        return _of(range_of(prefix, start, end, limit, reverse).count,
                   self.pin(consistency=consistency, timeout=timeout))

    def scan(self, prefix: Bytes = b"", start: Bytes = b"", *, end: Bytes | None = None,
             limit: int | None = None, reverse: bool = False,
             consistency: Consistency | None = None,
             timeout: float | None = None) -> Awaitable[Page]:
        """A page of a range: Page(items, revision, next), each of one state. See Store.scan."""
        return _of(range_of(prefix, start, end, limit, reverse, MOST_ITEMS).page,
                   self.pin(consistency=consistency, timeout=timeout))

    # ------------------------------------------------------------------------------ transactions
    def add(self, key: Bytes, n: int = 1, *, ttl: float | None = None,
            timeout: float | None = None) -> Awaitable[int]:
        """Adds to a number, which is kept as decimal text; a missing one counts as 0. Gives the new
        number. `ttl` counts from when the key was made."""
        return self.commit(writes.add(key, n, ttl), timeout=timeout)

    async def delete_range(self, prefix: Bytes | None = None, start: Bytes | None = None,
                           end: Bytes | None = None, limit: int | None = None, *,
                           timeout: float | None = None) -> int:  # noqa: ASYNC109
        """Deletes the keys of a range, of which at least one bound is given, or its first `limit`;
        gives how many. More than 10,000 are deleted in several steps, each of which is one
        change."""
        deleted = 0
        try:
            for part in writes.parts(limit):
                deleted += (went := await self.commit(writes.clear(prefix, start, end, part),
                                                      timeout=timeout))
                if went < part:
                    break
        except Error as error:
            if deleted:
                raise partly(deleted) from error
            raise
        return deleted

    def txn(self, compare: Steps = (), then: Steps = (), otherwise: Steps = (), *,
            fence: Any = None, timeout: float | None = None) -> Awaitable[Outcome]:
        """Does all of `then` if all comparisons hold, else all of `otherwise`, in one step: see
        Store.txn. Gives an Outcome(succeeded, revision, results)."""
        if fence is None:
            return self.commit(writes.txn(compare, then, otherwise), timeout=timeout)
        return self.commit(fenced(writes.txn, compare, then, otherwise, fence), timeout=timeout)

    async def transact(self, function: Callable[[AsyncTransaction], Awaitable[T]], *,
                       fence: Any = None, timeout: float | None = None) -> T:  # noqa: ASYNC109
        """Awaits function(t), which reads with `await t.get(key)` and `await t.items(prefix)`, and
        writes t[key] = value. What it wrote is written in one step if nothing that it read has
        changed meanwhile; else it runs again. Gives what it returned. `timeout` is for each
        request, and for the retries together (60 s by default; then ConflictError)."""
        async def begin() -> tuple[Awaited, bool]:
            return Awaited(PinReader(await self.pin(timeout=timeout))), True

        async def commit(compare: Steps, then: Steps) -> bool:
            return (await self.txn(compare, then, fence=fence, timeout=timeout)).succeeded

        return await transact.run_async(function, begin, commit, transact.Retries(self, timeout))

    # ------------------------------------------------------------------------------------ leases
    def item(self, key: Bytes, *, consistency: Consistency | None = None,
             timeout: float | None = None) -> Awaitable[Item | None]:
        """All that is known of a key: Item(value, create_revision, mod_revision, version, lease,
        remaining), or None."""
        return awaited_item(leases.item(self, key, consistency=consistency, timeout=timeout))

    def lease(self, ttl: float = 10, *, timeout: float | None = None) -> AsyncLease:
        """Keys that go when this task does: `async with engine.lease() as lease: await
        engine.put(key, value, lease=lease)`. It renews itself while the `async with` lasts; see
        AsyncLease."""
        return AsyncLease(self, ttl, timeout)

    def _grant(self, ttl: float, timeout: float | None) -> Awaitable[int]:
        return leases.grant(self, round(ttl * 1000), timeout=timeout)

    def _renew(self, ids: Collection[int], timeout: float) -> Awaitable[Collection[int]]:
        return leases.renew(self, ids, timeout=min(timeout, LOOK_S))

    def _revoke(self, id: int, timeout: float | None) -> Awaitable[bool]:
        return leases.revoke(self, id, timeout=timeout)

    def _keys_of(self, id: int, timeout: float | None) -> Awaitable[list[bytes]]:
        return leases.keys(self, id, timeout=timeout)

    # ---------------------------------------------------------------------------------- changes
    def watch(self, key: Bytes | None = None, *, prefix: Bytes | None = None,
              start: Bytes | None = None, end: Bytes | None = None, since: int | None = None,
              previous: bool = False, timeout: float | None = None) -> AsyncWatch:
        """The changes of a key, or of a range, for `async for`; see Store.watch. A node that has
        not reached `since` yet waits as for a `get`, then it refuses (RequestError). While the node
        has no leader it raises UnavailableError, and can be asked again."""
        check_watch(key, prefix, start, end, since, timeout)
        return AsyncWatch(self, key, prefix, start, end, since, previous, timeout)

    def mirror(self, prefix: Bytes = b"", *,
               on_change: Callable[[Event], object] | None = None) -> AsyncMirror:
        """A read-only dict of the keys that begin with `prefix`, kept up to date while its `async
        with` lasts. `on_change` may be a coroutine function; see Store.mirror."""
        async def read() -> State:
            pin = await self.pin()
            scan, items = pin.scan(as_bytes(prefix)), dict[bytes, bytes]()
            while some := scan.take(PAGE_ITEMS, PAGE_BYTES):
                items.update(some)
                await asyncio.sleep(0)
            return State(items, pin.revision)

        return AsyncMirror(read, lambda since: self.watch(prefix=prefix, since=since,
                                                          timeout=QUIET_S), on_change)

    # ------------------------------------------------------------------------------------- locks
    def lock(self, name: Bytes, ttl: float = 10, timeout: float | None = None) -> AsyncLock:
        """A lock that one of many holds, in the order in which they ask: `async with
        engine.lock("name") as lock: await engine.put(key, value, fence=lock)`. After `ttl` seconds
        without a word from its holder somebody else gets it. Waits for `timeout` seconds
        (TimeoutError); see AsyncLock."""
        return AsyncLock(self, name, ttl, timeout)

    async def lead(self, name: Bytes, main: Callable[..., Awaitable[T]], *, ttl: float = 10) -> T:
        """Awaits main(lock), or main(), while this process has the lead `name`, and gives what it
        returns. When the lead is lost main is cancelled, and this asks again."""
        return await lead(lambda: self.lock(name, ttl), main)

    async def _place(self, prefix: bytes, key: bytes, token: int,
                     timeout: float) -> Place:  # noqa: ASYNC109
        pin = await self.pin(consistency="linearizable", timeout=min(timeout, LOOK_S))
        return Place(*leases.predecessor(self.driver, pin, prefix, key, token))

    def _watch_key(self, key: bytes, since: int, timeout: float) -> AsyncWatch:
        return self.watch(key, since=since, timeout=timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Awaitable[Any]:
        return self.entry(key, consistency="linearizable", timeout=timeout)

    # ------------------------------------------------------------------------------- leadership
    @property
    def leader(self) -> int | None:
        """The id of the leader, None while none is known."""
        if self._node is None or not self.is_open:
            return None
        return self._node.driver.core.raft.leader or None

    @property
    def is_leader(self) -> bool:
        """Does this node lead under a valid lease?"""
        return self._node is not None and self.is_open and self._node.is_primary()

    async def wait_leader(self, timeout: float | None = None) -> int:  # noqa: ASYNC109
        """Waits until a leader is known; its id. Raises TimeoutError."""
        async with asyncio.timeout(timeout):
            async for change in self.leadership():
                if change.leader is not None:
                    return change.leader
        raise self.refusal()

    async def transfer(self, to: int | None = None) -> int:
        """Hands the lead to that voter, or to the one that is ahead; who leads then.

        Raises RequestError for one that cannot lead, UnavailableError where this node does not
        lead, or the other did not take over: then this one leads on.
        """
        if self._node is None:
            raise self.refusal()
        return await self._in_node(self._node.transfer(to or 0))

    async def _in_node(self, work: Coroutine[None, None, T]) -> T:
        """Runs it in the loop of the node."""
        if self._node is None or not self.is_open:
            work.close()
            raise self.refusal()
        done = asyncio.run_coroutine_threadsafe(work, self._node.loop)
        try:
            return await asyncio.wrap_future(done)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if not done.cancelled() or (task is not None and task.cancelling()):
                raise  # by the caller
            raise OutcomeUnknownError("the engine was closed while this was under way: a change "
                                      "may be made; ask another node") from None

    async def _overview(self, what: str) -> Any:
        return self._node.overview()[what] if self._node is not None else None

    async def members(self) -> list[dict[str, object]]:
        """Every member, by id: its address, role, whether it is connected, what it has of the log
        (where this node leads)."""
        members: list[dict[str, object]] = await self._in_node(self._overview("members"))
        return members

    async def change_members(
        self, what: Literal["add", "promote", "remove", "replace"], node: int, address: str = "", *,
        promote: bool = False,
    ) -> None:
        """Adds (host:port), promotes, removes or replaces a member; returns when that is committed.

        Raises RequestError for what makes no sense now, UnavailableError where this node does not
        lead: nothing was changed; OutcomeUnknownError where it lost the lead meanwhile.
        """
        if self._node is None:
            raise self.refusal()
        await self._in_node(self._node.change_members(what, node, address, promote=promote))

    async def leadership(self) -> AsyncIterator[Leadership]:
        """Every change of leadership, beginning with how it is now, until the engine is closed.

        A listener that is late misses the oldest. Raises what stopped the node, if anything did.
        """
        listener = _Listener()
        self._listeners.append(listener)  # first: whoever ends them after the look below ends this
        try:
            if self._node is None or not self.is_open:
                raise self.refusal()
            yield self._leadership(self._node)
            while (change := await listener.next()) is not None:
                yield change
        finally:
            self._listeners.remove(listener)
        if not isinstance(refusal := self.refusal(), ClosedError):
            raise refusal

    def _leadership(self, node: Node) -> Leadership:
        raft = node.driver.core.raft
        return Leadership(raft.term, raft.leader or None, raft.leader == node.id)

    def _role_changed(self) -> None:
        assert self._node is not None
        change = self._leadership(self._node)
        for listener in list(self._listeners):
            listener.push(change)

    def status(self) -> dict[str, Any]:
        """Role, term, commit, applied and counters of this node."""
        if self._node is None or not self.is_open:
            raise self.refusal()
        return status.report(self._node.driver)


async def _of(read: Callable[[Pin], T], pinned: Awaitable[Pin]) -> T:
    """What is read from the store once it may be."""
    return read(await pinned)


class _Listener:
    """The changes that one `leadership()` has not seen yet; pushed by the node's thread."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._changes: deque[Leadership | None] = deque(maxlen=CHANGES)
        self._come = asyncio.Event()
        self._told = False  # the loop has a call on its way: one is enough, however many changes

    def push(self, change: Leadership | None) -> None:
        """None: there will be no more."""
        self._changes.append(change)
        if not self._told:
            self._told = True
            with contextlib.suppress(RuntimeError):  # that loop was closed
                self._loop.call_soon_threadsafe(self._come.set)

    async def next(self) -> Leadership | None:
        while not self._changes:
            self._told = False
            self._come.clear()
            if not self._changes:  # what comes from here on tells the loop again
                await self._come.wait()
        return self._changes.popleft()
