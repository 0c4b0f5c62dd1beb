"""The routes of the health port, for load balancers, supervisors, Prometheus and operators.

Each connection gets one small request with a short timeout, so that no client can tie up the port.
Note that without access control, anyone who can reach this port can download a backup.
"""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import AsyncGenerator, Callable, Mapping, Set
from functools import partial
from inspect import isawaitable
from typing import TYPE_CHECKING, BinaryIO

from dengine._core.calls.engine import LocalEngine
from dengine._core.http.response import Problem, title
from dengine._core.http.server import Connection, HttpServer
from dengine._core.node import status
from dengine._security.tls import EXPIRY_WARNING_S
from dengine._security.tokens import redacted
from dengine._server import node_api
from dengine._server.gate.incidents import recent_refusals
from dengine._server.http.admission import Admission
from dengine._server.http.handler import (
    Handler,
    Request,
    Response,
    as_json,
    flag,
    problem_response,
)
from dengine._server.http.metrics import CONTENT_TYPE, Metrics
from dengine._server.http.page import Page, with_sign_in
from dengine._server.http.past import PastRoutes
from dengine._server.http.routes import Respond, Routes, Table
from dengine._server.http.tokens import Tokens
from dengine._server.past import POLL_S, catch_up
from dengine._server.route_table import HEALTH, protected
from dengine.errors import Error, OutcomeUnknownError, RequestError

if TYPE_CHECKING:
    from dengine._model.node_status import AdminStatus, TlsStatus
    from dengine._node.node import Node
    from dengine.config import Config

REQUEST_BYTES = 8192  # limit for a whole request; health checks are much smaller
CONNECTIONS = 128  # enough for a few checkers with one connection each
TIMEOUT_MS = 5000  # for the whole connection, excluding the time in /admin handlers
PIECE = 1 << 20  # bytes of a snapshot read at once
STALLED_MS = 60_000  # for a client that stops reading a response
PUBLIC = (
    "node_id",
    "role",
    "term",
    "leader",
    "commit",
    "applied",
    "formed",
    "ready",
    "unavailable",
    "recovering",
    "disk_full",
    "memory_full",
    "idempotency_full",
    "level",
    "version",
)
CHECKS = (b"/primary", b"/replica", b"/ready", b"/health")
CHANGES = ("add", "promote", "remove", "replace")  # membership changes
BOOLEANS = {"": "0", "false": "0", "no": "0", "true": "1", "yes": "1"}


