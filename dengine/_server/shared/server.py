"""Serves a node's socket, DIR/socket, to attached processes and to HTTP clients.

The owner of the directory and root can connect, and an attached process has all permissions.
HTTP requests are subject to access control, as on the client port. For the protocol, see
dengine/_shared/handshake.py and _core/shared/wire.pxd.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import resource
import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import dengine
from dengine._core.calls.engine import LocalEngine
from dengine._core.node.status import term_starts
from dengine._core.shared.server import Connection
from dengine._core.shared.table import NodeTable
from dengine._node.datadir import SOCKET_BACKLOG
from dengine._node.transport import Listener, listen
from dengine._server import node_api
from dengine._server.shared.calls import Calls, Handle, ServerState
from dengine._server.shared.memory import read_only_copy
from dengine._shared.handshake import GREETING, MAGIC, PROTOCOL, WELCOME, layout, peer_user
from dengine._system.directories import unshareable
from dengine.version import VERSION

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Work
    from dengine._machines.async_runner import AsyncRunner
    from dengine._node.node import Node
    from dengine._shared.options import Options

log = logging.getLogger("dengine.shared")

GREETING_S = 10.0  # for a new connection to say what it is
PROGRESS_S = 0.25  # between reports to idle watches that the store has advanced
SPARE_FILES = 64  # descriptors that attached processes leave for the log, snapshots and peers
WARNING_S = 60.0  # between warnings about the open file limit


class SharedServer(ServerState):
    """The listener, and the handles that are attached through it.

    `http` returns the protocol for an HTTP connection. `on_last_close` is called when the last
    handle is closed.
    """

    def __init__(
        self,
        node: Node,
        engine: LocalEngine,
        runner: AsyncRunner | None,
        options: Options,
        http: Callable[[], asyncio.Protocol],
        on_last_close: Callable[[], object] | None = None,
    ) -> None:
        super().__init__(node, engine, runner, on_last_close)
        self.http = http
        self.closed = False
        self._next_warning = 0.0
        try:
            self._table = NodeTable(node.driver)
        except OSError as error:
            why = f"its node cannot create shared memory ({error.strerror})"
            raise unshareable(node.directory.path, why) from None
        self._listener: Listener | None = None
        self._process = os.urandom(16)
        self._description = {
            "version": VERSION,
            "cluster": node.status()["cluster_id"],
            "options": options,
            "served": on_last_close is None,
            "layout": layout(),
            "sources": {} if runner is None else runner.versions.sources,  # 0.10 requires it
        }
        if runner is not None:
            machines = runner.runner.machines
            self._description["code"] = {
                name: dengine._shared.machine_code.code_of(type(each))
                for name, each in machines.items()
            }
        self._start_snapshot = node_api.wrap_snapshots(node.driver, self._before_snapshot)
        self._timer = node.loop.call_soon(self._report_progress)

    async def listen(self) -> None:
        """Accept connections. The directory keeps the socket open until it is unlocked."""
        assert self.node.directory.socket is not None
        self._listener = await listen(
            self.node.directory.socket.dup(), lambda: Greeter(self), backlog=SOCKET_BACKLOG
        )

    def attach(self, transport: asyncio.Transport, handle_id: bytes) -> None:
        """Complete the handshake on a connection."""
        fd = transport.get_extra_info("socket").fileno()
        # A process that is turned away for lack of file descriptors will retry.
        if not self._has_room(fd):
            transport.abort()
            return
        current = {"terms": term_starts(self.node.driver)}
        description = json.dumps(self._description | current).encode()
        welcome = WELCOME.pack(MAGIC, PROTOCOL, self._process, len(description)) + description
        try:
            with socket.socket(fileno=os.dup(fd)) as own, ExitStack() as stack:
                sent = socket.send_fds(own, [welcome], self._files_for(own, stack))
        except OSError:  # the process has gone, or descriptors have run out; it will retry
            transport.abort()
            return
        handle = self.handles.setdefault(handle_id, Handle(handle_id))
        connection = Connection(self.node.driver, transport, handle.pins, bool(self.on_last_close))
        connection.calls = Calls(self, connection, handle)
        transport.set_protocol(connection)  # type: ignore[arg-type]
        transport.write(welcome[sent:])

    def _files_for(self, peer: socket.socket, stack: ExitStack) -> list[int]:
        """Another user gets the store read-only, as its pointers would control this process."""
        table, *store = self._table.fds
        if store and peer_user(peer)[0] not in (0, os.geteuid()):
            try:
                store = [read_only_copy(*store)]
            except OSError:
                return [table]
            stack.callback(os.close, *store)
        return [table, *store]

    def _has_room(self, fd: int) -> bool:
        """Return whether a connection may keep `fd`, the lowest descriptor that was free."""
        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        if limit == resource.RLIM_INFINITY or fd < limit - min(SPARE_FILES, limit // 4):
            return True
        if (now := self.node.loop.time()) >= self._next_warning:
            self._next_warning = now + WARNING_S
            log.warning(
                "the open file limit is %d: refusing new connections to the socket; close "
                "some watches or raise the limit (ulimit -n, LimitNOFILE=)",
                limit,
            )
        return False

    def _report_progress(self) -> None:
        self._timer = self.node.loop.call_later(PROGRESS_S, self._report_progress)
        for watch in list(self.watches):
            watch.report_progress(only_if_read=True)

    def _before_snapshot(self, work: Work) -> None:
        """Bring the watches up to date, since a restarted node's history begins at its snapshot."""
        for watch in list(self.watches):
            watch.report_progress()
        self._start_snapshot(work)

    def close(self) -> None:
        """Disconnect all processes, which then retry on the node's successor. Idempotent."""
        self.closed = True
        self._timer.cancel()
        if self._listener is not None:
            self._listener.close()
        for transport in list(self.transports):
            if isinstance(connection := transport.get_protocol(), Connection):
                connection.flush()
            if transport.get_write_buffer_size():
                transport.abort()
            else:
                transport.close()
        self._table.close()


class Greeter(asyncio.Protocol):
    """Reads the first bytes of a connection, and hands it to the right protocol."""

    def __init__(self, server: SharedServer) -> None:
        self.server = server
        self.received = b""
        self.transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        self.timer = self.server.node.loop.call_later(GREETING_S, self.transport.abort)
        self.server.transports.add(self.transport)

    def connection_lost(self, error: Exception | None) -> None:
        if self.transport is not None:
            self.timer.cancel()
            self.server.transports.discard(self.transport)

    def data_received(self, data: bytes) -> None:
        self.received += data
        if self.server.closed:
            self.transport.abort()
        elif self.received[0] != MAGIC[0]:
            self.connection_lost(None)
            protocol = self.server.http()
            self.transport.set_protocol(protocol)
            protocol.connection_made(self.transport)
            protocol.data_received(self.received)
        elif (
            not MAGIC.startswith(self.received[: len(MAGIC)]) or len(self.received) > GREETING.size
        ):
            self.transport.abort()
        elif len(self.received) == GREETING.size:
            self.timer.cancel()
            _magic, _protocol, handle_id = GREETING.unpack(self.received)
            self.server.attach(self.transport, handle_id)
