"""Transactions in the core: their bytes, what is refused before and while they are applied, limits.
"""
from __future__ import annotations

import random
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import Store
from dengine._core.calls.writes import TxnResult, Write
from dengine._core.store.txn_builder import build_txn, with_idempotency_key
from dengine.errors import ConflictError, FormatError, InvariantError, RequestError, TooLargeError
from tests.sim.slices import Slices, put
from tests.sim.store import check

MAX_KEY, MAX_VALUE = 4096, 16 << 20
VALUE, VERSION, CREATED, CHANGED, LEASED, COUNT, NEWEST, OLDEST = range(8)
SET, REMOVE, READ, LIST, CLEAR, ADD, NEST = range(1, 8)
TTL, REVERSE, ONLY_KEYS, ONLY_COUNT = 1, 2, 4, 8


# --------------------------------------------------------------------------------------- bytes
def against(what: int, relation: int = 0, ranged: int = 0, key: bytes = b"", end: bytes = b"",
            value: bytes = b"", number: int = 0, zero: int = 0) -> bytes:
    return struct.pack("<BBBBHHIQ", what, relation, ranged, zero, len(key), len(end), len(value),
                       number) + key + end + value


def move(deed: int, flags: int = 0, key: bytes = b"", end: bytes = b"", value: bytes = b"",
         number: int = 0, zero: int = 0) -> bytes:
    return struct.pack("<BBHHHIQ", deed, flags, len(key), len(end), zero, len(value),
                       number) + key + end + value


def branches(compare: list[bytes], then: list[bytes], otherwise: list[bytes], flags: int = 0,
             zero: int = 0, zeros: int = 0) -> bytes:
    parts = [b"".join(part) for part in (compare, then, otherwise)]
    return struct.pack("<BBHIII", flags, zero, zeros, *map(len, parts)) + b"".join(parts)


def command(body: bytes) -> bytes:
    return struct.pack("<BQQQ", 6, 0, 0, 0) + body + bytes(8)


ALL = build_txn(
    [{"key": "a", "value": {">": b"v"}}, {"prefix": "p", "newest": {"!=": 3}},
     {"start": "b", "end": "c", "exists": False}],
    [{"put": {"key": "k", "value": "v"}}, {"delete": {"key": "k"}}, {"get": {"key": "k"}},
     {"items": {"prefix": "\xff", "limit": 2, "reverse": True}}, {"count": {}},
     {"delete_range": {"start": "x", "limit": 7}}, {"add": {"key": "n", "n": -2}}],
    [{"txn": {"compare": [{"key": "a", "version": {"<": 2}}], "then": [{"keys": {"end": "e"}}]}}])


def test_a_transaction_is_what_the_format_says() -> None:
    nested = branches([against(VERSION, 3, key=b"a", number=2)],
                      [move(LIST, ONLY_KEYS, end=b"e")], [])
    assert command(branches(
        [against(VALUE, 2, key=b"a", value=b"v"),
         against(NEWEST, 1, 1, b"p", b"q", number=3), against(VERSION, 0, 1, b"b", b"c")],
        [move(SET, key=b"k", value=b"v"), move(REMOVE, key=b"k"), move(READ, key=b"k"),
         move(LIST, REVERSE, "\xff".encode(), "\xff".encode()[:1] + b"\xc0", number=2),
         move(LIST, ONLY_COUNT), move(CLEAR, key=b"x", number=7),
         move(ADD, key=b"n", value=struct.pack("<q", -2))],
        [move(NEST, value=nested)])) == ALL
    applied(ALL)


def applied(data: bytes) -> Slices:
    slices = Slices()
    slices.apply([put(b"k", b"v"), data])
    check(slices.kv)
    return slices


