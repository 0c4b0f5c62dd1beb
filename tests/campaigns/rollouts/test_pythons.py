"""A change of Python, with the same files, is "ok" in each deployment to a cluster.

One interpreter imitates what the others do differently.
"""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest

from tests.campaigns.rollouts.cells import DEPLOYMENTS, Callers, Outcome, deploy
from tests.campaigns.rollouts.changes import Change, Release
from tests.campaigns.rollouts.nodes import Servers, running

PYTHONS = {
    "3.12": "pass",
    "3.13": (  # the classes of paths are in another module
        "import pathlib, sys; sys.modules['pathlib._local'] = pathlib; "
        "[setattr(kind, '__module__', 'pathlib._local') for name, kind in vars(pathlib).items() "
        "if name.endswith('Path')]"
    ),
    "3.15": "import pickle; pickle.Pickler = pickle._Pickler",  # other opcodes for 1,000 items
}
INITIAL = """self.taken = {}
        self.prices = dict.fromkeys(range(1000), 10)
        self.plan = pathlib.Path("/srv/plan")
"""
COMPARE_OFTEN = "import dengine._machines.runner as runner; runner.COMPARE_MS = 1"
SOURCE = Release().edited(("self.taken = {}\n", INITIAL)).source


@dataclass(frozen=True)
class OnPython(Release):
    python: str = ""


class ServersOnPythons(Servers):
    async def start(self, i: int, release: OnPython) -> None:
        self.cluster.prelude = f"{PYTHONS[release.python]}; {COMPARE_OFTEN}"
        await super().start(i, release)


@pytest.mark.long
@pytest.mark.parametrize(
    ("old", "new", "deployment", "snapshot"),
    [
        ("3.12", "3.13", "canary", True),
        ("3.12", "3.15", "one back", False),
        ("3.13", "3.15", "rolling", True),
        ("3.13", "3.15", "all back", False),
    ],
)
def test_change_of_python(tmp_path, old, new, deployment, snapshot):
    change = Change(OnPython(SOURCE, python=old), OnPython(SOURCE, python=new))

    async def main():
        nodes = ServersOnPythons(tmp_path)
        async with running(nodes, change.old), AsyncExitStack() as stack:
            for client in nodes.clients.values():
                await stack.enter_async_context(client)
            outcome = await deploy(
                nodes, Callers(change), change, DEPLOYMENTS[deployment], snapshot
            )
            log = nodes.cluster.nodes[1].data.rglob("*.seg")
            assert any(b"@state" in path.read_bytes() for path in log)
            return outcome

    assert asyncio.run(main()) == Outcome.AGREE
