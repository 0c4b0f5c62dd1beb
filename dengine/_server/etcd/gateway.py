"""The paths of the gateway, and how each is asked and answered.

It decides what a request is by its path, and what every answer has. Handlers get a message and give
the fields of another; they know neither JSON nor HTTP.
"""
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import parse_qs

import msgspec

from dengine._core.calls import history
from dengine._core.http.response import Problem
from dengine._server.etcd.cluster import CLUSTER, SERVER, Members, Quorum
from dengine._server.etcd.errors import (
    INTERNAL,
    INVALID,
    NOT_THERE,
    PRECONDITION,
    UNAUTHENTICATED,
    UNAVAILABLE,
    UNKNOWN,
    Refused,
    refused,
    reworded,
)
from dengine._server.etcd.kv import Keys, read_policy
from dengine._server.etcd.leases import Leases
from dengine._server.etcd.locks import Locks
from dengine._server.etcd.messages import decoded, parted, pieces, read, written
from dengine._server.etcd.permissions import permit_message, permit_watches
from dengine._server.etcd.watch import Watches
from dengine._server.http.handler import Answer, Request, body_of, offload
from dengine._server.http.routes import run
from dengine.errors import Error

if TYPE_CHECKING:
    from dengine._core.calls.engine import Gate
    from dengine._core.http.access import Holder
    from dengine._core.http.server import Reply
    from dengine._server.http.admission import Admission
    from dengine._server.http.routes import Respond
    from dengine.config import Config

TEXT = "text/plain; charset=utf-8"
VERSIONS = ("/v3/", "/v3beta/")
MANY = 1000                 # documents of one body
WAITS = "/lock/lock"        # the path whose answer may be long in coming
Handler = Callable[[Any], Awaitable[dict[str, Any]]]

logger = logging.getLogger("dengine.http")


class Call(NamedTuple):
    """One path: the name of its messages, who answers, and whether the answer is a stream."""

    message: str
    handler: Handler
    streams: bool = False


