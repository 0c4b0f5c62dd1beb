"""The process that runs the node of a shared store while no `dengine serve` does.

dengine/_shared/launch.py starts it. It detaches itself from its parent, logs to DIR/node.log, and
exits when its last handle is closed, or soon after all its users have died.
"""
from __future__ import annotations

import asyncio
import gc
import json
import logging
import os
import signal
import socket
import sys
from contextlib import ExitStack, suppress
from functools import cached_property
from importlib import import_module
from typing import TYPE_CHECKING, Any

import uvloop

from dengine import config as configuration
from dengine._core.calls.engine import EngineBase
from dengine._model.names import LOG_FILE
from dengine._model.remote_errors import pack_error
from dengine._node import ports
from dengine._node.datadir import raise_file_limit
from dengine._node.join import cluster_to_join
from dengine._node.node import Node
from dengine._server.shared import SharedServer
from dengine._shared.launch import REPORT, is_reserved
from dengine._shared.options import Options
from dengine._system import logs
from dengine._system.dirlock import FILE_MODE, owner_of, printable
from dengine._system.fork import close_other_descriptors
from dengine.errors import ClosedError, Error, LockedError, StorageError

if TYPE_CHECKING:
    from dengine._core.http.server import HttpServer
    from dengine._machines.async_runner import AsyncRunner
    from dengine._server.http.admission import Admission

log = logging.getLogger("dengine.shared")

LOG_BYTES = 1 << 20  # then it replaces node.log.1
CHECK_S = 0.5
IDLE_CHECKS = 4  # in a row without a user, after which the helper exits
GC_THRESHOLD = 100_000
LAZY_MODULES = "dengine._server.service", "dengine._machines.worker"


class Helper:
    """Runs the node until it has no users, fails, gets SIGTERM, or `dengine serve` starts."""

    node: Node
    runner: AsyncRunner | None = None
    admission: Admission | None = None

    def __init__(self, directory: str, options: Options, starter: socket.socket) -> None:
        self.directory, self.options, self.starter = directory, options, starter
        self.config = configuration.from_table(options.settings, {"cluster.db_root_dir": directory})
        self.loop = asyncio.get_running_loop()
        self.stop = asyncio.Event()
        self.server: SharedServer | None = None
        self.engine = EngineBase()

    async def run(self) -> None:
        self.loop.set_exception_handler(logs.log_loop_error)
        for number in (signal.SIGTERM, signal.SIGINT):
            self.loop.add_signal_handler(number, self.shut_down, f"on {number.name}")
        with ExitStack() as stack:
            await self.open(stack)
            try:
                await self.start(stack)
                report(self.starter, None)
                self.loop.call_later(CHECK_S, self.check, 0)
                await self.stop.wait()
                await self.node.resign()
            finally:
                stack.close()
                await self.node.close()

    async def open(self, stack: ExitStack) -> None:
        if self.config.machines:
            from dengine._machines.worker import Worker, load_machines

            worker = Worker(load_machines(self.config.machines))
            stack.callback(worker.close)
            self.runner = worker.runner
        joining = self.loop.create_task(cluster_to_join(self.config))
        self.loop.add_reader(self.starter, joining.cancel)  # it has given up
        try:
            to_join = await joining
        except asyncio.CancelledError:
            raise ClosedError("the process that opened the store has stopped waiting") from None
        finally:
            self.loop.remove_reader(self.starter)
        self.node = Node(self.config, self.loop, from_directory=self.options.from_directory,
                         to_join=to_join, machines=self.runner, shared=True)

    async def start(self, stack: ExitStack) -> None:
        node, config = self.node, self.config
        if node.directory.socket is None:
            raise StorageError(f"{printable(self.directory)} cannot be shared: "
                               f"{node.directory.socket_error}; use a directory on a local disk")
        await node.start()
        if node.failed.done():  # replaying its log failed
            node.failed.result()
        node.failed.add_done_callback(lambda _: self.shut_down("after an error"))
        self.engine.attach(node.driver, self.loop, config.http.request_timeout_ms / 1000,
                           config.raft.read_consistency.default_consistency)
        if self.runner is not None:
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(
                self.runner.replay(self.engine), self.runner.loop))
            self.runner.start(self.engine, node.id)
        host = "localhost" if self.options.health is None else self.options.health[0]
        if config.access.required or self.options.health is not None:
            from dengine._server.health_port import create_admission

            self.admission = create_admission(self.engine, node, config, host)
        if self.options.health is not None:
            from dengine._server.health_port import HealthPort

            [port] = await ports.hold(ports.engine_port(config, *self.options.health), one=True)
            ports.ready(stack.enter_context(port))
            health = HealthPort(node, config, None, self.engine, self.admission, host=host)
            stack.callback(health.close)
            await health.listen(port)
        self.server = SharedServer(node, self.engine, self.runner, self.options,
                                   lambda: self.http(), lambda: self.shut_down("on the last close"))
        stack.callback(self.server.close)
        await self.server.listen()
        log.info("serving %s in process %d", printable(self.directory), os.getpid())

    @cached_property
    def http(self) -> HttpServer:
        """The HTTP API, which is loaded when a client first uses it."""
        from dengine._server.service import application_server

        return application_server(self.config, self.engine, self.runner, self.admission,
                                  self.config.http.max_connections,
                                  self.config.watch.max_connections)

    def check(self, idle: int) -> None:
        assert self.server is not None
        idle = 0 if self.server.handles else idle + 1
        if idle == IDLE_CHECKS:
            self.shut_down("without users")
        elif not self.node.directory.has_socket():
            self.shut_down("because its socket was removed")
        elif is_reserved(self.directory):
            self.shut_down("to make way for `dengine serve`")
        elif os.fstat(2).st_size > LOG_BYTES:
            with suppress(OSError):
                os.replace(path := os.path.join(self.directory, LOG_FILE), path + ".1")
            open_log(self.directory)
        self.loop.call_later(CHECK_S, self.check, idle)

    def shut_down(self, why: str) -> None:
        if not self.stop.is_set():
            log.info("stopping %s", why)
            self.stop.set()


