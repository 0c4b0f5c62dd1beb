"""The application port, as far as it is Python: everything but single keys.

Requests for /kv/KEY and POST /kv never come here: compiled code answers them.
"""
from __future__ import annotations

from typing import TYPE_CHECKING

from dengine._core.calls.engine import EngineBase
from dengine._core.http.response import Problem
from dengine._server.http.leases import Leases
from dengine._server.http.limits import Limits
from dengine._server.http.locks import Waiters
from dengine._server.http.machines import Machines
from dengine._server.http.openapi import describe
from dengine._server.http.ranges import Ranges
from dengine._server.http.routes import Table
from dengine._server.http.txn import Deletions, Transactions
from dengine._server.http.watch import Watching

if TYPE_CHECKING:
    from dengine._machines.async_runner import AsyncRunner
    from dengine.config._schema import Config


def routes(gate: EngineBase, config: Config, watches: int = 1024,
           runner: AsyncRunner | None = None) -> Table:
    """`gate` has the calls of the node; so many `watches` may be open; `runner` has machines."""
    return {
        "/kv": {"GET": Ranges(gate), "DELETE": Deletions(gate), "*": lambda _: Problem.METHOD_KV},
        "/txn": {"POST": Transactions(gate, config.limits)},
        "/limits": {"GET": Limits(gate, config)},
        "/waiter": {"GET": Waiters(gate)},
        "/openapi.json": {"GET": describe},
        "/watch": {"GET": Watching(gate, watches)},
        **Leases(gate).routes(),
        **({} if runner is None else Machines(gate, runner).routes()),
    }
