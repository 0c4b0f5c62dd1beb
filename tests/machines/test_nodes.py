"""State machines on several nodes in one process: agreement and divergence detection."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

import dengine
from dengine import Engine, config
from dengine._core.calls.machines import build_command
from dengine._machines.divergence import DivergenceDetector, Interval
from dengine._machines.runner import Runner
from dengine.errors import OutcomeUnknownError, RequestError
from tests.machines.folders import Folder
from tests.machines.ledger import Ledger
from tests.support.cluster import Cluster, free_ports, shipped_with
from tests.support.engines import run, until

WAIT_S = 10.0


class Nondeterministic(Ledger):
    """Has a non-deterministic command, which reads the local clock."""

    @dengine.command
    def stamp(self, account: str) -> None:
        self.accounts[account] = time.perf_counter_ns()


async def three(
    stack: AsyncExitStack,
    directory: Path,
    kind: type[Ledger] = Ledger,
    settings: Mapping[str, object] | None = None,
) -> list[Engine]:
    ports = free_ports(3)
    members = [{"id": i, "address": f"127.0.0.1:{port}"} for i, port in enumerate(ports, 1)]
    engines = [
        Engine.open(
            config.loads(
                shipped_with(
                    {
                        "cluster.node_id": i,
                        "cluster.listen_address": members[i - 1]["address"],
                        "cluster.initial_cluster": members,
                        "cluster.db_root_dir": str(directory / f"n{i}"),
                        **(settings or {}),
                    }
                ),
                f"n{i}",
            ),
            machines={"ledger": kind()},
        )
        for i in (1, 2, 3)
    ]
    for engine in engines:
        await stack.enter_async_context(engine)
    await engines[0].wait_leader(timeout=WAIT_S)
    return engines


def test_all_nodes_accept_commands_and_reach_the_same_state(tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            machines = [e.machine("ledger") for e in await three(stack, tmp_path)]
            await machines[0].pay_in("a", 300)
            await asyncio.gather(
                *(machine.transfer("a", "b", 1) for machine in machines for _ in range(100))
            )
            for machine in machines:
                assert await machine.total(consistency="linearizable") == (300, 300)
                assert await machine.balance("b", consistency="linearizable") == 300
            drawn = await asyncio.gather(*(machine.draw() for machine in machines))
            assert len({number for number, _ in drawn}) == 3

    run(main())


@pytest.mark.long
def test_non_deterministic_command_is_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            engines = await three(stack, tmp_path, Nondeterministic)
            for engine in engines:
                assert engine._runner is not None
                engine._runner.runner.context.every_bytes = 20_000
            machine = engines[0].machine("ledger")
            await machine.pay_in("a", 1)
            for i in range(600):
                await machine.pay_in(f"a{i % 7}", 1)
                if i == 250:
                    await machine.stamp("wall")
                if i == 270:
                    with pytest.raises(RequestError, match="ZeroDivisionError"):
                        await machine.fail(0)
            await until(
                "the command is named",
                lambda: any("differ since" in each.message for each in caplog.records),
            )

    with caplog.at_level(logging.ERROR, "dengine.machines"):
        run(main())
    lines = [each.message for each in caplog.records if "differ since" in each.message]
    assert all("ledger.stamp/1;" in each for each in lines), lines


def test_single_node_starts_comparing_states_when_a_member_joins(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def opened(file: Path) -> Engine:
        return Engine.open(file, machines={"ledger": Nondeterministic()})

    def compare_at_each_command(engine: Engine) -> DivergenceDetector:
        assert engine._runner is not None
        assert engine._runner.detector is not None
        engine._runner.runner.context.every_bytes = 1000
        return engine._runner.detector

    async def main() -> None:
        cluster = Cluster(tmp_path, 1)
        new, long = cluster.join(2), "a" * 1000
        async with opened(cluster.nodes[1].config) as first:
            await first.wait_leader(timeout=WAIT_S)
            detector, machine = compare_at_each_command(first), first.machine("ledger")
            await machine.pay_in("a", 1)
            assert not detector.intervals
            await first.change_members("add", 2, f"127.0.0.1:{new.raft}")
            async with opened(new.config) as second:
                compare_at_each_command(second)
                await until(
                    "both have announced their commands",
                    lambda: 2 in detector.runner.versions.known,
                )
                await machine.pay_in(long, 1)
                await machine.stamp(long)
                await until("the command is named", lambda: "ledger.stamp" in caplog.text)

    run(main())


def test_earlier_divergence_is_not_blamed_on_later_commands(monkeypatch) -> None:
    runner, searches = Runner({"ledger": Ledger()}), []
    runner.node = 1
    monkeypatch.setattr("dengine._system.fork.fork", lambda *_: searches.append(1))
    detector = DivergenceDetector(runner, lambda *_: None)
    detector.intervals.extend(Interval(first, b"state", [b"order"] * 10) for first in (10, 20))
    for number, hashes, expected in ((10, b"aa", 0), (20, b"ab", 1), (30, b"cd", 1)):
        for node, hash in enumerate(hashes, 1):
            detector.compare(node, number, bytes([hash]))
        assert len(searches) == expected, number


@pytest.mark.parametrize("was_compared", [False, True])
def test_first_command_is_blamed_only_if_the_states_were_equal_before(was_compared, caplog) -> None:
    (runner := Runner({"ledger": Ledger()})).node = 1
    detector = DivergenceDetector(runner, print)
    detector.intervals.append(Interval(10, b"state", [build_command(b"ledger.pay/1", b"\x90")]))
    for node in (1, 2):
        if was_compared:
            detector.compare(node, 10, b"equal")
        detector.narrow(node, 10, 11, 1, bytes([node]) * 8)
    assert ("since command 11, ledger.pay/1" in caplog.text) == was_compared
    assert "a deployment can also cause this" in caplog.text


@pytest.mark.long
def test_command_that_did_not_run_before_close_has_an_unknown_outcome(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e", machines={"ledger": Ledger()}) as engine:
            await engine.wait_leader(timeout=WAIT_S)
            ledger, runner = engine.machine("ledger"), engine._runner
            await ledger.pay_in("a", 1)
            assert runner is not None
            runner.step = lambda: None  # as if it were never scheduled
            late = ledger.pay_in("a", 1)
            await until("it is in the log", lambda: runner.results)
        with pytest.raises(OutcomeUnknownError, match="exactly once on every node"):
            await late
        async with Engine.open(tmp_path / "e", machines={"ledger": Ledger()}) as engine:
            await engine.wait_leader(timeout=WAIT_S)
            assert await engine.machine("ledger").balance("a") == 2

    run(main())


def test_name_of_a_machine_may_contain_a_slash(tmp_path: Path) -> None:
    async def main() -> None:
        async with Engine.open(tmp_path / "e", machines={"bank/eu": Ledger()}) as engine:
            await engine.wait_leader(timeout=WAIT_S)
            await engine.machine("bank/eu").pay_in("a", 1)
            assert await engine.machine("bank/eu").balance("a") == 1

    run(main())


class Linked(Ledger):
    def __init__(self) -> None:
        super().__init__()
        self.root = Folder("root")

    save, load = dengine.Machine.save, dengine.Machine.load

    @dengine.command
    def link(self, name: str) -> None:
        self.root.children.append(Folder(name, self.root))


def test_nodes_agree_on_the_digest_of_a_cycle(tmp_path: Path) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            engines = await three(stack, tmp_path, Linked)
            runners = [engine._runner.runner for engine in engines]
            for engine in engines:
                await engine.machine("ledger").link("child")
                runners[0].load(runners[0].dump())  # as after a restart
            await until("all have run the same", lambda: len({r.number for r in runners}) == 1)
            assert len({each.comparable(each.dump()) for each in runners}) == 1
            assert len(runners[0].machines["ledger"].root.children) == 3

    run(main())