class Health:
    """The health port's routes, and the protocol factory for its listener."""

    def __init__(
        self,
        node: Node,
        http: HttpServer | None,
        names: Set[str],
        engine: LocalEngine,
        admission: Admission,
        config: Config,
    ) -> None:
        self.node = node
        self.cluster = config.cluster.name
        self.engine = engine  # for routes that write
        self.access_required = admission.required
        self.metrics = Metrics(node, http)
        self.stopping = False  # once set, /health is the only check that returns 200
        self.page = Page(self.overview, lambda: self.stopping)
        table = protected(HEALTH, self.routes(), admission)
        for path in ("/", "/page/live"):
            table[path]["GET"] = with_sign_in(table[path]["GET"])
        self.server = HttpServer(
            None,
            find=partial(find, Routes(table, Problem.NO_CHECK, admission, self.audited)),
            guard=admission.guard,
            single_request=True,
            names=names,
            max_connections=CONNECTIONS,
            idle_timeout_ms=TIMEOUT_MS,
            header_timeout_ms=TIMEOUT_MS,
            stalled_timeout_ms=STALLED_MS,
            max_header_bytes=REQUEST_BYTES,
            # The limit on the whole request is reached before any of the following limits.
            max_line_bytes=REQUEST_BYTES,
            max_headers=REQUEST_BYTES,
            max_body_bytes=1 << 62,
        )

    def __call__(self) -> Connection:
        return self.server()

    def close(self) -> None:
        self.server.close()

    def routes(self) -> Table:
        node = self.node
        return {
            "/": {"GET": self.page.index},
            "/page/": {"GET": self.page.file},
            "/page/live": {"GET": self.page.update},
            "/primary": {"GET": lambda _: self.check_response(node.is_primary)},
            "/replica": {"GET": lambda _: self.check_response(node.is_replica)},
            "/ready": {"GET": lambda _: self.check_response(node.is_ready)},
            "/health": {"GET": lambda _: as_json(self.state("latency"))},
            "/metrics": {"GET": self.send_metrics},
            "/admin/members": {"GET": lambda _: as_json(node.overview()["members"])},
            "/admin/status": {"GET": lambda _: as_json(self.overview())},
            "/admin/snapshot": {"GET": self.send_snapshot, "POST": self.take_snapshot},
            "/admin/transfer": {"POST": self.transfer},
            "/admin/upgrade": {"POST": self.upgrade},
            "/admin/member/": {"POST": self.change_members},
            **PastRoutes(node, self.engine).routes(),
            **Tokens(self.engine).routes(),
        }

    def audited(self, method: str, path: str, handler: Handler) -> Handler:
        """Wrap a handler so that cluster changes and backups are written to the audit log, even if
        they are denied or the client disconnects."""
        if method in ("GET", "HEAD") and not path.startswith(("/admin/snapshot", "/admin/past")):
            return handler

        async def run(request: Request) -> Response | Problem:
            status = 0  # outcome unknown
            details = {}
            try:
                response = handler(request)
                response = await response if isawaitable(response) else response
                status = response.status if isinstance(response, Response) else title(response)[0]
                if isinstance(response, Response):
                    details = dict(response.audited)
                return response
            finally:
                action = redacted(f"{path}{request.query and f'?{request.query}'}")
                await self.node.audit.record(
                    request.current_caller().name, request.peer, method, action, status, **details
                )

        return run

    def overview(self) -> AdminStatus:
        """Return the data for /admin/status and the status page."""
        return {
            **self.node.overview(),
            "cluster_name": self.cluster,
            "tls": self.tls(),
            "access_required": self.access_required,
            "recent_refusals": recent_refusals(),
        }

    def tls(self) -> TlsStatus | None:
        """Return the TLS status, or None if TLS is off."""
        identity = self.node.identity
        if identity is None:
            return None
        left = {file: round(at - time.time()) for file, at in identity.contexts.expires.items()}
        return {
            "mixed": identity.mixed,
            "expires_in_s": min(left.values()),
            "expiring": [
                {"file": file, "in_s": seconds}
                for file, seconds in left.items()
                if seconds < EXPIRY_WARNING_S
            ],
        }

    def send_metrics(self, _: Request) -> Response:
        return Response(self.metrics.text(), CONTENT_TYPE)

    def check_response(self, is_ok: Callable[[], bool]) -> Response:
        """Return 200 or 503, with the node's status as the body."""
        return as_json(self.state(), 200 if not self.stopping and is_ok() else 503)

    def state(self, *without: str, public: bool = True) -> dict[str, object]:
        """Return a short status for frequent polling; /admin/status has everything. With access
        control on, `public` responses contain only what a load balancer needs."""
        status: Mapping[str, object] = self.node.status()
        if self.access_required and public:
            return {name: status[name] for name in PUBLIC if name in status}
        return {
            name: value
            for name, value in status.items()
            if name not in (without or ("counters", "latency"))
        }

    async def transfer(self, request: Request) -> Response:
        """Transfer leadership to node ?to=ID, or the most up-to-date one. Return the new leader."""
        try:
            to = request.parameters("to").get("to")
            leader = await self.node.transfer(0 if to is None else parse_node_id("to", to))
            return as_json({"leader": leader})
        except RequestError as error:
            return problem_response(str(error), "bad_transfer", 400)
        except Error as error:
            return problem_response(str(error), "not_transferred", 503)

    async def upgrade(self, request: Request) -> Response | Problem:
        """Confirm that the cluster is at the live version, to which its leader raises it."""
        if request.query:
            return Problem.NO_CHECK
        try:
            await node_api.pin(self.engine, "linearizable")
        except Error as error:
            return problem_response(f"{error}; it is safe to retry", "not_confirmed", 503)
        return as_json(self.state(public=False))

    async def change_members(self, request: Request) -> Response | Problem:
        """Change the membership. Takes id=ID, and for add also address=HOST:PORT and promote=1."""
        action = request.path.rpartition("/")[2]
        if action not in CHANGES:
            return Problem.NO_CHECK
        try:
            fields = request.parameters("id", "address", "promote")
            given = fields.get("promote", "").lower()
            promote = flag("promote", {"promote": BOOLEANS.get(given, given).encode()})
            await self.node.change_members(
                action,
                parse_node_id("id", fields.get("id", "")),
                fields.get("address", ""),
                promote=promote,
            )
            return as_json(self.node.overview()["members"])
        except RequestError as error:
            return problem_response(str(error), "bad_change", 400)
        except OutcomeUnknownError as error:
            return problem_response(str(error), "outcome_unknown", 504)
        except Error as error:
            return problem_response(str(error), "not_changed", 503)

    async def take_snapshot(self, request: Request) -> Response | Problem:
        if request.query:
            return Problem.NO_CHECK
        try:
            up_to_date = await catch_up(self.engine)
            await self.node.take_snapshot()
            return as_json(self.state(public=False) | {"up_to_date": up_to_date})
        except (Error, OSError) as error:
            return problem_response(str(error), "no_snapshot", 503)

    async def send_snapshot(self, request: Request) -> Response | Problem:
        """Stream the latest snapshot file."""
        if request.query:
            return Problem.NO_CHECK
        if not self.node.newest_snapshot():
            return problem_response(
                "this node has no snapshot yet; POST /admin/snapshot first", "no_snapshot", 503
            )
        try:
            file = await open_newest_snapshot(self.node)
        except OSError as error:
            return problem_response(str(error), "no_snapshot", 503)
        await anext(body := pieces(file))
        return Response(body, "application/octet-stream", size=os.fstat(file.fileno()).st_size)


