"""GET /leader: whether this node leads, for clients that have several addresses."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from dengine._core.node import status
from dengine._server.http.handler import Request, Response, as_json

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine.config._schema import Config


class NodeRole(msgspec.Struct):
    """This node's ID, whether it is the leader, and the default consistency of its reads.

    `leader_process` is the random ID of the leader's process, or null if this node knows no leader.
    Unlike the IDs of nodes and clusters, no other cluster has the same.
    """

    id: int
    is_leader: bool
    consistency: str
    leader_process: str | None


def role(engine: EngineBase, config: Config, _: Request) -> Response:
    consistency = config.raft.read_consistency.default_consistency
    is_leader = status.is_primary(engine._driver)
    leader = status.leader_process(engine._driver)
    return as_json(NodeRole(config.cluster.node_id, is_leader, consistency, leader))
