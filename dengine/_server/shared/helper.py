"""The process that runs the node of a shared store while no `dengine serve` does.

dengine/_shared/launch.py starts it. It detaches itself from its parent, logs to DIR/node.log, and
exits when its last handle is closed, or soon after all its users have died. It may outlive
its starter's working directory and installation, so it loads all it needs before it serves.

A helper that lingered, or was forked from its starter, would save most of a cold `connect`. But the
former would outlive a script and hold its directory, and forking is unsafe with threads. Running
the fsync in the event loop would gain only 6%, and let a slow disk stall async reads, scans and new
connections.
"""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import os
import pwd
import signal
import socket
import sys
from contextlib import ExitStack, suppress
from functools import cached_property
from typing import TYPE_CHECKING, NoReturn

import uvloop

import dengine
from dengine import _later as later
from dengine._core.calls.engine import LocalEngine
from dengine._model.names import LOG_FILE
from dengine._model.remote_errors import explainers, pack_error
from dengine._node import ports
from dengine._node.datadir import raise_file_limit
from dengine._node.join import cluster_to_join
from dengine._node.node import Node
from dengine._server.application import application_server, create_admission
from dengine._server.executor import Executor
from dengine._server.gate import GC_THRESHOLDS
from dengine._server.shared.memory import free_memory, share_memory
from dengine._server.shared.server import SharedServer
from dengine._shared.launch import PID, REPORT, helper_user, is_reserved, standard_first
from dengine._shared.options import Options
from dengine._system import logs
from dengine._system.backend import PORTABLE
from dengine._system.directories import printable, unshareable
from dengine._system.files import Files
from dengine._system.fork import close_other_descriptors
from dengine._system.limits import inherited_limits
from dengine._system.unpatched import open
from dengine.config._load import from_table
from dengine.errors import ClosedError, Error, LockedError, StorageError

if TYPE_CHECKING:
    from dengine._core.http.server import HttpServer
    from dengine._machines.async_runner import AsyncRunner
    from dengine._server.http.admission import Admission

log = logging.getLogger("dengine.shared")

LOG_BYTES = 1 << 20  # a log beyond this size is renamed to node.log.1
LOG_TITLE = b"dengine helper log\n"
OWN_LOG = LOG_TITLE + rb"|(?s:.*?) node=\d+ term=\d+ "  # the logs of 0.3 have no title
CHECK_S = 0.5
IDLE_CHECKS = 4  # checks in a row without a user, after which the helper exits


