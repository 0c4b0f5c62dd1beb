"""/machines: list the application's state machines and call their commands and queries.

Arguments are a JSON object (by name), a list (by position), or an object with the positional ones
under the name `*`. With an Idempotency-Key, a command runs once and every retry gets its result.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import unquote

import msgspec

from dengine._core.base.digest import hashed
from dengine._core.http.body import without_bom
from dengine._model.names import MSGPACK
from dengine._model.outcomes import failure, sentence
from dengine._security.permissions import authorize
from dengine._server import gate, node_api
from dengine._server.gate.memory import require_room
from dengine._server.http.handler import (
    Request,
    Response,
    consistency,
    error_response,
    idempotency_key,
    problem_response,
)
from dengine._server.http.leases import revision
from dengine._system.reasons import reason
from dengine._values import offsets
from dengine._values.records import encode_model
from dengine.errors import Error, Refused, RequestError, ResultError

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._machines.async_runner import AsyncRunner

PREFIX = "/machines/"


class Machines:
    """Handlers for /machines."""

    def __init__(self, engine: LocalEngine, runner: AsyncRunner) -> None:
        self.engine = engine
        self.runner = runner
        # The size of each method's last result serves as an estimate for the next.
        self.sizes: dict[tuple[str, str], int] = {}

    def all(self, _: Request) -> Response:
        """List the machines with their methods and parameters."""
        found = {
            name: {
                each.name: {"takes": each.takes, "changes": each.changes}
                for each in methods.values()
                if not each.retired
            }
            for name, methods in self.runner.runner.methods.items()
        }
        return Response(msgspec.json.encode(found), headers=revision(self.engine))

    def changes(self, machine: str, name: str) -> bool:
        """Return whether the method is a command. Unknown ones count as such and fail later."""
        method = self.runner.runner.methods.get(machine, {}).get(name)
        return method is None or method.changes

    def is_query(self, request: Request) -> bool:
        return request.path.startswith(PREFIX) and not self.changes(*method_of(request))

    async def call(self, request: Request) -> Response:
        machine, name = method_of(request)
        work = gate.current()
        packed = request.headers.get("accept") == MSGPACK
        try:
            policy = consistency(request.raw_parameters("consistency"))
            changes = self.changes(machine, name)
            authorize(request.caller, "command" if changes else "query")
            require_room()
            work.reserve(self.sizes.get((machine, name), 0))
            # Without these checks the runner would go on waiting, as it does in an Engine.
            is_unavailable = node_api.is_unavailable(self.engine)
            if changes and is_unavailable:
                raise failure("PROPOSED_NOTHING")
            if not changes and (is_unavailable or node_api.is_empty(self.engine)):
                await node_api.pin(self.engine, policy)
            args, named = arguments(request.body, request.headers.get("content-type") == MSGPACK)
            key = idempotency_key(request)
            request_id = (
                b""
                if key is None
                else (hashed(key, 16) + hashed(request.path.encode() + b" " + request.body, 8))
            )
            result = await self.runner.call(machine, name, args, named, policy, request_id)
        except Refused as error:
            return problem_response(str(error), "refused", 406, revision(self.engine))
        except ResultError as error:
            # Only a client that names the result's class asks for MessagePack. Others get the
            # result's plain form, if it has one.
            if packed or error._plain is None:
                return problem_response(f"{sentence(str(error))}.", "no_json", 500)
            result = msgspec.msgpack.decode(error._plain)
        except Error as error:
            summary = getattr(error, "summary", None)  # set for an exception in a query
            return error_response(error if summary is None else RequestError(summary), "bad_call")
        work.is_final = changes
        # The result already holds memory, so it must not wait behind large reads.
        await gate.admit(gate.SMALL)
        try:
            found = {"result": result}
            body = (
                offsets.packed(found)
                if packed
                else msgspec.json.encode(found, enc_hook=encode_model)
            )
        except (TypeError, ValueError, ArithmeticError) as error:  # such as a huge integer
            return problem_response(
                f"The call succeeded, but its result cannot be encoded as JSON: {reason(error)}.",
                "no_json",
                500,
            )
        self.sizes[machine, name] = len(body)
        if not changes:
            work.reserve(len(body))
        elif work.keep([body]) is None:
            # The result is dropped, but a retry with the same Idempotency-Key can fetch it.
            what = "this node has no memory for the command's result"
            return error_response(failure("OUTCOME_UNKNOWN", what=what), "bad_call")
        return Response(
            body, MSGPACK if packed else "application/json", headers=revision(self.engine)
        )


def method_of(request: Request) -> tuple[str, str]:
    machine, _, name = unquote(request.path.removeprefix(PREFIX)).partition("/")
    return machine, name


def arguments(body: bytes, is_msgpack: bool) -> tuple[list[object], dict[str, object]]:
    try:
        decoded = (
            msgspec.msgpack.decode(body)
            if is_msgpack
            else msgspec.json.decode(without_bom(body))
            if body.strip()
            else []
        )
    except (TypeError, ValueError, RecursionError) as error:
        raise RequestError(
            f"the body is not valid JSON: {error}; send the arguments as an object "
            'such as {"amount": 5}, or as a list'
        ) from None
    if isinstance(decoded, list):
        return decoded, {}
    if isinstance(decoded, dict) and all(isinstance(name, str) for name in decoded):
        first = decoded.pop("*", [])  # positional arguments
        if isinstance(first, list):
            return first, decoded
    raise RequestError(
        "the body is neither an object nor a list; send the arguments as an object "
        'such as {"amount": 5}, or as a list'
    )