class Gateway:
    """Finds what answers a request, as an HttpServer asks for it. `most`: so many watches may be
    open."""

    reword = staticmethod(reworded)             # for the HttpServer

    def __init__(self, gate: Gate, node: Any, config: Config, most: int,
                 admission: Admission | None = None) -> None:
        self.gate = gate
        self.node = node
        self.most = most
        self.admission = admission
        self.ids = int(node.status()["cluster_id"], 16), config.cluster.node_id
        quorum = Quorum(gate)
        self.watches = Watches(gate, quorum, self.header)
        keys, leases = Keys(gate, config.limits), Leases(gate)
        locks = Locks(gate, quorum, config.limits)
        members = Members(node, config)
        self.calls = {
            "kv/range": Call("Range", keys.range),
            "kv/put": Call("Put", keys.put),
            "kv/deleterange": Call("DeleteRange", keys.delete),
            "kv/txn": Call("Txn", keys.txn),
            "kv/compaction": Call("Compaction", keys.compact),
            "lease/grant": Call("LeaseGrant", leases.grant),
            "lease/keepalive": Call("LeaseKeepAlive", leases.keep_alive, streams=True),
            "lock/lock": Call("Lock", locks.lock),
            "lock/unlock": Call("Unlock", locks.unlock),
            "cluster/member/list": Call("MemberList", members.all),
            "maintenance/status": Call("Status", members.status),
            **{f"{place}lease/{name}": call for place in ("", "kv/") for name, call in {
                "revoke": Call("LeaseRevoke", leases.revoke),
                "timetolive": Call("LeaseTimeToLive", leases.time_to_live),
                "leases": Call("LeaseLeases", leases.all)}.items()},
        }

    def find(self, method: bytes, target: bytes,
             fields: list[tuple[bytes, bytes]]) -> Respond:
        path, _, query = target.decode("latin-1").partition("?")
        respond = partial(run, self.handler(method.decode(), path), method.decode(), path, query,
                          fields)
        return partial(while_asked, respond) if path.endswith(WAITS) else respond

    def handler(self, method: str, path: str) -> Callable[[Request], Any]:
        """What answers a request for this path."""
        if path in ("/version", "/health"):
            if method not in ("GET", "HEAD"):
                return plain("Method Not Allowed", 405)
            return self.version if path == "/version" else self.health
        place = next((path.removeprefix(each) for each in VERSIONS if path.startswith(each)), None)
        if place is None:
            return plain("404 page not found", 404)
        if place.startswith("auth/"):
            call: Callable[[Request], Any] = partial(self.login, place.removeprefix("auth/"))
        elif place == "watch":
            call = self.known(self.watch)
        elif place in self.calls:
            call = self.known(partial(self.answer, self.calls[place]))
        else:
            return plain("Not Found", 404)
        return call if method == "POST" else plain("Method Not Allowed", 405)

    # ------------------------------------------------------------------------------- who may ask
    def known(self, call: Callable[[Request], Awaitable[Answer | Problem]],
              ) -> Callable[[Request], Awaitable[Answer | Problem]]:
        """The call for those only whom the cluster knows."""
        async def admitted(request: Request) -> Answer | Problem:
            if self.admission is None:
                return await call(request)
            holder = await self.admission.identify(
                request, stale=not self.admission.guard.sure and await is_serializable(request))
            if holder is None:
                return Refused(UNAVAILABLE, "etcdserver: no leader").answer()
            if holder.name:
                return await call(replace(request, holder=holder))
            if "authorization" not in request.headers:
                return Refused(INVALID, "etcdserver: user name is empty").answer()
            return Refused(UNAUTHENTICATED, "etcdserver: invalid auth token").answer()

        return admitted

    async def login(self, path: str, request: Request) -> Answer:
        """A token is that of the other ports, and lasts until it is revoked."""
        if self.admission is None:
            return no_access_control(request)
        if path != "authenticate":
            return Refused(NOT_THERE, "etcdserver: rights are changed with `dengine token`: nothing"
                                      " was changed").answer()
        try:
            asked = await offload(len(request.body), read, "AuthenticateRequest", request.body)
        except Refused as refusal:
            return refusal.answer()
        except Error as error:
            return refused(error).answer()
        token = asked.password if "." in asked.password else f"{asked.name}.{asked.password}"
        said = token.encode(errors="replace")
        if not self.admission.guard.ask(said, ()).name:
            await self.admission.confirm()      # the token may be a new one
        if not self.admission.guard.ask(said, ()).name:
            return Refused(INVALID, "etcdserver: authentication failed, invalid user ID or password"
                           ).answer()
        return Answer(written("AuthenticateResponse", {"header": self.header(), "token": token}))

    def header(self, revision: int | None = None) -> dict[str, int]:
        """`revision`: None is the store's."""
        now, term, *_ = history.position(self.gate)
        return {"cluster_id": self.ids[0], "member_id": self.ids[1],
                "revision": (now if revision is None else revision) + 1, "raft_term": term}

    # ------------------------------------------------------------------------------- the answers
    async def answer(self, call: Call, request: Request) -> Answer:
        try:
            if call.streams:
                return Answer(await self.each(call, request))
            asked = await offload(len(request.body), read, f"{call.message}Request", request.body)
            return Answer(body_of(await self.one(call, asked, request.holder)))
        except Refused as refusal:
            return refusal.answer()
        except Error as error:
            return refused(error).answer()
        except Exception:
            logger.exception("%s: the handler of this request failed", request.path)
            return Refused(INTERNAL, "etcdserver: a fault of this node, which its log names: "
                                     "whether something was changed is unknown").answer()

    async def one(self, call: Call, asked: Any, holder: Holder) -> Iterator[bytes]:
        await permit_message(self.gate, holder, call.message, asked)
        found = await call.handler(asked)
        found["header"] = self.header() | found.get("header", {})
        return pieces(f"{call.message}Response", found)

    async def each(self, call: Call, request: Request) -> bytes:
        """A line for each document of the body, up to the first that cannot be read."""
        lines: list[bytes] = []
        for said in await understood(partial(parted, most=MANY), request):
            try:
                asked = decoded(f"{call.message}Request", said)
            except Refused as refusal:
                if not lines:
                    raise Refused(UNKNOWN, refusal.message) from None
                break
            lines.append(b'{"result":%b}\n' % b"".join(await self.one(call, asked, request.holder)))
        return b"".join(lines)

    async def watch(self, request: Request) -> Answer | Problem:
        try:
            requests = await understood(lambda body: [decoded("WatchRequest", each)
                                                      for each in parted(body, MANY)], request)
            permit_watches(request.holder, requests)
            # A watch from now on begins after all writes that were acknowledged, by any node.
            await self.gate.pin(consistency="linearizable")
            wanted = max(1, sum(each.create_request is not None for each in requests))
            if self.gate.driver.core.watchers.count + wanted > self.most:
                return Problem.TOO_MANY_WATCHES
            stream = self.watches.begin(requests)
        except Refused as refusal:
            return refusal.answer()
        except Error as error:
            return refused(error).answer()
        return Answer(stream, endless=True, headers={"X-Accel-Buffering": "no"})

    async def version(self, _: Request) -> Answer:
        return Answer(msgspec.json.encode({"etcdserver": SERVER, "etcdcluster": CLUSTER}))

    async def health(self, request: Request) -> Answer:
        """Whether a leader answers or, with ?serializable=true, this node itself."""
        local = parse_qs(request.query).get("serializable") == ["true"]
        try:
            await self.gate.pin(consistency="eventual" if local else "linearizable")
        except Error:
            return Answer(b'{"health":"false"}', status=503, code="unhealthy")
        return Answer(b'{"health":"true"}')


async def while_asked(respond: Respond, reply: Reply) -> None:
    """Ends the handler when the client has gone, or the server stops."""
    if not reply.ends_with_client():
        reply.refuse(Problem.HAS_STOPPED)
        return
    try:
        await respond(reply)
    except asyncio.CancelledError:
        if not reply.stopping:
            raise
        reply.refuse(Problem.HAS_STOPPED)


async def is_serializable(request: Request) -> bool:
    """Returns whether the request only reads, and needs no leader for that."""
    with suppress(Refused, Error):
        if request.path.endswith("/kv/range"):
            asked = await offload(len(request.body), read, "RangeRequest", request.body)
            return bool(asked.serializable)
        if request.path.endswith("/kv/txn"):
            asked = await offload(len(request.body), read, "TxnRequest", request.body)
            return read_policy(asked) == "eventual"
    return False


async def understood(reading: Callable[[bytes], Any], request: Request) -> Any:
    """What the body says, where the answer is a stream: etcd has another code there for what it
    cannot read."""
    try:
        return await offload(len(request.body), reading, request.body)
    except Refused as refusal:
        raise Refused(UNKNOWN, refusal.message) from None


def plain(text: str, status: int) -> Callable[[Request], Answer]:
    return lambda _: Answer(text.encode() + b"\n", TEXT, status, f"etcd_{status}")


def no_access_control(request: Request) -> Answer:
    """As etcd answers while it is switched off."""
    if request.path.endswith(("/enable", "/disable")):
        return Refused(INVALID, "etcdserver: this node has no access control: nothing was changed"
                       ).answer()
    return Refused(PRECONDITION, "etcdserver: authentication is not enabled").answer()
