"""State machines of a cluster as its clients call them: `client.machine("ledger").transfer(…)`.

It decides what a call asks over HTTP. Which commands there are the node knows.
"""
from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from dengine.client._commands.kv import Consistency, Request, check_policy
from dengine.client._connection import Answer
from dengine.errors import RequestError

if TYPE_CHECKING:
    from dengine._machines.base import Machine, Method

MSGPACK = "application/msgpack"
Ask = Callable[[Request[Any], float | None], Any]


def call(machine: str, name: str, args: tuple[Any, ...], named: dict[str, Any],
         consistency: Consistency | None, method: Method[Any, Any] | None = None) -> Request[Any]:
    """POST /machines/MACHINE/NAME. With its `method`, arguments and the result are typed."""
    def result(answer: Answer) -> Any:
        if method is None:
            return json.loads(answer.body)["result"]
        import msgspec  # a client that sends and gets only JSON does not load it

        if answer.headers.get(b"content-type") == MSGPACK:
            return method.result(msgspec.msgpack.decode(answer.body)["result"])
        value = json.loads(answer.body)["result"]  # of a node of version 0.2
        with suppress(TypeError, msgspec.ValidationError):
            return msgspec.convert(value, method.returns, str_keys=True)
        return value

    check_policy(consistency)
    headers = f"Idempotency-Key: {os.urandom(16).hex()}\r\n"
    if method is not None:
        method.encode(args, named)
        headers += f"Accept: {MSGPACK}\r\n"
    arguments = {"*": args, **named} if args and named else named or args
    try:
        body = json.dumps(arguments, allow_nan=False).encode()
    except (TypeError, ValueError, RecursionError):  # a Decimal, a dataclass, bytes, a date
        body, headers = packed(arguments), f"{headers}Content-Type: {MSGPACK}\r\n"
    query = f"?consistency={consistency}" if consistency else ""
    return Request("POST", f"/machines/{quote(machine, safe='')}/{quote(name, safe='')}{query}",
                   f"Content-Length: {len(body)}\r\n{headers}", body, result)


def packed(arguments: Any) -> bytes:
    import msgspec

    try:
        return msgspec.msgpack.encode(arguments)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise RequestError(f"the arguments cannot be written as JSON or MessagePack, {error}: "
                           "nothing was changed; use plain data") from None


class RemoteCalls:
    """A machine by its name. What a call gives, or the awaitable of it, is the client's matter."""

    def __init__(self, ask: Ask, name: str, kind: type[Machine] | None = None) -> None:
        self._ask, self._name = ask, name
        self._methods: dict[str, Method[Any, Any]] = {}
        if kind is not None:
            from dengine._machines.base import methods_of

            self._methods = methods_of(kind)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("__"):
            raise AttributeError(name)

        def asked(*args: Any, consistency: Consistency | None = None,
                  timeout: float | None = None, **named: Any) -> Any:
            return self._ask(call(self._name, name, args, named, consistency,
                                  self._methods.get(name)), timeout)

        return asked
