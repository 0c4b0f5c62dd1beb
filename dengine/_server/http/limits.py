"""GET /limits: how large a write to this node may be."""
from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from dengine._core.node import status
from dengine._server.http.handler import Answer, Request

if TYPE_CHECKING:
    from dengine._core.calls.engine import Gate
    from dengine.config._schema import Config


class Limits:
    """The handler. Clients ask it before they let a batch grow beyond the default limits."""

    def __init__(self, gate: Gate, config: Config) -> None:
        self.gate = gate
        self.config = config

    def __call__(self, request: Request) -> Answer:
        state = status.report(self.gate.driver)
        limits = {"key_bytes": self.config.limits.key_bytes,
                  "value_bytes": self.config.limits.value_bytes,
                  "body_bytes": self.config.http.max_body_bytes, "level": state["level"]}
        return Answer(msgspec.json.encode(limits),
                      headers={"Dengine-Revision": str(state["revision"])})
