"""What a client asks about a node before it uses it.

GET /limits has the size limits for writes, and a deadline for them. GET /leader says whether this
node leads, for clients that have several addresses.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from dengine._core.node import status
from dengine._server import node_api
from dengine._server.http.handler import Request, Response, as_json
from dengine._server.http.idempotency import deadline_times
from dengine._server.http.puts import MAX_PUTS

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine.config._schema import Config


class NodeLimits(msgspec.Struct):
    """The maximum sizes of a key, a value and a request body, and the cluster version (`level`).

    `consistency` is the default of this node's reads, and `puts` how many POST /puts takes.
    `unavailable` says why it cannot serve, or is null. `packed` says that POST /txn takes
    MessagePack.
    """

    key_bytes: int
    value_bytes: int
    body_bytes: int
    level: int
    consistency: str
    puts: int = MAX_PUTS
    unavailable: str | None = None
    packed: bool = True


class NodeRole(msgspec.Struct):
    """This node's ID, whether it is the leader, and the default consistency of its reads.

    `leader_process` is the random ID of the leader's process, or null if this node knows no leader.
    Unlike the IDs of nodes and clusters, no other cluster has the same.
    """

    id: int
    is_leader: bool
    consistency: str
    leader_process: str | None


def node_limits(engine: LocalEngine, config: Config, _: Request) -> Response:
    """Serve GET /limits. Clients call it for a deadline, and before they grow a batch."""
    state = status.report(node_api.driver_of(engine))
    limits = NodeLimits(
        config.limits.key_bytes,
        config.limits.value_bytes,
        config.http.max_body_bytes,
        state["level"],
        config.raft.read_consistency.default_consistency,
        unavailable=state["unavailable"],
    )
    headers = {"Dengine-Revision": str(state["revision"])}
    if (now_ms := node_api.time_ms(engine)) is not None:
        valid_ms, reuse_ms = deadline_times(config.http.idempotency_retention_ms)
        headers["Dengine-Deadline"] = f"{now_ms + valid_ms}; max-age={reuse_ms // 1000}"
    return Response(msgspec.json.encode(limits), headers=headers)


def role(engine: LocalEngine, config: Config, _: Request) -> Response:
    consistency = config.raft.read_consistency.default_consistency
    is_leader = status.is_primary(node_api.driver_of(engine))
    leader = status.leader_process(node_api.driver_of(engine))
    return as_json(NodeRole(config.cluster.node_id, is_leader, consistency, leader))
