"""State machines in directories and clusters that the previous release shares with this version."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from dengine import Client, Refused
from tests.campaigns.rollouts.changes import ANN, CHANGES, FIELD, RECORDS
from tests.campaigns.rollouts.nodes import install
from tests.released.versions import OLD, PREVIOUS, THIS, Mixed, output, run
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

    def none_is_saving():
        threads = (Path(f"/proc/{node.process.pid}/task") for node in cluster.nodes.values())
        with suppress(FileNotFoundError, ProcessLookupError):  # a thread has just ended
            return not any(path.read_text() for each in threads for path in each.glob("*/children"))

    def check_seats():
        for node in cluster.nodes.values():
            with Client(f"127.0.0.1:{node.http}", timeout=20) as one:
                assert one.machine("seats").all() == {"A1": ANN}

    with cluster, Client(f"127.0.0.1:{cluster.nodes[2].http}", timeout=20) as client:
        seats = client.machine("seats")
        seats.book("A1", ANN)
        assert request(cluster.nodes[2].health, "POST", "/admin/snapshot").status == 200
        before = comparisons()
        for _ in range(18):
            seats.pad("x" * 900_000)
        check_seats()
        eventually("no node is saving, or it would skip the comparison", none_is_saving, 20)
        seats.pad("x" * 900_000)
        eventually("all have compared their states", lambda: comparisons() >= before + 3, 20)
        check_seats()
        if not is_deterministic:
            eventually("all report it", lambda: all(alarms()), 20)
    assert alarms() == [not is_deterministic] * 3
    assert not any("another release" in node.log.read_text() for node in cluster.nodes.values())


TICKETS = """
import dengine, pydantic
STEP = 3
class Wish(pydantic.BaseModel):
    number: int
    is_urgent: bool = False
class Tickets(dengine.Machine):
    def __init__(self):
        self.sold, self.tries, self.fields = [], 0, 0
    def is_sold_out(self, number):
        return number % STEP == 0
    @dengine.command
    def buy(self, wish: Wish, padding: str) -> None:
        import math
        self.tries += 1
        self.fields += len(wish.model_fields_set)
        if self.is_sold_out(math.floor(wish.number)):
            raise dengine.Refused(f"{wish.number} is sold out")
        self.sold.append(wish.number)
    @dengine.query
    def all(self) -> tuple[list[int], int, int]:
        return self.sold, self.tries, self.fields
"""


def declared_edit():
    """Return TICKETS with an edit of its command, and the `same_effect` that 0.10 suggests."""
    edited = TICKETS.replace("self.tries += 1", "self.tries = self.tries + 1")
    program = "import sys; from dengine._machines.sources import function_hash as hash_of\n"
    program += "print(*(hash_of(each.splitlines(True)) for each in sys.argv[1:]), sep='-', end='')"
    commands = (each[each.index("    def buy") :] for each in (TICKETS, edited))
    value = output(OLD, "-c", program, *commands)
    return edited.replace("dengine.command", f'dengine.command(same_effect="{value}")')


def test_state_machine_agrees_through_an_upgrade_and_a_rollback_under_load(tmp_path):
    """The padding makes the nodes compare their states at each stage.

    Nodes 1 and 2 have a declared edit, and node 3 the original. Node 2 replays after a kill.
    Only so many commands are padded, or a slow restart would make the log, and so the next restart,
    longer still.
    """

    def buy(client):
        number = next(numbers)
        try:
            client.machine("tickets").buy({"number": number}, padding.pop() if padding else "")
            sold.append(number)
        except Refused as error:
            assert "sold out" in str(error) or "was refused" in str(error)  # noqa: PT017

    def keep_buying():
        with Client(addresses, timeout=30) as client:
            while not done.is_set() and len(sold) < 100_000:
                buy(client)

    def state():
        found = []
        for address in addresses:
            with Client(address, timeout=30) as one:
                found.append(one.machine("tickets").all())
        assert found[0][0] == sold
        assert found == found[:1] * 3
        return found[0]

    def under_load(action):
        done.clear()
        padding[:] = ["x" * 200_000] * 20
        with ThreadPoolExecutor(1) as pool:
            load = pool.submit(keep_buying)
            try:
                action()
                padding.extend(["x" * 200_000] * 110)
                goal = len(sold) + 75
                eventually("it makes progress", lambda: len(sold) > goal or load.done(), 60)
            finally:
                done.set()
        load.result()
        return state()

    def restart_as(tree, *nodes):
        for i in nodes:
            (cluster.kill if i == 2 else cluster.terminate)(i)
            cluster.trees[i] = tree
            cluster.restart(i)

    settings = {"machines": {"tickets": "app:Tickets"}}
    cluster = Mixed(tmp_path, dict.fromkeys((1, 2, 3), OLD), settings=settings)
    for node, source in zip(cluster.nodes.values(), [declared_edit()] * 2 + [TICKETS], strict=True):
        (node.directory / "app.py").write_text(source)
    addresses = [f"127.0.0.1:{node.http}" for node in cluster.nodes.values()]
    numbers, sold, padding, done = itertools.count(), [], [], threading.Event()
    with cluster:
        for tree, nodes in itertools.product((THIS, OLD), ([1], [2, 3])):
            found = under_load(partial(restart_as, tree, *nodes))
            assert [*found[1:]] == [len(sold)] * 2  # refusals are undone, and a field is unset
        cluster.kill(1, 2, 3)
        cluster.start(1, 2, 3)
        assert state() == found
    assert not [node for node in cluster.nodes.values() if "differ" in node.log.read_text()]