def find(
    routes: Routes, method: bytes, target: bytes, fields: list[tuple[bytes, bytes]]
) -> Respond | None:
    """Serve a check with OPTIONS like one with GET. HAProxy sends that unless told otherwise."""
    is_check = method == b"OPTIONS" and target.partition(b"?")[0] in CHECKS
    return routes.find(b"GET" if is_check else method, target, fields)


def parse_node_id(name: str, text: str) -> int:
    """Parse a node ID. Raise RequestError if it is not a number."""
    if not re.fullmatch("[0-9]{1,9}", text):
        raise RequestError(f"{name}={text} is not a valid node ID; expected a number")
    return int(text)


async def open_newest_snapshot(node: Node) -> BinaryIO:
    """The next one, as for another backup, deletes it just before it takes its place."""
    while True:
        path = node.newest_snapshot()
        try:
            return await asyncio.to_thread(open, path, "rb", opener=node.files.open)
        except FileNotFoundError:
            if path == node.newest_snapshot() and not status.is_writing_snapshot(node.driver):
                raise
        await asyncio.sleep(POLL_S)


async def pieces(file: BinaryIO) -> AsyncGenerator[bytes, None]:
    """Yield the file in pieces. All I/O, including close, runs in threads: the disk may be slow.

    The first is empty. Once that is taken, the file is closed even if nobody reads on.
    """
    try:
        yield b""
        while piece := await asyncio.to_thread(file.read, PIECE):
            yield piece
    finally:
        asyncio.get_running_loop().run_in_executor(None, file.close)
