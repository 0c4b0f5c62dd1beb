"""GET /limits: the size limits for writes to this node."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from dengine._core.node import status
from dengine._server.http.handler import Request, Response

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine.config._schema import Config


class NodeLimits(msgspec.Struct):
    """The maximum sizes of a key, a value and a request body, and the cluster version (`level`).

    `consistency` is the default of this node's reads.
    """

    key_bytes: int
    value_bytes: int
    body_bytes: int
    level: int
    consistency: str


class Limits:
    """Handler for GET /limits. Clients call it before growing a batch beyond the default limits."""

    def __init__(self, engine: EngineBase, config: Config) -> None:
        self.engine = engine
        self.config = config

    def __call__(self, request: Request) -> Response:
        state = status.report(self.engine._driver)
        limits = NodeLimits(
            self.config.limits.key_bytes,
            self.config.limits.value_bytes,
            self.config.http.max_body_bytes,
            state["level"],
            self.config.raft.read_consistency.default_consistency,
        )
        return Response(
            msgspec.json.encode(limits), headers={"Dengine-Revision": str(state["revision"])}
        )
