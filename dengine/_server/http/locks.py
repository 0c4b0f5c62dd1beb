"""GET /waiter: where a key is in the queue of its lock, so that no waiter reads the whole queue."""
from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import quote

import msgspec

from dengine._core.calls.leases import predecessor
from dengine._core.http.access import Right
from dengine._recipes.locks import WAITERS
from dengine._server.http.admission import permit
from dengine._server.http.handler import Answer, Request, refused
from dengine._server.http.ranges import number
from dengine.errors import Error, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import Gate


class Waiters:
    """The handler."""

    def __init__(self, gate: Gate) -> None:
        self.gate = gate

    async def __call__(self, request: Request) -> Answer:
        try:
            fields = request.raw_parameters("key", "token")
            key, token = fields.get("key", b""), number("token", fields, 2**63 - 1)
            name, separator, _ = key.partition(WAITERS)
            if not (name and separator and token):
                raise RequestError("a waiter is named by its key and its token: send "
                                   "?key=NAME/lock@ID&token=N")
            prefix = name + separator
            permit(request.holder, Right.READ, prefix)
            pin = await self.gate.pin(consistency="linearizable")
        except Error as error:
            return refused(error, "bad_query")
        ahead, revision, orphan = predecessor(self.gate.driver, pin, prefix, key, token)
        place = {"queued": ahead is not None,
                 "ahead": quote(ahead[len(prefix):]) if ahead else None, "orphan": orphan}
        return Answer(msgspec.json.encode(place), headers={"Dengine-Revision": str(revision)})
