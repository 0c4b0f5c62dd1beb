"""A program that uses the whole public API and must pass `mypy --strict` (see test_typing.py).

To run it: `python -m tests.project.typed_program DIRECTORY`.
"""

import asyncio
import shelve
import sys
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any, assert_type

import dengine
from dengine import Engine, Entry, Leadership, Page, Store, errors
from dengine.client import Client
from dengine.config import Config, load, single

if TYPE_CHECKING:
    from dengine.contrib.cachelib import DengineCache


def with_keys_as_text(store: Store, revisions: dict[str, int]) -> None:
    with store.batch(if_revisions=revisions), store.mirror("flags/") as flags:
        assert_type(flags.get("flags/new"), bytes | None)
        assert_type(flags.get(b"flags/new", b"0"), bytes)


def with_a_store(directory: Path) -> None:
    with dengine.open(directory) as store:
        assert_type(store, Store)
        store[b"k"] = b"v"
        store["text"] = "is UTF-8"
        store.put(bytearray(b"k"), memoryview(b"v"))
        assert_type(store[b"k"], bytes)
        assert_type(store.get("k"), bytes | None)
        assert_type(store.get("none", b""), bytes)
        assert_type(store.get("none", 0), bytes | int)
        assert_type(store.put("k", b"w"), int)
        assert_type(store.delete("none"), bool)
        with store.batch() as batch:
            batch["k"] = "w"
            del batch["none"]
            assert_type(len(batch), int)
        assert_type(batch.revision, int)
        assert_type(store.revision, int)
        assert_type(len(store), int)
        assert_type("k" in store, bool)
        assert_type("k" in store.keys(), bool)  # noqa: SIM118
        assert_type(store.pop("none", None), bytes | None)
        assert_type(store.setdefault("k", "v"), bytes)
        store.update({"k": b"w"}, text="is UTF-8")
        found = store.entry("k")
        assert found is not None
        assert_type(found, Entry)
        assert_type(store.put("k", b"w", if_revision=found.mod_revision), int)
        pairs: Iterator[tuple[bytes, bytes]] = store.items(prefix="k", start=b"k1")
        for key, value in pairs:
            assert_type(key + value, bytes)
        keys: list[bytes] = [*store, *store.keys("k"), *store.values(start="t")]
        copy: dict[bytes, bytes] = dict(store)
        assert keys == [b"k", b"text", b"k", b"is UTF-8"]
        assert copy == {b"k": b"w", b"text": b"is UTF-8"}
        page = store.scan("k", start="k", end=b"l", limit=5, reverse=True)
        assert_type(page, Page)
        items, _, following = page
        assert_type(items, list[tuple[bytes, bytes]])
        assert_type(following, bytes | None)
        assert_type(store.count(end="l"), int)
        del store["text"]
    try:
        store["k"] = "late"
    except errors.ClosedError as error:
        assert_type(error, errors.ClosedError)
    memory: Store = dengine.open(
        str(directory),
        strategy="MemFirst",
        flush_policy={"Batch": {"threshold": 10, "interval_ms": 5}},
    )
    memory.close()


async def with_an_engine(directory: Path) -> None:
    settings: Config = single(directory, strategy="DiskFirst")
    async with Engine.open(settings, loop="current") as e:
        assert_type(e, Engine)
        assert_type(e.leader, int | None)
        assert_type(e.is_leader, bool)
        assert_type(await e.wait_leader(timeout=5), int)
        revision = await e.put("k", b"v", timeout=2.5)
        assert_type(revision, int)
        assert_type(await e.put("k", "w", if_revision=revision), int)
        assert_type(await e.get("k"), bytes | None)
        assert_type(await e.get("k", b"", consistency="lease"), bytes)
        assert_type(await e.get("k", consistency="eventual", timeout=1), bytes | None)
        assert_type(e.get_eventual("k"), bytes | None)
        entry = await e.entry("k", consistency="linearizable")
        assert_type(entry, Entry | None)
        assert entry is not None
        assert_type(entry.mod_revision + entry.revision, int)
        assert_type(e.get_eventual("k", 0), bytes | int)
        assert_type(await e.delete("none"), bool)
        async with e.batch(timeout=5) as batch:
            batch["k"] = b"v"
        assert_type(batch.revision, int)
        assert_type(await e.items("k", limit=5), list[tuple[bytes, bytes]])
        async for key, value in e.items(end="l", consistency="lease"):
            assert_type(key + value, bytes)
        assert_type(await e.keys(reverse=True), list[bytes])
        assert_type([value async for value in e.values("k", timeout=1)], list[bytes])
        counted = await asyncio.gather(e.count("k"), e.scan())
        assert_type(counted, tuple[int, Page])
        results = await asyncio.gather(e.put("a", "1"), e.get("a"))
        assert_type(results, tuple[int, bytes | None])
        async with asyncio.timeout(1):
            await asyncio.wait_for(e.put("b", "2"), 1)
        async for change in e.leadership():
            assert_type(change, Leadership)
            term, leader, is_self = change
            assert_type((term, leader, is_self), tuple[int, int | None, bool])
            break
        try:
            await e.put("k", "x", if_revision=1)
        except errors.ConflictError as conflict:
            assert_type(conflict.revision, int)
        except errors.NotProposedError:
            print("nothing was changed")
        except errors.OutcomeUnknownError:
            print("read the key to find out")
        status: dict[str, object] = e.status()
        assert status["keys"]
    own = Engine.open(str(directory), overrides={"http.request_timeout_ms": 1000})
    await own.start()
    await own.close()


