"""Ordinary programs in which several threads use one store, engine or client.

Each is written once, as coroutines. With a blocking class they never suspend. A thread calls
`step` a number of times. `verify` runs afterwards, on the store as it was closed and opened again.
"""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass

import dengine
from dengine.errors import ConflictError, RequestError
from tests.campaigns.threads.tally import Tally
from tests.support.any_class import done, is_async, rows_of, using
from tests.support.processes import WAIT_S

THREADS = 4
TTL_S = 60  # of leases, which no pause may end
POLL_S = 0.01


async def next_of(events):
    return await anext(events, None) if hasattr(events, "__anext__") else next(events, None)


async def pause(db):
    await done((asyncio.sleep if is_async(db) else time.sleep)(POLL_S))


class Increments:
    """Checks the values that the increments of one counter return."""

    def __init__(self):
        self.attempts = []
        self.values = []

    async def record(self, increment):
        floor = max(self.values, default=0)
        self.attempts.append(None)
        value = await done(increment())
        assert floor < value <= len(self.attempts), f"an increment after {floor} returned {value}"
        self.values.append(value)
        return value

    def verify(self, total):
        assert len({*self.values}) == len(self.values), "two increments returned the same value"
        assert max(self.values, default=0) <= total <= len(self.attempts), f"the total is {total}"


class Program:
    steps = 6  # of each thread

    async def step(self, db, thread, number):
        raise NotImplementedError

    async def verify(self, db):
        pass


class Counters(Program):
    """Increments in three ways, and reads pairs of keys that are always written together."""

    def __init__(self):
        self.increments = Increments()

    async def step(self, db, thread, number):
        increment = [self.add, self.compare_and_swap, self.transact][(thread + number) % 3]
        value = await self.increments.record(lambda: increment(db))
        assert int(await done(db.get("count"))) >= value, "a read missed an acknowledged write"
        await done(db.update({"pair/a": f"{value}", "pair/b": f"{value}"}))
        [(_, a), (_, b)] = await rows_of(db.items("pair/"))
        c, d = await done(db.get_many(["pair/a", "pair/b"]))
        assert (a, c) == (b, d), "a read saw half of a write"
        if hasattr(db, "members"):
            assert await db.members()
            assert db.status()["commit"]

    def add(self, db):
        return db.add("count")

    async def compare_and_swap(self, db):
        while True:
            entry = await done(db.entry("count"))
            value, revision = (int(entry.value) + 1, entry.mod_revision) if entry else (1, 0)
            with suppress(ConflictError):
                await done(db.put("count", f"{value}", if_revision=revision))
                return value

    def transact(self, db):
        def increment(transaction):
            value = int(transaction.get("count") or 0) + 1
            transaction.put("count", f"{value}")
            return value

        async def increment_async(transaction):
            value = int(await transaction.get("count") or 0) + 1
            await done(transaction.put("count", f"{value}"))
            return value

        return db.transact(increment_async if is_async(db) else increment, timeout=WAIT_S)

    async def verify(self, db):
        self.increments.verify(int(await done(db.get("count")) or 0))


class Locks(Program):
    """Increments under a lock, while leases come and go."""

    steps = 4

    def __init__(self):
        self.increments = Increments()
        self.holders = []
        self.token = 0

    async def step(self, db, thread, number):
        async with using(db.lock("lock", TTL_S)) as lock:
            self.holders.append(thread)
            try:
                assert lock.token > self.token, "a fencing token has not grown"
                self.token = lock.token
                await self.increments.record(lambda: self.increment(db, lock))
                assert self.holders == [thread], f"threads {self.holders} hold the lock"
            finally:
                self.holders.remove(thread)
        key = f"alive/{thread}/{number}".encode()
        async with using(db.lease(TTL_S)) as lease:
            await done(db.put(key, "", lease=lease))
            assert await done(lease.keys()) == [key]
        assert await done(db.get(key)) is None, "a key has outlived its lease"

    async def increment(self, db, lock):
        value = int(await done(db.get("count")) or 0) + 1
        await done(db.put("count", f"{value}", fence=lock))
        return value

    async def verify(self, db):
        self.increments.verify(int(await done(db.get("count")) or 0))


