"""The health port: what a load balancer, a supervisor, Prometheus and an operator ask.

It decides what each path means; the node knows the answers. One request per connection, small and
quick, so that nobody can keep it busy; but whoever reaches this port may take a backup.
"""
import asyncio
import os
import re
import time
from collections.abc import AsyncGenerator, Callable, Set
from inspect import isawaitable
from typing import Protocol

from dengine._core.calls.engine import EngineBase, upgrade_cluster
from dengine._core.http.access import Right
from dengine._core.http.response import Problem, title
from dengine._core.http.server import Connection, HttpServer
from dengine._security.audit import Audit
from dengine._security.tls import SOON_S
from dengine._security.tokens import redacted
from dengine._server.http.admission import Admission
from dengine._server.http.handler import Answer, Handler, Request, as_json, refusal
from dengine._server.http.metrics import CONTENT_TYPE, Metrics, Requests, Status
from dengine._server.http.page import Page
from dengine._server.http.routes import Routes, Table
from dengine._server.http.tokens import Tokens
from dengine.errors import Error, OutcomeUnknownError, RequestError

REQUEST_BYTES = 8192        # a whole request; checks are far smaller
CONNECTIONS = 128           # a few checkers, each one connection at a time
TIMEOUT_MS = 5000           # for the whole connection, but for what /admin takes
PIECE = 1 << 20             # bytes of a snapshot at once
STALLED_MS = 60_000         # for a client that reads nothing of it
PUBLIC = ("node_id", "role", "term", "leader", "commit", "applied", "formed", "ready", "recovering",
          "disk_full", "level", "version")
CHANGES = ("add", "promote", "remove", "replace")         # of the members


class Node(Status, Protocol):
    """A node, as far as it is asked here."""

    def is_primary(self) -> bool: ...

    def is_replica(self) -> bool: ...

    def is_ready(self) -> bool: ...

    async def take_snapshot(self) -> None: ...

    def newest_snapshot(self) -> str: ...

    async def transfer(self, to: int = 0) -> int: ...

    async def change_members(self, what: str, node: int, address: str = "", *,
                             promote: bool = False) -> None: ...

    def overview(self) -> dict[str, object]: ...


