"""A state machine without `save` and `load`, whose arguments and results are not JSON types."""

import sys
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal

import dengine


@dataclass
class Payment:
    amount: Decimal
    day: date
    note: bytes = b""


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError("no message")


class Bank(dengine.Machine):
    def __init__(self):
        self.payments = {}

    @dengine.command
    def pay(self, account: str, payment: Payment) -> Decimal:
        if self.balance(account) + payment.amount < 0:
            raise dengine.Refused("not enough money")
        self.payments.setdefault(account, []).append(payment)
        return self.balance(account)

    @dengine.command
    def misbehave(self, account: str, how: str) -> None:
        self.payments[account] = [Payment(Decimal(1000), date.min)]
        if how == "SystemExit":
            sys.exit(3)
        raise {
            "MemoryError": MemoryError,
            "Unprintable": Unprintable,
            "KeyError": KeyError,
            "KeyboardInterrupt": KeyboardInterrupt,
            "GeneratorExit": GeneratorExit,
            "StopIteration": StopIteration,
        }[how]

    @dengine.query
    def balance(self, account: str) -> Decimal:
        return sum((each.amount for each in self.payments.get(account, ())), Decimal(0))

    @dengine.command
    def echo(self, limits: dict[tuple[int, int], float]) -> dict[tuple[int, int], float]:
        return limits

    @dengine.query
    def find(self, account: str) -> str:
        return next(each for each in self.payments if each == account)

    @dengine.query
    def last(self, account: str) -> tuple[Payment, set[int]]:
        return self.payments[account][-1], {len(self.payments[account])}

    @dengine.query
    def show(self, untyped: dict) -> str:
        return repr(untyped)

    @dengine.command
    def book(self, start: datetime) -> dict[str, list[datetime]]:
        return self.booked(start)

    @dengine.query
    def booked(self, start: datetime) -> dict[str, list[datetime]]:
        return {"starts": [start]}

    @dengine.command
    def quote(self, price: Decimal, start: datetime) -> dict:
        return self.quoted(price, start)

    @dengine.query
    def quoted(self, price: Decimal, start: datetime) -> dict:
        return {"price": price, "start": start}
