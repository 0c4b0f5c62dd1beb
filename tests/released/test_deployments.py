"""State machines in directories and clusters that the previous release shares with this version."""

import pytest

from dengine import Client
from tests.deployments.changes import ANN, CHANGES, FIELD, RECORDS
from tests.deployments.nodes import install
from tests.released.versions import OLD, PREVIOUS, THIS, Mixed, run
from tests.support.cluster import eventually, request

pytestmark = pytest.mark.released(PREVIOUS)
BOOK_AND_PRINT = """
import asyncio, sys
directory, kind, seat, snapshot = sys.argv[1:]
sys.path.insert(0, directory)
import app, dengine
machines = {"seats": app.Seats(), "standing": app.Standing()}
booking = {"who": "ann", "paid": 90}

async def book():
    async with dengine.Engine.open(directory + "/data", machines=machines) as engine:
        await engine.machine("seats").book(seat, booking)
        await engine._runner.announcing

if kind == "Engine":
    asyncio.run(book())
with dengine.open(directory + "/data", machines=machines) as store:
    if kind == "Store":
        store.machine("seats").book(seat, booking)
    if snapshot:
        store.snapshot()
    print(store.machine("seats").all(), store.machine("standing").all())
"""


@pytest.mark.parametrize("snapshot", ["", "yes"])
@pytest.mark.parametrize(
    ("record", "kind"), [*zip(RECORDS, ("Store", "Engine", "Engine"), strict=True)]
)
def test_each_version_loads_what_the_other_has_stored(tmp_path, record, kind, snapshot):
    install(RECORDS[record].edited(*FIELD), tmp_path)
    expected = {}
    for seat, tree in zip("ABC", (OLD, THIS, OLD), strict=True):
        expected[seat] = ANN | {"paid": 90}
        done = run(tree, "-c", BOOK_AND_PRINT, tmp_path, kind, seat, snapshot)
        assert (done.stdout, done.stderr) == (f"{expected} {{}}\n", "")


@pytest.mark.parametrize("is_deterministic", [True, False])
def test_mixed_cluster_reports_only_a_real_divergence(tmp_path, is_deterministic):
    """The second machine stays unused, which its saved state records."""
    release = CHANGES["add unused machine"].new
    if not is_deterministic:
        release = release.edited(
            ("        pass\n", "        self.pid = __import__('os').getpid()\n")
        )
    cluster = Mixed(tmp_path, {1: OLD}, settings={"machines": release.paths()})
    for node in cluster.nodes.values():
        install(release, node.directory)

    def comparisons():
        files = cluster.nodes[2].data.rglob("*.seg")
        return sum(path.read_bytes().count(b"@state") for path in files)

    def alarms():
        return ["the state machines of" in node.log.read_text() for node in cluster.nodes.values()]

    with cluster, Client(f"127.0.0.1:{cluster.nodes[2].http}", timeout=20) as client:
        seats = client.machine("seats")
        seats.book("A1", ANN)
        assert request(cluster.nodes[2].health, "POST", "/admin/snapshot").status == 200
        before = comparisons()
        for _ in range(19):
            seats.pad("x" * 900_000)
        eventually("all have compared their states", lambda: comparisons() >= before + 3, 20)
        for node in cluster.nodes.values():
            with Client(f"127.0.0.1:{node.http}", timeout=20) as one:
                assert one.machine("seats").all() == {"A1": ANN}
        if not is_deterministic:
            eventually("all report it", lambda: all(alarms()), 20)
    assert alarms() == [not is_deterministic] * 3
    assert not any("another release" in node.log.read_text() for node in cluster.nodes.values())
