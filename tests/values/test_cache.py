"""The bound, eviction order and deadlines of Cache."""

import asyncio
import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import dengine
from dengine import errors
from tests.support.cluster import eventually, free_ports
from tests.support.volumes import needs_mounts, run_on_volume
from tests.values.cache_index import listed_bytes


def test_ten_times_the_bound_stays_within_it(store):
    bound = 200_000
    cache = dengine.Cache(store, max_bytes=bound)
    cache.set("first", 1)  # creates the sum, which an entry that expires at once does not

    def traffic(seed):
        rng, written = random.Random(seed), 0
        while written < 10 * bound / 4:
            key, value = f"k{rng.randrange(1000)}", bytes(rng.choice([10, 1000, 20_000]))
            cache.set(key, value, ttl=rng.choice([None, 0.001, 1000]))
            rng.choice(
                [
                    cache.delete,
                    cache.get,
                    lambda key: cache.touch(key, 50),
                    lambda key: cache.add(key, 1),
                ]
            )(f"k{rng.randrange(1000)}")
            written += len(value)
            assert sum(len(key) + len(value) for key, value in store.items()) <= bound
            assert listed_bytes(store) <= bound

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(traffic, range(4)))
    assert listed_bytes(store) > bound / 2
    cache.clear()
    assert (list(store), listed_bytes(store)) == ([b"cache/used"], 0)


def test_overwritten_and_expired_entries_evict_no_live_one(store):
    cache = dengine.Cache(store, max_bytes=10_000)
    cache.set("session", "kept", ttl=1000)
    for _ in range(100):
        cache.set("hot", bytes(1000))
    for i in range(20):
        cache.set(str(i), bytes(1000), ttl=0.002)
        eventually("it expires", lambda i=i: str(i) not in cache, 10)
    assert cache.get("session") == "kept"


@pytest.mark.long
@needs_mounts
def test_entries_can_be_deleted_on_a_full_disk(tmp_path):
    output = run_on_volume(
        tmp_path,
        "tmpfs",
        32,
        """import contextlib, os, sys, dengine
from tests.support.cluster import eventually
from tests.values.cache_index import listed_bytes
def accepts(key, value):
    with contextlib.suppress(dengine.errors.NoSpaceError):
        cache.set(key, value)
        return True
with dengine.open(sys.argv[1] + "/s", shared=True) as store:
    cache = dengine.Cache(store)
    stored = next(i for i in range(1000) if not accepts(f"{i}", os.urandom(100_000)))
    print(cache.memoize(key=str)(lambda n: bytes(n))(200_000) == bytes(200_000))
    print(stored > 1, cache.delete("0"), "0" in cache, "1" in cache)
    cache.clear()
    print(list(store.keys("cache/k/")))
    eventually("writes resume", lambda: accepts("1", "again"), 60)
    cache.clear()
    print(listed_bytes(store))""",
    )
    assert output.splitlines() == ["True", "True True False True", "[]", "0"]


def test_updates_in_a_full_cache_evict_nothing(store):
    cache = dengine.Cache(store, max_bytes=2000)
    cache.set("n", 0, ttl=100)
    cache.set("page", bytes(1200))
    assert [cache.incr("n"), cache.touch("page", 500), cache.incr("n")] == [1, True, 2]


def test_evicting_an_expired_entry_spares_its_successor(store):
    cache = dengine.Cache(store, max_bytes=3000)
    cache.set("k", bytes(1000), ttl=0.002)
    eventually("the store deletes it", lambda: not store.count("cache/k/"), 10)
    cache.set("k", "new")
    cache.set("other", bytes(2000))
    assert cache.get("k") == "new"


@pytest.mark.long
def test_deadlines_hold_across_a_restart(tmp_path):
    with dengine.open(tmp_path) as store:
        dengine.Cache(store).set("k", "v", ttl=0.5)
        end = time.time() + 0.5
    eventually("the deadline passes", lambda: time.time() > end, 10)
    with dengine.open(tmp_path) as store:
        cache = dengine.Cache(store)
        assert (cache.get("k"), "k" in cache, cache.add("k", 1)) == (None, False, True)


@pytest.mark.parametrize("prefix", ["cache/", "cache/used", "cache/i/", "cache/k/"])
def test_it_recovers_from_deletions_by_others(store, prefix):
    cache = dengine.Cache(store, max_bytes=10_000)
    for i in range(60):
        if i == 20:
            store.delete_range(prefix)
        cache.set(str(i), bytes(1000))
    assert 5000 < listed_bytes(store) <= 10_000


def test_concurrent_updates_are_atomic(store):
    cache = dengine.Cache(store)
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(lambda _: cache.incr("n"), range(200))) == list(range(1, 201))
        assert sum(pool.map(lambda i: cache.add("k", i), range(50))) == 1


def test_bad_input_changes_nothing(store):
    cache = dengine.Cache(store, max_bytes=1000)
    cache.set("k", "text")
    for error, call in [
        (errors.TooLargeError, lambda: cache.set("k", bytes(1000))),
        (errors.ArgumentError, lambda: cache.set("k", object())),
        (errors.ArgumentError, lambda: cache.set("k", 1, ttl="5")),
        (errors.ArgumentError, lambda: cache.touch("k", float("nan"))),
        (TypeError, lambda: cache.incr("k")),
        (TypeError, lambda: cache.get(5)),
        (KeyError, lambda: cache.incr("missing", default=None)),
        (errors.ArgumentError, lambda: dengine.Cache(store, "")),
        (errors.ArgumentError, lambda: dengine.Cache(store, max_bytes=0)),
        (TypeError, lambda: dengine.Cache("./data")),
        (TypeError, lambda: dengine.AsyncCache(store)),
    ]:
        with pytest.raises(error):
            call()
    assert cache.get("k") == "text"


def test_any_key_stays_inside_the_prefix(store):
    cache = dengine.Cache(store, "c/")
    keys = ["", "../used", "used", "\0", "x" * 100_000, "x" * 100_001, "😀" * 499]
    for i, key in enumerate(keys):
        cache.set(key, i)
    assert [cache.get(key) for key in keys] == list(range(len(keys)))
    assert store.count("c/") == len(store)


@pytest.mark.long
def test_get_many_returns_more_than_fits_in_one_response(store):
    cache = dengine.Cache(store)
    values = {key: key.encode() * (12 << 20) for key in "abc"}
    for key, value in values.items():
        cache.set(key, value)
    is_complete = cache.get_many(["a", "missing", "b", "c"]) == values
    assert is_complete  # keeps the values out of a failure's report


def test_async_memoize_logs_only_the_outage(caplog):
    async def double(n: int) -> int:
        return 2 * n

    async def main():
        async with dengine.AsyncClient(f"127.0.0.1:{free_ports(1)[0]}", timeout=0.05) as client:
            return await dengine.AsyncCache(client).memoize()(double)(2)

    assert asyncio.run(main()) == 4
    (message,) = caplog.messages
    assert "is not cached" in message
