"""The Python routes of the application port.

Routes are built from the operations in openapi.py, so every route that is served is documented.
Compiled code serves /kv/KEY and POST /kv; those requests never get here.
"""
from __future__ import annotations

from typing import TYPE_CHECKING

from dengine._core.calls.engine import EngineBase
from dengine._core.http.response import Problem
from dengine._server.http.handler import Handler, with_problems
from dengine._server.http.leases import Leases, only_post
from dengine._server.http.limits import Limits
from dengine._server.http.locks import Waiters
from dengine._server.http.machines import Machines
from dengine._server.http.openapi import OPERATIONS, describe
from dengine._server.http.ranges import Ranges
from dengine._server.http.routes import Table
from dengine._server.http.txn import Deletions, Transactions
from dengine._server.http.watch import WatchHandler

if TYPE_CHECKING:
    from dengine._machines.async_runner import AsyncRunner
    from dengine.config._schema import Config


def routes(engine: EngineBase, config: Config, watches: int = 1024,
           runner: AsyncRunner | None = None) -> Table:
    """Return the routing table. `watches` limits open watches; `runner` enables /machines."""
    leases = Leases(engine)
    handlers: dict[str, Handler] = {
        "getRange": Ranges(engine),
        "deleteRange": Deletions(engine),
        "transact": Transactions(engine, config.limits),
        "watch": WatchHandler(engine, watches),
        "getItem": with_problems(leases.item, "bad_lease"),
        "listLeases": with_problems(leases.all, "bad_lease"),
        "grantLease": with_problems(leases.grant, "bad_lease"),
        "renewLeases": with_problems(leases.renew, "bad_lease"),
        "getLease": with_problems(leases.get, "bad_lease"),
        "revokeLease": with_problems(leases.revoke, "bad_lease"),
        "getWaiter": Waiters(engine),
        "getLimits": Limits(engine, config),
        "getOpenApi": describe,
    }
    if runner is not None:
        machines = Machines(engine, runner)
        handlers |= {"listMachines": machines.all, "callMachine": machines.call}
    table: dict[str, dict[str, Handler]] = {"/kv": {"*": lambda _: Problem.METHOD_KV},
                                            "/leases/renew": {"*": only_post}}
    for name, handler in handlers.items():
        method, path = OPERATIONS[name].route.split()
        table.setdefault(path.partition("{")[0], {})[method] = handler
    return table
