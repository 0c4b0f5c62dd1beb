"""Typed feature flags, workers that register themselves, and one elected scheduler.

    python examples/flags.py worker ann             (and others in more terminals)
    python examples/flags.py set dark-mode 50       the percentage of users
    python examples/flags.py show

The data is in ./data, or at $DENGINE_URL. On a secure cluster, name one of these files in
$DENGINE_TOKEN_FILE. A worker then cannot change a flag:

    dengine token new worker --allow read,watch:flags/ --allow read,write:workers/ \\
        --allow read,write:scheduler/ > worker.token
    dengine token new product --allow write:flags/ --allow read:workers/ \\
        --allow read:scheduler/ > product.token
"""

import asyncio
import contextlib
import os
import sys
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

import dengine

URL = os.environ.get("DENGINE_URL", "file:./data")
PAUSE_S = 1.0


@dataclass
class Flag:
    percent: int


@dataclass
class Worker:
    pid: int


async def serve(flags: Mapping[str, Flag]) -> None:
    """Stand in for the handling of requests. Reading a flag needs no network."""
    shown = None
    while True:
        if (current := {name: flag.percent for name, flag in flags.items()}) != shown:
            print("flags:", shown := current, flush=True)
        await asyncio.sleep(0.1)


async def register(db: dengine.AsyncDatabase, name: str) -> None:
    async with db.lease(ttl=10) as lease:  # the key disappears when this process dies
        await db.typed("workers/", Worker).put(name, Worker(os.getpid()), lease=lease)
        await asyncio.Event().wait()  # a lost lease ends the block with LeaseLostError


async def schedule(db: dengine.AsyncDatabase, lock: dengine.AsyncLock) -> None:
    while True:
        names = await db.typed("workers/", Worker).keys()
        await db.typed("scheduler/", list[str]).put("plan", [*names], fence=lock)
        await asyncio.sleep(PAUSE_S)


async def keep_trying(job: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            await job()
        except dengine.errors.Error as error:
            print("trying again:", error, file=sys.stderr)
        await asyncio.sleep(PAUSE_S)


async def work(db: dengine.AsyncDatabase, name: str) -> None:
    # The mirror recovers from any error by itself. With "eventual", it starts without a majority.
    async with db.typed("flags/", Flag).mirror(consistency="eventual") as flags:
        await asyncio.gather(
            serve(flags),
            keep_trying(lambda: register(db, name)),
            keep_trying(lambda: db.lead("scheduler", lambda lock: schedule(db, lock), label=name)),
        )


async def main(*arguments: str) -> None:
    async with dengine.connect_async(URL) as db:
        match arguments:
            case ["worker", name]:
                await work(db, name)
            case ["set", name, percent] if percent.isdecimal():
                await db.typed("flags/", Flag).put(name, Flag(int(percent)))
            case ["show"]:
                holder = await db.holder("scheduler")
                print("scheduler:", holder.label if holder else "nobody")
                print("workers:", *await db.typed("workers/", Worker).keys())
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(*sys.argv[1:]))