class Helper:
    """Runs the node until it has no users, fails, gets SIGTERM, or `dengine serve` starts."""

    node: Node
    runner: AsyncRunner | None = None
    admission: Admission

    def __init__(self, files: Files, options: Options, starter: socket.socket) -> None:
        self.files = files
        self.options = options
        self.starter = starter
        if unknown := options.unknown():
            log.warning("ignoring the settings of a later release: %s", ", ".join(unknown))
        paths = {**options.absolute_paths(), "cluster.db_root_dir": files.path}
        self.config = from_table(options.known_settings(), paths)
        self.loop = asyncio.get_running_loop()
        self.loop.set_default_executor(Executor())
        self.stop = asyncio.Event()
        self.server: SharedServer | None = None
        self.engine = LocalEngine()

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
                if self.runner is not None and self.server is not None:
                    self.server.close()
                    await self.runner.finish(self.config.http.request_timeout_ms / 1000)
            finally:
                stack.close()
                await self.node.close()

    async def open(self, stack: ExitStack) -> None:
        if self.config.machines:
            machines = dengine._machines.worker.load_machines(self.config.machines)
            worker = dengine._machines.worker.Worker(machines)
            stack.callback(worker.close)
            self.runner = worker.runner
        sys.path[:] = [os.path.join(self.options.cwd, each) for each in sys.path]
        # A helper with state machines keeps its working directory, as they may use relative paths.
        if not self.config.machines:
            os.chdir("/")
        joining = self.loop.create_task(cluster_to_join(self.config))
        # The starter's socket becomes readable when the starter has given up waiting.
        self.loop.add_reader(self.starter, joining.cancel)
        try:
            to_join = await joining
        except asyncio.CancelledError:
            raise ClosedError("the process that opened the store has stopped waiting") from None
        finally:
            self.loop.remove_reader(self.starter)
        share_memory()
        self.node = Node(
            self.config,
            self.loop,
            from_directory=self.options.from_directory,
            to_join=to_join,
            machines=self.runner,
            shared=True,
            files=self.files,
        )

    async def start(self, stack: ExitStack) -> None:
        node, config = self.node, self.config
        if node.directory.socket is None:
            raise unshareable(self.files.path, node.directory.socket_error)
        node.directory.missing_files.reopen_log = lambda: open_log(self.files)
        await node.start()
        if node.failed.done():  # replaying its log failed
            node.failed.result()
        node.failed.add_done_callback(lambda _: self.shut_down("after an error"))
        self.engine._attach(
            node.driver,
            self.loop,
            config.http.request_timeout_ms / 1000,
            config.raft.read_consistency.default_consistency,
        )
        if self.runner is not None:
            await self.runner.replay_in_worker(self.engine)
            self.runner.start(self.engine)
            self.options.save_paths(self.files)
        self.admission = create_admission(self.engine, node, config)
        if self.options.health is not None:
            [port] = await ports.hold(ports.engine_port(config, *self.options.health), one=True)
            ports.ready(stack.enter_context(port))
            host = self.options.health[0]
            health = dengine._server.health_port.HealthPort(
                node, config, None, self.engine, self.admission, host=host
            )
            stack.callback(health.close)
            await health.listen(port)
        self.server = SharedServer(
            node,
            self.engine,
            self.runner,
            self.options,
            lambda: self.http(),
            lambda: self.shut_down("on the last close"),
        )
        stack.callback(self.server.close)
        await self.server.listen()
        log.info("serving %s in process %d", printable(self.files.path), os.getpid())

    @cached_property
    def http(self) -> HttpServer:
        """The HTTP API, which is set up when a client first uses it."""
        return application_server(
            self.config,
            self.engine,
            self.runner,
            self.admission,
            self.config.http.max_connections,
            self.config.watch.max_connections,
        )

    def check(self, idle: int) -> None:
        assert self.server is not None
        if self.stop.is_set():
            return
        idle = 0 if self.server.handles else idle + 1
        if idle == IDLE_CHECKS:
            self.shut_down("without users")
        elif not self.node.directory.has_socket():
            self.shut_down("because its socket was removed")
        elif is_reserved(self.files):
            self.shut_down("to make way for `dengine serve`, or for new state machines")
        else:
            rotate_log(self.files, self.options)
        self.loop.call_later(CHECK_S, self.check, idle)

    def shut_down(self, why: str) -> None:
        if not self.stop.is_set():
            log.info("stopping %s", why)
            self.stop.set()


def report(starter: socket.socket, error: BaseException | None) -> None:
    # The starter may have exited, or may already have received its report.
    with suppress(OSError), starter:
        starter.sendall(REPORT + (b"" if error is None else pack_error(error)))
        # Closing is not enough, because a fork of the starter may have a copy of this end.
        starter.shutdown(socket.SHUT_WR)


