"""The locks of dengine/_api/locks/__init__.py over HTTP.

/locks waits for a lock on the caller's behalf. /waiter has the steps for a client that waits by
itself, with a watch.

The node keeps no state: the caller's place is its key, so its next request may go to any node. An
ended lease gets 404, because callers repeat the request as long as they get 409.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote_to_bytes

import msgspec

from dengine._api import backend, locks
from dengine._core.calls import writes
from dengine._core.calls.leases import predecessor
from dengine._core.store.scan import Part
from dengine._core.store.txn_builder import check_put, with_idempotency_key
from dengine._embedded.watches import EngineWatch
from dengine._model.arguments import check_ttl
from dengine._model.names import WAITERS
from dengine._security.permissions import authorize
from dengine._server import gate, node_api
from dengine._server.http.handler import (
    Request,
    Response,
    idempotency_key,
    number,
    problem_response,
)
from dengine._server.http.leases import fields, lease_id, missing, revision
from dengine._server.lease_permissions import restricted
from dengine.errors import LeaseLostError, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine.config._schema import Config

POLL_S = 0.1  # between reads, on a node that keeps no history for watches
# The read after a wait gets at least this long. The proxies allow 0.5 s beyond the request timeout.
LAST_READ_S = 0.25
QUEUED = (
    "The lock has another holder or an earlier waiter. The lease keeps its place in the queue: "
    "repeat the request to go on waiting, or revoke the lease to give up."
)


class Holder(msgspec.Struct):
    """The fencing token, which grows with each holder of the lock."""

    token: int


class Waiter(msgspec.Struct):
    """The key's fencing token, and whether it is known to be first, so that it holds the lock."""

    token: int
    first: bool


class QueuePosition(msgspec.Struct):
    """Whether the key is queued, the key ahead of it (percent-encoded, without the lock's prefix;
    null if there is none), and whether that key has no lease and so will never expire."""

    queued: bool
    ahead: str | None
    orphan: bool


class Locks:
    """Handlers for /locks and /waiter. They raise dengine errors; see `with_problems`."""

    def __init__(self, engine: LocalEngine, config: Config) -> None:
        self.engine = engine
        self.limits = config.limits
        self.deadline_s = config.http.request_timeout_ms / 1000

    async def acquire(self, request: Request) -> Response:
        """Queue the lease for a lock, and wait. A retry is safe, so Idempotency-Key is ignored."""
        request.parameters()
        name = locks.Name(unquote_to_bytes(request.path.removeprefix("/locks/")))
        body = fields(request, "lease", wait=0, holder=request.peer)
        if not (lease := lease_id(body["lease"])):
            raise RequestError("lease must be a lease ID; use the ID returned by POST /leases")
        if type(wait := body["wait"]) not in (int, float) or not 0 <= wait < self.deadline_s:
            raise RequestError(
                f"wait must be a number of seconds below {self.deadline_s:g}, the request "
                "timeout; to wait longer, repeat the request"
            )
        if not isinstance(holder := body["holder"], str):
            raise RequestError("holder must be a string, such as a host name and a process ID")
        key = name.key(lease)
        owner = holder.encode()
        now = asyncio.get_running_loop().time
        end = now() + wait
        deadline = now() + self.deadline_s
        while True:
            left = max(deadline - now(), LAST_READ_S)
            token, (ahead, since, is_orphan) = await self.find(name, key, lease, left)
            # The permission is checked in every round, because the token may have been revoked.
            self.check(request, name, key, owner)
            if ahead is None:
                try:
                    await self.enqueue(request, key, owner, lease)
                except LeaseLostError:
                    # The status must not be 409, which would tell the caller to go on waiting.
                    return missing("lease", self.engine)
            elif not ahead:
                return Response(msgspec.json.encode(Holder(token)), headers=revision(self.engine))
            elif is_orphan and locks.LEASE_ID.fullmatch(ahead, len(name.waiters)):
                await self.engine.delete(ahead)
            elif now() < end:
                await self.wait_for_change(ahead, since, end - now())
            else:
                return problem_response(QUEUED, "lock_held", 409, revision(self.engine))

    def check(self, request: Request, name: locks.Name, key: bytes, value: bytes) -> None:
        for operation in ("lock", "keys"):
            authorize(request.current_caller(), operation, prefix=name.waiters)
        check_put(len(key), len(value), self.limits.key_bytes, self.limits.value_bytes)

    async def find(
        self, name: locks.Name, key: bytes, lease: int, seconds: float
    ) -> tuple[int, backend.QueuePosition]:
        """Return the token and the position of the lease's key."""
        pin = await node_api.pin(self.engine, "linearizable", seconds)
        token = 0
        if row := next(pin.scan(b"", key, key + b"\0", part=Part.ROWS), None):
            _, _, mod_revision, _, _, key_lease = row
            if key_lease == lease:
                token = mod_revision
        position = predecessor(pin, name.waiters, key, token)
        return token, backend.QueuePosition(*position)

    async def enqueue(self, request: Request, key: bytes, value: bytes, lease: int) -> None:
        """Create the key, unless another attempt has. A copy without the lease is replaced."""
        put = {"put": {"key": key, "value": value, "lease": lease}}
        write = writes.txn([{"key": key, "lease": lease}], [], [{"delete": {"key": key}}, put])
        command = await restricted(self.engine, request.caller, write.command)
        await node_api.commit(self.engine, writes.Write(command, lambda raw: raw))

    async def wait_for_change(self, key: bytes, since: int, seconds: float) -> None:
        try:
            watch = EngineWatch(self.engine, key, None, None, None, since, False, seconds)
            with closing(watch), suppress(TimeoutError, StopAsyncIteration):
                await anext(watch)
        except RequestError:
            await asyncio.sleep(min(seconds, POLL_S))

    async def join(self, request: Request) -> Response:
        """Create a waiter's key and the lease that it names, in one commit."""
        query = request.raw_parameters("key", "ttl")
        key = query.get("key", b"")
        raw, _, id = key.partition(WAITERS)
        try:
            lease = int(id, 16)
            ttl = check_ttl(float(query["ttl"]))
        except (KeyError, ValueError):
            lease = 0
        if not (0 < lease < locks.CHOSEN_IDS and key == (name := locks.Name(raw)).key(lease)):
            raise RequestError(
                "send ?key=NAME/lock@ID&ttl=SECONDS, where ID is a random number below 2**52, "
                "in 16 hexadecimal digits"
            )
        self.check(request, name, key, request.body)
        write = writes.lock(key, request.body, lease, ttl)
        if (idempotency := idempotency_key(request)) is not None:
            write = write._replace(command=with_idempotency_key(write.command, idempotency))
        waiter = Waiter(*await node_api.commit(self.engine, write))
        return Response(msgspec.json.encode(waiter), headers=revision(self.engine))

    async def position(self, request: Request) -> Response:
        """Read a key's position, so that waiters need not read the whole queue."""
        query = request.raw_parameters("key", "token")
        key = query.get("key", b"")
        token = number("token", query, 2**63 - 1)
        name, separator, _ = key.partition(WAITERS)
        if not (name and separator and token):
            raise RequestError("key and token are required; send ?key=NAME/lock@ID&token=N")
        prefix = name + separator
        authorize(request.caller, "keys", prefix=prefix)
        pin, _ = await gate.row(self.engine, "linearizable", key)
        ahead, read_at, orphan = predecessor(pin, prefix, key, token)
        position = QueuePosition(
            ahead is not None, quote(ahead[len(prefix) :]) if ahead else None, orphan
        )
        return Response(msgspec.json.encode(position), headers={"Dengine-Revision": str(read_at)})
