"""What a full Cache keeps, what its calls cost, and what they leave behind."""

import asyncio
import hashlib
from collections import Counter

import pytest

import dengine
from benchmarks.local.hit_rates import WORKLOADS, hit_rates
from dengine._machines import serialization
from dengine.cache import _entries
from dengine.contrib._cache import FrameworkCache
from tests.values.cache_index import listed_bytes


class Counted:
    """Counts the calls of a store. To a cache, each of these is the store of another process."""

    def __init__(self, store):
        self.store, self.calls, self.largest = store, Counter(), []

    def __getattr__(self, name):
        method = getattr(self.store, name)

        def call(*arguments, **named):
            self.calls[name] += 1
            if name == "txn":
                self.largest.append(
                    max(
                        (len(each["put"]["value"]) for each in arguments[1] if "put" in each),
                        default=0,
                    )
                )
            return method(*arguments, **named)

        return call


def fill(cache, name, count, ttl=None):
    for number in range(count):
        cache.set(f"{name}/{number:04}", bytes(700), ttl=ttl)  # counts as about 1,000 bytes


@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.long
def test_the_hit_rate_is_close_to_that_of_lru(store, workload):
    ours, lru = hit_rates([Counted(store), Counted(store)], workload, entries=600, seed=1)
    assert ours > lru - 5 > 45


@pytest.mark.parametrize(
    "use",
    [
        lambda cache: cache.get("n"),
        lambda cache: cache.get_many(["n"]),
        lambda cache: cache.incr("n", 0),
    ],
)
def test_an_entry_that_another_process_uses_is_kept(store, use):
    writer = dengine.Cache(store, max_bytes=50_000)
    writer.set("n", 7, ttl=600)
    for batch in range(20):
        fill(writer, batch, 10)
        use(dengine.Cache(Counted(store), max_bytes=50_000))
    assert writer.get("n") == 7


def test_a_memoized_result_that_is_used_is_kept(store):
    cache = dengine.Cache(store, max_bytes=50_000)
    answers = iter(range(100))
    answer = cache.memoize(ttl=600, key=str)(lambda _: next(answers))
    for batch in range(20):
        assert answer("question") == 0
        fill(cache, batch, 10)


@pytest.mark.long
def test_the_reads_of_an_async_cache_count(tmp_path, monkeypatch):
    async def main(writer):
        async with dengine.connect_async(tmp_path) as engine:
            reader = dengine.AsyncCache(engine, max_bytes=50_000)
            answers = iter(range(100))

            @reader.memoize(key=str)
            async def answer(_):
                return next(answers)

            await reader.set("n", 7)
            for batch in range(20):
                fill(writer, batch, 10)
                assert (await reader.get("n"), await answer("question")) == (7, 0)

    monkeypatch.setattr(_entries, "RECORD_S", 0)
    with dengine.open(tmp_path, shared=True, strategy="MemFirst") as shared:
        asyncio.run(main(dengine.Cache(shared, max_bytes=50_000)))


@pytest.mark.parametrize("turn", range(8))
def test_the_first_writers_of_a_cache_do_not_evict_each_other(store, turn):
    class Overtaken(Counted):
        def __getattr__(self, name):
            if self.calls.total() == turn and "other" not in other:
                other.set("other", next(values))
            return super().__getattr__(name)

    other, values = dengine.Cache(store), iter(range(100))
    dengine.Cache(Overtaken(store)).set("own", 1)
    assert other.get_many(["other", "own"]) == {"other": 0, "own": 1}


@pytest.mark.parametrize("call", ["clear", "set_many"])
def test_call_that_fails_after_its_first_batch_says_so(store, call):
    class Refusing(Counted):
        def txn(self, *arguments):
            if entries() != before:
                raise dengine.errors.AccessError("permission denied: nothing was changed")
            return store.txn(*arguments)

    def entries():
        return store.count("p//k/")

    payloads = {str(n): bytes(4000) for n in range(200)}
    if call == "clear":
        FrameworkCache(store, "p/", "", max_bytes=1 << 30).try_set_many(payloads, None)
    before = entries()
    cache = FrameworkCache(Refusing(store), "p/", "", max_bytes=1 << 30)
    with pytest.raises(dengine.errors.PartialWriteError) as caught:
        cache.clear() if call == "clear" else cache.try_set_many(payloads, None)
    assert 0 < caught.value.count == abs(entries() - before) < len(payloads)


