"""Transactions in the core: encoding, validation before and during apply, and limits."""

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
from tests.sim.views import decode_command

MAX_KEY, MAX_VALUE = 4096, 16 << 20
VALUE, VERSION, CREATED, CHANGED, LEASED, COUNT, NEWEST, OLDEST = range(8)
SET, REMOVE, READ, LIST, CLEAR, ADD, NEST, TOUCH = range(1, 9)
TTL, REVERSE, ONLY_KEYS, ONLY_COUNT = 1, 2, 4, 8


# ---------------------------------------------------------------------------------------- encoding
def cond(
    what: int,
    relation: int = 0,
    ranged: int = 0,
    key: bytes = b"",
    end: bytes = b"",
    value: bytes = b"",
    number: int = 0,
    zero: int = 0,
) -> bytes:
    return (
        struct.pack(
            "<BBBBHHIQ", what, relation, ranged, zero, len(key), len(end), len(value), number
        )
        + key
        + end
        + value
    )


def op(
    kind: int,
    flags: int = 0,
    key: bytes = b"",
    end: bytes = b"",
    value: bytes = b"",
    number: int = 0,
    zero: int = 0,
) -> bytes:
    return (
        struct.pack("<BBHHHIQ", kind, flags, len(key), len(end), zero, len(value), number)
        + key
        + end
        + value
    )


def branches(
    compare: list[bytes],
    then: list[bytes],
    otherwise: list[bytes],
    flags: int = 0,
    zero: int = 0,
    zeros: int = 0,
) -> bytes:
    parts = [b"".join(part) for part in (compare, then, otherwise)]
    return struct.pack("<BBHIII", flags, zero, zeros, *map(len, parts)) + b"".join(parts)


def command(body: bytes) -> bytes:
    return struct.pack("<BQQQ", 6, 0, 0, 0) + body + bytes(8)


ALL = build_txn(
    [
        {"key": "a", "value": {">": b"v"}},
        {"prefix": "p", "newest": {"!=": 3}},
        {"start": "b", "end": "c", "exists": False},
    ],
    [
        {"put": {"key": "k", "value": "v"}},
        {"delete": {"key": "k"}},
        {"get": {"key": "k"}},
        {"items": {"prefix": "\xff", "limit": 2, "reverse": True}},
        {"count": {}},
        {"delete_range": {"start": "x", "limit": 7}},
        {"add": {"key": "n", "n": -2}},
    ],
    [{"txn": {"compare": [{"key": "a", "version": {"<": 2}}], "then": [{"keys": {"end": "e"}}]}}],
)


def test_transaction_matches_the_reference_encoding() -> None:
    nested = branches([cond(VERSION, 3, key=b"a", number=2)], [op(LIST, ONLY_KEYS, end=b"e")], [])
    assert (
        command(
            branches(
                [
                    cond(VALUE, 2, key=b"a", value=b"v"),
                    cond(NEWEST, 1, 1, b"p", b"q", number=3),
                    cond(VERSION, 0, 1, b"b", b"c"),
                ],
                [
                    op(SET, key=b"k", value=b"v"),
                    op(REMOVE, key=b"k"),
                    op(READ, key=b"k"),
                    op(LIST, REVERSE, "\xff".encode(), "\xff".encode()[:1] + b"\xc0", number=2),
                    op(LIST, ONLY_COUNT),
                    op(CLEAR, key=b"x", number=7),
                    op(ADD, key=b"n", value=struct.pack("<q", -2)),
                ],
                [op(NEST, value=nested)],
            )
        )
        == ALL
    )
    applied(ALL)


def test_nested_touch_marks_the_outer_transaction() -> None:
    nested = branches([], [op(TOUCH, TTL, key=b"k", number=5000)], [])
    assert build_txn([], [{"txn": {"then": [{"touch": {"key": "k", "ttl": 5}}]}}], []) == command(
        branches([], [op(NEST, value=nested)], [], flags=2 | 4)
    )


def applied(data: bytes) -> Slices:
    slices = Slices()
    slices.apply([put(b"k", b"v"), data])
    check(slices.kv)
    return slices