STEP = move(SET, key=b"k", value=b"v")
BAD = {
    "no key": branches([], [move(SET, value=b"v")], []),
    "a key that is too long": branches([], [move(REMOVE, key=b"k" * (MAX_KEY + 1))], []),
    "a value that is too long": branches([], [move(SET, key=b"k", value=bytes(MAX_VALUE + 1))], []),
    "an end of a key": branches([], [move(SET, key=b"k", end=b"l")], []),
    "a value that is deleted": branches([], [move(REMOVE, key=b"k", value=b"v")], []),
    "a number that is deleted": branches([], [move(REMOVE, key=b"k", number=1)], []),
    "a TTL of 0": branches([], [move(SET, TTL, key=b"k")], []),
    "a TTL without its mark": branches([], [move(SET, TTL, key=b"k", number=5)], []),
    "a mark without a TTL": branches([], [move(SET, key=b"k")], [], flags=2),
    "a number of 7 bytes": branches([], [move(ADD, key=b"k", value=bytes(7))], []),
    "a lease of a number": branches([], [move(ADD, key=b"k", value=bytes(8), number=1)], []),
    "a range that ends before it begins": branches([], [move(LIST, key=b"b", end=b"a")], []),
    "a range of nothing": branches([], [move(CLEAR, key=b"b", end=b"b")], []),
    "a range that ends with its beginning": branches([], [move(LIST, key=b"bb", end=b"b")], []),
    "a count of a key": branches([against(COUNT, key=b"k")], [], []),
    "no key to compare": branches([against(VERSION)], [], []),
    "a value and a number": branches([against(VALUE, key=b"k", number=1)], [], []),
    "a value of a number": branches([against(VERSION, key=b"k", value=b"v")], [], []),
    "a compared range of nothing": branches([against(COUNT, 0, 1, b"b", b"a")], [], []),
    "nested twice": branches([], [move(NEST, value=branches(
        [], [move(NEST, value=branches([], [], []))], []))], []),
    "nested with a key": branches([], [move(NEST, key=b"k", value=branches([], [], []))], []),
    "nested and too short": branches([], [move(NEST, value=branches([], [STEP], [])[:-1])], []),
    "nested and too long": branches([], [move(NEST, value=branches([], [], []) + b"x")], []),
    "more steps than there may be": branches([], [move(REMOVE, key=b"k")] * 10_001, []),
    "more comparisons than there may be": branches(
        [against(VERSION, key=b"k")] * 10_000, [STEP], []),
    "something behind": branches([], [], []) + b"x",
    "nothing": b"",
}
NEWER = {
    "a flag": branches([], [], [], flags=4),
    "a field": branches([], [], [], zero=1),
    "another field": branches([], [], [], zeros=1),
    "a step": branches([], [move(NEST + 1, key=b"k")], []),
    "no step": branches([], [move(0, key=b"k")], []),
    "a flag of a step": branches([], [move(READ, 1, key=b"k")], []),
    "a flag of a put": branches([], [move(SET, 2, key=b"k")], []),
    "a field of a step": branches([], [move(REMOVE, key=b"k", zero=1)], []),
    "a comparison": branches([against(OLDEST + 1, 0, 1)], [], []),
    "a relation": branches([against(VERSION, 4, key=b"k")], [], []),
    "a kind of range": branches([against(VERSION, 0, 2, key=b"k")], [], []),
    "a field of a comparison": branches([against(VERSION, key=b"k", zero=1)], [], []),
    "something nested": branches([], [move(NEST, value=branches([], [], [], flags=4))], []),
}


@pytest.mark.parametrize("name", BAD)
def test_what_is_no_transaction_is_refused(name: str) -> None:
    with pytest.raises(InvariantError, match="entry 2 contains a malformed command"):
        applied(command(BAD[name]))


@pytest.mark.parametrize("name", NEWER)
def test_what_a_newer_version_knows_is_named_so(name: str) -> None:
    with pytest.raises(FormatError, match="from a newer version"):
        applied(command(NEWER[name]))


def test_every_truncated_or_longer_transaction_is_refused() -> None:
    for data in [ALL[:n] for n in range(len(ALL))] + [ALL + b"\0"]:
        with pytest.raises(InvariantError):
            applied(data)


def test_rubbish_is_refused_or_harmless() -> None:
    """Whatever is let in can be applied: the store is whole afterwards."""
    rng = random.Random(1)
    taken = 0
    for _ in range(6000):
        data = bytearray(ALL)
        for _ in range(rng.choice([1, 1, 2, 5])):
            at = rng.randrange(25, len(data))
            data[at] = rng.choice([0, 1, 255, data[at] ^ 1 << rng.randrange(8)])
        try:
            applied(bytes(data))
            taken += 1
        except (FormatError, InvariantError):
            pass
    assert 500 < taken < 5500


