"""The routes of the health port that read and delete the past. See _node/past/."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from dengine._node.past import files
from dengine._server import past
from dengine._server.http.handler import Request, Response, as_json, number, problem_response
from dengine.errors import CompactedError, Error, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._node.node import Node
    from dengine._server.http.routes import Table


class PastRoutes:
    def __init__(self, node: Node, engine: LocalEngine) -> None:
        self.node = node
        self.engine = engine

    def routes(self) -> Table:
        return {
            "/admin/past": {"GET": self.describe},
            "/admin/past/file": {"GET": self.read},
            "/admin/compact": {"POST": self.compact},
        }

    async def describe(self, request: Request) -> Response:
        try:
            request.parameters()
            return as_json(await past.describe(self.node, self.engine))
        except (Error, OSError) as error:
            return refusal(error)

    async def read(self, request: Request) -> Response:
        """Return a piece of the file ?name=, from ?offset= on."""
        try:
            fields = request.raw_parameters("name", "offset")
            name = fields.get("name", b"").decode(errors="replace")
            offset = number("offset", fields, 1 << 60) or 0
            piece = await asyncio.to_thread(files.read, self.node.files, name, offset)
        except (Error, OSError) as error:
            return refusal(error)
        return Response(piece, "application/octet-stream")

    async def compact(self, request: Request) -> Response:
        try:
            request.parameters()
        except RequestError as error:
            return refusal(error)
        try:
            await past.compact(self.node, self.engine)
        except (Error, OSError) as error:
            return problem_response(str(error), "no_past", 503)
        return as_json({"node_id": self.node.id})


def refusal(error: Exception) -> Response:
    if isinstance(error, RequestError) and not isinstance(error, CompactedError):
        return problem_response(str(error), "bad_query", 400)
    return problem_response(str(error), "no_past", 503)
