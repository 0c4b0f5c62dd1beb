"""The key-value store, its B-tree and its pinned views, compared with dicts and sorted lists."""

import gc
import random
import threading
from bisect import bisect_left
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from dengine._core.store.kv import KV, Pin
from tests.sim.store import bytes_used, check, limit_allocations, lookup, remove, store

FANOUT = 32
BUCKET_KEYS = 384

# Tricky keys: prefixes of each other, zero bytes that look like padding, equal first 8 bytes.
keys = st.one_of(
    st.binary(max_size=3),
    st.sampled_from([b"", b"\0", b"\0\0", b"a", b"a\0", b"a\0\0\0\0\0\0\0", b"a\0\0\0\0\0\0\0\0"]),
    st.integers(0, 400).map(lambda n: b"prefix..%03d" % n),
    st.integers(0, 400).map(lambda n: n.to_bytes(2, "big")),
)
values = st.binary(max_size=40)


def contents(pin: Pin) -> list[tuple[bytes, bytes]]:
    return list(pin.scan())


def number(n: int) -> bytes:
    return b"%016d" % n


class Store(RuleBasedStateMachine):
    """Arbitrary changes and pins, checked against a dict of (value, create, mod, version)."""

    def __init__(self) -> None:
        super().__init__()
        self.kv = KV()
        self.twin = KV()  # the same history, other hash seed, no pins
        self.model: dict[bytes, tuple[bytes, int, int, int]] = {}
        self.revision = 0
        self.pins: list[tuple[Pin, list[tuple[bytes, bytes]], int, int]] = []

    @rule(key=keys, value=values)
    def store(self, key: bytes, value: bytes) -> None:
        self.revision += 1
        created, version = self.revision, 1
        if key in self.model:
            created, version = self.model[key][1], self.model[key][3] + 1
        self.model[key] = (value, created, self.revision, version)
        assert store(self.kv, key, value) == self.revision
        store(self.twin, key, value)
        assert lookup(self.kv, key) == self.model[key]

    @rule(key=keys)
    def remove(self, key: bytes) -> None:
        existed = self.model.pop(key, None) is not None
        self.revision += existed
        assert remove(self.kv, key) is existed
        remove(self.twin, key)
        assert lookup(self.kv, key) is None

    @rule(first=st.integers(0, 350), count=st.integers(1, 120), step=st.sampled_from([1, -1]))
    def store_a_run(self, first: int, count: int, step: int) -> None:
        for n in range(first, first + count)[::step]:
            self.store(b"prefix..%03d" % n, b"%d" % n)

    @rule(first=st.integers(0, 350), count=st.integers(1, 300))
    def remove_a_run(self, first: int, count: int) -> None:
        for n in range(first, first + count):
            self.remove(b"prefix..%03d" % n)

    @rule()
    def pin(self) -> None:
        pin = self.kv.pin()
        self.pins.append((pin, self.sorted_items(), self.revision, self.kv.digest()))

    @rule(which=st.integers(0, 10))
    def drop_a_pin(self, which: int) -> None:
        if self.pins:
            del self.pins[which % len(self.pins)]

    @rule(prefix=st.binary(max_size=2), start=keys)
    def scan(self, prefix: bytes, start: bytes) -> None:
        expected = [i for i in self.sorted_items() if i[0].startswith(prefix) and i[0] >= start]
        assert list(self.kv.pin().scan(prefix, start)) == expected

    @rule(
        start=keys,
        end=keys,
        reverse=st.booleans(),
        limit=st.none() | st.integers(0, 40),
        first=st.integers(0, 40),
    )
    def scan_between(
        self, start: bytes, end: bytes, reverse: bool, limit: int | None, first: int
    ) -> None:
        """Scan in two parts, split at `bound`. Each part can be read or counted separately."""
        expected = [i for i in self.sorted_items() if start <= i[0] and (not end or i[0] < end)]
        pin = self.kv.pin()
        scan = pin.scan(b"", start, end, reverse=reverse)
        taken = scan.take(first)
        bound = scan.bound()
        assert taken == expected[:: -1 if reverse else 1][:first]
        assert (bound is None) == (len(expected) <= first)
        if bound is not None:
            rest = (start, bound) if reverse else (bound, end)
            assert (
                taken + list(pin.scan(b"", *rest, reverse=reverse))
                == expected[:: -1 if reverse else 1]
            )
        assert scan.count() == max(0, len(expected) - first)
        limited = pin.scan(b"", start, end, reverse=reverse, limit=limit)
        assert limited.count() == len(expected[:limit])

    @invariant()
    def matches_model(self) -> None:
        check(self.kv)
        assert self.kv.count == len(self.model)
        assert self.kv.revision == self.revision
        for pin, expected, revision, digest in self.pins:
            assert contents(pin) == expected
            assert (len(pin), pin.revision, pin.digest()) == (len(expected), revision, digest)

    def teardown(self) -> None:
        assert self.kv.digest() == self.twin.digest()
        assert {key: lookup(self.kv, key) for key in self.model} == self.model

    def sorted_items(self) -> list[tuple[bytes, bytes]]:
        return sorted((key, entry[0]) for key, entry in self.model.items())


