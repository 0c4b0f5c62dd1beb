"""Which edits change the hash of a command, and what a single node does with an edited program."""

import asyncio
import os
import re
import shutil
import textwrap

import pytest

import dengine
from dengine._machines.sources import function_hash
from dengine.errors import FormatError
from tests.campaigns.rollouts.changes import Release
from tests.campaigns.rollouts.nodes import instances, own_modules
from tests.cli.invoke import dengine as cli
from tests.machines.ledger import Ledger
from tests.machines.programs import as_if_killed
from tests.support.cluster import Cluster
from tests.support.engines import until

PAY = """def pay(self, amount: int, note: str = "") -> int:
    self.total += amount - 1
    self.notes.append(f"{note!r:>{amount}} é")
    return self.total
"""
SHOP = Release(f"""
import dengine
FEE = 0
class Seats(dengine.Machine):
    def __init__(self):
        self.total = 1000
        self.notes = []

    @dengine.command
{textwrap.indent(PAY, "    ")}
    @dengine.query
    def balance(self) -> int:
        return self.total
""")
FEE = "amount - 1", "amount - 5"
INITIAL = "1000", "5000"


def hash_of(source):
    return function_hash(source.splitlines(keepends=True))


def test_hash_is_the_same_in_every_release_and_version_of_python():
    assert hash_of(PAY) == "942cfa59"


@pytest.mark.parametrize(
    "edit",
    [
        ("int:\n", 'int:  # pays\n    """A docstring."""\n\n'),
        ("amount - 1", "(\n amount\n - 0x1)"),
        ("def pay", "@dengine.command(\n    version=1)\ndef settle"),
        ('""', "''"),
        ("\n    ", "\n\t"),
        ("\n", "\r\n"),
        ("-> int", "-> float"),
    ],
)
def test_edit_without_an_effect_keeps_the_hash(edit):
    assert hash_of(PAY.replace(*edit)) == hash_of(PAY) == hash_of(textwrap.indent(PAY, "  "))


@pytest.mark.parametrize(
    "edit",
    [FEE, ("- 1", "- 1.0"), ("- 1", "- True"), ('""', '"-"'), ("t: int", "t: float"), ("é", "e")],
)
def test_other_edit_changes_it(edit):
    assert hash_of(PAY.replace(*edit)) not in ("", hash_of(PAY))


@pytest.fixture(params=["Store", "Engine"])
def use(request, tmp_path):
    """Return a function that opens one directory with a release, pays, and returns the balance."""

    def in_store(machines, amounts):
        with dengine.open(tmp_path / "data", machines=machines) as store:
            for amount in amounts:
                store.machine("seats").pay(amount)
            return store.machine("seats").balance()

    async def in_engine(machines, amounts):
        async with dengine.Engine.open(tmp_path / "data", machines=machines) as engine:
            await asyncio.gather(*(engine.machine("seats").pay(each) for each in amounts))
            return await engine.machine("seats").balance()

    def call(release, *amounts):
        arguments = instances(release, tmp_path), amounts
        return (
            in_store(*arguments) if request.param == "Store" else asyncio.run(in_engine(*arguments))
        )

    with own_modules():
        yield call


@pytest.mark.parametrize(
    "edit", [FEE, INITIAL, ("amount: int", "amount: list"), ("def pay", "def other")]
)
def test_any_edit_is_safe_after_a_close(use, edit):
    assert use(SHOP, 100) == 1099
    assert use(SHOP.edited(edit)) == 1099
    assert use(SHOP, 11) == 1109


def test_edited_constant_is_safe_after_a_close(use):
    old = SHOP.edited(("amount - 1", "amount - FEE"))
    assert use(old, 100) == 1100
    assert use(old.edited(("FEE = 0", "FEE = 5")), 100) == 1195


def test_edit_after_a_crash_is_refused_until_it_is_declared(use):
    edited = SHOP.edited(("amount - 1", "-1 + amount"))
    with as_if_killed():
        assert use(SHOP, 100) == 1099
        for _ in range(2):
            with pytest.raises(
                FormatError, match=r"source of seats\.pay.*data is intact"
            ) as raised:
                use(edited)
        [declaration] = re.findall('same_effect="[^"]+"', str(raised.value))
        declared = edited.edited(("dengine.command", f"dengine.command({declaration})"))
        assert [use(declared, 11), use(SHOP, 11)] == [1109, 1119]
        with pytest.raises(FormatError, match=r"source of seats\.pay"):  # it covers only that edit
            use(declared.edited(("-1 +", "-5 +")))