class Expiry(Program):
    """Threads race to delete a key with a TTL. Its writer then stores one briefly, and reads."""

    steps = 3

    async def step(self, db, thread, number):
        if thread:
            for _ in range(10):
                if await done(db.get("job")) is not None:
                    await done(db.delete("job"))
                await pause(db)
            return
        await done(db.put("job", "", ttl=TTL_S))
        await done(db.delete("job"))
        await done(db.put("code", "", ttl=0.1))
        deadline = time.monotonic() + WAIT_S / 2
        while await done(db.get("code")) is not None:
            assert time.monotonic() < deadline, "a key does not expire"
            await pause(db)


class Watches(Program):
    """Each thread watches the same prefix for a while, and must see every change once."""

    steps = 4

    async def step(self, db, thread, number):
        if (thread + number) % 4 == 0:
            async with using(db.mirror("count")) as mirror:
                revision = await done(db.put(f"count/{thread}", f"{number}"))
                await done(mirror.wait(revision, WAIT_S))
                assert mirror[f"count/{thread}"] == b"%d" % number
            return
        keys = {"key": "count"} if thread % 2 else {"start": "count", "end": "count/"}
        async with using(db.watch(**keys)) as events:
            adding = await done(db.add("count"))
            seen = []
            while adding not in seen and (event := await next_of(events)):
                seen += [int(change.value) for change in event.changes]
            assert seen == [*range(adding + 1 - len(seen), adding + 1)], f"a watch saw {seen}"


class Waiting(Program):
    """Threads take turns, and wait for theirs with a watch. A close finds most of them waiting."""

    steps = 4

    async def step(self, db, thread, number):
        turn = number * THREADS + thread
        if turn:
            async with using(db.watch(f"turn/{turn}", since=0)) as events:
                assert await next_of(events), "a watch has ended"
        await done(db.put(f"turn/{turn + 1}", ""))


class Machines(Program):
    """Commands that succeed, refuse and fail, with queries and snapshots in between."""

    def __init__(self):
        self.increments = Increments()

    async def step(self, db, thread, number):
        tally = db.machine("tally", Tally)
        value = await self.increments.record(tally.add)
        if (thread + number) % 3 == 0:
            try:
                await done(tally.refuse() if thread % 2 else tally.fail())
            except RequestError as error:
                if "as asked" not in str(error):
                    raise
            else:
                raise AssertionError("a command that raises has returned")
        total = await done(tally.read())
        assert value <= total <= len(self.increments.attempts), f"a query returned {total}"
        total = await done(tally.read(consistency="eventual"))
        assert total <= len(self.increments.attempts), f"an eventual query returned {total}"
        if thread == number and hasattr(db, "snapshot"):
            db.snapshot()

    async def verify(self, db):
        self.increments.verify(await done(db.machine("tally").read()))


@dataclass
class Line:
    item: int


@dataclass
class Order:
    lines: list[Line]


class Values(Program):
    """The first calls of a memoized function, and changes of a typed value."""

    steps = 3

    def __init__(self):
        self.increments = Increments()
        self.functions = {}

    async def step(self, db, thread, number):
        def order(size: int) -> Order:
            return Order([Line(size)] * size)

        async def order_async(size: int) -> Order:
            return order(size)

        if id(db) not in self.functions:
            cache = dengine.AsyncCache(db) if is_async(db) else dengine.Cache(db)
            self.functions[id(db)] = cache.memoize()(order_async if is_async(db) else order)
        assert await done(self.functions[id(db)](number)) == order(number)
        await self.increments.record(lambda: self.increment(db.typed("lines/", Line)))

    async def increment(self, lines):
        return (await done(lines.modify("a", lambda old: Line(old.item + 1), default=Line(0)))).item

    async def verify(self, db):
        self.increments.verify((await done(db.typed("lines/", Line).get("a", Line(0)))).item)


PROGRAMS = [Counters, Locks, Expiry, Watches, Waiting, Machines, Values]
