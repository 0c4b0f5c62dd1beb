"""POST /machines/NAME/COMMAND: the state machines of the program, for clients.

It decides how arguments and results lie in JSON: arguments as an object by their names, as a list
by their places, or both, with the list under the name `*`. Under an Idempotency-Key a command is
done once, and every copy is told its result.
"""
from __future__ import annotations

from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

import msgspec

from dengine._core.base.digest import hashed
from dengine._core.http.access import Right
from dengine._server.http.admission import permit
from dengine._server.http.handler import Answer, Request, once, refusal, refused
from dengine._server.http.leases import revision
from dengine._server.http.ranges import consistency
from dengine.client._commands.machines import MSGPACK
from dengine.errors import Error, Refused, RequestError

if TYPE_CHECKING:
    from dengine._core.calls.engine import EngineBase
    from dengine._machines.async_runner import AsyncRunner
    from dengine._server.http.routes import Table

PREFIX = "/machines/"


class Machines:
    """The handlers. `gate` has the calls of the node."""

    def __init__(self, gate: EngineBase, runner: AsyncRunner) -> None:
        self.gate = gate
        self.runner = runner

    def routes(self) -> Table:
        return {"/machines": {"GET": self.all}, PREFIX: {"POST": self.call}}

    def all(self, _: Request) -> Answer:
        """Which there are, and what each takes."""
        found = {name: {each.name: {"takes": each.takes, "changes": each.changes}
                        for each in methods.values() if not each.retired}
                 for name, methods in self.runner.runner.methods.items()}
        return Answer(msgspec.json.encode(found), headers=revision(self.gate))

    def changes(self, machine: str, name: str) -> bool:
        """Is it a command? What there is not is refused later."""
        method = self.runner.runner.methods.get(machine, {}).get(name)
        return method is None or method.changes

    async def call(self, request: Request) -> Answer:
        machine, _, name = unquote(request.path.removeprefix(PREFIX)).partition("/")
        try:
            policy = consistency(request.raw_parameters("consistency"))
            permit(request.holder, Right.WRITE if self.changes(machine, name) else Right.READ)
            args, named = arguments(request.body, request.headers.get("content-type") == MSGPACK)
            key = once(request)
            copies = b"" if key is None else (
                hashed(key, 16) + hashed(request.path.encode() + b" " + request.body, 8))
            result = await self.runner.ask(machine, name, args, named, policy, copies)
        except Refused as error:
            return refusal(str(error), "refused", 406, revision(self.gate))
        except Error as error:
            summary = getattr(error, "summary", None)      # of an exception in a query
            return refused(error if summary is None else RequestError(summary), "bad_call")
        if request.headers.get("accept") == MSGPACK:
            return Answer(msgspec.msgpack.encode({"result": result}), MSGPACK,
                          headers=revision(self.gate))
        try:
            body = msgspec.json.encode({"result": result})
        except (TypeError, ValueError, ArithmeticError) as error:       # such as a long integer
            return refusal(f"The call has succeeded, and its result cannot be written as JSON, "
                           f"{error}.", "no_json", 500)
        return Answer(body, headers=revision(self.gate))


def arguments(body: bytes, packed: bool) -> tuple[list[Any], dict[str, Any]]:
    try:
        said = (msgspec.msgpack.decode(body) if packed else
                msgspec.json.decode(body) if body.strip() else [])
    except (TypeError, ValueError, RecursionError) as error:
        raise RequestError(f"the body is no JSON, {error}: nothing was changed; send the arguments "
                           'as an object such as {"amount": 5}, or as a list') from None
    if isinstance(said, list):
        return said, {}
    if isinstance(said, dict) and all(isinstance(name, str) for name in said):
        first = said.pop("*", [])               # those that have a place only
        if isinstance(first, list):
            return first, said
    raise RequestError("the body is neither an object nor a list: nothing was changed; send the "
                       'arguments as an object such as {"amount": 5}, or as a list')