def test_few_reads_write(store):
    def read():
        before = store.revision
        for number in range(200):
            assert dengine.Cache(Counted(store), max_bytes=60_000).get(f"a/{number % 5:04}")
        return store.revision - before

    fill(dengine.Cache(store), "a", 20)
    assert read() == 0
    fill(dengine.Cache(store), "b", 30)
    assert read() == 5


@pytest.mark.parametrize(
    ("keys", "max_bytes"),
    [(2000, 10**7), (7, 10**7), (2000, 10**6)],
    ids=["new", "overwritten", "full"],
)
def test_a_set_usually_takes_one_round_trip(store, keys, max_bytes):
    stores, single = [Counted(store), Counted(store)], 0
    for number in range(2000):
        (counted := stores[number % 2]).calls.clear()
        dengine.Cache(counted, max_bytes=max_bytes).set(str(number % keys), bytes(700))
        single += counted.calls.total() == 1
    assert single > 1900


def test_set_many_takes_a_few_round_trips_and_keeps_the_bound(store):
    cache = FrameworkCache(counted := Counted(store), "", "cache", max_bytes=2_000_000)
    cache.set("first", 1)
    counted.calls.clear()
    assert cache.try_set_many({str(n): b"\1" for n in range(500)}, 600) == []
    assert counted.calls["txn"] <= 3
    payloads = {str(n): bytes(10_000) for n in range(500)} | {"7": bytes(2_000_000)}
    assert cache.try_set_many(payloads, 600) == ["7"]
    assert 1_500_000 < listed_bytes(store) <= 2_000_000
    assert ("499" in cache, "7" in cache) == (True, False)


def test_a_large_value_is_sent_at_most_twice(store):
    cache = dengine.Cache(counted := Counted(store), max_bytes=1_000_000)
    fill(cache, "small", 1000)
    cache.set("large", bytes(600_000))
    assert sum(size > 600_000 for size in counted.largest) == 2
    assert "large" in cache


def test_short_runs_do_not_fill_the_cache_with_overwritten_entries(store):
    dengine.Cache(store).set("session", 1)
    for _ in range(100):
        fill(dengine.Cache(Counted(store), max_bytes=200_000), "page", 5)
    assert listed_bytes(store) < 12_000
    assert "session" in dengine.Cache(store)


def test_a_write_without_results_leaves_only_a_record(store):
    class Deduplicated(Counted):
        def txn(self, *parts):
            return store.txn(*parts)._replace(results=None)

    cache = dengine.Cache(Deduplicated(store), max_bytes=5000)
    for number in range(50):
        cache.set("k", number)
        assert (cache.get("k"), listed_bytes(store) <= 5000) == (number, True)


def test_entries_without_a_recorded_use_go_first(store):
    """Release 0.3 records none."""
    cache = dengine.Cache(store, max_bytes=1_500_000)
    fill(cache, "old", 1400)
    store.delete_range("cache/u/")
    assert cache.get("old/0000")
    fill(cache, "new", 1000, ttl=600)
    assert (store.count("cache/k/new/"), "old/0000" in cache) == (1000, True)


def test_index_is_searched_for_such_entries_only_once(store):
    fill(dengine.Cache(store, max_bytes=100_000), "k", 200)
    mark = store.item("cache/scanned")
    assert (mark.value, mark.remaining) == (b"", None)


def test_hashes_are_the_same_where_hashlib_refuses_blake2(store, monkeypatch):
    def refuse(*_, **__):
        raise ValueError("disabled for FIPS")

    dengine.Cache(store).set("k" * 600, 1)
    assert f"cache/h/{hashlib.blake2b(b'k' * 600, digest_size=20).hexdigest()}" in store
    state = serialization.dumps({"a": 1})
    monkeypatch.setattr(hashlib, "blake2b", refuse)
    assert serialization.dumps({"a": 1}) == state
    assert dengine.Cache(store).get("k" * 600) == 1
