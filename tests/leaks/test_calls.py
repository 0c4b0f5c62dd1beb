"""A call that fails or is cancelled leaves nothing behind, in the caller or in the node."""

import asyncio
from typing import Any

import pytest

from tests.leaks import calls
from tests.leaks.calls import OPEN
from tests.leaks.census import Probe, alone
from tests.leaks.repeat import Caller, check
from tests.support.any_class import done, using


async def check_calls(kind: str, where: str, table: dict[str, Any]) -> None:
    async with using(OPEN[kind](where)) as db:
        await done(db.update(calls.ROWS | {"text": "x"}))
        node = {} if kind in ("Store", "Engine") else {"node": db.machine("probe", Probe)}
        await check(table, db, caller=Caller(), **node)


def fail_calls(kind: str, where: str) -> None:
    table = calls.FAILING | (calls.FAILING_IN_ENGINES if "Engine" in kind else {})
    asyncio.run(check_calls(kind, where, table))


def cancel_calls(kind: str, where: str) -> None:
    asyncio.run(check_calls(kind, where, calls.CANCELLED))


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(kind, marks=() if kind in ("Store", "Engine", "Client") else pytest.mark.long)
        for kind in OPEN
    ],
)
def test_failed_calls_leave_nothing(kind: str, where: str) -> None:
    alone(fail_calls, kind, where)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["Engine", "SharedEngine", "AsyncClient"])
def test_cancelled_calls_leave_nothing(kind: str, where: str) -> None:
    alone(cancel_calls, kind, where)