STEP = op(SET, key=b"k", value=b"v")
BAD = {
    "no key": branches([], [op(SET, value=b"v")], []),
    "a key that is too long": branches([], [op(REMOVE, key=b"k" * (MAX_KEY + 1))], []),
    "a value that is too long": branches([], [op(SET, key=b"k", value=bytes(MAX_VALUE + 1))], []),
    "a put with a range end": branches([], [op(SET, key=b"k", end=b"l")], []),
    "a delete with a value": branches([], [op(REMOVE, key=b"k", value=b"v")], []),
    "a delete with a number": branches([], [op(REMOVE, key=b"k", number=1)], []),
    "a TTL of 0": branches([], [op(SET, TTL, key=b"k")], []),
    "a TTL without the transaction flag": branches([], [op(SET, TTL, key=b"k", number=5)], []),
    "the transaction flag without a TTL": branches([], [op(SET, key=b"k")], [], flags=2),
    "a touch without the transaction flag": branches([], [op(TOUCH, key=b"k")], []),
    "the transaction flag without a touch": branches([], [STEP], [], flags=4),
    "a touch with a value": branches([], [op(TOUCH, key=b"k", value=b"v")], [], flags=4),
    "a touch with a lease": branches([], [op(TOUCH, key=b"k", number=1)], [], flags=4),
    "a number of 7 bytes": branches([], [op(ADD, key=b"k", value=bytes(7))], []),
    "an add with a lease": branches([], [op(ADD, key=b"k", value=bytes(8), number=1)], []),
    "a range that ends before it begins": branches([], [op(LIST, key=b"b", end=b"a")], []),
    "an empty range": branches([], [op(CLEAR, key=b"b", end=b"b")], []),
    "an end that is a prefix of the start": branches([], [op(LIST, key=b"bb", end=b"b")], []),
    "a count of a key": branches([cond(COUNT, key=b"k")], [], []),
    "no key to compare": branches([cond(VERSION)], [], []),
    "a value and a number": branches([cond(VALUE, key=b"k", number=1)], [], []),
    "a version comparison with a value": branches([cond(VERSION, key=b"k", value=b"v")], [], []),
    "a comparison of an empty range": branches([cond(COUNT, 0, 1, b"b", b"a")], [], []),
    "nested twice": branches(
        [], [op(NEST, value=branches([], [op(NEST, value=branches([], [], []))], []))], []
    ),
    "nested with a key": branches([], [op(NEST, key=b"k", value=branches([], [], []))], []),
    "nested and too short": branches([], [op(NEST, value=branches([], [STEP], [])[:-1])], []),
    "nested and too long": branches([], [op(NEST, value=branches([], [], []) + b"x")], []),
    "too many operations": branches([], [op(REMOVE, key=b"k")] * 10_001, []),
    "too many comparisons": branches([cond(VERSION, key=b"k")] * 10_000, [STEP], []),
    "trailing bytes": branches([], [], []) + b"x",
    "nothing": b"",
}
NEWER = {
    "a flag": branches([], [], [], flags=8),
    "a field": branches([], [], [], zero=1),
    "another field": branches([], [], [], zeros=1),
    "an operation": branches([], [op(TOUCH + 1, key=b"k")], []),
    "operation 0": branches([], [op(0, key=b"k")], []),
    "a flag of an operation": branches([], [op(READ, 1, key=b"k")], []),
    "a flag of a put": branches([], [op(SET, 2, key=b"k")], []),
    "a field of an operation": branches([], [op(REMOVE, key=b"k", zero=1)], []),
    "a comparison": branches([cond(OLDEST + 1, 0, 1)], [], []),
    "a relation": branches([cond(VERSION, 4, key=b"k")], [], []),
    "a kind of range": branches([cond(VERSION, 0, 2, key=b"k")], [], []),
    "a field of a comparison": branches([cond(VERSION, key=b"k", zero=1)], [], []),
    "something nested": branches([], [op(NEST, value=branches([], [], [], flags=4))], []),
}


@pytest.mark.parametrize("name", BAD)
def test_malformed_transaction_is_refused(name: str) -> None:
    with pytest.raises(InvariantError, match="entry 2 contains a malformed command"):
        applied(command(BAD[name]))


@pytest.mark.parametrize("name", NEWER)
def test_transaction_from_a_newer_version_is_recognized(name: str) -> None:
    with pytest.raises(FormatError, match="from a newer version"):
        applied(command(NEWER[name]))


def test_every_truncated_or_longer_transaction_is_refused() -> None:
    for data in [ALL[:n] for n in range(len(ALL))] + [ALL + b"\0"]:
        with pytest.raises(InvariantError):
            applied(data)