# -------------------------------------------------------------------------------------- limits
@pytest.fixture
def many(tmp_path: Path) -> Iterator[Store]:
    """Of 10,001 keys that begin with m, and 17 of 2,100,000 bytes."""
    with dengine.open(tmp_path / "s", strategy="MemFirst") as store:
        store.update({f"m{i:05}": "1" for i in range(10_001)})
        store.update({f"large{i:02}": bytes(2_100_000) for i in range(17)})
        yield store


def told(store: Store, data: bytes) -> TxnResult:
    return store.commit(Write(data, lambda told: told))


def refused(store: Store, kind: type[Exception], then: list[Any], **more: Any) -> None:
    """Whole: nothing was changed, not even by the steps before."""
    before = store.pin().digest(), store.revision
    with pytest.raises(kind) as raised:
        store.txn(then=[{"put": {"key": "before", "value": "x"}}, *then], **more)
    assert "nothing was changed" in str(raised.value)
    assert (store.pin().digest(), store.revision) == before


def test_how_many_keys_change(many: Store) -> None:
    clear = {"delete_range": {"prefix": "m"}}
    refused(many, TooLargeError, [clear])
    refused(many, TooLargeError, [{"delete_range": {"prefix": "m", "limit": 9999}},
                                  {"add": {"key": "n"}}])
    refused(many, TooLargeError, [{"txn": {"then": [clear]}}])
    refused(many, TooLargeError, [{"get": {"key": "a"}}], compare=[{"key": "a", "exists": True}],
            otherwise=[clear])
    pin = many.pin()
    done = many.txn(then=[{"delete_range": {"prefix": "m", "limit": 10_000}}])
    assert done.results == [10_000]
    assert many.count("m") == 1
    many.update(dict(pin.scan(b"m")))
    assert many.txn(then=[{"delete": {"key": f"none{i}"}} for i in range(10_000)]).succeeded


def test_how_many_keys_are_walked(many: Store) -> None:
    some: dict[str, Any] = {"prefix": "m", "limit": 10_000}
    ten = [{"items": some}, {"keys": some}, *[{"keys": {**some, "reverse": True}}] * 8]
    results = many.txn(then=ten).results
    assert results is not None
    assert [len(found) for found in results] == [10_000] * 10
    refused(many, TooLargeError, [*ten, {"count": {"prefix": "m00000"}}])
    counted = {"prefix": "m", "count": 10_001}
    assert many.txn([counted] * 9).succeeded
    refused(many, TooLargeError, [], compare=[counted] * 10)
    refused(many, TooLargeError, [{"txn": {"compare": [counted] * 5}}], compare=[counted] * 5)
    assert not many.txn([{"prefix": "m", "value": "2"}] * 9000).succeeded, "the first key says no"


def test_steps_cannot_make_ranges_longer_than_they_may_be(many: Store) -> None:
    """Otherwise 5,000 counts of 5,000 new keys would take a second."""
    steps = [{"put": {"key": f"new{i}", "value": ""}} for i in range(1000)]
    count = {"count": {"prefix": "new"}}
    refused(many, TooLargeError, [*steps, *[count] * 101])
    assert many.txn(then=[*steps, *[count] * 100]).results[-1] == 1000    # type: ignore[index]
    many.delete_range("new")


def test_how_much_is_given(many: Store) -> None:
    sixteen = {"items": {"prefix": "large", "limit": 16}}
    assert len(many.txn(then=[sixteen]).results[0]) == 16       # type: ignore[index]
    refused(many, TooLargeError, [{"items": {"prefix": "large"}}])
    refused(many, TooLargeError, [{"get": {"key": "large00"}}] * 17)
    assert many.txn(then=[{"keys": {"prefix": "large"}}]).succeeded


