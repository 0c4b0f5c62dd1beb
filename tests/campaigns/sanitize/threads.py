"""Stress a Store from 8 threads, and compare it with a locked dict.

The threads read, write, delete, scan and pin, and check that:
- a key that only one thread changes at a time has the value last written;
- an iterator created while nobody writes yields the contents of that moment, however late;
- a scan concurrent with writers is ordered, and yields no value older than its start;
- the contents are the same after closing and reopening.
The same test runs in every build, with or without sanitizers.
"""

import argparse
import random
import shutil
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Literal, cast

import dengine
from dengine import Store
from dengine._core.node import status

THREADS = 8
KEYS = 400
SHORTEST_S = 1.0
STRATEGIES = ("DiskFirst", "MemFirst")
JOIN_S = 60.0  # a thread that takes longer to exit is considered hung


class WriterGate:
    """A shared/exclusive lock: writers share it, and `with` excludes all of them."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.writers = 0
        self.alone = False

    def enter(self) -> None:
        with self.changed:
            while self.alone:
                self.changed.wait()
            self.writers += 1

    def leave(self) -> None:
        with self.changed:
            self.writers -= 1
            self.changed.notify_all()

    def __enter__(self) -> None:
        with self.changed:
            while self.alone:
                self.changed.wait()
            self.alone = True
            while self.writers:
                self.changed.wait()

    def __exit__(self, *error: object) -> None:
        with self.changed:
            self.alone = False
            self.changed.notify_all()


class Run:
    def __init__(self, store: Store, seed: int) -> None:
        self.store = store
        self.seed = seed
        self.model: dict[bytes, bytes] = {}
        self.locks = [threading.Lock() for _ in range(KEYS)]
        self.written = [0] * KEYS  # by key: the number of its latest write
        self.gate = WriterGate()
        self.stop = threading.Event()
        self.failures: list[BaseException] = []
        self.done = dict.fromkeys(("put", "delete", "get", "scan", "pin", "compared"), 0)
        self.count = threading.Lock()

    def work(self, number: int) -> None:
        rng = random.Random(f"{self.seed} {number}")
        try:
            done = dict.fromkeys(self.done, 0)
            while not self.stop.is_set():
                self.step(rng, done)
            with self.count:
                for name, n in done.items():
                    self.done[name] += n
        except BaseException as error:
            self.failures.append(error)
            self.stop.set()

    def step(self, rng: random.Random, done: dict[str, int]) -> None:
        action = rng.choices(("change", "get", "scan", "pin"), (60, 38, 1, 0.5))[0]
        if action == "change":
            self.change(rng, done)
        elif action == "get":
            self.get(rng)
            done["get"] += 1
        elif action == "scan":
            self.scan(rng)
            done["scan"] += 1
        else:
            done["compared"] += self.pin(rng)
            done["pin"] += 1

    def change(self, rng: random.Random, done: dict[str, int]) -> None:
        """Change one key under its lock, while other threads change other keys."""
        n = rng.randrange(KEYS)
        key = name_of(n)
        self.gate.enter()
        try:
            with self.locks[n]:
                assert self.store.get(key) == self.model.get(key), key
                if rng.random() < 0.7:
                    self.written[n] += 1
                    value = value_of(n, self.written[n], rng.randrange(300))
                    self.store.put(key, value)
                    self.model[key] = value
                    done["put"] += 1
                else:
                    assert self.store.delete(key) is (self.model.pop(key, None) is not None), key
                    done["delete"] += 1
                assert self.store.get(key) == self.model.get(key), key
        finally:
            self.gate.leave()

    def get(self, rng: random.Random) -> None:
        """Read without the lock. The value must belong to the key and must not be stale."""
        n = rng.randrange(KEYS)
        before = self.written[n]
        value = self.store.get(name_of(n))
        if value is not None:
            # A put takes its number first, so the stored value may be one behind.
            assert before - 1 <= number_in(n, value) <= self.written[n], (n, before, value)

    def scan(self, rng: random.Random) -> None:
        before = list(self.written)
        last = b""
        for key, value in self.store.items():
            n = int(key[1:])
            assert key > last, (key, last)
            assert before[n] - 1 <= number_in(n, value) <= self.written[n], (key, value)
            last = key
            if rng.random() < 0.01:
                time.sleep(0)  # yield to the writers

    def pin(self, rng: random.Random) -> int:
        """Check that iterators keep showing the moment at which they were created."""
        with self.gate:
            model = dict(self.model)
            pinned = [self.store.items(), self.store.items(prefix=b"k1")]
            assert len(self.store) == len(model)
        everything = self.slowly(pinned[0], rng)
        assert dict(everything) == model
        some = {key: value for key, value in model.items() if key.startswith(b"k1")}
        assert dict(self.slowly(pinned[1], rng)) == some
        return len(model)

    def slowly(
        self, items: Iterator[tuple[bytes, bytes]], rng: random.Random
    ) -> Iterator[tuple[bytes, bytes]]:
        for item in items:
            yield item
            if rng.random() < 0.05:
                self.stop.wait(0.0005)

    def watch(self) -> None:
        """Read the status concurrently, as `/metrics` does."""
        while not self.stop.wait(0.01):
            assert status.report(self.store._driver)["keys"] <= KEYS


def name_of(n: int) -> bytes:
    return b"k%03d" % n


def value_of(n: int, number: int, size: int) -> bytes:
    return b"%d:%d:" % (n, number) + bytes([number & 0xFF]) * size


def number_in(n: int, value: bytes) -> int:
    """Verify that `value` is an intact value of key n, and return its write number."""
    key, number, rest = value.split(b":", 2)
    assert int(key) == n, (n, value)
    assert rest == bytes([int(number) & 0xFF]) * len(rest), (n, value)
    return int(number)


def stress(directory: Path, strategy: str, seconds: float, seed: int) -> dict[str, int]:
    """Run once and return operation counts. Re-raise the first failure of any thread."""
    named = cast(Literal["DiskFirst", "MemFirst"], strategy)
    with dengine.open(directory, strategy=named) as store:
        run = Run(store, seed)
        threads = [threading.Thread(target=run.work, args=(i,)) for i in range(THREADS)]
        threads.append(threading.Thread(target=run.watch))
        for thread in threads:
            thread.start()
        run.stop.wait(seconds)
        run.stop.set()
        for thread in threads:
            thread.join(JOIN_S)
            assert not thread.is_alive(), "a thread hangs"
        if run.failures:
            raise run.failures[0]
        assert dict(store.items()) == run.model
    with dengine.open(directory, strategy=named) as store:
        assert dict(store.items()) == run.model, "the contents differ after reopening"
    return run.done


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=300, help="for both strategies together")
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    for strategy in STRATEGIES:
        directory = Path(tempfile.mkdtemp(prefix="dengine-threads-"))
        try:
            seconds = max(SHORTEST_S, args.seconds / len(STRATEGIES))
            done = stress(directory / "s", strategy, seconds, args.seed)
        finally:
            shutil.rmtree(directory)
        print(f"{strategy}:", *(f"{n} {name}," for name, n in done.items()), flush=True)
        empty = [name for name, n in done.items() if not n]
        assert not empty, f"never exercised: {empty}"


if __name__ == "__main__":
    main()
