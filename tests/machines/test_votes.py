"""A node whose state differs from that of the others stops serving, and copies theirs."""

import pytest

import dengine
from dengine._machines.divergence import DivergenceDetector
from dengine._machines.runner import COMPARE_BYTES, Runner
from dengine.errors import UnavailableError
from tests.machines.ledger import Ledger
from tests.support.engines import run, three, until


class Careless(Ledger):
    @dengine.query
    def spend(self, amount: int) -> None:
        self.accounts["ann"] -= amount


@pytest.mark.parametrize(
    ("hashes", "outvoted", "is_final"),
    [
        ("aa", [], True),
        ("ab", [2], False),
        ("abb", [1], True),
        ("aab", [3], True),
        ("abc", [2, 3], True),
    ],
)
def test_most_common_hash_wins_or_else_the_first(hashes, outvoted, is_final):
    found = []
    for node in range(1, len(hashes) + 1):
        runner = Runner({"ledger": Ledger()})
        runner.node, runner.peers = node, lambda node=node: [*{1, 2, 3} - {node}]
        detector = DivergenceDetector(runner, print)
        for other, hash in enumerate(hashes, 1):
            detector.compare(other, 10, hash.encode())
        found += [node] * (runner.outvoted == 10)
        assert runner.is_vote_final == is_final
    assert found == outvoted


def test_order_of_a_set_in_a_result_is_no_difference():
    def state(result):
        runner = Runner({"ledger": Ledger()})
        runner.record(runner.node, runner.versions.announcement())
        runner.remember(result, ok=True)
        return runner.comparable(runner.dump())

    assert state(["a", "b"]) == state(["b", "a"])


@pytest.mark.long
@pytest.mark.parametrize("spent", [(0, 0, 1), (1, 0, 0), (1, 2, 3)])
@pytest.mark.parametrize("accounts", [1, 3000], ids=["small", "copied across comparisons"])
def test_query_that_changes_the_state_is_healed(tmp_path, spent, accounts):
    async def main():
        async with three(tmp_path, machines=lambda: {"ledger": Careless()}) as engines:
            ledgers = [each.machine("ledger") for each in engines]
            runners = [each._runner for each in engines]
            await until("all have announced", lambda: all(r.announcing.done() for r in runners))
            await ledgers[0].pay_in("ann", 10)
            await ledgers[0].pay_in("x" * 10 * accounts, 0)
            for ledger, runner, amount in zip(ledgers, runners, spent, strict=True):
                await ledger.spend(amount)
                runner.send_state, runner.agreement.send_state = runner.agreement.send_state, idle
            for runner in runners:
                runner.runner.context.every_bytes = 10_000
            await ledgers[0].pay_in("y" * 10_000, 0)
            losers = len({*spent}) - 1
            await until(
                "the vote is final",
                lambda: (
                    sum(r.runner.is_vote_final and r.runner.outvoted > 0 for r in runners) == losers
                ),
            )
            for ledger, runner in zip(ledgers, runners, strict=True):
                if runner.runner.outvoted:
                    with pytest.raises(UnavailableError):
                        await ledger.balance("ann", consistency="eventual")
            if losers == 2:  # a comparison during the copies would be a new tie
                for runner in runners:
                    runner.runner.context.every_bytes = COMPARE_BYTES
            for runner in runners:
                runner.agreement.send_state, runner.agreement.transfer = runner.send_state, None
                runner.schedule_step()
            [balance] = {await each.balance("ann") for each in ledgers}
            assert balance == 10 or losers == 2
            assert [await each.pay_in("ann", 0) for each in ledgers] == [balance] * 3
            assert sum(each.runner.saver.resets for each in runners) == 3 + losers

    async def idle():
        pass

    run(main())
