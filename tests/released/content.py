"""Fills a data directory or summarizes its content. Runs under any version.

    PYTHONPATH=TREE python content.py fill DIRECTORY STRATEGY closed|killed
    PYTHONPATH=TREE python content.py show DIRECTORY STRATEGY

Both commands print the same line of JSON for the same content. Use only the API of version 0.1.
"""

import asyncio
import hashlib
import json
import os
import signal
import sys

import dengine

ROUNDS = 900


def fill(store: dengine.Store, first: int) -> None:
    """Write several segments with batches and deletes, taking a snapshot halfway."""
    for n in range(first, first + ROUNDS):
        store[f"key/{n % 250}"] = f"{n} " * 400
        if n % 100 == 50:
            with store.batch() as b:
                for i in range(60):
                    b[f"batch/{i}"] = f"{n}.{i}"
                del b[f"key/{n % 250}"], b["none"]
        if n == first + ROUNDS // 2:
            store.snapshot()
    store.delete("key/7")
    store.put(b"\x00\xff", b"")
    store.put("long", b"x" * (1 << 19))


def content(store: dengine.Store) -> dict[str, object]:
    digest = hashlib.sha256()
    for key, value in store.items():
        digest.update(b"%d %d " % (len(key), len(value)) + key + value)
    return {"keys": len(store), "revision": store.revision, "digest": digest.hexdigest()}


async def revisions(directory: str, strategy: str) -> list[int]:
    """Return the mod_revisions of a few keys, read with a single-node Engine."""
    from dengine.config import single

    async with dengine.Engine.open(single(directory, strategy=strategy)) as engine:
        entries = [await engine.entry(key) for key in ("key/1", "batch/5", "long", b"\x00\xff")]
        return [entry.mod_revision if entry else 0 for entry in entries]


def main(what: str, directory: str, strategy: str, how: str = "closed") -> None:
    store = dengine.open(directory, strategy=strategy)
    if what == "fill":
        fill(store, store.revision)
    summary = content(store)
    print(json.dumps(summary), flush=True)
    if how == "killed":
        os.kill(os.getpid(), signal.SIGKILL)
    store.close()
    if what == "show":
        print(json.dumps(asyncio.run(revisions(directory, strategy))), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
