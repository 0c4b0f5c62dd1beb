"""Stores or verifies data that uses the features of cluster version 3. Needs version 0.3 or later.

PYTHONPATH=TREE python level3.py fill|check DIRECTORY
"""

import contextlib
import sys

import dengine

DAY_S = 86_400
LARGE = bytes(2 << 20)


class Total(dengine.Machine):
    def __init__(self) -> None:
        self.sum = 0

    @dengine.command
    def add_inverse(self, n: int) -> None:
        self.sum += 100
        self.sum += 60 // n  # a failure is recorded, and undoes the line above

    @dengine.query
    def total(self) -> int:
        return self.sum

    def save(self) -> bytes:
        return b"%d" % self.sum

    def load(self, data: bytes) -> None:
        self.sum = int(data)


def fill(store: dengine.Store, prefix: str) -> None:
    store[f"{prefix}/large"] = LARGE
    store[f"{prefix}/touched"] = "v"
    store.touch(f"{prefix}/touched", DAY_S)
    dengine.Cache(store).set(prefix, {"list": [1, "two"]})
    for n in (2, 0, 3):
        with contextlib.suppress(dengine.errors.RequestError):
            store.machine("total").add_inverse(n)


def main(what: str, directory: str) -> None:
    if what == "fill":
        with dengine.open(directory, shared=True) as store:
            store["shared"] = "v"
    with dengine.open(directory, machines={"total": Total()}, lock_timeout=60) as store:
        if what == "fill":
            fill(store, "snapshot")
            store.snapshot()
            fill(store, "log")
        assert store["shared"] == b"v"
        assert store.machine("total").total() == 500
        for prefix in ("snapshot", "log"):
            assert store[f"{prefix}/large"] == LARGE
            assert 0 < store.item(f"{prefix}/touched").remaining <= DAY_S
            assert dengine.Cache(store).get(prefix) == {"list": [1, "two"]}


if __name__ == "__main__":
    main(*sys.argv[1:])
