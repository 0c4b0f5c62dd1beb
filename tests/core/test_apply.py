"""Batched apply with key prefetching, compared with a dict and with entry-by-entry apply."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dengine.errors import FormatError, InvariantError
from tests.sim.slices import Slices, delete, delete_if, put, put_if
from tests.sim.store import check, lookup
from tests.sim.views import encode_batch

BUCKET_KEYS = 384


def number(n: int) -> bytes:
    return b"%016d" % n


def contents(slices: Slices) -> dict[bytes, bytes]:
    check(slices.kv)
    return dict(slices.kv.pin().scan())


def colliding() -> tuple[bytes, bytes]:
    """Return two keys with the same hash. About ten such pairs occur among 300,000 keys."""
    seen: dict[int, bytes] = {}
    slices = Slices()
    for n in range(1_000_000):
        other = seen.setdefault(slices.hash_of(number(n)), number(n))
        if other != number(n):
            return other, number(n)
    raise AssertionError("no two keys collide")


@pytest.mark.parametrize("seed", range(6))
def test_batched_apply_matches_single_apply(seed: int) -> None:
    rng = random.Random(seed)
    slices, single = Slices(), Slices()
    model: dict[bytes, bytes] = {}
    pins = []
    for _ in range(120):
        commands = []
        for _ in range(rng.choice([1, 2, 16, 17, 33, 200])):
            key, value = number(rng.randrange(50 << seed)), b"v" * rng.randrange(40)
            kind = rng.randrange(8)
            if kind == 0:
                commands.append(delete(key))
                model.pop(key, None)
            elif kind == 1:  # a condition that always fails
                commands.append(rng.choice([put_if(key, value, 1 << 60), delete_if(key, 1 << 60)]))
            elif kind == 2:
                changes = [
                    (number(rng.randrange(50 << seed)), rng.choice([None, value]))
                    for _ in range(rng.choice([1, 16, 17, 100]))
                ]
                commands.append(encode_batch(changes))
                for changed, new in changes:
                    model.pop(changed, None)
                    if new is not None:
                        model[changed] = new
            elif kind == 3 and key not in model:
                commands.append(put_if(key, value, 0))
                model[key] = value
            else:
                commands.append(put(key, value))
                model[key] = value
        slices.apply(commands)
        single.apply(commands, at_once=False)
        assert contents(slices) == model
        assert slices.kv.digest() == single.kv.digest()  # includes revisions and versions
        if rng.randrange(4) == 0:
            pins.append((slices.kv.pin(), sorted(model.items())))
    assert all(list(pin.scan()) == expected for pin, expected in pins)


def test_hash_table_grows_between_prefetch_and_put() -> None:
    slices = Slices()
    old = [number(n) for n in range(BUCKET_KEYS)]
    slices.apply([put(key, b"old") for key in old])
    new = [number(n) for n in range(BUCKET_KEYS, 12 * BUCKET_KEYS)]
    mixed = [put(key, b"new") for pair in zip(new, old * 11, strict=True) for key in pair]
    slices.apply(mixed)  # ten keys move with each split
    assert contents(slices) == dict.fromkeys(old + new, b"new")
    assert lookup(slices.kv, old[0]) == (b"new", 1, slices.kv.revision - 2 * BUCKET_KEYS + 2, 12)


def test_colliding_keys_stay_distinct() -> None:
    a, b = colliding()
    slices = Slices()
    slices.apply([put(a, b"1"), put(b, b"2")])
    slices.apply([put(b, b"3"), put(a, b"4"), put(b, b"5")])
    assert contents(slices) == {a: b"4", b: b"5"}
    slices.apply([delete(a), put(b, b"6"), put(a, b"7"), delete(b), put(a, b"8")])
    assert contents(slices) == {a: b"8"}
    assert lookup(slices.kv, a) == (b"8", 8, 10, 2)


def test_pinned_view_is_unaffected_by_apply() -> None:
    slices = Slices()
    slices.apply([put(number(n), b"old") for n in range(1_000)])
    pin = slices.kv.pin()
    slices.apply([put(number(n % 1_000), b"%03d" % (n // 1_000)) for n in range(3_000)])
    assert list(pin.scan()) == [(number(n), b"old") for n in range(1_000)]
    assert set(contents(slices).values()) == {b"002"}


def damaged() -> st.SearchStrategy[bytes]:
    whole = put(b"key", b"value")
    return st.one_of(
        st.binary(max_size=80),
        st.builds(
            lambda op, rest: bytes([op]) + bytes(24) + rest,
            st.integers(0, 255),
            st.binary(max_size=60),
        ),
        st.integers(0, len(whole) - 1).map(lambda n: whole[:n]),
    )


@settings(derandomize=True, deadline=None, max_examples=500, database=None)
@given(damaged(), st.integers(0, 70), st.integers(0, 70))
def test_entries_before_a_corrupt_command_are_applied(bad: bytes, before: int, after: int) -> None:
    single = Slices()
    try:
        single.apply([bad], at_once=False)
        return  # the command happens to be valid
    except (FormatError, InvariantError) as error:
        expected = type(error)
    slices = Slices()
    commands = [put(number(n), b"v") for n in range(before)]
    with pytest.raises(expected, match=f"entry {before + 1} contains"):
        slices.apply([*commands, bad, *[put(b"behind", b"v")] * after])
    assert slices.applied == slices.kv.revision == before
    assert contents(slices) == {number(n): b"v" for n in range(before)}