def test_how_many_steps_there_are(many: Store) -> None:
    steps: list[Any] = [{"delete": {"key": "none"}}] * 9999
    assert many.txn([{"key": "none", "exists": False}], steps).succeeded
    for more in ([{"key": "none", "version": 0}] * 2, [{"key": "none", "version": 1}] * 2):
        with pytest.raises(TooLargeError, match="more than 10000 comparisons and operations"):
            many.txn(more, steps)
    with pytest.raises(TooLargeError, match="split it up"):
        many.txn(then=[{"txn": {"then": steps}}, *steps[:1]])
    with pytest.raises(TooLargeError, match="bytes"):
        many.txn(then=[{"put": {"key": "k", "value": bytes(9_000_000)}}] * 2)


# ------------------------------------------------------------------------------------- numbers
def test_a_number_is_what_the_steps_before_made_of_it(many: Store) -> None:
    many["text"], many["n"] = "x", "5"
    add = {"add": {"key": "n"}}
    refused(many, RequestError, [{"add": {"key": "text"}}])
    refused(many, RequestError, [{"put": {"key": "n", "value": "x"}}, add])
    refused(many, RequestError, [{"add": {"key": "n", "n": 2**63 - 6}}, add])
    refused(many, RequestError, [{"txn": {"then": [{"put": {"key": "n", "value": "x"}}]}}, add])
    refused(many, RequestError, [{"put": {"key": "a0", "value": "x"}},
                                 {"delete_range": {"prefix": "a", "limit": 1}}, {"put": {
                                     "key": "a0", "value": "x"}}, {"add": {"key": "a0"}}])
    done = many.txn(then=[{"delete": {"key": "text"}}, {"add": {"key": "text", "n": 3}}, add, add,
                          {"delete_range": {"prefix": "n"}}, add])
    assert done.results == [True, 3, 6, 7, 1, 1]
    assert many["text"] == b"3"
    del many["text"], many["n"]


# -------------------------------------------------------------------------------------- copies
def test_which_comparison_failed_is_told(many: Store) -> None:
    """Also where a nested one failed later, and steps counted something."""
    holds, fails = {"key": "none", "exists": False}, {"key": "none", "exists": True}
    data = build_txn([holds, holds, fails], [], [
        {"txn": {"compare": [fails]}}, {"delete_range": {"prefix": "none"}}])
    assert told(many, data)[:3] == (False, many.revision, 2)
    data = build_txn([holds], [{"delete_range": {"prefix": "m", "limit": 3}}, {"txn": {
        "compare": [holds, fails]}}, {"get": {"key": "none"}}], [])
    assert told(many, data)[:3] == (True, many.revision, 3)


@pytest.mark.parametrize("saved", [False, True])
def test_a_copy_is_told_the_same_and_changes_nothing(tmp_path: Path, saved: bool) -> None:
    """Also after a restart, by the log or by a snapshot."""
    add = with_idempotency_key(build_txn([], [{"add": {"key": "n", "n": -7}}], []), b"one")
    assert add == with_idempotency_key(build_txn([], [{"add": {"key": "n", "n": -7}}], []), b"one")
    fails = with_idempotency_key(build_txn([{"key": "a", "version": 0}, {"key": "a", "exists": True}], [], [
        {"add": {"key": "n"}}]), b"two")
    with dengine.open(tmp_path / "s") as store:
        first = told(store, add), told(store, fails)
        assert first == ((True, 1, 2**64 - 7, [-7]), (False, 2, 1, [-6]))
        expected = [one._replace(results=None) for one in first]
        store["later"] = "x"
        assert [told(store, bytes(bytearray(data))) for data in (add, fails)] == expected
        if saved:
            store.snapshot()
    with dengine.open(tmp_path / "s") as store:
        assert [told(store, bytes(bytearray(data))) for data in (add, fails)] == expected
        assert (store["n"], store.revision) == (b"-6", 3)
        with pytest.raises(RequestError, match="different request"):
            told(store, with_idempotency_key(build_txn([], [{"add": {"key": "n"}}], []), b"one"))


def test_a_condition_names_what_it_found(many: Store) -> None:
    revision = many.put("c", "1")
    for call in (lambda: many.put("c", "2", if_revision=revision + 1, ttl=None),
                 lambda: many.delete("c", if_revision=0)):
        with pytest.raises(ConflictError) as raised:
            call()
        assert raised.value.revision == revision