TestStore = Store.TestCase
TestStore.settings = settings(
    max_examples=60, stateful_step_count=30, deadline=None, derandomize=True, database=None
)


@pytest.fixture(autouse=True)
def unlimited_memory() -> Iterator[None]:
    yield
    limit_allocations()


def filled(order: list[int], value: bytes = b"v") -> KV:
    kv = KV()
    for n in order:
        store(kv, number(n), value)
    return kv


def shuffled(n: int, seed: int = 1) -> list[int]:
    order = list(range(n))
    random.Random(seed).shuffle(order)
    return order


def test_empty() -> None:
    kv = KV()
    assert lookup(kv, b"") is None
    assert remove(kv, b"") is False
    assert (kv.count, kv.revision) == (0, 0)
    assert contents(kv.pin()) == []
    check(kv)


def test_only_changes_increment_the_revision() -> None:
    kv = KV()
    assert store(kv, b"a", b"1") == 1
    assert store(kv, b"a", b"1") == 2
    assert remove(kv, b"missing") is False
    assert lookup(kv, b"a") == (b"1", 1, 2, 2)
    assert remove(kv, b"a") is True
    assert kv.revision == 3
    assert store(kv, b"a", b"2") == 4
    assert lookup(kv, b"a") == (b"2", 4, 4, 1)  # a recreated key has a new create_revision


def test_largest_key_and_value_are_stored_whole() -> None:
    kv = KV()
    key, value = b"k" * 4096, b"v" * (16 << 20)
    store(kv, key, value)
    assert lookup(kv, key) == (value, 1, 1, 1)


@pytest.mark.parametrize("size", [0, 1, 63, 64, 65, 72, 73, 200])
@pytest.mark.parametrize("pinned", [False, True])
def test_overwrite_with_a_different_size(size: int, pinned: bool) -> None:
    kv = KV()
    store(kv, b"0123456789abcdef", b"o" * 64)
    pins = [kv.pin()] if pinned else []
    store(kv, b"0123456789abcdef", b"n" * size)
    assert lookup(kv, b"0123456789abcdef") == (b"n" * size, 1, 2, 2)
    assert [contents(pin) for pin in pins] == [[(b"0123456789abcdef", b"o" * 64)]] * pinned
    check(kv)


def test_ascending_inserts_leave_full_leaves() -> None:
    n = 100 * FANOUT
    ascending, random_order = filled(list(range(n))), filled(shuffled(n))
    check(ascending)
    assert contents(ascending.pin()) == contents(random_order.pin())
    leaf = 64 + 12 * FANOUT
    items = n * 64  # 44 + 16 + 1, rounded up
    table = bytes_used(ascending) - items - 100 * leaf
    assert 0 < table < 16 * 6160 + 100 * 80 + 6 * 780 + 128


@pytest.mark.parametrize("seed", range(3))
def test_random_churn_keeps_memory_bounded(seed: int) -> None:
    rng = random.Random(seed)
    kv = KV()
    oracle: dict[bytes, bytes] = {}
    for target in (6_000, 300, 4_000, 50, 5_000):
        while len(oracle) != target:
            key = number(rng.randrange(20_000))
            if len(oracle) < target:
                oracle[key] = rng.randbytes(rng.randrange(20))
                store(kv, key, oracle[key])
            else:
                assert remove(kv, key) is (oracle.pop(key, None) is not None)
        check(kv)
        assert contents(kv.pin()) == sorted(oracle.items())
        # Per key: the item, its share of a node a third full, and of a table that never shrinks.
        assert bytes_used(kv) < target * (48 + 16 + 20 + 16 + 3 * 20) + 6_000 * 36 + 8_192


