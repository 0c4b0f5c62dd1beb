"""Engine: opens and closes a node in this process, and follows its leadership."""

# ruff: noqa: ASYNC109 - `timeout` is passed on to the node
from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import logging
import os
import re
from collections import deque
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Collection,
    Coroutine,
    Iterable,
    Mapping,
)
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, cast

import dengine
from dengine import _later as later
from dengine import config as configuration
from dengine._api import many
from dengine._api._async import AsyncDatabase
from dengine._api.backend import MachineCalls, QueuePosition, RangePart, WatchedKeys
from dengine._api.docstrings import copy_docstrings
from dengine._api.interfaces import AsyncRangeIterator, AsyncWatch, MachineProxy
from dengine._api.locks import RECHECK_S
from dengine._core.calls import leases
from dengine._core.calls.engine import LocalEngine
from dengine._core.node import status
from dengine._embedded.iterators import EngineRangeIterator
from dengine._embedded.ranges import Range
from dengine._embedded.watches import EngineWatch
from dengine._model.arguments import RangeArguments
from dengine._model.types import (
    Bytes,
    Item,
    Page,
    awaited_item,
    public,
)
from dengine._node import ports
from dengine._shared.attachment import attachment_for
from dengine._system.directories import printable
from dengine._system.dirlock import LockTimeout
from dengine._system.paths import user_path
from dengine.config._load import checked
from dengine.config._schema import STRATEGY
from dengine.engine._base import PARTS, BaseEngine, Leadership, read_pinned
from dengine.engine._shared import SharedEngine
from dengine.engine._thread import EngineThread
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
    from dengine._machines.async_runner import AsyncRunner
    from dengine._machines.base import Machine
    from dengine._model.types import Consistency
    from dengine._node.node import Node

log = logging.getLogger("dengine.engine")

CHANGES = 64  # leadership changes buffered for a slow listener; older ones are dropped
SIMILARITY = 0.8  # of a misspelt name to the right one: one wrong letter in five

T = TypeVar("T")


def _settings(
    where: str | bytes | os.PathLike[str] | os.PathLike[bytes] | configuration.Config,
    overrides: dict[str, object],
) -> tuple[configuration.Config, bool]:
    """Return the configuration, and whether `where` is the directory of a single-node cluster."""
    if isinstance(where, configuration.Config):
        if overrides:
            raise ConfigError(
                "overrides cannot be combined with a Config; set the values in the Config instead"
            )
        return checked(where), False
    text = user_path(where, "configuration or directory")
    path = Path(text)  # which drops a leading ./
    if path.is_file() or (
        not path.is_dir() and (path.suffix == ".toml" or Path(f"{path}.toml").is_file())
    ):
        return configuration.load(path, overrides), False
    settings = configuration.single(text, overrides=overrides)
    if not os.path.lexists(path):
        _check_new_directory(path)
    return settings, True


def _check_new_directory(path: Path) -> None:
    """Refuse a misspelt configuration file, whose member would become a store of its own."""
    meant = _similar_configuration(path)
    if meant or re.fullmatch(r"n\d+", path.stem):  # as `dengine init` names its files
        raise ConfigError(
            f"{printable(str(path))} looks like a configuration file, but there is no such file; "
            f"pass {printable(meant) or 'the path of a .toml file'}, or create the directory "
            "first to use it for a new store"
        )
    if path.name[-1:].isdigit() or not path.parent.is_dir():  # also usual for a data directory
        log.warning(
            "%s is neither a configuration nor a directory yet, so a new single-node "
            "cluster is created there; for a cluster member, pass its .toml file",
            printable(str(path)),
        )


def _similar_configuration(path: Path) -> str:
    """Return a node's configuration file beside `path` with nearly the same name, or ""."""
    with contextlib.suppress(OSError):
        if files := {file.stem.lower(): file for file in path.parent.glob("*.toml")}:
            for name in later.difflib.get_close_matches(
                path.name.lower(), files, cutoff=SIMILARITY
            ):
                if files[name].is_file() and b"[cluster]" in files[name].read_bytes():
                    return str(files[name])
    return ""


