"""How long until 1,000 mirrors have seen a change, against 1,000 watchers of etcd.

Both have three nodes with fsync, and a connection per watcher, as workers would. The row "streams"
leaves out the client libraries. The last row is a read of a typed mirror.
"""

import asyncio
import resource
import time
import timeit
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from statistics import median

import aetcd
import uvloop

import dengine
from benchmarks.cluster.events import BLANK, SETTLE_S, STAMP, Watcher
from benchmarks.harness import program, servers
from benchmarks.harness.load import HOST, drive

WATCHERS, CHANGES = 1000, 15


@dataclass
class Flag:
    enabled: bool
    percent: int


async def until_all_have_seen(put: Callable[[], Awaitable[object]], seen: list[int]) -> float:
    """Return the median seconds from sending a put to the last of its events."""
    await asyncio.sleep(SETTLE_S)
    times = []
    for _ in range(CHANGES):
        seen.clear()
        async with asyncio.timeout(30):
            await put()
            while len(seen) < WATCHERS:  # noqa: ASYNC110
                await asyncio.sleep(0.005)
        times.append(max(seen) / 1e9)
    return median(times)


def stamp() -> bytes:
    return STAMP % time.monotonic_ns()


def age_of(value: bytes | None) -> int:
    return time.monotonic_ns() - int((value or BLANK).strip(b"@"))


async def streams(server: servers.Server) -> float:
    seen: list[int] = []
    port, protocol = server.leader_port(), server.protocol
    watcher = partial(Watcher, protocol.encode_watch("flags/"), seen)
    async with AsyncExitStack() as stack:
        for _ in range(WATCHERS):
            transport, _ = await asyncio.get_running_loop().create_connection(watcher, HOST, port)
            stack.callback(transport.close)
        puts = (protocol.encode_put("flags/a", stamp()) for _ in range(CHANGES))
        return await until_all_have_seen(lambda: drive(port, protocol, [next(puts)], 1, 30), seen)


async def mirrors(server: servers.Server) -> float:
    seen: list[int] = []

    def on_change(event: dengine.Event) -> None:
        seen.append(age_of(event.changes[0].value))

    async with (
        dengine.AsyncClient(f"{HOST}:{server.leader_port()}") as db,
        AsyncExitStack() as stack,
    ):
        for _ in range(WATCHERS):
            await stack.enter_async_context(db.mirror("flags/", on_change=on_change))
        return await until_all_have_seen(lambda: db.put("flags/a", stamp()), seen)


async def etcd_watchers(server: servers.Server) -> float:
    seen: list[int] = []

    async def follow(watch: aetcd.rtypes.Watch) -> None:
        async for event in watch:
            seen.append(age_of(event.kv.value))

    async with AsyncExitStack() as stack:
        for _ in range(WATCHERS):
            own = {"grpc.use_local_subchannel_pool": 1}  # or all share one connection
            db = await stack.enter_async_context(
                aetcd.Client(HOST, server.leader_port(), options=own)
            )
            stack.callback(asyncio.create_task(follow(await db.watch_prefix(b"flags/"))).cancel)
        return await until_all_have_seen(lambda: db.put(b"flags/a", stamp()), seen)


def typed_read(server: servers.Server) -> float:
    with dengine.Client(f"{HOST}:{server.leader_port()}") as db:
        flags = db.typed("typed/", Flag)
        flags.put("a", Flag(True, 5))
        with flags.mirror() as mirror:
            return timeit.timeit(lambda: mirror["a"], number=50_000) / 50_000


def main() -> None:
    options = program.argument_parser(__doc__, rounds=3).parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with program.scratch(options) as directory, servers.running(directory) as clusters:
        rows = {
            "streams": {"dengine": streams, "etcd": streams},
            "in Python": {"dengine": mirrors, "etcd": etcd_watchers},
        }
        results = {
            row: program.in_turns(
                row,
                options.rounds,
                {n: lambda f=each[n], c=c: uvloop.run(f(c)) for n, c in clusters.items()},
            )
            for row, each in rows.items()
        }
        results["typed read"] = {"dengine": [typed_read(clusters["dengine"]) for _ in range(9)]}
    program.print_ratios(servers.title(f"{WATCHERS:,} watchers"), results, lambda _: "s")
    program.save(options, results, servers.versions())


if __name__ == "__main__":
    main()