@pytest.mark.parametrize("shared", [0, 3, 53, 56, 57, 300])
@pytest.mark.long
def test_keys_that_share_their_beginnings(shared: int) -> None:
    """Nodes keep up to 56 shared bytes. Keys end within them, branch off, and look like padding."""
    rng = random.Random(shared)

    def some(n: int) -> bytes:
        return bytes(rng.choices(b"\0\0a\x80\xff", k=n))

    start = some(shared)
    stems = [start + some(n) for n in (0, 2, 5, 9)]

    def any_key() -> bytes:
        stem = rng.choice(stems)
        return stem[: rng.randint(0, len(stem) * 20)] + some(rng.randrange(9))

    kv = KV()
    model: set[bytes] = set()
    for target in (3_000, 100, 1_500, 3, 200, 0):
        pin, pinned = kv.pin(), sorted(model)
        for key in rng.sample(pinned, max(len(model) - target, 0)):
            assert remove(kv, key)
            model.remove(key)
        while len(model) < target:
            model.add(key := any_key())
            if len(model) % 100 == 0:
                failures_until_done(kv, partial(store, kv, key, b""))
            store(kv, key, some(rng.randrange(30)))
        check(kv)
        for view, expected in ((pin, pinned), (kv.pin(), sorted(model))):
            assert [key for key, _ in view.scan()] == expected
            for key in filter(None, (any_key() for _ in range(300))):
                at = bisect_left(expected, key)
                assert [k for k, _ in view.scan(start=key, limit=1)] == expected[at : at + 1]
                below = view.scan(end=key, reverse=True, limit=1)
                assert [k for k, _ in below] == expected[:at][-1:]


@pytest.mark.parametrize("order", ["ascending", "descending", "random"])
def test_removing_everything_leaves_nothing(order: str) -> None:
    kv = filled(shuffled(3_000))
    pin = kv.pin()
    expected = contents(pin)
    doomed = shuffled(3_000, seed=2)
    if order != "random":
        doomed.sort(reverse=order == "descending")
    for n in doomed:
        assert remove(kv, number(n)) is True
    assert (kv.count, contents(kv.pin())) == (0, [])
    check(kv)
    assert contents(pin) == expected
    assert bytes_used(kv) < 3_000 * 36  # the table


@pytest.mark.parametrize("step", [1, -1])
def test_sparse_leaves_merge_with_either_neighbour(step: int) -> None:
    n = 200 * FANOUT
    kv = filled(list(range(n)))
    for key in range(n)[::step]:
        if key % FANOUT:
            remove(kv, number(key))
    check(kv)
    sparse = bytes_used(kv)
    for key in range(0, n, FANOUT):
        remove(kv, number(key))
    nodes = sparse - bytes_used(kv) - 200 * 72
    assert nodes < 200 / 10 * (8 + 16 * FANOUT + 72)  # ten items in a leaf, not one


def test_pins_are_stable_and_can_be_released_in_any_order() -> None:
    rng = random.Random(7)
    kv = KV()
    oracle: dict[bytes, bytes] = {}
    pins: list[tuple[Pin, list[tuple[bytes, bytes]]]] = []
    for step in range(6_000):
        key = number(rng.randrange(700))
        if rng.random() < 0.6:
            oracle[key] = b"%d" % step
            store(kv, key, oracle[key])
        elif oracle.pop(key, None) is not None:
            remove(kv, key)
        if step % 100 == 0:
            pins.append((kv.pin(), sorted(oracle.items())))
        if len(pins) > 12:
            pin, expected = pins.pop(rng.randrange(len(pins)))
            assert contents(pin) == expected
    check(kv)
    del kv  # pins outlive the store
    for pin, expected in pins:
        assert contents(pin) == expected


def test_scan_keeps_its_pinned_view() -> None:
    kv = filled(list(range(1_000)))
    scan = kv.pin().scan(start=number(500))
    for n in range(1_000):
        remove(kv, number(n))
    del kv
    gc.collect()
    assert [key for key, _ in scan] == [number(n) for n in range(500, 1_000)]
    assert list(scan) == []


def test_pin_is_readable_on_another_thread_while_the_store_changes() -> None:
    kv = filled(shuffled(20_000), b"x" * 20)
    expected = kv.digest()
    found: list[int] = []
    pins = [kv.pin() for _ in range(3)]

    def walk() -> None:
        while pins:
            found.append(pins[-1].digest())
            pins.pop()  # may drop the last reference on this thread

    thread = threading.Thread(target=walk)
    thread.start()
    n = 0
    while thread.is_alive() or n < 20_000:
        store(kv, number(n % 20_000), b"y" * 20)
        remove(kv, number((n * 7919) % 20_000))
        n += 1
    thread.join()
    assert found == [expected] * 3
    check(kv)


def test_digest_depends_only_on_the_history() -> None:
    def history(last: bytes = b"v", extra: bool = False) -> int:
        kv = filled(list(range(100)))
        if extra:
            store(kv, b"x", b"")
            remove(kv, b"x")
        store(kv, number(50), last)
        return kv.digest()

    assert history() == history()
    assert len({history(), history(b"w"), history(b""), history(extra=True), KV().digest()}) == 5


