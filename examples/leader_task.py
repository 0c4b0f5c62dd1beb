"""Run a background task only on the Raft leader of an embedded cluster.

    python examples/leader_task.py config/n1.toml        (and n2.toml, n3.toml in other terminals)

Kill the process that runs the task, and another takes over within about two seconds.

Raft leadership is not a lock: a paused process can still believe that it is the leader. The task
therefore checks `is_leader` before each step and writes with `if_revision`, which rejects stale
writes. To elect any of your processes, with a fencing token, use `Engine.lead` instead.
"""

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable

import dengine
from dengine.errors import ConflictError, NoSpaceError, UnavailableError

PAUSE_S = 0.1
KEY = "ticks"


async def while_leading(
    engine: dengine.Engine, task: Callable[[dengine.Engine], Awaitable[None]]
) -> None:
    """Start `task` whenever this node becomes the leader, and cancel it when it steps down."""
    running: asyncio.Future[None] | None = None
    try:
        async for change in engine.leadership():
            if running is not None:
                await stop(running)
                running = None
            if change.is_self:
                print(f"node {change.leader} runs the task in term {change.term}", flush=True)
                running = asyncio.ensure_future(task(engine))
            else:
                print(f"node {change.leader or '?'} leads term {change.term}", flush=True)
    finally:
        if running is not None:
            await stop(running)


async def stop(running: asyncio.Future[None]) -> None:
    running.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await running


async def tick(engine: dengine.Engine) -> None:
    """Increment a counter at regular intervals."""
    while True:
        await asyncio.sleep(PAUSE_S)
        if not engine.is_leader:  # the leader lease has not started, or has expired
            continue
        try:
            entry = await engine.entry(KEY)  # the value and its revision, or None
            count = int(entry.value) + 1 if entry else 1
            await engine.put(KEY, str(count), if_revision=entry.mod_revision if entry else 0)
            print(f"tick {count}", flush=True)
        except ConflictError:  # another leader wrote first; the next step rereads
            pass
        except (UnavailableError, NoSpaceError) as error:  # the next step rereads the key
            print(f"no tick: {error}", flush=True)


async def main(config: str) -> None:
    async with dengine.Engine.open(config) as engine:
        await while_leading(engine, tick)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(sys.argv[1]))
