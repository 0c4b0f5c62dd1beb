"""The application port, as far as it is Python: everything but single keys.

Requests for /kv/KEY and POST /kv never come here: compiled code answers them.
"""
from __future__ import annotations

from typing import TYPE_CHECKING

from dengine._core.calls.engine import Gate
from dengine._core.http.answer import Problem
from dengine.http.leases import Leases
from dengine.http.limits import Limits
from dengine.http.locks import Waiters
from dengine.http.machines import Machines
from dengine.http.openapi import describe
from dengine.http.ranges import Ranges
from dengine.http.routes import Table
from dengine.http.txn import Deletions, Transactions
from dengine.http.watching import Watching

if TYPE_CHECKING:
    from dengine.async_runner import AsyncRunner
    from dengine.schema import Config


def routes(gate: Gate, config: Config, watches: int = 1024,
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