def test_scope_must_consist_of_whole_prefixes() -> None:
    txn, revoke = build_txn([], [{"get": {"key": "a"}}], []), b"\x08" + bytes(32)
    scope = b"\4\0\0\0app/"
    invalid = [
        *(scope[:size] for size in range(1, 8)),
        bytes(4),
        b"\xff" * 4,
        struct.pack("<I", 4097) + bytes(4097),
    ]
    for start, end in ((txn[:-8], txn[-8:]), (revoke, b"")):
        decode_command(start + scope * 2 + end)
        for rest in invalid:
            with pytest.raises(ValueError, match="not a command"):
                decode_command(start + scope + rest + end)


def test_fuzzed_transaction_is_refused_or_harmless() -> None:
    """Any transaction that passes validation must leave the store consistent."""
    rng = random.Random(1)
    accepted = 0
    for _ in range(6000):
        data = bytearray(ALL)
        for _ in range(rng.choice([1, 1, 2, 5])):
            at = rng.randrange(25, len(data))
            data[at] = rng.choice([0, 1, 255, data[at] ^ 1 << rng.randrange(8)])
        try:
            applied(bytes(data))
            accepted += 1
        except (FormatError, InvariantError):
            pass
    assert 500 < accepted < 5500


# -------------------------------------------------------------------------------------- limits
@pytest.fixture
def many(tmp_path: Path) -> Iterator[Store]:
    """A store with 10,001 keys that start with "m"."""
    with dengine.open(tmp_path / "s", strategy="MemFirst") as store:
        store.update({f"m{i:05}": "1" for i in range(10_001)})
        yield store


def commit(store: Store, data: bytes) -> TxnResult:
    return store._commit(Write(data, lambda result: result))


def refused(store: Store, kind: type[Exception], then: list[Any], **more: Any) -> None:
    """Assert that the transaction fails atomically, without applying its earlier operations."""
    before = store._pin().digest(), store.revision
    with pytest.raises(kind) as raised:
        store.txn(then=[{"put": {"key": "before", "value": "x"}}, *then], **more)
    assert "nothing was changed" in str(raised.value)
    assert (store._pin().digest(), store.revision) == before


def test_limit_on_changed_keys(many: Store) -> None:
    clear = {"delete_range": {"prefix": "m"}}
    refused(many, TooLargeError, [clear])
    refused(
        many,
        TooLargeError,
        [{"delete_range": {"prefix": "m", "limit": 9999}}, {"add": {"key": "n"}}],
    )
    refused(many, TooLargeError, [{"txn": {"then": [clear]}}])
    refused(
        many,
        TooLargeError,
        [{"get": {"key": "a"}}],
        compare=[{"key": "a", "exists": True}],
        otherwise=[clear],
    )
    pin = many._pin()
    done = many.txn(then=[{"delete_range": {"prefix": "m", "limit": 10_000}}])
    assert done.results == [10_000]
    assert many.count("m") == 1
    many.update(dict(pin.scan(b"m")))
    assert many.txn(then=[{"delete": {"key": f"none{i}"}} for i in range(10_000)]).succeeded


def test_limit_on_scanned_keys(many: Store) -> None:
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
    assert not many.txn([{"prefix": "m", "value": "2"}] * 9000).succeeded, "stops at the first key"


def test_keys_put_earlier_count_towards_the_scan_limit(many: Store) -> None:
    """Otherwise 5,000 counts of 5,000 new keys would take a second."""
    ops = [{"put": {"key": f"new{i}", "value": ""}} for i in range(1000)]
    count = {"count": {"prefix": "new"}}
    refused(many, TooLargeError, [*ops, *[count] * 101])
    assert many.txn(then=[*ops, *[count] * 100]).results[-1] == 1000  # type: ignore[index]
    many.delete_range("new")


def test_limit_on_result_size(many: Store) -> None:
    many.update({f"large{i:02}": bytes(2_100_000) for i in range(17)})
    sixteen = {"items": {"prefix": "large", "limit": 16}}
    assert len(many.txn(then=[sixteen]).results[0]) == 16  # type: ignore[index]
    refused(many, TooLargeError, [{"items": {"prefix": "large"}}])
    refused(many, TooLargeError, [{"get": {"key": "large00"}}] * 17)
    assert many.txn(then=[{"keys": {"prefix": "large"}}]).succeeded


