"""Calls that fail or are abandoned, written once for the blocking and the async classes.

Each takes the database and a new number. The key `text` exists, and so do several pages of `rows/`.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

import dengine
from dengine import errors
from tests.leaks.census import MACHINES, Probe
from tests.support.any_class import done, is_async, rows_of, using

Call = Callable[[Any, int], Any]
ROWS = {f"rows/{i:04}": "v" for i in range(1100)}
VALUE = "v" * 1000
FAST: Any = {"strategy": "MemFirst"}
OPEN: dict[str, Callable[[str], Any]] = {
    "Store": lambda where: dengine.open(where, machines={"probe": Probe()}, **FAST),
    "SharedStore": lambda where: dengine.open(where, shared=True, machines=MACHINES, **FAST),
    "Client": lambda where: dengine.Client(where, 60),
    "Engine": lambda where: dengine.Engine.open(where, machines={"probe": Probe()}, **FAST),
    "SharedEngine": lambda where: dengine.Engine.open(
        where, shared=True, machines=MACHINES, **FAST
    ),
    "AsyncClient": lambda where: dengine.AsyncClient(where, 60),
}


async def first(rows: Any) -> Any:
    return await anext(aiter(rows)) if hasattr(rows, "__aiter__") else next(iter(rows))


def divide(*_: int) -> int:
    raise ZeroDivisionError


async def divide_later(*_: int) -> int:
    raise ZeroDivisionError


def failing(db: object) -> Callable[..., Any]:
    return divide_later if is_async(db) else divide


def cache_of(db: Any) -> Any:
    return (dengine.AsyncCache if is_async(db) else dengine.Cache)(db, "cache/")


async def batch(db: Any, i: int, revision: int = 0) -> None:
    async with using(db.batch(if_revisions={"absent": revision})) as changes:
        changes["key"] = VALUE


async def watch(db: Any, i: int) -> None:
    async with using(db.watch(f"watched/{i}")) as events:
        await done(db.put(f"watched/{i}", VALUE))
        await first(events)


async def watch_in_vain(db: Any, i: int) -> None:
    async with using(db.watch("absent", timeout=0.001)) as events:
        await first(events)


async def mirror(db: Any, i: int) -> None:
    async with using(db.mirror("mirrored/", on_change=divide)) as copy:
        await done(copy.wait(await done(db.put("mirrored/key", VALUE))))


async def lease(db: Any, i: int, then: Callable[[], object] = int) -> None:
    async with using(db.lease(100)) as held:
        await done(db.put("leased", VALUE, lease=held))
        then()


async def lock(db: Any, i: int, then: Callable[[], object] = int) -> None:
    async with using(db.lock(f"lock/{i}", 100)):
        then()


async def lock_twice(db: Any, i: int) -> None:
    name = f"lock/{i}"
    async with using(db.lock(name, 100)), using(db.lock(name, 100, timeout=i % 2 * 0.001)):
        pass


async def one(*_: object) -> int:
    return 1


async def transact(t: Any) -> None:
    t["key"] = await t.get("text")


PUT = {"put": {"key": "key", "value": VALUE}}
# The call, and what it raises.
FAILING: dict[str, tuple[Call, Any]] = {
    "get of a bad key": (lambda db, i: db.get([i]), TypeError),
    "get_many of a bad key": (lambda db, i: db.get_many(["text", i]), TypeError),
    "put with a conflict": (lambda db, i: db.put("text", VALUE, if_revision=0), errors.Error),
    "put of a long key": (lambda db, i: db.put("k" * 100_000, VALUE), errors.Error),
    "put with a lost lease": (lambda db, i: db.put("key", VALUE, lease=1), errors.Error),
    "put with a lost fence": (lambda db, i: db.put("key", VALUE, fence=("l", 1)), errors.Error),
    "delete with a conflict": (lambda db, i: db.delete("text", if_revision=2**40), errors.Error),
    "add to text": (lambda db, i: db.add("text", 1), errors.Error),
    "update with a bad value": (lambda db, i: db.update({"a": VALUE, "b": None}), TypeError),
    "batch with a conflict": (lambda db, i: batch(db, i, 1), errors.Error),
    "bad txn": (lambda db, i: db.txn([], [PUT, {"unknown": {}}]), errors.Error),
    "refused txn": (
        lambda db, i: db.txn([], [PUT, {"add": {"key": "text", "n": 1}}]),
        errors.Error,
    ),
    "transact that raises": (lambda db, i: db.transact(failing(db)), ZeroDivisionError),
    "bad scan": (lambda db, i: db.scan("rows/", limit=-1), ValueError),
    "abandoned range": (lambda db, i: first(db.items("rows/")), ()),
    "unused range": (lambda db, i: bool([db.items("rows/")]), ()),
    "watch of the future": (lambda db, i: first(db.watch("text", since=2**50)), errors.Error),
    "watch that times out": (watch_in_vain, TimeoutError),
    "mirror whose callback raises": (mirror, ()),
    "lease whose block raises": (lambda db, i: lease(db, i, divide), ZeroDivisionError),
    "lock whose block raises": (lambda db, i: lock(db, i, divide), ZeroDivisionError),
    "lock that is held": (lock_twice, TimeoutError),
    "lead that raises": (lambda db, i: db.lead(f"lead/{i}", failing(db)), ZeroDivisionError),
    "once that raises": (lambda db, i: db.once(f"once/{i}", failing(db), int), ZeroDivisionError),
    "typed put of a bad value": (lambda db, i: db.typed("t/", int).put("a", VALUE), Exception),
    "typed get of bad data": (lambda db, i: db.typed("", int).get("text"), errors.Error),
    "memoized that raises": (
        lambda db, i: cache_of(db).memoize(ttl=100)(failing(db))(i),
        ZeroDivisionError,
    ),
    "refused command": (lambda db, i: db.machine("probe", Probe).refuse(VALUE), dengine.Refused),
    "failed command": (lambda db, i: db.machine("probe", Probe).fail(VALUE), errors.Error),
    "failed query": (lambda db, i: db.machine("probe", Probe).fail_to_read(VALUE), errors.Error),
    "command with a bad argument": (lambda db, i: db.machine("probe").note([VALUE]), Exception),
    "unknown command": (lambda db, i: db.machine("probe").unknown(VALUE), Exception),
}
FAILING_IN_ENGINES: dict[str, tuple[Call, Any]] = {
    "refused transfer": (lambda db, i: db.transfer(9), errors.Error),
    "refused change of members": (lambda db, i: db.change_members("remove", 9), errors.Error),
    "call in a loop that ends": (lambda db, i: asyncio.to_thread(asyncio.run, batch(db, i)), ()),
    "abandoned leadership": (lambda db, i: first(db.leadership()), ()),
}
SUCCEEDING: dict[str, Call] = {
    "get": lambda db, i: db.get("text"),
    "get_many": lambda db, i: db.get_many(["text", "absent"]),
    "put": lambda db, i: db.put("key", VALUE),
    "txn": lambda db, i: db.txn([], [PUT]),
    "batch": batch,
    "transact": lambda db, i: db.transact(transact),
    "range": lambda db, i: rows_of(db.keys("rows/")),
    "count": lambda db, i: db.count("rows/"),
    "watch": watch,
    "mirror": mirror,
    "lease": lease,
    "lock": lock,
    "once": lambda db, i: db.once(f"once/{i}", one, int),
    "typed put": lambda db, i: db.typed("t/", int).put("a", i),
    "command": lambda db, i: db.machine("probe", Probe).note(VALUE),
}


def cancelled(call: Call) -> Callable[[Any, int], Awaitable[None]]:
    """Return a call that is cancelled, after more turns of the event loop for each number."""

    async def wait(db: Any, i: int) -> None:
        await call(db, i)

    async def cancel(db: Any, i: int) -> None:
        task = asyncio.create_task(wait(db, i))
        for _ in range(1 + (i % 10) ** 2):
            await asyncio.sleep(0)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task

    return cancel


CANCELLED = {f"cancelled {name}": (cancelled(call), ()) for name, call in SUCCEEDING.items()}
