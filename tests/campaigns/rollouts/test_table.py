"""Each change of an application, in each kind of deployment, ends as outcomes.txt says."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.campaigns.rollouts.cells import (
    COLUMNS,
    DEPLOYMENTS,
    KILLED,
    Callers,
    Outcome,
    deploy,
    run_cell,
)
from tests.campaigns.rollouts.changes import CHANGES
from tests.campaigns.rollouts.nodes import IDS, Servers, running

QUICK = {
    ("add struct field", "one back", True),
    ("add unused machine", "canary", True),
    ("add a version", "one back", False),
    ("edit a body", "canary", True),
    ("edit a body", KILLED, False),
    ("change an initial value", "canary", False),
    ("change an initial value", KILLED, False),
}


def read_outcomes():
    """Return the outcomes by change, deployment and whether snapshots are taken."""
    lines = Path(__file__).with_name("outcomes.txt").read_text().splitlines()
    (_, *columns), *rows = ([cell.strip() for cell in line.split("|")] for line in lines)
    return {
        (change, column, snapshot): Outcome(cell.split(", ")[-1 if snapshot else 0])
        for change, *cells in rows
        for column, cell in zip(columns, cells, strict=True)
        for snapshot in (False, True)
    }


OUTCOMES = read_outcomes()


def test_table_is_complete_and_has_no_loss():
    assert len(OUTCOMES) == len(CHANGES) * len(COLUMNS) * 2
    assert {*OUTCOMES.values()} == {Outcome.AGREE, Outcome.REFUSED}


@pytest.mark.parametrize(
    ("change", "deployment", "snapshot"),
    [pytest.param(*cell, marks=() if cell in QUICK else pytest.mark.long) for cell in OUTCOMES],
)
def test_cell(tmp_path, change, deployment, snapshot):
    outcome = run_cell(tmp_path, CHANGES[change], deployment, snapshot)
    assert outcome == OUTCOMES[change, deployment, snapshot]


@pytest.mark.long
@pytest.mark.parametrize(
    ("change", "deployment", "snapshot"),
    [
        ("add unused machine", "canary", True),
        # Under load, going back may be refused too, since the new version is still being called.
        ("add a version", "rolling", False),
        ("add dataclass field", "all back", False),
        ("add model field, state only", "rolling", True),
        ("add struct field", "one back", True),
        ("edit a body", "rolling", False),
        ("change an initial value", "rolling", False),
    ],
)
def test_servers_under_load(tmp_path, change, deployment, snapshot):
    async def keep_calling(client):
        while not done.is_set():
            await callers.call_all(client)
            await asyncio.sleep(0.01)

    async def main():
        nodes = Servers(tmp_path)
        async with running(nodes, CHANGES[change].old), AsyncExitStack() as stack:
            for client in nodes.clients.values():
                await stack.enter_async_context(client)
            load = asyncio.gather(*(keep_calling(nodes.handle(i)) for i in IDS))
            try:
                steps = DEPLOYMENTS[deployment]
                return await deploy(nodes, callers, CHANGES[change], steps, snapshot)
            finally:
                done.set()
                await load

    callers, done = Callers(CHANGES[change]), asyncio.Event()
    assert asyncio.run(main()) == OUTCOMES[change, deployment, snapshot]
