"""Exercises and checks watches, TTLs, leases and a contended lock during a chaos run.

    python -m tests.campaigns.chaos.users SPEC.json

It runs until SIGTERM, then waits for TTLs to expire.

It uses the library as an application would, retrying after failures, and is unaware of faults. Its
keys start with OWN, so they do not collide with those of the load. The checks of events and tokens
are in `changes.py`. This module tracks the time until which each key must exist.
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any

from dengine import AsyncClient, errors
from tests.campaigns.chaos.changes import WatchLog, decreasing_tokens, early_expiries, overlaps

OWN = b"user/"
BATON, HELD = OWN + b"baton", OWN + b"held"
END = b"k~", OWN + b"~"  # written last; every watch covers one of them
RANGES: list[dict[str, bytes]] = [
    {},
    {},
    {"prefix": b"k"},
    {"start": b"k3", "end": b"l"},
    {"prefix": OWN},
    {"prefix": OWN},
]
WIDE = 2  # the first two ranges cover all keys
LEAVES = 0.002  # probability, per event, of resuming the watch on a random node
TTL_S = 2
KEPT_S = (1.0, 8.0)  # how long a lease is held
LOOK_S = 0.2  # interval between reads of a leased key
PAUSE_S = (0.05, 0.4)
CALL_S = 3.0
SILENCE_S = 4.0  # a node sends progress on a watch every 3 s
GONE_S = 10.0  # for all keys to expire after SIGTERM; the longest TTL is 3 s
SEEN_S = 15.0  # for all watches to see the last change


class Watcher:
    """One watch that follows its range from the first revision to the last."""

    def __init__(self, clients: list[AsyncClient], limits: dict[str, bytes], rng: Random) -> None:
        self.clients, self.limits, self.rng = clients, limits, rng
        self.log = WatchLog(**limits)
        self.count: Counter[str] = Counter()
        self.gone: dict[bytes, float] = {}  # when a key was first seen to be deleted
        self.ended = self.behind = False

    async def run(self) -> None:
        while not self.ended:
            client = self.rng.choice(self.clients)
            try:
                if self.behind:
                    await self.read(client)
                await self.follow(client)
            except errors.CompactedError:
                self.behind = True
                self.count["watches left behind"] += 1
            except errors.UnavailableError:
                await asyncio.sleep(PAUSE_S[0])
            except errors.Error as error:
                self.log.report(repr(error))
                return

    async def follow(self, client: AsyncClient) -> None:
        """Follow the watch, and occasionally close it as a restarting application would."""
        async with client.watch(**self.limits, since=self.log.revision, previous=True) as watch:
            async for event in watch:
                self.log.take(event)
                self.count["watch events"] += 1
                for change in event.changes:
                    if change.value is None:
                        self.gone.setdefault(change.key, time.monotonic())
                    self.ended |= change.key in END
                if self.ended or self.rng.random() < LEAVES:
                    self.count["watches taken up later"] += not self.ended
                    return

    async def read(self, client: AsyncClient) -> None:
        found = client.items(**self.limits, consistency="linearizable")
        state = dict(await found)
        self.log.resync(found.revision, state)
        self.behind = False


class Holders:
    """Clients that create keys with TTLs, leases and locks, and track when each must exist."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.end = rng, asyncio.Event()
        self.count: Counter[str] = Counter()
        self.violations: list[str] = []
        self.due: dict[bytes, float] = {}  # earliest time at which each key may expire
        self.ending: set[bytes] = set()  # must be gone at the end
        self.staying: set[bytes] = set()  # must exist at the end
        self.held: list[tuple[int, float]] = []  # (token, time at which it was surely held)

    def name(self, kind: str) -> bytes:
        """Return a new key that is expected to expire."""
        self.count[f"keys {kind}"] += 1
        key = OWN + f"{kind}/{self.count[f'keys {kind}']}".encode()
        self.ending.add(key)
        return key

    async def repeat(
        self, use: Callable[[AsyncClient], Awaitable[None]], client: AsyncClient
    ) -> None:
        while not self.end.is_set():
            try:
                await use(client)
            except errors.LeaseLostError:
                self.count["leases lost"] += 1
            except (errors.UnavailableError, TimeoutError):
                self.count["without an answer"] += 1
            except errors.Error as error:
                self.violations.append(f"{use.__name__}: {error!r}")
            await asyncio.sleep(self.rng.uniform(*PAUSE_S))

    async def expire(self, client: AsyncClient) -> None:
        """Write a key with a TTL. Sometimes overwrite it without one, so that it must stay."""
        key, ttl = self.name("with a ttl"), self.rng.randint(1, 3)
        self.due[key] = time.monotonic() + ttl
        await client.put(key, b"ends", ttl=ttl)
        if self.rng.random() < 0.2:
            self.ending.discard(key)
            await client.put(key, b"stays")
            self.staying.add(key)

    async def hold_lease(self, client: AsyncClient) -> None:
        """Hold a lease with keep-alive, and check that its key exists until the lease is lost."""
        key = self.name("of a kept lease")
        end = time.monotonic() + self.rng.uniform(*KEPT_S)
        async with client.lease(TTL_S) as lease:
            await client.put(key, b"kept", lease=lease)
            while time.monotonic() < end and not self.end.is_set():
                await asyncio.sleep(LOOK_S)
                at = time.monotonic()
                if lease.lost:
                    return
                self.due[key] = at
                try:
                    value = await client.get(key, consistency="linearizable")
                except errors.UnavailableError:
                    continue
                if value is None and not lease.lost:
                    self.violations.append(f"{key!r} was deleted although {lease} was not lost")
                self.count["looks at a held lease"] += 1

    async def abandon_lease(self, client: AsyncClient) -> None:
        """Renew a lease manually a few times, then let it expire with its keys."""
        keys = [self.name("of a left lease") for _ in range(3)]
        sent = time.monotonic()
        lease = await client._grant(TTL_S, None)
        for key in keys:
            await client.put(key, b"left", lease=lease)
        for _ in range(self.rng.randrange(4)):
            self.due.update(dict.fromkeys(keys, sent + TTL_S))
            await asyncio.sleep(TTL_S / 4)
            sent = time.monotonic()
            if await client._renew([lease], CALL_S):
                self.count["leases lost"] += 1
                return
            self.count["renewals"] += 1
        self.due.update(dict.fromkeys(keys, sent + TTL_S))

    async def contend(self, client: AsyncClient) -> None:
        """Make fenced writes while holding the lock, and one more after releasing it."""
        async with client.lock(BATON, TTL_S, timeout=CALL_S) as lock:
            fence = lock.fence
            for _ in range(self.rng.randint(1, 10)):
                at = time.monotonic()
                if not lock.lost:
                    self.held.append((lock.token, at))
                await client.put(HELD, b"%d" % lock.token, fence=fence)
                self.count["writes with a fence"] += 1
        try:
            await client.put(HELD, b"%d" % fence[1], fence=fence)
        except errors.LeaseLostError:
            self.count["late writes refused"] += 1

    async def until_gone(self, client: AsyncClient) -> list[str]:
        """Wait for all keys to expire, and report those that do not."""
        deadline = time.monotonic() + GONE_S
        while True:
            there = set(await client.keys(OWN, consistency="linearizable"))
            left = {key for key in there if key in self.ending or key.startswith(BATON)}
            if not left:
                break
            if time.monotonic() > deadline:
                return [f"{sorted(left)} still exist {GONE_S:g} s after SIGTERM"]
            await asyncio.sleep(LOOK_S)
        self.count["keys that ended"] = len(self.ending)
        self.count["keys that stayed"] = len(self.staying)
        self.violations += [f"{key!r} has no TTL but was deleted" for key in self.staying - there]
        return []


