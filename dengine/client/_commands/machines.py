"""Requests that call the commands and queries of a state machine."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import dengine
from dengine import _later as later
from dengine._api.interfaces import MachineProxy
from dengine._model.arguments import check_consistency
from dengine._model.names import MSGPACK
from dengine._model.types import Consistency
from dengine.client._commands.kv import Request, idempotency_header
from dengine.client._connection import Response

if TYPE_CHECKING:
    from dengine._machines.base import Machine
    from dengine._machines.method import Method

Send = Callable[[Request[object], float | None], object]


def call(
    machine: str,
    name: str,
    args: Sequence[object],
    named: Mapping[str, object],
    consistency: Consistency | None,
    method: Method | None = None,
) -> Request[object]:
    """Build POST /machines/MACHINE/NAME. With `method`, the arguments and result are typed."""

    def result(response: Response) -> object:
        if method is None:
            return json.loads(response.body)["result"]
        return method.received(later.msgspec.msgpack.decode(response.body)["result"])

    check_consistency(consistency)
    is_query = method is not None and not method.changes
    is_command = method is not None and method.changes
    headers = "" if is_query else idempotency_header()
    if method is not None:
        args, named = method.for_node(args, named)
        headers += f"Accept: {MSGPACK}\r\n"
    arguments = {"*": args, **named} if args and named else named or args
    try:
        body = json.dumps(arguments, allow_nan=False).encode()
        if (
            method
            and method.is_untyped
            and encode_msgpack(json.loads(body)) != encode_msgpack(arguments)
        ):
            # JSON has changed the arguments, as by turning the keys of dicts into text.
            raise ValueError
    except (TypeError, ValueError, RecursionError):
        # MessagePack carries what JSON cannot, such as a Decimal, a dataclass, bytes or a date.
        body = encode_msgpack(arguments)
        headers += f"Content-Type: {MSGPACK}\r\n"
    query = f"?consistency={consistency}" if consistency else ""
    return Request(
        "POST",
        f"/machines/{quote(machine, safe='')}/{quote(name, safe='')}{query}",
        headers,
        body,
        result,
        reads_only=is_query,
        is_eventual=consistency == "eventual" and not is_command,
    )


def encode_msgpack(arguments: object) -> bytes:
    return dengine._values.models.encode_call(arguments)


class RemoteMachine(MachineProxy):
    """The proxy of both clients. Calls return what `send` returns: a result or an awaitable."""

    def __init__(self, send: Send, name: str, kind: type[Machine] | None = None) -> None:
        self._request = send
        self._name = name
        self._methods: dict[str, Method] = {}
        if kind is not None:
            self._methods = dengine._machines.method.methods_of(kind)

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("__"):
            raise AttributeError(name)

        def invoke(
            *args: object,
            consistency: Consistency | None = None,
            timeout: float | None = None,
            **named: object,
        ) -> object:
            return self._request(
                call(self._name, name, args, named, consistency, self._methods.get(name)), timeout
            )

        return invoke