class Health:
    """Answers by path; called by the event loop for each new connection."""

    def __init__(self, node: Node, http: Requests | None, names: Set[str] = frozenset(),
                 gate: EngineBase | None = None, admission: Admission | None = None,
                 audit: Audit | None = None, cluster: str = "") -> None:
        self.node = node
        self.cluster = cluster          # its name
        self.gate = gate or EngineBase()      # for what is a write
        self.audit = audit or Audit(0)
        self.closed = admission is not None
        self.metrics = Metrics(node, http)
        self.stopping = False           # no new requests, please: only /health is still 200
        self.page = Page(self.overview, lambda: self.stopping)
        self.server = HttpServer(
            None, find=Routes(self.routes(), Problem.NO_CHECK, admission, Right.ADMIN,
                              self.noted).find,
            guard=None if admission is None else admission.guard, brief=True, names=names,
            max_connections=CONNECTIONS, idle_timeout_ms=TIMEOUT_MS, header_timeout_ms=TIMEOUT_MS,
            stalled_timeout_ms=STALLED_MS, max_header_bytes=REQUEST_BYTES,
            # What is below is never reached: the whole request is counted.
            max_line_bytes=REQUEST_BYTES, max_headers=REQUEST_BYTES, max_body_bytes=1 << 62)

    def __call__(self) -> Connection:
        return self.server()

    def close(self) -> None:
        self.server.close()

    def routes(self) -> Table:
        node = self.node
        return {
            "/": {"GET": self.page.show},
            "/page/": {"GET": self.page.file},
            "/page/live": {"GET": self.page.follow},
            "/primary": {"GET": lambda _: self.verdict(node.is_primary)},
            "/replica": {"GET": lambda _: self.verdict(node.is_replica)},
            "/ready": {"GET": lambda _: self.verdict(node.is_ready)},
            "/health": {"GET": lambda _: as_json(self.state("latency"))},
            "/metrics": {"GET": lambda _: Answer(self.metrics.text(), CONTENT_TYPE)},
            "/admin/members": {"GET": lambda _: as_json(node.overview()["members"])},
            "/admin/status": {"GET": lambda _: as_json(self.overview())},
            "/admin/snapshot": {"GET": self.send_snapshot, "POST": self.take_snapshot},
            "/admin/transfer": {"POST": self.transfer},
            "/admin/upgrade": {"POST": self.upgrade},
            "/admin/member/": {"POST": self.change_members},
            **Tokens(self.gate).routes(),
        }

    def noted(self, method: str, path: str, handler: Handler) -> Handler:
        """With a line in the audit for whatever changes the cluster or takes its data, also if it
        is refused, or nobody waits for the answer."""
        if method in ("GET", "HEAD") and path != "/admin/snapshot":
            return handler

        async def run(request: Request) -> Answer | Problem:
            status = 0                          # it is not known what came of it
            try:
                answer = handler(request)
                answer = await answer if isawaitable(answer) else answer
                status = answer.status if isinstance(answer, Answer) else title(answer)[0]
                return answer
            finally:
                what = redacted(f"{path}{request.query and f'?{request.query}'}")
                await self.audit.note(request.who().name, request.peer, method, what, status)

        return run

    def overview(self) -> dict[str, object]:
        """Returns what /admin/status and the page show."""
        return self.node.overview() | {"cluster_name": self.cluster, "tls": self.tls(),
                                       "access_required": self.closed}

    def tls(self) -> dict[str, object] | None:
        """Returns the state of TLS; None: it is off."""
        identity = self.node.identity
        if identity is None:
            return None
        left = {file: round(at - time.time()) for file, at in identity.now.expires.items()}
        return {"mixed": identity.mixed, "expires_in_s": min(left.values()),
                "expiring": [{"file": file, "in_s": seconds} for file, seconds in left.items()
                             if seconds < SOON_S]}

    def verdict(self, asked: Callable[[], bool]) -> Answer:
        """200 or 503, with the state in the body either way."""
        return as_json(self.state(), 200 if not self.stopping and asked() else 503)

    def state(self, *without: str, public: bool = True) -> dict[str, object]:
        """What is asked often is short: /admin/status has all. Where a token is needed for that,
        `public` answers say only what a load balancer has to know."""
        said = self.node.status()
        if self.closed and public:
            return {name: said[name] for name in PUBLIC if name in said}
        return {name: value for name, value in said.items()
                if name not in (without or ("counters", "latency"))}

    async def transfer(self, request: Request) -> Answer:
        """The lead goes to node to=ID, or to the one that is ahead; the answer says to whom."""
        try:
            to = request.parameters("to").get("to")
            leader = await self.node.transfer(0 if to is None else number_of("to", to))
            return as_json({"leader": leader})
        except RequestError as error:
            return refusal(str(error), "bad_transfer", 400)
        except Error as error:
            return refusal(str(error), "not_transferred", 503)

    async def upgrade(self, request: Request) -> Answer | Problem:
        """The cluster is to use what only this version knows, as far as all of its nodes do."""
        if request.query:
            return Problem.NO_CHECK
        try:
            await upgrade_cluster(self.gate)
            return as_json(self.state(public=False))
        except RequestError as error:
            return refusal(str(error), "not_upgraded", 501)
        except Error as error:
            return refusal(f"{error}; to ask again does no harm", "not_confirmed", 503)

    async def change_members(self, request: Request) -> Answer | Problem:
        """id=ID, and with add address=HOST:PORT and promote=1: a member is added, say."""
        what = request.path.rpartition("/")[2]
        if what not in CHANGES:
            return Problem.NO_CHECK
        try:
            fields = request.parameters("id", "address", "promote")
            await self.node.change_members(what, number_of("id", fields.get("id", "")),
                                           fields.get("address", ""),
                                           promote=fields.get("promote") == "1")
            return as_json(self.node.overview()["members"])
        except RequestError as error:
            return refusal(str(error), "bad_change", 400)
        except OutcomeUnknownError as error:
            return refusal(str(error), "outcome_unknown", 504)
        except Error as error:
            return refusal(str(error), "not_changed", 503)

    async def take_snapshot(self, request: Request) -> Answer | Problem:
        if request.query:
            return Problem.NO_CHECK
        try:
            await self.node.take_snapshot()
            return as_json(self.state(public=False))
        except (Error, OSError) as error:
            return refusal(str(error), "no_snapshot", 503)

    async def send_snapshot(self, request: Request) -> Answer | Problem:
        """The bytes of the newest one."""
        if request.query:
            return Problem.NO_CHECK
        path = self.node.newest_snapshot()
        if not path:
            return refusal("this node has taken no snapshot yet: POST /admin/snapshot first",
                           "no_snapshot", 503)
        try:
            size = os.stat(path).st_size
        except OSError as error:
            return refusal(str(error), "no_snapshot", 503)
        return Answer(pieces(path), "application/octet-stream", size=size)


def number_of(name: str, text: str) -> int:
    """The id that is meant. Raises RequestError."""
    if not re.fullmatch("[0-9]{1,9}", text):
        raise RequestError(f"{name}={text} names no node: nothing was changed; give a number")
    return int(text)


async def pieces(path: str) -> AsyncGenerator[bytes, None]:
    """Reads the file in threads, as its disk may be slow; it is closed in one that may wait."""
    file = await asyncio.to_thread(open, path, "rb")
    try:
        while piece := await asyncio.to_thread(file.read, PIECE):
            yield piece
    finally:
        asyncio.get_running_loop().run_in_executor(None, file.close)
