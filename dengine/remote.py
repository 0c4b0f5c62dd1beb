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

from dengine.errors import RequestError
from dengine.exchange import Answer
from dengine.request import Consistency, Request, check_policy

if TYPE_CHECKING:
    from dengine.machines import Machine

Ask = Callable[[Request[Any], float | None], Any]


def call(machine: str, name: str, args: tuple[Any, ...], named: dict[str, Any],
         consistency: Consistency | None, returns: Any = Any) -> Request[Any]:
    """POST /machines/MACHINE/NAME. `returns` is the annotated type of the result."""
    def result(answer: Answer) -> Any:
        value = json.loads(answer.body)["result"]
        if returns is not Any:
            import msgspec  # a client without typed calls does not load it

            with suppress(TypeError, msgspec.ValidationError):  # the annotation does not fit
                return msgspec.convert(value, returns, str_keys=True)
        return value

    check_policy(consistency)
    try:
        body = as_json({"*": args, **named} if args and named else named or args)
    except (TypeError, ValueError, RecursionError) as error:
        raise RequestError(f"the arguments cannot be written as JSON, {error}: nothing was changed;"
                           " use numbers, text, lists and dicts") from None
    query = f"?consistency={consistency}" if consistency else ""
    return Request("POST", f"/machines/{quote(machine, safe='')}/{quote(name, safe='')}{query}",
                   f"Content-Length: {len(body)}\r\nIdempotency-Key: {os.urandom(16).hex()}\r\n",
                   body.encode(), result)


def as_json(value: Any) -> str:
    try:
        return json.dumps(value)
    except TypeError:  # a Decimal, a dataclass, bytes, a date
        import msgspec

        return json.dumps(msgspec.to_builtins(value, str_keys=True))


class RemoteCalls:
    """A machine by its name. What a call gives, or the awaitable of it, is the client's matter."""

    def __init__(self, ask: Ask, name: str, kind: type[Machine] | None = None) -> None:
        self._ask, self._name = ask, name
        self._returns: dict[str, Any] = {}
        if kind is not None:
            from dengine.machines import methods_of

            self._returns = {each: method.returns for each, method in methods_of(kind).items()}

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("__"):
            raise AttributeError(name)

        def asked(*args: Any, consistency: Consistency | None = None,
                  timeout: float | None = None, **named: Any) -> Any:
            return self._ask(call(self._name, name, args, named, consistency,
                                  self._returns.get(name, Any)), timeout)

        return asked
