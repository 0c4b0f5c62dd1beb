"""A program that uses every common method, and prints the same for any `connect` URL.

It must pass strict mypy and pyright. To run it: `python -m tests.contract.program URL`.
"""

# pyright: strict, reportUnnecessaryTypeIgnoreComment=true
import asyncio
import sys
from typing import assert_type

import dengine


def use(db: dengine.Database) -> None:
    revision = db.put("p/a", "1", if_revision=0, timeout=20)
    print(assert_type(db.get("p/a", consistency="lease", timeout=20), bytes | None))
    entry, item = db.entry("p/a"), db.item("p/a")
    print(entry and entry.mod_revision == revision, item and item.version)
    print(db.add("p/a", 2), db.touch("p/a", 600), db.get_many(["p/a", "p/none"]))
    with db.watch("p/b", timeout=20) as watch:
        with db.batch() as batch:
            batch["p/b"] = "2"
        print(next(watch).changes[0].value)
    print(list(db.items("p/")), list(db.keys("p/", reverse=True)), list(db.values("p/", limit=1)))
    print(db.count("p/"), db.scan("p/", limit=1).next, bool(db.items("p/none")))
    print(db.txn([{"key": "p/a", "value": "3"}], [{"get": {"key": "p/b"}}]).results)
    print(assert_type(db.transact(lambda t: t["p/a"] + t["p/b"]), bytes))
    with db.lease() as lease, db.lock("p/lock") as lock:
        db.put("p/c", "3", lease=lease, fence=lock)
        print(db.holder("p/lock") is not None, db.holder("p/free"))
        print(lease.keys(), db.delete("p/c", fence=lock.fence))
    with db.mirror("p/") as mirror:
        print(dict(mirror))
    print(db.lead("p/leader", lambda: "led"), assert_type(db.once("p/once", lambda: 7, int), int))
    print(assert_type(db.typed("p/", int)["a"], int))
    db.update({"p/d": "4"})
    db["p/e"] = db.setdefault("p/d", "5")
    print(assert_type(db["p/e"], bytes), "p/e" in db, assert_type(db.pop("p/d", 0), bytes | int))
    try:
        db.machine("none").call()
    except dengine.errors.RequestError:
        print("no such machine")


async def use_async(db: dengine.AsyncDatabase) -> None:
    async with db, db.lock("p/lock") as lock:
        assert_type(await db.put("p/a", "4", fence=lock), int)
        print(assert_type(await db.typed("p/", int).pop("a"), int))


def rejected(db: dengine.Database) -> None:
    db.put("k", "v", fence=3.5)  # type: ignore[arg-type]
    db.put("k", "v", lease="7")  # type: ignore[arg-type]


def main(url: str) -> None:
    db = dengine.connect(url)
    try:
        use(db)
        asyncio.run(use_async(dengine.connect_async(url)))
        print(db.delete_range("p/"))
    finally:
        db.close()


if __name__ == "__main__":
    main(sys.argv[1])
