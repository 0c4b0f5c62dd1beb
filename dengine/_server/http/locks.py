"""GET /waiter: a key's position in a lock's queue, so that waiters need not read all of it."""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import quote

import msgspec

from dengine._core.calls.leases import predecessor
from dengine._model.names import WAITERS
from dengine._security.permissions import authorize
from dengine._server.http.handler import Request, Response, error_response
from dengine._server.http.ranges import number
from dengine.errors import Error, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase


class QueuePosition(msgspec.Struct):
    """Whether the key is queued, the key ahead of it (percent-encoded, without the lock's prefix;
    null if there is none), and whether that key has no lease and so will never expire."""

    queued: bool
    ahead: str | None
    orphan: bool


class Waiters:
    """Handler for GET /waiter."""

    def __init__(self, engine: EngineBase) -> None:
        self.engine = engine

    async def __call__(self, request: Request) -> Response:
        try:
            fields = request.raw_parameters("key", "token")
            key, token = fields.get("key", b""), number("token", fields, 2**63 - 1)
            name, separator, _ = key.partition(WAITERS)
            if not (name and separator and token):
                raise RequestError("key and token are required; send ?key=NAME/lock@ID&token=N")
            prefix = name + separator
            authorize(request.caller, "keys", prefix=prefix)
            pin = await self.engine._pin(consistency="linearizable")
        except Error as error:
            return error_response(error, "bad_query")
        ahead, revision, orphan = predecessor(self.engine._driver, pin, prefix, key, token)
        position = QueuePosition(
            ahead is not None, quote(ahead[len(prefix) :]) if ahead else None, orphan
        )
        return Response(msgspec.json.encode(position), headers={"Dengine-Revision": str(revision)})