def check(watchers: list[Watcher], holders: Holders) -> list[str]:
    """Return the safety violations, which do not depend on the machine's speed."""
    log = [watcher.log for watcher in watchers]
    violations = [*holders.violations, *overlaps(holders.held)]
    for watcher, one in zip(watchers, log, strict=True):
        for wide in log[:WIDE]:
            one.compare(wide.expected_for(one))
        violations += [f"a watch of {watcher.limits}: {what}" for what in one.violations]
        violations += early_expiries(watcher.gone, holders.due)
    tokens = [
        int(value) for _, changes in sorted(log[0].changes.items()) if (value := changes.get(HELD))
    ]
    holders.count["lock holders"] = len({*tokens})
    return violations + decreasing_tokens(tokens)


def summarize(wide: list[WatchLog]) -> dict[str, Any]:
    """Summarize all changes by revision, which are ours, and whether the record has no gaps."""
    changes = {
        revision: {
            key.decode(): None if value is None else value.decode() for key, value in each.items()
        }
        for log in wide
        for revision, each in log.changes.items()
    }
    last = max(log.revision for log in wide)
    own = [
        revision
        for revision, each in changes.items()
        if any(key.startswith(OWN.decode()) for key in each)
    ]
    return {
        "changes": changes,
        "own": own,
        "last": last,
        "whole": all(any(log.knows(revision) for log in wide) for revision in range(1, last + 1)),
    }