def siphash_1_3(k0: int, k1: int, data: bytes) -> int:
    mask = 2**64 - 1
    v = [
        k0 ^ 0x736F6D6570736575,
        k1 ^ 0x646F72616E646F6D,
        k0 ^ 0x6C7967656E657261,
        k1 ^ 0x7465646279746573,
    ]

    def rotate(x: int, n: int) -> int:
        return (x << n | x >> 64 - n) & mask

    def mix() -> None:
        for a, b, c, d, s, t in ((0, 1, 2, 3, 13, 16), (2, 1, 0, 3, 17, 21)):
            v[a] = v[a] + v[b] & mask
            v[c] = v[c] + v[d] & mask
            v[b] = rotate(v[b], s) ^ v[a]
            v[d] = rotate(v[d], t) ^ v[c]
            v[a] = rotate(v[a], 32)

    padded = data + bytes(7 - len(data) % 8) + bytes([len(data) % 256])
    for at in range(0, len(padded), 8):
        word = int.from_bytes(padded[at : at + 8], "little")
        v[3] ^= word
        mix()
        v[0] ^= word
    v[2] ^= 0xFF
    for _ in range(3):
        mix()
    return v[0] ^ v[1] ^ v[2] ^ v[3]


def test_digest_is_a_chain_of_siphash_1_3() -> None:
    kv = KV()
    for n in range(60):
        store(kv, b"k" * (n % 31), b"v" * n)
    digest = kv.revision
    for key, value in kv.pin().scan():
        _, created, modified, version = lookup(kv, key) or (b"", 0, 0, 0)
        head = b"".join(x.to_bytes(8, "little") for x in (created, modified, version, 0))
        digest = siphash_1_3(digest, len(key) << 32 | len(value), head + key + value)
    assert kv.digest() == digest


def test_digest_depends_on_the_key_value_boundary() -> None:
    one, other = KV(), KV()
    store(one, b"ab", b"c")
    store(other, b"a", b"bc")
    assert one.digest() != other.digest()


def test_chosen_keys_do_not_collide() -> None:
    def overhead(kv: KV) -> int:
        """Return the size of the table and nodes, which grows as overfull buckets are split."""
        return bytes_used(kv) - sum(len(key) + 120 for key, _ in kv.pin().scan())

    families = [
        [n.to_bytes(16, "little") for n in range(4_000)],
        [(n << 48).to_bytes(16, "big") for n in range(4_000)],
        [b"\0" * n for n in range(4_000)],
        [bytes([n % 256]) * 8 + bytes([n // 256]) * 8 for n in range(4_000)],
    ]
    for family in families:
        kv = KV()
        for key in family:
            store(kv, key, b"")
        check(kv)
        assert overhead(kv) < 4_000 * 48


def failures_until_done(kv: KV, change: Callable[[], object]) -> int:
    """Retry the change with 0, 1, 2, ... allocations allowed. Return the number of failures."""
    before = kv.revision, kv.digest(), contents(kv.pin())
    for allowed in range(100):
        limit_allocations(allowed)
        try:
            change()
        except MemoryError:
            limit_allocations()
            check(kv)
            assert (kv.revision, kv.digest(), contents(kv.pin())) == before
        else:
            limit_allocations()
            check(kv)
            return allowed
    raise AssertionError("the change needs too many allocations")


@pytest.mark.parametrize("pinned", [False, True])
@pytest.mark.parametrize("size", [0, 1, FANOUT, BUCKET_KEYS, FANOUT * FANOUT + FANOUT, 1_500])
def test_failed_allocation_changes_nothing(size: int, pinned: bool) -> None:
    # Full nodes along the right edge and a table about to grow force many allocations per change.
    rng = random.Random(size)
    kv = filled(list(range(0, 2 * size, 2)))
    failures = 0
    for n in [2 * size, *(rng.randrange(2 * size + 1) for _ in range(6))]:
        pins = [(kv.pin(), contents(kv.pin()))] if pinned else []
        failures += failures_until_done(kv, partial(store, kv, number(n), b"w" * 40))
        failures += failures_until_done(kv, partial(remove, kv, number(n)))
        assert all(contents(pin) == expected for pin, expected in pins)
    assert failures >= 7


def test_out_of_memory_in_the_constructor() -> None:
    for allowed in range(2):
        limit_allocations(allowed)
        with pytest.raises(MemoryError):
            KV()


def test_rejects_non_bytes() -> None:
    kv = KV()
    wrong: Any
    for wrong in (None, "text", 1, bytearray(b"key")):
        for call in (lookup, remove, partial(store, value=b""), lambda kv, x: store(kv, b"", x)):
            with pytest.raises(TypeError):
                call(kv, wrong)
        for arguments in ({"prefix": wrong}, {"start": wrong}):
            with pytest.raises(TypeError):
                kv.pin().scan(**arguments)
