"""A state machine for tests: accounts and transfers between them."""

from __future__ import annotations

import time

import msgspec

import dengine


class Ledger(dengine.Machine):
    """`moves` counts the transfers, so that tests can check that each was applied once."""

    def __init__(self) -> None:
        self.accounts: dict[str, int] = {}
        self.moves = 0

    @dengine.command
    def pay_in(self, account: str, amount: int) -> int:
        self.accounts[account] = self.accounts.get(account, 0) + amount
        return self.accounts[account]

    @dengine.command
    def transfer(self, source: str, target: str, amount: int) -> int:
        if self.accounts.get(source, 0) < amount:
            raise dengine.Refused("not enough money")
        self.accounts[source] -= amount
        self.accounts[target] = self.accounts.get(target, 0) + amount
        self.moves += 1
        return self.accounts[source]

    @dengine.command
    def fail(self, after: int) -> int:
        """Change the state, then raise if `after` is 0."""
        self.accounts["half"] = 1
        return 1 // after

    @dengine.command
    def draw(self) -> tuple[float, str]:
        return self.random.random(), self.now.isoformat()

    @dengine.command
    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    @dengine.query
    def balance(self, account: str) -> int:
        return self.accounts.get(account, 0)

    @dengine.query
    def total(self) -> tuple[int, int]:
        return sum(self.accounts.values()), self.moves

    def save(self) -> bytes:
        return msgspec.msgpack.encode((self.accounts, self.moves))

    def load(self, data: bytes) -> None:
        self.accounts, self.moves = msgspec.msgpack.decode(data)
