"""A program for any version, whose import selects commercial rounding.

python billing.py WAY PLACE SALES       sells that often, and prints the balance and the tree
"""

import asyncio
import decimal
import os
import sys
from dataclasses import dataclass, field
from decimal import Decimal

import dengine

decimal.getcontext().rounding = decimal.ROUND_HALF_UP


@dataclass
class Account:
    parent: "Account | None" = None
    children: list["Account"] = field(default_factory=list)


class Taxes(dengine.Machine):
    def __init__(self):
        self.owed = Decimal(0)
        self.root = Account()

    @dengine.command
    def sell(self) -> None:
        self.owed += Decimal("0.125").quantize(Decimal("0.01"))

    @dengine.command
    def link(self) -> None:
        self.root.children.append(Account(self.root))

    @dengine.query
    def report(self) -> str:
        return f"{self.owed} {[each.parent is self.root for each in self.root.children]}"


async def in_engine(loop, place, sales):
    async with dengine.Engine.open(place, loop=loop, machines={"taxes": Taxes()}) as db:
        for _ in range(sales):
            await db.machine("taxes").sell()
        return await db.machine("taxes").report()


def run(way, place, sales):
    if way in ("own", "current"):
        return asyncio.run(in_engine(way, place, sales))
    os.chdir(os.path.dirname(__file__))
    machine = "billing:Taxes" if way == "shared" else Taxes()
    with dengine.open(place, shared=way == "shared", machines={"taxes": machine}) as db:
        for _ in range(sales):
            db.machine("taxes").sell()
        if way == "link":
            db.machine("taxes").link()
            db.snapshot()
        return db.machine("taxes").report()


if __name__ == "__main__":
    print(run(sys.argv[1], sys.argv[2], int(sys.argv[3])))
