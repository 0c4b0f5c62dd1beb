"""Stores or verifies data that uses the features of cluster version 2. Needs version 0.2 or later.

PYTHONPATH=TREE python level2.py fill|check DIRECTORY
"""

import sys

import dengine

DAY_S = 86_400


def fill(store: dengine.Store, prefix: str) -> None:
    store.put(f"{prefix}/ttl", "v", ttl=DAY_S)
    store.add(f"{prefix}/counter", 41)
    store.add(f"{prefix}/counter", 1)
    store.update({f"{prefix}/gone/{n}": "v" for n in range(10)})
    store.delete_range(f"{prefix}/gone/")
    with store.batch(if_revisions={f"{prefix}/large": 0}) as batch:
        batch[f"{prefix}/large"] = bytes(1 << 20)


def main(what: str, directory: str) -> None:
    with dengine.open(directory) as store:
        if what == "fill":
            fill(store, "snapshot")
            store.snapshot()
            fill(store, "log")
        for prefix in ("snapshot", "log"):
            assert dict(store.items(f"{prefix}/")) == {
                f"{prefix}/{key}".encode(): value
                for key, value in (("ttl", b"v"), ("counter", b"42"), ("large", bytes(1 << 20)))
            }


if __name__ == "__main__":
    main(*sys.argv[1:])