async def finish(
    client: AsyncClient, watchers: list[Watcher], watching: list[asyncio.Task[None]]
) -> list[str]:
    """Write the last change and wait for all watches to see it. Return missed deadlines."""
    async with client.batch() as batch:
        for key in END:
            batch[key] = b"end"
    _, slow = await asyncio.wait(watching, timeout=SEEN_S)
    for task in slow:
        task.cancel()
    await asyncio.gather(*watching, return_exceptions=bool(slow))
    found = client.items(consistency="linearizable")
    state = dict(await found)
    for watcher in watchers:
        if watcher.ended and found.revision == watcher.log.revision:
            watcher.count["last states compared"] += 1
            if watcher.log.state != {k: v for k, v in state.items() if watcher.log.covers(k)}:
                watcher.log.report("its events do not add up to the final state")
    return [f"{len(slow)} watches did not finish within {SEEN_S:g} s"] if slow else []


async def main(spec: dict[str, Any]) -> dict[str, Any]:
    urls = [f"http://{host}:{port}" for host, port in spec["nodes"].values()]
    clients = [
        AsyncClient([*urls[n:], *urls[:n]], CALL_S, silence=SILENCE_S) for n in range(len(urls))
    ]
    watchers = [
        Watcher(clients, limits, Random(f"watcher {spec['seed']} {n}"))
        for n, limits in enumerate(RANGES)
    ]
    holders = Holders(Random(f"holders {spec['seed']}"))
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, holders.end.set)
    print("ready", flush=True)
    watching = [asyncio.create_task(watcher.run()) for watcher in watchers]
    uses = [
        holders.expire,
        holders.hold_lease,
        holders.hold_lease,
        holders.abandon_lease,
        *[holders.contend] * 4,
    ]
    await asyncio.gather(
        *(holders.repeat(use, clients[n % len(clients)]) for n, use in enumerate(uses))
    )
    late = await holders.until_gone(clients[0])
    late += await finish(clients[0], watchers, watching)
    for client in clients:
        await client.close()
    violations = check(watchers, holders)
    count = sum((watcher.count for watcher in watchers), holders.count)
    return {
        "violations": violations,
        "late": late,
        "count": count,
        **summarize([watcher.log for watcher in watchers[:WIDE]]),
    }


if __name__ == "__main__":
    spec = json.loads(Path(sys.argv[1]).read_text())
    Path(spec["used"]).write_text(json.dumps(asyncio.run(main(spec))))