def test_limit_on_operations(many: Store) -> None:
    ops: list[Any] = [{"delete": {"key": "none"}}] * 9999
    assert many.txn([{"key": "none", "exists": False}], ops).succeeded
    for more in ([{"key": "none", "version": 0}] * 2, [{"key": "none", "version": 1}] * 2):
        with pytest.raises(TooLargeError, match="more than 10000 comparisons and operations"):
            many.txn(more, ops)
    with pytest.raises(TooLargeError, match="split it up"):
        many.txn(then=[{"txn": {"then": ops}}, *ops[:1]])
    with pytest.raises(TooLargeError, match="bytes"):
        many.txn(then=[{"put": {"key": "k", "value": bytes(9_000_000)}}] * 2)


# --------------------------------------------------------------------------------------------- add
def test_add_sees_earlier_operations(many: Store) -> None:
    many["text"], many["n"] = "x", "5"
    add = {"add": {"key": "n"}}
    refused(many, RequestError, [{"add": {"key": "text"}}])
    refused(many, RequestError, [{"put": {"key": "n", "value": "x"}}, add])
    refused(many, RequestError, [{"add": {"key": "n", "n": 2**63 - 6}}, add])
    refused(many, RequestError, [{"txn": {"then": [{"put": {"key": "n", "value": "x"}}]}}, add])
    refused(
        many,
        RequestError,
        [
            {"put": {"key": "a0", "value": "x"}},
            {"delete_range": {"prefix": "a", "limit": 1}},
            {"put": {"key": "a0", "value": "x"}},
            {"add": {"key": "a0"}},
        ],
    )
    done = many.txn(
        then=[
            {"delete": {"key": "text"}},
            {"add": {"key": "text", "n": 3}},
            add,
            add,
            {"delete_range": {"prefix": "n"}},
            add,
        ]
    )
    assert done.results == [True, 3, 6, 7, 1, 1]
    assert many["text"] == b"3"
    del many["text"], many["n"]


# ----------------------------------------------------------------------------- results and retries
def test_result_identifies_the_failed_comparison(many: Store) -> None:
    """This holds even if a nested comparison fails later, or an operation returns a count."""
    holds, fails = {"key": "none", "exists": False}, {"key": "none", "exists": True}
    data = build_txn(
        [holds, holds, fails],
        [],
        [{"txn": {"compare": [fails]}}, {"delete_range": {"prefix": "none"}}],
    )
    assert commit(many, data)[:3] == (False, many.revision, 2)
    data = build_txn(
        [holds],
        [
            {"delete_range": {"prefix": "m", "limit": 3}},
            {"txn": {"compare": [holds, fails]}},
            {"get": {"key": "none"}},
        ],
        [],
    )
    assert commit(many, data)[:3] == (True, many.revision, 3)


@pytest.mark.parametrize("saved", [False, True])
def test_retry_gets_the_same_result_and_changes_nothing(tmp_path: Path, saved: bool) -> None:
    """This also holds after a restart, from either the log or a snapshot."""
    add = with_idempotency_key(build_txn([], [{"add": {"key": "n", "n": -7}}], []), b"one")
    assert add == with_idempotency_key(build_txn([], [{"add": {"key": "n", "n": -7}}], []), b"one")
    fails = with_idempotency_key(
        build_txn(
            [{"key": "a", "version": 0}, {"key": "a", "exists": True}], [], [{"add": {"key": "n"}}]
        ),
        b"two",
    )
    with dengine.open(tmp_path / "s") as store:
        first = commit(store, add), commit(store, fails)
        assert first == ((True, 1, 2**64 - 7, [-7]), (False, 2, 1, [-6]))
        expected = [one._replace(results=None) for one in first]
        store["later"] = "x"
        assert [commit(store, bytes(bytearray(data))) for data in (add, fails)] == expected
        if saved:
            store.snapshot()
    with dengine.open(tmp_path / "s") as store:
        assert [commit(store, bytes(bytearray(data))) for data in (add, fails)] == expected
        assert (store["n"], store.revision) == (b"-6", 3)
        with pytest.raises(RequestError, match="different request"):
            commit(store, with_idempotency_key(build_txn([], [{"add": {"key": "n"}}], []), b"one"))


def test_conflict_reports_the_current_revision(many: Store) -> None:
    revision = many.put("c", "1")
    for call in (
        lambda: many.put("c", "2", if_revision=revision + 1, ttl=None),
        lambda: many.delete("c", if_revision=0),
    ):
        with pytest.raises(ConflictError) as raised:
            call()
        assert raised.value.revision == revision