def report(starter: socket.socket, error: BaseException | None) -> None:
    with suppress(OSError), starter:  # it may have gone, or have had its report
        starter.sendall(REPORT + (b"" if error is None else pack_error(error)))
        starter.shutdown(socket.SHUT_WR)  # a fork of the starter may have a copy of this end


def open_log(directory: str) -> None:
    """Send standard output and standard error to the log, or discard them if that fails."""
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW
    try:
        fd = os.open(os.path.join(directory, LOG_FILE), flags, FILE_MODE)
    except OSError:
        fd = os.open(os.devnull, os.O_WRONLY)
    for standard in (1, 2):
        os.dup2(fd, standard)
    os.close(fd)


def detach(directory: str) -> tuple[Options, socket.socket]:
    """Leave the parent's session, descriptors and, for root, user. Return the parent's request."""
    close_other_descriptors()
    options = Options(*json.loads(sys.stdin.buffer.readline()))
    if os.fork():
        os._exit(0)
    os.setsid()
    starter = socket.socket(fileno=os.dup(0))
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    # Root must neither import what another user's node named, nor leave files that lock it out.
    is_foreign = os.geteuid() == 0 and options.user is not None and options.user[0] != 0
    if owner := options.user if is_foreign else owner_of(directory):
        for name in LAZY_MODULES:  # that user may be unable to read root's installation
            import_module(name)
        os.setgroups([])
        os.setgid(owner[1])
        os.setuid(owner[0])
    open_log(directory)
    sys.path += [each for each in options.path if each not in sys.path]
    with suppress(OSError):
        os.chdir(options.cwd)
    return options, starter


async def serve(directory: str, options: Options, starter: socket.socket) -> int:
    try:
        logs.setup(None, options.settings["cluster"]["node_id"])
        await Helper(directory, options, starter).run()
    except Exception as error:
        if not isinstance(error, LockedError):
            log.error("%s", error, exc_info=not isinstance(error, Error))
        report(starter, error if isinstance(error, Error) else StorageError(
            f"{printable(directory)} could not be opened: {error}; see {LOG_FILE} there"))
        return 1
    finally:
        await logs.delivered()
    return 0


def main(directory: str) -> Any:
    options, starter = detach(directory)
    raise_file_limit()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 10, 10)
    status = uvloop.run(serve(directory, options, starter))
    with suppress(OSError):
        sys.stdout.flush()
    os._exit(status)  # freeing a large store would keep the last user waiting


if __name__ == "__main__":
    main(sys.argv[1])