def test_commands_of_the_edited_program_are_logged_under_its_own_hash(use):
    assert use(SHOP, 100) == 1099
    with as_if_killed():
        assert use(SHOP.edited(FEE), 100) == 1194
        with pytest.raises(FormatError, match="source of"):
            use(SHOP)
        assert use(SHOP.edited(FEE)) == 1194


def test_initial_value_is_saved_with_the_first_command(use):
    with as_if_killed():
        assert [use(SHOP.edited(("1000", "7"))), use(SHOP, 100)] == [7, 1099]
        assert use(SHOP.edited(INITIAL)) == 1099


def test_initial_value_of_a_later_attribute_is_saved_too(use):
    second = SHOP.edited(
        ("self.notes = []", "self.notes, self.fee = [], 1"), ("amount - 1", "amount - self.fee")
    )
    assert use(SHOP, 100) == 1099
    with as_if_killed():
        assert use(second, 100) == use(second.edited(("[], 1", "[], 5"))) == 1198


def test_closing_logs_no_state_that_the_log_has_already(use, tmp_path):
    def pieces():
        return sum(each.read_bytes().count(b"@piece") for each in tmp_path.rglob("*.seg"))

    use(SHOP)
    assert pieces() == 0
    use(SHOP, 100)
    use(SHOP)
    assert pieces() == 2  # the initial state, and that after the command


def test_states_of_earlier_closes_do_not_pile_up_in_snapshots(tmp_path):
    async def pay_in(account, until_snapshot=False):
        options = {"machines": {"ledger": Ledger()}, "overrides": {"raft.snapshot.bytes": 4 << 20}}
        async with dengine.Engine.open(tmp_path, **options) as engine:
            await engine.machine("ledger").pay_in(account, 1)
            if until_snapshot:
                for _ in range(200):
                    await engine.put("filler", bytes(10_000))
                await until("a snapshot is complete", lambda: any(tmp_path.rglob("*.snap")))

    for account in (os.urandom(50_000).hex(), *"a" * 24):
        asyncio.run(pay_in(account))
    asyncio.run(pay_in("a", until_snapshot=True))
    assert max(each.stat().st_size for each in tmp_path.rglob("*.snap")) < 500_000


def test_unknown_source_matches_any(tmp_path):
    def pay(machine):
        with as_if_killed(), dengine.open(tmp_path / "data", machines={"seats": machine}) as store:
            return store.machine("seats").pay(100)

    exec(SHOP.source, notebook := {})
    with own_modules():
        known = instances(SHOP, tmp_path)["seats"]
        notebook["Seats"].MODULE = known.MODULE
        assert [pay(notebook["Seats"]()), pay(known), pay(notebook["Seats"]())] == [
            1099,
            1198,
            1297,
        ]


@pytest.mark.long
def test_single_server_saves_its_state_when_it_stops(tmp_path):
    def deploy(release):
        shutil.rmtree(node.directory / "__pycache__", ignore_errors=True)
        (node.directory / "app.py").write_text(release.source)

    cluster = Cluster(tmp_path, 1, settings={"machines": SHOP.paths()})
    node = cluster.nodes[1]
    deploy(SHOP)
    with cluster, dengine.Client(f"127.0.0.1:{node.http}") as client:
        assert client.machine("seats").pay(100) == 1099
        cluster.terminate(1)
        deploy(SHOP.edited(FEE))
        cluster.restart(1)
        assert client.machine("seats").pay(100) == 1194
        cluster.kill(1)
        deploy(SHOP)
        assert cluster.spawn(1).wait(20) == 1
        assert "the source of seats.pay, version 1, differs" in node.log.read_text()


@pytest.mark.long
def test_new_members_do_not_repeat_what_a_single_node_ran_with_other_code(tmp_path):
    def deploy(fee, *nodes):
        release = SHOP.edited(("amount - 1", "amount - FEE"), ("FEE = 0", f"FEE = {fee}"))
        for node in nodes:
            (node.directory / "app.py").write_text(release.source)

    cluster = Cluster(tmp_path, 1, settings={"machines": SHOP.paths()})
    first = cluster.nodes[1]
    deploy(0, first)
    with cluster, dengine.Client(f"127.0.0.1:{first.http}") as client:
        for _ in range(5000):  # too many for the new member to read at once
            client.machine("seats").pay(1)
        cluster.terminate(1)
        deploy(10, first, second := cluster.join(2))
        cluster.start(1)
        second.process = cluster.spawn(2)
        address, health = f"127.0.0.1:{second.raft}", f"127.0.0.1:{first.health}"
        cli("member", "add", 2, address, "--promote", "--health", health, status=0)
        with dengine.Client(f"127.0.0.1:{second.http}") as other:
            assert other.machine("seats").balance() == 6000
