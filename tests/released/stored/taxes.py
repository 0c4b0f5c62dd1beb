"""Logs whose commands round in a decimal context that the import, or a command, has changed."""

import asyncio
import decimal
import os
from decimal import Decimal

import dengine

decimal.getcontext().rounding = decimal.ROUND_HALF_UP


class Taxes(dengine.Machine):
    def __init__(self):
        self.owed = Decimal(0)

    @dengine.command
    def sell(self) -> None:
        self.owed += Decimal("0.125").quantize(Decimal("0.01"))

    @dengine.command
    def round_to(self, rounding: str) -> None:
        decimal.getcontext().rounding = rounding

    @dengine.query
    def report(self) -> str:
        return str(self.owed)


def write(directory, release):
    """Return nothing, so that the release's own replay counts.

    Before 0.8, an engine with its own thread could acknowledge a sum that it did not replay.
    """
    os.mkdir(directory)
    read(directory, release, sales=10)


def read(directory, release, sales=0):
    async def in_engine(name, loop):
        machines = {"taxes": Taxes()}
        async with dengine.Engine.open(f"{directory}/{name}", loop=loop, machines=machines) as db:
            if sales and name == "engine command":
                await db.machine("taxes").round_to(decimal.ROUND_UP)
            for _ in range(sales):
                await db.machine("taxes").sell()
            return await db.machine("taxes").report()

    def in_store(name, machine):
        shared = name == "shared"
        with dengine.open(f"{directory}/{name}", shared=shared, machines={"taxes": machine}) as db:
            if sales and name == "store command":
                db.machine("taxes").round_to(decimal.ROUND_DOWN)
            for _ in range(sales):
                db.machine("taxes").sell()
            return db.machine("taxes").report()

    return {
        "store": in_store("store", Taxes()),
        "shared": in_store("shared", "taxes:Taxes"),
        "own": asyncio.run(in_engine("own", "own")),
        "current": asyncio.run(in_engine("current", "current")),
        "engine command": asyncio.run(in_engine("engine command", "own")),
        "store command": in_store("store command", Taxes()),  # last: it may change this thread
    }
