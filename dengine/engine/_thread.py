"""Where the node of an Engine lives: which thread and loop, from its start to its end.

It does not hold the Engine, which tells it when to end: so one that its owner has forgotten is
collected, and its node closed. What nobody refers to must not keep a directory locked.
"""
from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import os
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

import uvloop

from dengine._node import ports
from dengine._node.join import cluster_to_join
from dengine._node.node import Machines, Node
from dengine._system import logs
from dengine._system.exit_hooks import after_exit_handlers
from dengine._system.stdio import hold
from dengine.errors import CLOSED, ClosedError, ConfigError, LockedError

if TYPE_CHECKING:
    import socket
    from contextlib import AbstractContextManager

    from dengine._node.ports import Port
    from dengine._server.health_port import Checks
    from dengine._system.dirlock import LockTimeout
    from dengine.config import Config

EXIT_S = 10.0  # for a node to close while the interpreter exits; its log survives less


Promise = concurrent.futures.Future[None]
T = TypeVar("T")

_homes: set[Home] = set()  # of nodes that were started and have not ended


class Home:
    """Of one node. `opened`, `changed` and `ended` are methods of its Engine, called in the node's
    loop: when it serves, when a role, term or leader is another, when it serves no more."""

    def __init__(self, config: Config, *, from_directory: bool, patience: LockTimeout,
                 health_port: Port | None,
                 opened: Callable[[Node], None], changed: Callable[[], None],
                 ended: Callable[[], None]) -> None:
        self.node: Node | None = None
        self.closed = False  # it was asked to end, or forked
        self.forked = False
        self._started = False
        self._config = config
        self._from_directory = from_directory
        self._patience = patience
        self._health_port = health_port
        self._checks: Checks | None = None
        self.machines: Machines | None = None
        self._opened = weakly(opened)
        self._changed = weakly(changed)
        self._no_more = weakly(ended)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._ready = _promise()
        self._ended = _promise()

    async def start(self, own_thread: bool) -> None:
        """Returns when the node serves. Raises what hindered it."""
        gevent = sys.modules.get("gevent.monkey")
        if own_thread and gevent is not None and gevent.is_module_patched("threading"):
            raise ConfigError("an Engine needs a real thread, and gevent has patched threading: "
                              "nothing was opened; use dengine.open or a Client")
        hold()
        self._started = True
        _homes.add(self)
        if own_thread:
            thread = threading.Thread(target=self._run, daemon=True,
                                      name=f"dengine-n{self._config.cluster.node_id}")
            try:
                thread.start()
            except RuntimeError as error:  # no more threads
                _keep(self._ready, error)
                self._is_over()
            else:
                self._thread = thread
        else:
            self._life = asyncio.create_task(self._live())
            self._life.add_done_callback(lambda _: self._is_over())
        await asyncio.wrap_future(self._ready)

    def _run(self) -> None:
        """The node's own thread."""
        try:
            uvloop.run(self._live(own=True))
        finally:
            self._is_over()

    async def _live(self, own: bool = False) -> None:
        """The node from start to end, in the loop that it lives in."""
        self._stop = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        if own:
            self._loop.set_exception_handler(logs.log_loop_error)
        try:
            with await self._hold() as port:
                node = self.node = await self._open()
                try:
                    await self._serve(node, port)
                finally:
                    try:
                        if self._checks is not None:
                            self._checks.refuse()
                        if not node.failed.done():
                            await node.resign()
                    finally:  # cancelled with its loop, too
                        self._no_more()
                        if self._checks is not None:
                            self._checks.close()
                        await node.close()
        except asyncio.CancelledError:  # the loop ends, and the node with it
            _keep(self._ready, ClosedError(CLOSED))
            raise
        except BaseException as error:
            _keep(self._ended if self._ready.done() else self._ready, error)

    async def _hold(self) -> AbstractContextManager[socket.socket | None]:
        """The health port, if there is to be one."""
        if self._health_port is None:
            return contextlib.nullcontext()
        [port] = await self._unless_closed(ports.hold(self._health_port, one=True))
        return port

    async def _serve(self, node: Node, port: socket.socket | None) -> None:
        """Until the engine is closed."""
        await self._unless_closed(node.start())
        if node.failed.done():  # on what its log holds
            node.failed.result()
        node.on_role.append(self._changed)
        node.failed.add_done_callback(lambda _: self._no_more())
        self._opened(node)
        if self._health_port is not None and port is not None:
            from dengine._server.health_port import Checks  # few engines have that port

            ports.ready(port)
            self._checks = Checks(node, self._config, host=self._health_port.host)
            await self._checks.listen(port)
        _keep(self._ready, None)
        if not self.closed:  # else nobody knew this loop when it was asked to stop
            await self._stop.wait()

    async def _open(self) -> Node:
        """Waits for the others, where it is to join them, and for who has the directory."""
        assert self._loop is not None
        to_join = await self._unless_closed(cluster_to_join(self._config))
        while True:
            try:
                return Node(self._config, self._loop, from_directory=self._from_directory,
                            to_join=to_join, machines=self.machines)
            except LockedError as error:
                wait = self._patience.next_delay(error)
            await self._unless_closed(asyncio.sleep(wait))

    async def _unless_closed(self, work: Coroutine[None, None, T]) -> T:
        """What it returns. ClosedError if the engine is closed first: it may wait for others."""
        task, stop = asyncio.ensure_future(work), asyncio.ensure_future(self._stop.wait())
        try:
            if not self.closed:
                await asyncio.wait([task, stop], return_when=asyncio.FIRST_COMPLETED)
            if not task.done():
                raise ClosedError(CLOSED)
            return task.result()
        finally:
            task.cancel()
            stop.cancel()
            await asyncio.gather(task, stop, return_exceptions=True)

    # --------------------------------------------------------------------------------------- ends
    async def close(self) -> None:
        """Returns when the node has ended; may be called again."""
        if self.forked:
            return
        self.ask_to_stop()
        if self._started:
            if self._stands_still():
                self._abandon()
            await asyncio.wrap_future(self._ended)
        if self._thread is not None:
            self._thread.join()  # it has said its last word

    def ask_to_stop(self) -> None:
        """From any thread, also from the collector: waits for nothing."""
        self.closed = True
        if self.node is not None:
            self.node.directory.mark_closing()
        if self._loop is not None:
            with contextlib.suppress(RuntimeError):  # that loop was closed
                self._loop.call_soon_threadsafe(self._stop.set)

    def forget(self) -> None:
        """Its engine was collected."""
        if self in _homes and not self.closed:
            self.ask_to_stop()
            if self._stands_still():
                self._abandon()

    def _stands_still(self) -> bool:
        """Does it live in the loop of somebody who has stopped that?"""
        return self._thread is None and self._loop is not None and not self._loop.is_running()

    def _abandon(self) -> None:
        """The loop that the node lived in is gone, or stands still: closes the node without it."""
        if self._checks is not None:
            self._checks.detach()
        if self.node is not None:
            self.node.abandon()
        self._is_over()

    def _is_over(self) -> None:
        _homes.discard(self)
        _keep(self._ended, None)

    def close_at_exit(self) -> None:
        self.ask_to_stop()
        if self._thread is not None:
            self._thread.join(EXIT_S)
            return
        if self._loop is not None and self._loop.is_running():  # in another thread
            concurrent.futures.wait([self._ended], EXIT_S)
        if not self._ended.done():
            self._abandon()

    def after_fork(self) -> None:
        """In a child of the process that it lives in."""
        self.closed = self.forked = True
        self._no_more()
        if self.node is not None:
            self.node.detach()
        if self._checks is not None:
            self._checks.detach()


def weakly(method: Callable[..., None]) -> Callable[..., None]:
    """Calls the method while its object is there, and does not keep it."""
    known = weakref.WeakMethod(method)

    def call(*arguments: Any) -> None:
        if (found := known()) is not None:
            found(*arguments)

    return call


def _promise() -> Promise:
    """Kept in one thread, awaited in any loop; who waits for it cannot cancel it."""
    promise = Promise()
    promise.set_running_or_notify_cancel()
    return promise


def _keep(promise: Promise, error: BaseException | None) -> None:
    if not promise.done():
        if error is None:
            promise.set_result(None)
        else:
            promise.set_exception(error)


def _after_fork() -> None:
    for home in list(_homes):
        home.after_fork()
    _homes.clear()


def _at_exit() -> None:
    for home in list(_homes):
        home.close_at_exit()


os.register_at_fork(after_in_child=_after_fork)
after_exit_handlers(_at_exit)
