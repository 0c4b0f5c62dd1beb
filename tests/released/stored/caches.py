"""Entries of the cache backends, rate limits, and memoized results."""

from dataclasses import dataclass

import flask
import flask_caching
from limits import parse, strategies

import dengine
from dengine.contrib import cachelib, django, limits

DAY_S = 86_400
KEYS = {"short": DAY_S, "forever": None, "long" * 200: DAY_S}
LIMIT = parse("100 per day")
MISSES = []


@dataclass
class Point:
    x: int


def write(directory, release):
    caches, limiters = backends(directory, release)
    for n, cache in enumerate(caches):
        for key, timeout in KEYS.items():
            cache.set(key, (n, timeout), timeout)
    caches[1].inc("count", 7)
    assert all(limiter.hit(LIMIT, "ann", cost=3) for limiter in limiters)
    memoized(dengine.connect(directory))
    return read(directory, release)


def read(directory, release):
    caches, limiters = backends(directory, release)
    return {
        "entries": [repr(cache.get(key)) for cache in caches for key in (*KEYS, "count")],
        "remaining": [each.get_window_stats(LIMIT, "ann").remaining for each in limiters],
        "misses": memoized(dengine.connect(directory)),
    }


def backends(url, release):
    module = "cachelib" if release == (0, 3) else "flask_caching"
    config = {"CACHE_TYPE": f"dengine.contrib.{module}.DengineCache", "CACHE_OPTIONS": {"url": url}}
    storage = limits.DengineStorage(f"dengine+{url}")
    return [
        django.DengineCache(url, {"KEY_PREFIX": "site"}),
        cachelib.DengineCache(url, key_prefix="app"),
        flask_caching.Cache(flask.Flask("app"), config=config),
    ], [kind(storage) for kind in strategies.STRATEGIES.values()]


def memoized(db):
    """Return the functions that had to run."""
    cache, view = dengine.Cache(db), db.typed("n/", int)

    @cache.memoize(ttl=DAY_S)
    def point(name: str, at: Point) -> Point:
        MISSES.append("point")
        return Point(len(name) * at.x)

    @cache.memoize(ttl=DAY_S)
    def capturing(names: list[str], reverse=False) -> list[str]:
        MISSES.append("capturing")
        return sorted([*names, *view.keys(), *db.keys("none")], reverse=reverse)

    @cache.memoize(ttl=DAY_S, key=lambda n: f"square/{n}")
    def keyed(n: int) -> int:
        MISSES.append("keyed")
        return n * n

    MISSES.clear()
    assert point("ab", Point(2)) == Point(4)
    assert capturing(["a", "b"], reverse=True) == ["b", "a"]
    assert keyed(3) == 9
    return MISSES