def open_log(files: Files) -> None:
    """Send standard output and standard error to the log, or discard them if that fails."""
    try:
        if files.is_foreign(LOG_FILE, OWN_LOG):
            raise files.foreign_error(LOG_FILE)
        fd = files.open(LOG_FILE, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    except OSError:
        fd = os.open(os.devnull, os.O_WRONLY)
    with suppress(OSError):  # the disk may be full
        if os.fstat(fd).st_size == 0:
            os.write(fd, LOG_TITLE)
    for standard in (1, 2):
        os.dup2(fd, standard)
    os.close(fd)


def rotate_log(files: Files, options: Options) -> None:
    """Begin a new log if this one is full, unless another helper has just done so."""
    access = options.settings["access"]
    if access.get("audit_prefixes") and not access["audit_file"]:
        # The log holds the audit trail. If it were rotated, the lines of one bulk write could
        # displace all the rest.
        return
    if (own := os.fstat(2)).st_size <= LOG_BYTES:
        return
    with suppress(OSError):
        if any(files.is_foreign(name, OWN_LOG) for name in (LOG_FILE, f"{LOG_FILE}.1")):
            os.ftruncate(2, 0)
        elif (current := files.stat(LOG_FILE)) and os.path.samestat(own, current):
            files.rename(LOG_FILE, f"{LOG_FILE}.1")
    open_log(files)


def detach() -> tuple[Options, socket.socket]:
    """Leave the parent's session and descriptors. Return the parent's request."""
    close_other_descriptors()
    options = Options(*json.loads(sys.stdin.buffer.readline()))
    if os.fork():
        os._exit(0)
    os.setsid()
    with suppress(OSError):
        os.write(1, PID % str(os.getpid()).encode())
    starter = socket.socket(fileno=os.dup(0))
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    return options, starter


def preload(options: Options) -> None:
    """Load what would otherwise be loaded on first use, perhaps as a user who cannot read it."""
    later.load("concurrent.futures.thread")
    later.load("encodings.idna")
    if PORTABLE:
        later.load("tempfile")
    if options.settings["machines"]:
        later.load("dengine._machines.worker")
        later.load("dengine._shared.machine_code")
    if options.health is not None:
        later.load("dengine._server.health_port")
        later.load("dengine._server.http.page").read_all()


def drop_root(files: Files, options: Options) -> None:
    """Root must neither import what another user's node named, nor leave files that lock it out."""
    if os.geteuid() == 0 and options.user is not None and options.user[0] != 0:
        become(*options.user)
    elif owner := helper_user(files):
        other_files = options.absolute_paths().keys() - {"cluster.db_root_dir"}
        if (options.settings["machines"] or other_files) and not files.stat("meta"):
            # The helper stays root, because the owner may be unable to read root's modules or keys.
            return
        try:
            become(*owner)
        except OSError:
            # A container may forbid changing the user. A new store then belongs to root.
            if files.stat("meta") and owner_of_new_files(files) != owner[0]:
                sys.exit(
                    f"the store belongs to user {owner[0]}, and this process may not become that "
                    "user; run it as that user, or use dengine.open"
                )


def owner_of_new_files(files: Files) -> int | None:
    """Some mounts show a fixed owner for all files, whoever creates them."""
    with suppress(OSError), later.tempfile.NamedTemporaryFile(dir=files.current_path()) as file:
        return os.stat(file.name).st_uid
    return None


def become(uid: int, gid: int) -> None:
    """Switch to a user and its groups. `gid` is for a user without an account."""
    try:
        account = pwd.getpwuid(uid)
    except KeyError:
        os.setgroups([])
    else:
        gid = account.pw_gid
        os.initgroups(account.pw_name, gid)
    os.setgid(gid)
    os.setuid(uid)


async def serve(files: Files, options: Options, starter: socket.socket) -> int:
    try:
        logs.setup(None, options.settings["cluster"]["node_id"])
        logs.keep_thread()
        await Helper(files, options, starter).run()
    except Exception as error:
        if not isinstance(error, LockedError):
            log.error("%s", error, exc_info=not isinstance(error, Error))
        report(
            starter,
            error
            if isinstance(error, Error)
            else StorageError(
                f"{printable(files.path)} could not be opened: {error}; see {LOG_FILE} there"
            ),
        )
        return 1
    finally:
        await logs.delivered()
    return 0


def main(directory: str) -> NoReturn:
    options, starter = detach()
    preload(options)
    files = Files(directory)
    drop_root(files, options)
    os.umask(0o077)
    open_log(files)
    # The log is rotated now, because the helper may exit before its first periodic check.
    rotate_log(files, options)
    # The path in the options comes first, because the process that started this helper may belong
    # to an older release of the application.
    if options.settings["machines"]:
        sys.path[:] = standard_first([*dict.fromkeys(options.path + sys.path)])
    with suppress(OSError):
        os.chdir(options.cwd)
    explainers.append(inherited_limits)
    raise_file_limit()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    gc.enable()
    status = uvloop.run(serve(files, options, starter))
    with suppress(OSError):
        sys.stdout.flush()
    free_memory()
    os._exit(status)  # freeing a large store would keep the last user waiting
