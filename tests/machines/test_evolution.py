"""Five changes to a program, each deployed by a rolling restart of a cluster under load."""

import re
import threading
from collections import Counter

import pytest

from dengine import Client, errors
from tests.machines.programs import WAIT_S, Programs, hash_in
from tests.support.cluster import eventually, request

FIRST = """
from dataclasses import dataclass
import dengine

@dataclass
class Payment:
    amount: int

class Bank(dengine.Machine):
    def __init__(self):
        self.accounts = {"ann": 0}

    @dengine.command(same_effect="")
    def pay_in(self, account: str, payment: Payment) -> int:
        self.accounts[account] += payment.amount
        return self.accounts[account]

    @dengine.command
    def bonus(self, account: str) -> None:
        self.accounts[account] += 1

    @dengine.query
    def balances(self) -> dict[str, int]:
        return self.accounts
"""
CHANGES = {
    "a bug fixed": (
        "        self.accounts[account] += payment.amount",
        "        self.accounts.setdefault(account, 0)\n"
        "        self.accounts[account] += payment.amount",
    ),
    "an argument added": (
        "Payment) -> int:\n",
        "Payment, times: int = 1) -> int:\n        payment.amount *= times\n",
    ),
    "a field added": (
        "    amount: int\n",
        "    amount: int\n    fee: int = 0\n",
        "+= payment.amount",
        "+= payment.amount - payment.fee",
    ),
    "a command renamed": (")\n    def pay_in", ', formerly="pay_in")\n    def deposit'),
    "a command retired": ("command\n    def bonus", "command(retired=True)\n    def bonus"),
}


class Customer(threading.Thread):
    """Keeps calling the commands of all versions, and adds up the calls that succeed."""

    def __init__(self, urls, name):
        super().__init__()
        self.client, self.name = Client(urls, timeout=30), name
        self.balances, self.worked, self.unexpected = Counter(), Counter(), []
        self.rounds, self.done = 0, False
        self.start()

    def run(self):
        bank = self.client.machine("bank")
        while not self.done and self.rounds < 1_000_000:
            self.rounds += 1
            new = f"{self.name}{self.rounds % 50}"
            for what, account, amount, call in (
                ("plain", "ann", 5, lambda a: bank.pay_in(a, {"amount": 5})),
                ("a bug fixed", new, 7, lambda a: bank.pay_in(a, {"amount": 7})),
                ("an argument added", "ann", 6, lambda a: bank.pay_in(a, {"amount": 2}, 3)),
                ("a field added", "ann", 8, lambda a: bank.pay_in(a, {"amount": 9, "fee": 1})),
                ("a command renamed", "ann", 4, lambda a: bank.deposit(a, {"amount": 4})),
                ("bonus", "ann", 1, bank.bonus),
            ):
                try:
                    call(account)
                except errors.RequestError:
                    continue
                except errors.Error as error:
                    self.unexpected.append(error)
                    continue
                self.balances[account] += amount
                self.worked[what] += 1
        self.client.close()

    def wait_for_progress(self):
        rounds = self.rounds
        eventually("two more rounds", lambda: self.rounds > rounds + 1, 4 * WAIT_S)


@pytest.mark.long
def test_balances_are_correct_after_five_rolling_upgrades(tmp_path):
    cluster, program = Programs(tmp_path, 3, settings={"machines": {"bank": "program:Bank"}}), FIRST
    for i in cluster.nodes:
        cluster.install(i, program)
    with cluster:
        urls = [f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values()]
        customers = [Customer(urls, "bob"), Customer(urls[::-1], "eve")]
        try:
            for what, edits in CHANGES.items():
                customers[0].wait_for_progress()
                assert not customers[0].worked[what]
                for old, new in zip(edits[::2], edits[1::2], strict=True):
                    assert program.count(old) == 1
                    program = program.replace(old, new)
                if "def pay_in" in program:
                    declared = f'effect="{hash_in(FIRST, "pay_in")}-{hash_in(program, "pay_in")}"'
                    program = re.sub('effect=".*"', declared, program)
                for i in cluster.nodes:
                    cluster.terminate(i)
                    cluster.install(i, program)
                    cluster.restart(i)
                    customers[i % 2].wait_for_progress()
            bonuses = customers[0].worked["bonus"]
            customers[0].wait_for_progress()
        finally:
            for customer in customers:
                customer.done = True
                customer.join()
        assert [customer.unexpected for customer in customers] == [[], []]
        assert customers[0].worked["bonus"] == bonuses > 0
        assert all(customers[0].worked[what] for what in [*CHANGES][:-1])
        cluster.kill(*cluster.nodes)
        cluster.start(*cluster.nodes)
        for url in urls:
            with Client(url, timeout=WAIT_S) as client:
                assert client.machine("bank").balances(consistency="linearizable") == (
                    customers[0].balances + customers[1].balances
                )


@pytest.mark.long
def test_node_recovers_from_a_log_with_a_deleted_command(tmp_path):
    """Node 3 has no snapshot, like a new member, so it fetches the state from its peers."""
    cluster = Programs(tmp_path, 3, settings={"machines": {"bank": "program:Bank"}})
    for i in cluster.nodes:
        cluster.install(i, FIRST)
    with cluster, Client([f"127.0.0.1:{n.http}" for n in cluster.nodes.values()], WAIT_S) as client:
        client.machine("bank").bonus("ann")
        for i, node in cluster.nodes.items():
            with Client(f"127.0.0.1:{node.http}", WAIT_S) as one:
                if i < 3:
                    one.machine("bank").balances(consistency="linearizable")
                    assert request(node.health, "POST", "/admin/snapshot").status == 200
                cluster.terminate(i)
                cluster.install(i, FIRST.replace("@dengine.command\n    def bonus", "def bonus"))
                cluster.restart(i)
                assert one.machine("bank").pay_in("ann", {"amount": 1}) == 1 + i