def with_a_client(endpoint: str) -> None:
    with Client([endpoint]) as client:
        assert_type(client.put(b"k", b"v", if_revision=0, timeout=1), int)
        assert_type(client.get(b"k"), bytes | None)
        assert_type(client.get("k", 0, consistency="lease"), bytes | int)
        assert_type(client.entry("k"), Entry | None)
        pairs: Iterator[tuple[bytes, bytes]] = client.items("k", end=b"l", limit=5)
        keys: list[bytes] = [*client.keys(reverse=True), *client.values("k", "k1")]
        assert_type(client.scan("k"), dengine.Page)
        print(dict(pairs), keys, client.count("k"), client.delete("k"))


async def with_an_async_client(endpoint: str) -> None:
    async with dengine.AsyncClient([endpoint], max_calls=10) as client:
        assert_type(await client.get("k"), bytes | None)
        assert_type(await client.get("k", b""), bytes)
        results = await asyncio.gather(client.put("k", "v"), client.delete("k"), client.count())
        assert_type(results, tuple[int, bool, int])
        assert_type(await client.items("k"), list[tuple[bytes, bytes]])
        async for key in client.keys("k", timeout=1):
            assert_type(key, bytes)
        assert_type(await client.scan("k"), dengine.Page)


class Till(dengine.Machine):
    @dengine.command
    def take(self, amount: Decimal, note: str = "") -> Decimal:
        return amount


async def with_machines(
    store: Store, engine: Engine, client: Client, awaited: dengine.AsyncClient
) -> None:
    assert_type(store.machine("till", Till).take(Decimal(1)), Decimal)
    assert_type(client.machine("till", Till).take(Decimal(1), timeout=1), Decimal)
    assert_type(await engine.machine("till", Till).take(Decimal(1), note="x"), Decimal)
    assert_type(await awaited.machine("till", Till).take(Decimal(1), timeout=1), Decimal)
    client.machine("till", Till).take("1")  # type: ignore[call-overload]
    await engine.machine("till", Till).take()  # type: ignore[call-overload]
    objects: shelve.Shelf[set[int]] = shelve.Shelf(store)
    objects.close()


def with_a_backend(backend: "DengineCache") -> Store:
    assert_type(backend.store, Any)
    store: Store = backend.store
    return store


def with_views(db: dengine.Database) -> None:
    def change(txn: dengine.Transaction) -> None:
        assert_type(txn.get_many(["a"]), list[bytes | None])
        assert_type(txn.keys(), Iterator[bytes])
        assert_type(txn.pop("a", 0), bytes | int)
        assert_type(names.within(txn).get_many(["a"]), list[str | None])
        assert_type(names.within(txn).items(reverse=True), Iterator[tuple[str, str]])
        assert_type(names.within(txn).entry("a"), dengine.TypedEntry[str] | None)
        names.within(txn).add("a")  # type: ignore[misc]

    names, numbers = db.typed("names/", str), db.typed("numbers/", int)
    db.transact(change)
    assert_type(names.scan().items, list[tuple[str, str]])
    assert_type(numbers.add("a"), int)
    with names.batch() as batch:
        assert_type(numbers.within(batch), dengine.TypedBatch[int])
        batch["a"] = 1  # type: ignore[assignment]


async def with_async_views(names: dengine.AsyncTyped[str], txn: dengine.AsyncTransaction) -> None:
    assert_type(await names.within(txn).values(), list[str])
    assert_type(await names.get("a", consistency="eventual"), str | None)


def with_wrappers(store: object, transaction: object) -> None:
    view: dengine.Typed[int] = dengine.Typed(store, "numbers/", int, "json")
    assert_type(dengine.TypedTransaction(view, transaction)["one"], int)


def from_a_file(path: Path) -> Engine:
    return Engine.open(load(path), loop="own")


def main(directory: Path) -> None:
    with_a_store(directory)
    asyncio.run(with_an_engine(directory))
    print("OK")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