@public
class Engine(LocalEngine, BaseEngine):
    """A cluster node embedded in an asyncio application. Create one with `Engine.open`.

    Its methods may be called from any event loop. Reads accept a `consistency` of "linearizable",
    "lease" or "eventual", which defaults to the configured policy. A request's `timeout` is in
    seconds and defaults to http.request_timeout_ms. `get`, `entry`, `put`, `delete`, `add` and
    `txn` start at once and return futures. Cancelling one only discards its result.
    """

    def __init__(
        self,
        settings: configuration.Config,
        loop: Literal["own", "current"] = "own",
        from_directory: bool = False,
        lock_timeout: float | None = None,
        machines: Mapping[str, Machine] | None = None,
        health_port: ports.Port | None = None,
    ) -> None:
        if not isinstance(settings, configuration.Config):
            raise TypeError("use Engine.open(directory or configuration) to create an Engine")
        if loop not in ("own", "current"):
            raise ValueError(f"loop must be 'own' or 'current', not {loop!r}")
        for package in ("_api", "_embedded", "_values"):  # a node outlives many deployments
            later.load_package(f"dengine.{package}", left_out=("npy",))
        self.config: configuration.Config = settings
        """The node's configuration."""
        self._own_thread = loop == "own"
        self._listeners: list[_Listener] = []
        self._started = False
        self._renewers = {}
        self._machines = machines
        self._runner: AsyncRunner | None = None
        self._engine_thread = EngineThread(
            settings,
            from_directory=from_directory,
            health_port=health_port,
            opened=self._opened,
            changed=self._role_changed,
            ended=self._ended,
            lock_timeout=LockTimeout(
                settings.cluster.lock_timeout_ms / 1000 if lock_timeout is None else lock_timeout
            ),
        )

    @classmethod
    def open(
        cls,
        where: str | bytes | os.PathLike[str] | os.PathLike[bytes] | configuration.Config,
        *,
        loop: Literal["own", "current"] = "own",
        strategy: configuration.Strategy | None = None,
        overrides: dict[str, object] | None = None,
        lock_timeout: float | None = None,
        machines: Mapping[str, Machine | type[Machine] | str] | None = None,
        health_port: int | None = None,
        health_host: str = "127.0.0.1",
        shared: bool = False,
    ) -> Self:
        """Return an engine, to be started with `async with`.

        Raises ConfigError. Starting the engine may raise LockedError, FormatError or StorageError.

        Args:
            where: A .toml file, a Config, or the data directory of a single-node cluster.
            loop: With "own", the default, the node runs in its own thread. With "current" it runs
                in the caller's event loop, which lowers latency, but a handler that blocks for
                longer than the leader lease then costs the node its leadership.
            strategy: "DiskFirst" or "MemFirst", as in `dengine.open`. It applies to a file or
                directory, and not to a Config.
            overrides: Maps setting names to values. It applies to a file or directory, and not to a
                Config.
            lock_timeout: How many seconds to wait if another process has the directory open. The
                default is the setting cluster.lock_timeout_ms, 10 s.
            machines: Maps names to replicated state machines; see `machine`.
            health_port: Serves health checks, metrics, the status page and the `dengine` command,
                like the health port of `dengine serve`. By default there is none.
            health_host: The address of that port, 127.0.0.1 by default. Off loopback, the port
                needs `access.required` or `access.trusted_network`.
            shared: Let any number of processes on this machine share one node, as described for
                `dengine.open`. `loop` then has no effect. The properties and `status` block for a
                round trip to the node's process, as does a `get_eventual` that cannot read its
                memory.
        """
        if strategy is not None:
            overrides = {**(overrides or {}), STRATEGY: strategy}
        settings, from_directory = _settings(where, overrides or {})
        health = None if health_port is None else (health_host, health_port)
        if not shared:
            port = None if health is None else ports.engine_port(settings, *health)
            instances = cast("Mapping[str, Machine] | None", machines)
            return cls(settings, loop, from_directory, lock_timeout, instances, port)
        chosen = tuple(overrides or ())
        attachment = attachment_for(
            settings, from_directory, chosen, machines, health, lock_timeout
        )
        return cast(Self, SharedEngine(attachment))

    # ------------------------------------------------------------------------------- life cycle
    async def start(self) -> None:
        """Open the data directory and start the node. `async with` calls this."""
        if self._started or self._engine_thread.closed:
            raise ClosedError(
                "an engine can be started only once; create a new one with Engine.open"
            )
        self._started = True
        try:
            if self._machines is not None:
                self._runner = dengine._machines.async_runner.AsyncRunner(
                    self._machines, self._own_thread
                )
                self._engine_thread.machines = self._runner
            await self._engine_thread.start(self._own_thread)
            if self._runner is not None:
                await self._runner.replay(self)
                self._runner.start(self)
        except BaseException:  # failed or cancelled
            await self.close()
            raise

    def _opened(self, node: Node) -> None:
        policy = self.config.raft.read_consistency.default_consistency
        self._attach(node.driver, node.loop, self.config.http.request_timeout_ms / 1000, policy)

    def _ended(self) -> None:
        self._disable()
        if self._runner is not None:
            self._runner.runner.context.stopped = True
        if not self._engine_thread.forked:  # a child must not wake the parent's waiters
            if self._runner is not None:
                self._runner.node_ended()
            for listener in list(self._listeners):
                listener.push(None)

    async def close(self) -> None:
        """Finish and sync the writes that were started, and stop the node.

        Each write keeps its timeout. Idempotent, and implied by garbage collection.
        """
        try:
            if self._runner is not None and self.is_open:
                await self._runner.finish(self.config.http.request_timeout_ms / 1000)
        finally:
            self._disable()
            if self._runner is not None:
                self._runner.end()
            await self._engine_thread.close()

    def __repr__(self) -> str:
        if not hasattr(self, "config"):  # __init__ rejected its arguments
            return super().__repr__()
        cluster = self.config.cluster
        if self.is_open:
            state = "open"
        elif self._started:
            state = "closed"
        else:
            state = "not started"
        return f"<dengine.Engine {cluster.db_root_dir!r}: node {cluster.node_id}, {state}>"

    def __del__(self) -> None:
        thread = getattr(self, "_engine_thread", None)  # __init__ may fail
        if thread is not None and not thread.closed:  # at exit, the modules' globals may be gone
            thread.forget()
            if self._runner is not None:
                self._runner.runner.close()
                if not thread.forked:
                    self._runner.node_ended()

    @property
    def _node(self) -> Node | None:
        return self._engine_thread.node

    def _open_node(self) -> Node:
        """Return the node, or raise the error of an engine that is not running."""
        if self._node is None or not self.is_open:
            raise self._closed_error()
        return self._node

    def _closed_error(self) -> Exception:
        """Return the error that calls raise while the engine is not running."""
        if self._engine_thread.forked:
            return forked("engine")
        failed = self._node.driver.core.failed if self._node is not None else None
        if isinstance(failed, Error) and not isinstance(failed, ClosedError):
            return failed.again()
        if not self._started and not self._engine_thread.closed:
            return ClosedError("the engine is not started; use `async with`")
        return ClosedError(CLOSED)

    # ---------------------------------------------------------------------------------- backend
    def _machine(self, name: str, kind: type[Machine] | None) -> MachineCalls:
        if self._runner is None:
            if self._machines is not None:
                raise self._closed_error()
            raise RequestError("this engine has no machines; open it with machines={name: object}")
        return MachineProxy.register(dengine._machines.async_runner.AsyncCalls)(self._runner, name)

    def _item(
        self, key: Bytes, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Item | None]:
        return awaited_item(leases.item(self, key, consistency=consistency, timeout=timeout))

    async def _get_many(
        self, keys: Iterable[Bytes], consistency: Consistency, timeout: float | None
    ) -> list[bytes | None]:
        return many.from_pin(await self._pin(consistency=consistency, timeout=timeout), keys)

    def _iterate(
        self,
        part: RangePart,
        of: RangeArguments,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> AsyncRangeIterator[Any]:
        pinned = self._pin(consistency=consistency, timeout=timeout)
        return EngineRangeIterator(Range(*of), PARTS[part], pinned)

    def _scan(
        self, of: RangeArguments, consistency: Consistency | None, timeout: float | None
    ) -> Awaitable[Page]:
        return read_pinned(Range(*of).page, self._pin(consistency=consistency, timeout=timeout))

    def _grant(self, ttl: float, timeout: float | None) -> Awaitable[int]:
        return leases.grant(self, round(ttl * 1000), timeout=timeout)

    def _renew(self, ids: Collection[int], timeout: float) -> Awaitable[Collection[int]]:
        return leases.renew(self, ids, timeout=min(timeout, RECHECK_S))

    def _revoke(self, id: int, timeout: float | None) -> Awaitable[bool]:
        return leases.revoke(self, id, timeout=timeout)

    def _keys_of(self, id: int, timeout: float | None) -> Awaitable[list[bytes]]:
        return leases.keys(self, id, timeout=timeout)

    def _watch(
        self, keys: WatchedKeys, since: int | None, previous: bool, timeout: float | None
    ) -> AsyncWatch:
        return EngineWatch(self, *keys, since, previous, timeout)

    async def _lock_position(
        self, prefix: bytes, key: bytes, token: int, timeout: float
    ) -> QueuePosition:
        pin = await self._pin(consistency="linearizable", timeout=min(timeout, RECHECK_S))
        return QueuePosition(*leases.predecessor(pin, prefix, key, token))

    # ------------------------------------------------------------------------------- leadership
    @property
    def leader(self) -> int | None:
        """The node id of the Raft leader, or None while no leader is known."""
        if self._node is None or not self.is_open:
            return None
        return self._node.driver.core.raft.leader or None

    @property
    def is_leader(self) -> bool:
        """Whether this node is the Raft leader and holds a valid leader lease."""
        return self._node is not None and self.is_open and self._node.is_primary()

    async def transfer(self, to: int | None = None) -> int:
        """Transfer Raft leadership and return the id of the new leader.

        Raises RequestError if the target cannot lead. Raises UnavailableError if this node is not
        the leader, or if the target did not take over, in which case this node remains the leader.

        Args:
            to: The id of a voter. The default is the most up-to-date one.
        """
        return await self._in_node(self._open_node().transfer(to or 0))

    async def _in_node(self, work: Coroutine[None, None, T]) -> T:
        """Run a coroutine in the node's event loop and return its result."""
        done = self._submit(work)
        try:
            return await asyncio.wrap_future(done)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if not done.cancelled() or (task is not None and task.cancelling()):
                raise  # the caller was cancelled
            raise OutcomeUnknownError(
                "the engine was closed while the request was in flight, so "
                "it may still be applied; check on another node"
            ) from None
        finally:
            del done  # it holds the exception, whose traceback holds this frame

    def _submit(self, work: Coroutine[None, None, T]) -> concurrent.futures.Future[T]:
        """Schedule a coroutine while the node's loop is still certain to start it."""
        if self.is_open:  # first, as a fork may have left the lock held
            with self._engine_thread.submitting:
                if self._node is not None and self.is_open:
                    return asyncio.run_coroutine_threadsafe(work, self._node.loop)
        work.close()
        raise self._closed_error()

    async def members(self) -> list[dict[str, object]]:
        """Return the members in id order, each with its address, role and connection state.

        On the leader, each also shows its replication progress.
        """
        return await self._in_node(self._members())

    async def _members(self) -> list[dict[str, object]]:
        assert self._node is not None
        return [dict(member) for member in self._node.overview()["members"]]

    async def change_members(
        self,
        what: Literal["add", "promote", "remove", "replace"],
        node: int,
        address: str = "",
        *,
        promote: bool = False,
    ) -> None:
        """Add, promote, remove or replace the member `node`, and wait until that is committed.

        Raises RequestError if the change is invalid now, and UnavailableError if this node is not
        the leader; nothing was changed in either case. Raises OutcomeUnknownError if this node
        lost leadership during the change.

        Args:
            address: The HOST:PORT of a new member.
            promote: Make a new member a voter once it has caught up.
        """
        await self._in_node(self._open_node().change_members(what, node, address, promote=promote))

    async def leadership(self) -> AsyncIterator[Leadership]:
        """Yield the current Raft leadership and then every change, until the engine is closed.

        A slow consumer misses the oldest changes. If an error stopped the node, it is raised.
        """
        listener = _Listener()
        self._listeners.append(listener)  # before the check below, so that a close cannot be missed
        try:
            yield self._leadership(self._open_node())
            while (change := await listener.next()) is not None:
                yield change
        finally:
            self._listeners.remove(listener)
        if not isinstance(error := self._closed_error(), ClosedError):
            raise error

    def _leadership(self, node: Node) -> Leadership:
        raft = node.driver.core.raft
        return Leadership(raft.term, raft.leader or None, raft.leader == node.id)

    def _role_changed(self) -> None:
        assert self._node is not None
        change = self._leadership(self._node)
        for listener in list(self._listeners):
            listener.push(change)

    def status(self) -> dict[str, Any]:
        """Return this node's role, term, commit index, applied index and counters."""
        return dict(status.report(self._open_node().driver))


Engine.register(SharedEngine)
copy_docstrings(AsyncDatabase, Engine)
copy_docstrings(Engine, SharedEngine)


class _Listener:
    """The pending changes of one `leadership()` iterator. The node's thread pushes them."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._changes: deque[Leadership | None] = deque(maxlen=CHANGES)
        self._wakeup = asyncio.Event()
        self._wakeup_pending = False  # a wake-up is already scheduled; one is enough

    def push(self, change: Leadership | None) -> None:
        """Queue a change, or None to end the iteration."""
        self._changes.append(change)
        if not self._wakeup_pending:
            self._wakeup_pending = True
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._wakeup.set)

    async def next(self) -> Leadership | None:
        while not self._changes:
            self._wakeup_pending = False
            self._wakeup.clear()
            if not self._changes:  # any later push schedules a new wake-up
                await self._wakeup.wait()
        return self._changes.popleft()
