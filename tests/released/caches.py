"""A worker that uses the cache backends and rate limits. Needs version 0.3 or later.

PYTHONPATH=TREE python caches.py URL NAME fill|check|work
"""

import random
import sys

from limits import parse, strategies

import dengine
from dengine.contrib import cachelib, django, limits

KEYS = {"short": 3600, "forever": None, "long" * 200: 3600}
MAX_BYTES, ROUNDS, LIMIT = 60_000, 120, 100


def main(url: str, name: str, what: str) -> None:
    caches = [django.DengineCache(url, {"KEY_PREFIX": "site"}), cachelib.DengineCache(url)]
    storage = limits.DengineStorage(f"dengine+{url}")
    limiters = [kind(storage) for kind in strategies.STRATEGIES.values()]
    limit = parse(f"{LIMIT} per 10 years")
    if what == "fill":
        for cache in caches:
            for key, timeout in KEYS.items():
                cache.set_many({name + key: (name, timeout)}, timeout)
        assert all(limiter.hit(limit, name, cost=3) for limiter in limiters)
    elif what == "check":
        assert all(
            cache.get(name + key) == (name, timeout)
            for cache in caches
            for key, timeout in KEYS.items()
        )
        assert all(
            limiter.get_window_stats(limit, name).remaining == LIMIT - 3 for limiter in limiters
        )
    else:
        full, rng = dengine.Cache(storage.store, max_bytes=MAX_BYTES), random.Random(name)
        with storage.store.watch("started", timeout=60) as starts:
            if storage.store.add("started") == 1:
                next(starts)
                next(starts)  # of the other worker
        admitted = 0
        for _ in range(ROUNDS):
            key, other = str(rng.randrange(100)), str(rng.randrange(100))
            full.set(key, key * 600, ttl=rng.choice([None, 0.01, 600]))
            assert full.get(other) in (None, other * 600)
            rng.choice([full.delete, full.get, lambda key: full.touch(key, 60)])(other)
            caches[1].inc("rounds")
            admitted += limiters[0].hit(limit, "all")
        print(admitted)


if __name__ == "__main__":
    main(*sys.argv[1:])
