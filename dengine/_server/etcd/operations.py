"""The operations of etcd's API, and who may call them.

An operation takes a decoded request and returns the fields of its response. It also takes the
caller, to authorize the leases that it uses. It does not deal with JSON, Protocol Buffers or HTTP.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from dengine._core.calls import history
from dengine._core.http.access import UNRESTRICTED, Caller
from dengine._model.outcomes import failure
from dengine._security.callers import ANONYMOUS, is_known
from dengine._security.tokens import token_error
from dengine._server import gate
from dengine._server.etcd.cluster import Members, Quorum
from dengine._server.etcd.deletions import Deletions
from dengine._server.etcd.election import Elections
from dengine._server.etcd.errors import (
    INVALID,
    PRECONDITION,
    UNAUTHENTICATED,
    EtcdError,
    leader_unreachable,
)
from dengine._server.etcd.kv import Keys, read_policy
from dengine._server.etcd.leases import Leases
from dengine._server.etcd.locks import Locks
from dengine._server.etcd.permissions import CHECKS
from dengine._server.etcd.ranges import may_be_large
from dengine._server.etcd.revisions import to_etcd
from dengine._server.etcd.slots import Slots
from dengine._server.route_table import ETCD, RULES

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._node.node import Node
    from dengine._server.etcd.messages import (
        AuthenticateRequest,
        AuthenticateResponse,
        LeaderRequest,
        LeaderResponse,
        ResponseFields,
    )
    from dengine._server.etcd.messages import Request as EtcdRequest
    from dengine._server.http.admission import Admission
    from dengine._server.http.handler import Request
    from dengine.config import Config

T = TypeVar("T")
R = TypeVar("R", bound="ResponseFields")
KV = "/etcdserverpb.KV"
LEASE = "/etcdserverpb.Lease"
MAINTENANCE = "/etcdserverpb.Maintenance"
ELECTION = "/v3electionpb.Election"
# How many calls that may read many keys run at once. Further ones wait, which bounds the memory.
AT_ONCE = {"Range": 16, "Txn": 256, "DeleteRange": 256, "LeaseLeases": 4, "LeaseTimeToLive": 64}
# These calls only read, so they can be run again.
REPEATABLE = frozenset(("Range", "Leader", "LeaseLeases", "LeaseTimeToLive"))
# A call waits this long for memory. The wait is long because few etcd clients retry.
WAIT_S = 30.0


class Kind(Enum):
    UNARY = auto()
    BLOCKING = auto()  # unary, but may wait indefinitely
    REPEATED = auto()  # a stream of requests, each with one response
    OBSERVE = auto()  # one request and a stream of responses; see `Operations.observe`
    WATCH = auto()  # a stream in each direction; see watch.py


@dataclass
class Method:
    """One call of the API. `message` names its request and response, without those words."""

    service: str
    name: str
    json_path: str
    handler: Callable[..., Any] | None = None  # REPEATED: takes a list, and yields the responses
    kind: Kind = Kind.UNARY
    message: str = ""  # the name of its messages, if that differs from `name`

    def __post_init__(self) -> None:
        self.grpc_path = f"{self.service}/{self.name}"
        self.rule = RULES[ETCD, f"POST /v3/{self.json_path}"]
        self.message = self.message or self.name
        self.request = f"{self.message}Request"
        self.response = f"{self.message}Response"


class Operations:
    """The API of one node."""

    def __init__(
        self, engine: LocalEngine, node: Node, config: Config, admission: Admission
    ) -> None:
        self.engine = engine
        self.admission = admission
        self.requires_token = admission.required
        self.cluster_id = int(node.status()["cluster_id"], 16)
        self.member_id = config.cluster.node_id
        self.slots = {name: Slots(count) for name, count in AT_ONCE.items()}
        self.quorum = Quorum(engine)
        self.deletions = Deletions(engine)
        keys = Keys(engine, config.limits, config.etcd.max_txn_ops)
        leases = Leases(engine)
        locks = Locks(engine, self.quorum, config.limits)
        self.elections = elections = Elections(engine, keys, locks)
        members = Members(node, config)
        self.methods = [
            Method(KV, "Range", "kv/range", keys.range),
            Method(KV, "Put", "kv/put", keys.put),
            Method(KV, "DeleteRange", "kv/deleterange", keys.delete),
            Method(KV, "Txn", "kv/txn", keys.txn),
            Method(KV, "Compact", "kv/compaction", keys.compact, message="Compaction"),
            Method("/etcdserverpb.Watch", "Watch", "watch", kind=Kind.WATCH),
            Method(LEASE, "LeaseGrant", "lease/grant", leases.grant),
            Method(LEASE, "LeaseRevoke", "lease/revoke", leases.revoke),
            Method(LEASE, "LeaseKeepAlive", "lease/keepalive", leases.keep_alive, Kind.REPEATED),
            Method(LEASE, "LeaseTimeToLive", "lease/timetolive", leases.time_to_live),
            Method(LEASE, "LeaseLeases", "lease/leases", leases.all),
            Method("/v3lockpb.Lock", "Lock", "lock/lock", locks.lock, Kind.BLOCKING),
            Method("/v3lockpb.Lock", "Unlock", "lock/unlock", locks.unlock),
            Method(ELECTION, "Campaign", "election/campaign", elections.campaign, Kind.BLOCKING),
            Method(ELECTION, "Proclaim", "election/proclaim", elections.proclaim),
            Method(ELECTION, "Leader", "election/leader", elections.leader),
            Method(ELECTION, "Observe", "election/observe", kind=Kind.OBSERVE, message="Leader"),
            Method(ELECTION, "Resign", "election/resign", elections.resign),
            Method("/etcdserverpb.Cluster", "MemberList", "cluster/member/list", members.all),
            Method(MAINTENANCE, "Status", "maintenance/status", members.status),
            Method(MAINTENANCE, "Alarm", "maintenance/alarm", members.alarms),
            Method("/etcdserverpb.Auth", "Authenticate", "auth/authenticate", self.authenticate),
        ]

    def serve(
        self,
        method: Method,
        request: Any,
        caller: Caller,
        credentials: Request,
        encode: Callable[[ResponseFields], Awaitable[T]],
    ) -> Awaitable[T]:
        """Run `call` and encode its response, within the limits on calls and on memory.

        `caller` was admitted with `credentials`, whose token may change while the request waits.
        """

        async def attempt() -> T:
            admitted = caller
            while True:
                if caller is not UNRESTRICTED:
                    admitted = await self.admit(method, credentials, stale=True)
                    work.watch_caller(admitted, credentials.current_caller)
                with suppress(gate.CallerChanged):
                    found = await self.call(method, request, admitted)
                    work.is_final = name not in REPEATABLE
                    return await encode(found)

        async def in_slot() -> T:
            async with self.slots[name]:
                return await attempt()

        name, work = method.message, gate.current()
        limited = name in AT_ONCE and (name != "Range" or may_be_large(self.engine, request))
        return work.run(in_slot if limited else attempt, WAIT_S)

    async def call(self, method: Method, request: EtcdRequest, caller: Caller) -> ResponseFields:
        """Return the response to a request of a UNARY or BLOCKING method."""
        assert method.handler is not None
        if caller is not UNRESTRICTED and method.rule.by_key:
            CHECKS[method.message](caller, request)
        found: ResponseFields = await method.handler(request, caller)
        return self.with_header(found)

    async def call_each(
        self, method: Method, requests: Sequence[EtcdRequest], caller: Caller
    ) -> AsyncGenerator[ResponseFields, None]:
        """Run requests of a REPEATED method together, and yield their responses in order."""
        assert method.handler is not None
        async for found in method.handler(requests, caller):
            yield self.with_header(found)

    async def observe(
        self, request: LeaderRequest, caller: Caller
    ) -> AsyncGenerator[LeaderResponse, None]:
        """Check the caller's permission, and return the responses of the OBSERVE method."""

        async def responses() -> AsyncGenerator[LeaderResponse, None]:
            async with aclosing(self.elections.observe(request)) as leaders:
                async for found in leaders:
                    yield self.with_header(found)

        CHECKS["Leader"](caller, request)
        return responses()

    def with_header(self, found: R) -> R:
        """Complete the response's header. Its revision defaults to the store's current one."""
        now, term, _, _ = history.position(self.engine)
        revision = found["header"]["revision"] if "header" in found else to_etcd(now)
        found["header"] = {
            "cluster_id": self.cluster_id,
            "member_id": self.member_id,
            "revision": revision,
            "raft_term": term,
        }
        return found

    # ---------------------------------------------------------------------------- authentication
    async def admit(self, method: Method, request: Request, *, stale: bool) -> Caller:
        """Return the caller if it meets the method's rule, or raise EtcdError, AccessError or
        UnavailableError. For `stale`, see `Admission.identify`."""
        rule = method.rule
        if rule.public or (not self.requires_token and request.current_caller() is UNRESTRICTED):
            return UNRESTRICTED
        caller = await self.admission.identify(request, rule, stale=stale)
        if caller is None:
            raise failure("NO_LEADER")
        if is_known(caller):
            rule.check(caller)
            return caller
        if "authorization" not in request.headers:
            raise EtcdError(INVALID, "etcdserver: user name is empty")
        raise invalid_token()

    async def authenticate(self, request: AuthenticateRequest, _: Caller) -> AuthenticateResponse:
        """Return the token for a login. It is the same as on the other ports, and never expires."""
        password = request.password
        token = password if "." in password else f"{request.name}.{password}"
        if not self.requires_token and token_error(token.strip()):
            raise authentication_is_off()
        data = token.encode(errors="replace")
        # This node may not have applied the token yet, if the token is new or after a restart.
        current_caller = partial(self.admission.guard.authenticate, data, ())
        caller: Caller | None = current_caller()
        if caller is ANONYMOUS and not token_error(token.strip()):
            caller = await self.admission.check_again(current_caller)
        if caller is None:
            raise leader_unreachable()
        if not caller.name:
            raise EtcdError(
                INVALID, "etcdserver: authentication failed, invalid user ID or password"
            )
        return {"token": token}


def is_serializable(message: str, request: Any) -> bool:
    """Return whether the request is a serializable read, which needs no leader."""
    if message == "Txn":
        return read_policy(request) == "eventual"
    return message == "Range" and bool(request.serializable)


def invalid_token() -> EtcdError:
    return EtcdError(UNAUTHENTICATED, "etcdserver: invalid auth token")


def authentication_is_off() -> EtcdError:
    return EtcdError(PRECONDITION, "etcdserver: authentication is not enabled")
