"""Runs the node of an Engine, in a thread of its own or as a task of the caller's event loop.

Nothing here holds a strong reference to the Engine. An abandoned Engine is therefore garbage
collected, which closes its node and unlocks the data directory.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, TypeVar

import dengine
from dengine import _later as later
from dengine._core.node import status
from dengine._node import ports
from dengine._node.join import cluster_to_join
from dengine._node.node import Machines, Node
from dengine._system import logs
from dengine._system.exit_hooks import after_exit_handlers
from dengine._system.fork_hooks import check_all, check_fork, register
from dengine._system.stdio import hold
from dengine._system.threads import start_thread
from dengine.errors import CLOSED, ClosedError, ConfigError, LockedError

if TYPE_CHECKING:
    import socket
    from contextlib import AbstractContextManager

    from dengine._node.ports import Port
    from dengine._server.health_port import HealthPort
    from dengine._system.dirlock import LockTimeout
    from dengine.config import Config

EXIT_S = 10.0  # time for a node to close at interpreter exit; its log is crash-safe anyway


Promise = concurrent.futures.Future[None]
T = TypeVar("T")

_running: set[EngineThread] = set()  # nodes that have started and not yet ended


class EngineThread:
    """The life cycle of one node.

    The callbacks are methods of the Engine and run in the node's loop: `opened` when it starts
    serving, `changed` when its role, term or leader changes, and `ended` when it stops serving.
    """

    _pid: int

    def __init__(
        self,
        config: Config,
        *,
        from_directory: bool,
        lock_timeout: LockTimeout,
        health_port: Port | None,
        opened: Callable[[Node], None],
        changed: Callable[[], None],
        ended: Callable[[], None],
    ) -> None:
        self.node: Node | None = None
        self.closed = False  # a stop was requested, or the process forked
        self.forked = False
        # Held while a caller checks that the node serves and hands work to its loop.
        self.submitting = threading.Lock()
        self._started = False
        self._config = config
        self._from_directory = from_directory
        self._lock_timeout = lock_timeout
        self._health_port = health_port
        self._health_server: HealthPort | None = None
        self.machines: Machines | None = None
        self._opened = weak_callback(opened)
        self._changed = weak_callback(changed)
        self._on_ended = weak_callback(ended)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._ready = _promise()
        self._ended = _promise()
        register(self)

    async def start(self, own_thread: bool) -> None:
        """Return once the node is serving, or raise the error that prevented it."""
        gevent = sys.modules.get("gevent.monkey")
        if own_thread and gevent is not None and gevent.is_module_patched("threading"):
            raise ConfigError(
                "an Engine needs a real thread, but gevent has patched threading; "
                "use dengine.open or a Client"
            )
        hold()
        check_fork(self)
        self._started = True
        _running.add(self)
        if own_thread:
            thread = threading.Thread(
                target=self._run, daemon=True, name=f"dengine-n{self._config.cluster.node_id}"
            )
            try:
                start_thread(thread)
            except RuntimeError as error:  # out of threads
                _resolve(self._ready, error)
                self._mark_ended()
            else:
                self._thread = thread
        else:
            self._task = asyncio.create_task(self._run_node())
            self._task.add_done_callback(lambda _: self._mark_ended())
        await asyncio.wrap_future(self._ready)

    def _run(self) -> None:
        """The body of the node's own thread."""
        try:
            with asyncio.Runner(loop_factory=new_loop) as runner:
                runner.run(self._run_node(own=True))
        except Exception as error:  # such as too many open files for a new loop
            _resolve(self._ended if self._ready.done() else self._ready, error)
        finally:
            self._mark_ended()

    async def _run_node(self, own: bool = False) -> None:
        """Open, serve and close the node in the current loop."""
        self._stop = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        if own:
            self._loop.set_exception_handler(logs.log_loop_error)
        try:
            with await self._bind_health_port() as port:
                node = self.node = await self._open()
                try:
                    await self._serve(node, port)
                finally:
                    try:
                        if self._health_server is not None:
                            self._health_server.mark_stopping()
                        if not node.failed.done():
                            await node.resign()
                    finally:  # also when the loop cancels this task
                        with self.submitting:
                            self._on_ended()
                        if self._health_server is not None:
                            self._health_server.close()
                        await node.close()
                        if (health_server := self._health_server) is not None:
                            self._health_server = None
                            health_server.discard()
        except asyncio.CancelledError:  # the loop is shutting down
            _resolve(self._ready, ClosedError(CLOSED))
            raise
        except BaseException as error:
            if isinstance(error, ClosedError):  # its traceback would keep the node in a cycle
                error = error.again()
            _resolve(self._ended if self._ready.done() else self._ready, error)

    async def _bind_health_port(self) -> AbstractContextManager[socket.socket | None]:
        """Bind the health port, if one is configured."""
        if self._health_port is None:
            return contextlib.nullcontext()
        [port] = await self._unless_closed(ports.hold(self._health_port, one=True))
        return port

    async def _serve(self, node: Node, port: socket.socket | None) -> None:
        """Start the node and serve until the engine is closed."""
        await self._unless_closed(node.start())
        if node.failed.done():  # replaying its log failed
            node.failed.result()
        node.on_role.append(self._changed)
        on_ended = self._on_ended  # without `self`, which would form a cycle with the node
        node.failed.add_done_callback(lambda _: on_ended())
        self._opened(node)
        if self._health_port is not None and port is not None:
            ports.ready(port)
            self._health_server = dengine._server.health_port.HealthPort(
                node, self._config, host=self._health_port.host
            )
            await self._health_server.listen(port)
        _resolve(self._ready, None)
        if not self.closed:  # a stop requested before the loop was known did not set the event
            await self._stop.wait()
        while status.has_writes(node.driver):  # noqa: ASYNC110 - each has a deadline
            await asyncio.sleep(0.001)

    async def _open(self) -> Node:
        """Create the node, after waiting for the cluster to join and for the directory's lock."""
        assert self._loop is not None
        to_join = await self._unless_closed(cluster_to_join(self._config))
        while True:
            try:
                return Node(
                    self._config,
                    self._loop,
                    from_directory=self._from_directory,
                    to_join=to_join,
                    machines=self.machines,
                )
            except LockedError as error:
                wait = self._lock_timeout.next_delay(error)
            await self._unless_closed(asyncio.sleep(wait))

    async def _unless_closed(self, work: Coroutine[None, None, T]) -> T:
        """Return the result of `work`, or raise ClosedError if the engine is closed first."""
        task = asyncio.ensure_future(work)
        stop = asyncio.ensure_future(self._stop.wait())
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

    # ----------------------------------------------------------------------------------- shutdown
    async def close(self) -> None:
        """Stop the node and wait for it to end. Idempotent."""
        check_fork(self)
        if self.forked:
            return
        self.request_stop()
        if self._started:
            if self._is_loop_stopped():
                self._abandon()
            await asyncio.wrap_future(self._ended)
        if self._thread is not None:
            self._thread.join()  # it is about to exit

    def request_stop(self) -> None:
        """Ask the node to stop, without waiting. Safe in any thread and in finalizers."""
        self.closed = True
        if self.node is not None:
            self.node.directory.mark_closing()
        if self._loop is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._stop.set)

    def forget(self) -> None:
        """Stop the node because its Engine was garbage collected."""
        check_fork(self)
        if self in _running and not self.closed:
            self.request_stop()
            if self._is_loop_stopped():
                self._abandon()

    def _is_loop_stopped(self) -> bool:
        """Return whether the node runs in the caller's loop and that loop has stopped."""
        return self._thread is None and self._loop is not None and not self._loop.is_running()

    def _abandon(self) -> None:
        """Close the node without its loop, which is closed or stopped."""
        if self._health_server is not None:
            self._health_server.detach()
        if self.node is not None:
            self.node.abandon()
        self._mark_ended()

    def _mark_ended(self) -> None:
        _running.discard(self)
        _resolve(self._ended, None)

    def close_at_exit(self) -> None:
        self.request_stop()
        if self._thread is not None:
            self._thread.join(EXIT_S)
            return
        if self._loop is not None and self._loop.is_running():  # in another thread
            concurrent.futures.wait([self._ended], EXIT_S)
        if not self._ended.done():
            self._abandon()

    def _after_fork(self) -> None:
        """Detach from the parent's node."""
        if self not in _running:
            return
        self.closed = self.forked = True
        self._on_ended()
        _running.discard(self)
        if self.node is not None:
            check_fork(self.node.directory)
            self.node.detach()
        if self._health_server is not None:
            self._health_server.detach()


def weak_callback(method: Callable[..., None]) -> Callable[..., None]:
    """Return a function that calls `method` while its object exists, without keeping it alive."""
    reference = weakref.WeakMethod(method)

    def call(*arguments: object) -> None:
        if (found := reference()) is not None:
            found(*arguments)

    return call


def new_loop() -> asyncio.AbstractEventLoop:
    try:
        return later.uvloop.new_event_loop()
    except RuntimeError:  # Python refuses to import its thread pool once the main thread has ended
        return asyncio.new_event_loop()


def _promise() -> Promise:
    """Return a future that one thread resolves, any loop can await, and no waiter can cancel."""
    promise = Promise()
    promise.set_running_or_notify_cancel()
    return promise


def _resolve(promise: Promise, error: BaseException | None) -> None:
    if not promise.done():
        if error is None:
            promise.set_result(None)
        else:
            promise.set_exception(error)


def _at_exit() -> None:
    check_all()
    for thread in list(_running):
        thread.close_at_exit()


after_exit_handlers(_at_exit)
