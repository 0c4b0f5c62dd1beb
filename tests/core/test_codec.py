"""Encoding of records, commands and configurations: a reference encoder, and corrupt input."""

import struct
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dengine._core.base.crc import checksum
from dengine.errors import TooLargeError
from tests.sim import views

OK, END, SHORT, LENGTH, CRC, ORDER, KIND = range(7)
MAX_KEY, MAX_VALUE = 4096, 16 << 20
MAX_RECORD = 32 + MAX_VALUE + (512 << 10)

u64 = st.integers(0, 2**64 - 1)
u32 = st.integers(0, 2**32 - 1)


def record(
    term: int,
    index: int,
    kind: int,
    payload: bytes,
    crc: int,
    flags: int = 0,
    zero: int = 0,
    raw: int = 0,
) -> bytes:
    body = struct.pack("<QQBBHI", term, index, kind, flags, zero, raw) + payload
    data = struct.pack("<II", 8 + len(body), checksum(body, crc)) + body
    return data + bytes(-len(data) % 8)


# ------------------------------------------------------------------------------------ records
@given(st.integers(1, 2**64 - 1), u64, st.integers(1, 3), st.binary(max_size=100), u32)
def test_record_matches_the_reference_encoding(
    term: int, index: int, kind: int, payload: bytes, crc: int
) -> None:
    data = views.encode_record(term, index, kind, payload, crc)
    assert data == record(term, index, kind, payload, crc)
    assert views.check_record(data, index, term, crc) == OK
    assert views.check_record(data + b"behind", index, 0, crc) == OK


def test_record_must_continue_the_chain() -> None:
    data = record(5, 9, 2, b"payload", 77)
    assert views.check_record(data, 9, 5, 77) == views.check_record(data, 9, 1, 77) == OK
    assert views.check_record(data, 9, 6, 77) == ORDER  # terms never decrease
    assert views.check_record(data, 8, 5, 77) == ORDER
    assert views.check_record(data, 10, 5, 77) == ORDER
    assert views.check_record(data, 9, 5, 78) == CRC
    assert views.check_record(record(0, 9, 2, b"", 77), 9, 0, 77) == ORDER


@pytest.mark.parametrize("size", [0, 1, 7, 8, 40])
def test_every_flipped_bit_of_a_record_is_refused(size: int) -> None:
    data = record(5, 9, 2, b"p" * size, 77)
    for bit in range(8 * len(data)):
        damaged = bytearray(data)
        damaged[bit // 8] ^= 1 << bit % 8
        padding = bit // 8 >= 32 + size  # not checksummed, never read
        assert (views.check_record(bytes(damaged), 9, 5, 77) == OK) == padding


@pytest.mark.parametrize("size", [0, 1, 40])
def test_every_truncated_record_is_refused(size: int) -> None:
    data = record(5, 9, 2, b"p" * size, 77)
    for n in range(len(data)):
        assert views.check_record(data[:n], 9, 5, 77) == SHORT


def test_lengths_are_limited() -> None:
    assert views.check_record(bytes(64), 1, 0, 0) == END
    for length in (1, 8, 31, MAX_RECORD + 1, 2**31, 2**32 - 1):
        assert views.check_record(struct.pack("<I", length) + bytes(60), 1, 0, 0) == LENGTH
    data = record(1, 1, 2, bytes(MAX_RECORD - 32), 0)
    assert views.check_record(data, 1, 0, 0) == OK


@pytest.mark.parametrize(
    "fields", [{"kind": 0}, {"kind": 99}, {"kind": 255}, {"flags": 1}, {"zero": 1}, {"raw": 1}]
)
def test_record_from_a_newer_version_is_recognized(fields: dict[str, int]) -> None:
    data = record(**{"term": 5, "index": 9, "kind": 2, "payload": b"x", "crc": 7, **fields})
    assert views.check_record(data, 9, 5, 7) == KIND


# ----------------------------------------------------------------------------------- commands
def command(
    op: int,
    key: bytes,
    value: bytes | None,
    compare: int = 0,
    revision: int = 0,
    session: tuple[int, int, int] = (0, 0, 0),
    lease: int = 0,
) -> bytes:
    data = struct.pack("<BQQQ", op, *session)
    if op in (3, 4):
        data += struct.pack("<BQ", compare, revision)
    if op in (1, 3):
        data += struct.pack("<Q", lease)
    data += struct.pack("<I", len(key)) + key
    if op in (1, 3):
        assert value is not None
        data += struct.pack("<I", len(value)) + value
    return data


@given(st.binary(min_size=1, max_size=50), st.binary(max_size=50), st.integers(0, 1), u64)
def test_command_matches_the_reference_encoding(
    key: bytes, value: bytes, compare: int, revision: int
) -> None:
    cases = [
        (views.encode_put(key, value), 1, value, 0, 0),
        (views.encode_delete(key), 2, None, 0, 0),
        (views.encode_put_if(key, value, compare, revision), 3, value, compare, revision),
        (views.encode_delete_if(key, compare, revision), 4, None, compare, revision),
    ]
    for data, op, stored, how, at in cases:
        assert data == command(op, key, stored, how, at)
        assert views.decode_command(data) == (op, 0, 0, 0, how, at, key, stored)


@given(u64, u64, u64)
def test_session_fields_are_read_back(session: int, sequence: int, floor: int) -> None:
    data = command(1, b"k", b"v", session=(session, sequence, floor))
    assert views.decode_command(data)[:4] == (1, session, sequence, floor)
    data = struct.pack("<BQQQQQQ", 16, session, sequence, floor, 1, 2, 3)
    assert views.decode_command(data) == (16, session, sequence, floor, 1, 2, 3, None)


Changes = list[tuple[bytes, bytes | None]]


def batch(changes: Changes, count: int | None = None) -> bytes:
    data = struct.pack("<BQQQI", 5, 0, 0, 0, len(changes) if count is None else count)
    for key, value in changes:
        data += struct.pack("<BBHI", 2 if value is None else 1, 0, len(key), len(value or b""))
        data += key + (value or b"")
    return data


@given(
    st.lists(
        st.tuples(st.binary(min_size=1, max_size=50), st.none() | st.binary(max_size=50)),
        min_size=1,
        max_size=20,
    )
)
def test_batch_matches_the_reference_encoding(changes: Changes) -> None:
    data = batch(changes)
    assert views.encode_batch(changes) == data
    assert views.decode_command(data) == (5, 0, 0, 0, changes)


def test_fields_of_a_batch_are_checked() -> None:
    """The whole batch is validated before its first change is applied."""
    good: Changes = [(b"k", b"v"), (b"l", None)]
    assert views.decode_command(batch(good * 5000))[4] == good * 5000
    bad = [
        batch([]),
        batch([*good, (b"", b"v")]),
        batch([*good, (b"k" * (MAX_KEY + 1), None)]),
        batch([*good, (b"k", b"v" * (MAX_VALUE + 1))]),
        batch(good * 5000 + good[:1]),
        batch([(b"k", bytes(MAX_VALUE)), (b"l", bytes(MAX_VALUE))]),  # exceeds a record
        batch(good, 1),
        batch(good, 3),
        batch(good, 2**32 - 1),
    ]
    for at, wrong in ((30, 1), (43, 1)):  # a reserved byte, the value length of a delete
        data = bytearray(batch([(b"k", b"v"), (b"l", None), (b"m", b"")]))
        data[at] = wrong
        bad.append(bytes(data))
    for data in bad:
        with pytest.raises(ValueError, match="not a command"):
            views.decode_command(data)
    last = len(batch(good)) - 9  # the op of the last change
    for op in set(range(256)) - {1, 2}:
        data = batch(good)
        with pytest.raises(ValueError, match="newer format"):
            views.decode_command(data[:last] + bytes([op]) + data[last + 1 :])


VALID = [
    command(1, b"key", b"value"),
    command(2, b"key", None),
    command(3, b"k", b"v", 1, 7),
    command(4, b"k", None, 0, 9),
    struct.pack("<BQQQQQQ", 16, 0, 0, 0, 1, 2, 3),
    struct.pack("<BQQQQQQ", 7, 0, 0, 0, 77, 10_000, 3),
    struct.pack("<BQQQQ", 8, 0, 0, 0, 77),
    batch([(b"key", b"value"), (b"l", None), (b"m", b"")]),
]


@pytest.mark.parametrize("data", VALID, ids=lambda d: str(d[0]))
def test_every_truncated_or_longer_command_is_refused(data: bytes) -> None:
    views.decode_command(data)
    for n in range(len(data)):
        with pytest.raises(ValueError, match=r"not a command|newer format"):
            views.decode_command(data[:n])
    with pytest.raises(ValueError, match="not a command"):
        views.decode_command(data + b"\0")


@pytest.mark.parametrize("data", VALID, ids=lambda d: str(d[0]))
def test_decoding_a_corrupt_command_stays_in_bounds(data: bytes) -> None:
    for bit in range(8 * len(data)):
        damaged = bytearray(data)
        damaged[bit // 8] ^= 1 << bit % 8
        try:
            *_, key, value = views.decode_command(bytes(damaged))
        except ValueError:
            continue
        changes = value if damaged[0] & 63 == 5 else [(key, value)]
        if damaged[0] != 16:
            assert sum(len(k) + len(v or b"") for k, v in changes) <= len(data)


OPS = {1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 15, 16}
KEYED = {flags + op for op in OPS for flags in (64, 64 + 128)}  # the second: in a client session


def test_command_with_an_idempotency_key() -> None:
    """The key and request hashes precede the fields. A session registration cannot have them."""
    hashes = struct.pack("<QQQ", 5, 6, 7)
    plain = command(3, b"key", b"value", revision=9, session=(1, 2, 3))
    keyed = bytes([plain[0] + 64]) + plain[1:25] + hashes + plain[25:]
    assert views.decode_command(keyed) == views.decode_command(plain)
    assert views.idempotency_of(keyed) == (hashes[:16], 7)
    assert views.idempotency_of(plain) is None
    for n in range(len(keyed)):
        with pytest.raises(ValueError, match="not a command"):
            views.decode_command(keyed[:n])
    with pytest.raises(ValueError, match="not a command"):
        views.decode_command(struct.pack("<BQQQ", 64 + 16, 0, 0, 0) + bytes(24))


def test_unknown_ops_are_reported_as_a_newer_format() -> None:
    for op in set(range(256)) - {*OPS, *KEYED}:
        with pytest.raises(ValueError, match="newer format"):
            views.decode_command(struct.pack("<BQQQ", op, 0, 0, 0) + bytes(30))


def test_fields_of_a_command_are_checked() -> None:
    bad = [
        command(1, b"", b"v"),
        command(1, b"k" * (MAX_KEY + 1), b"v"),
        command(2, b"", None),
        command(1, b"k", b"v" * (MAX_VALUE + 1)),
        command(1, b"k", b"v", lease=1),
        command(3, b"k", b"v", compare=2),
        command(4, b"k", None, compare=255),
        *(
            struct.pack("<BQQQQQQ", 7, 0, 0, 0, lease, ttl, 0)
            for lease, ttl in ((1, 0), (1, 10**13 + 1), (2**52, 1), (2**53 - 1, 1), (2**63, 1))
        ),
    ]
    for data in bad:
        with pytest.raises(ValueError, match="not a command"):
            views.decode_command(data)


def test_limits_of_keys_and_values() -> None:
    views.encode_put(b"k" * MAX_KEY, b"v" * MAX_VALUE)
    for key, value in [(b"", b"v"), (b"k" * (MAX_KEY + 1), b"v"), (b"k", b"v" * (MAX_VALUE + 1))]:
        with pytest.raises(TooLargeError, match=r"must not be empty|the limit is"):
            views.encode_put(key, value)
        with pytest.raises(TooLargeError):
            views.encode_put_if(key, value, 0, 0)
    for key in (b"", b"k" * (MAX_KEY + 1)):
        with pytest.raises(TooLargeError):
            views.encode_delete(key)
        with pytest.raises(TooLargeError):
            views.encode_delete_if(key, 0, 0)
    for wrong in (
        lambda: views.encode_put(None, b""),
        lambda: views.encode_put(b"k", None),
        lambda: views.encode_delete(None),
        lambda: views.encode_delete("k"),
    ):
        with pytest.raises(TypeError):
            wrong()


# ------------------------------------------------------------------------------ configurations
Row = tuple[int, int, int, bytes]
rows = st.lists(
    st.tuples(
        st.integers(1, 2**64 - 1), u64, st.sampled_from([1, 2, 3, 4, 6]), st.binary(max_size=255)
    ),
    min_size=1,
    max_size=16,
    unique_by=lambda row: row[0],
).map(sorted)


def configuration(members: list[Row], timeout_ms: int, version: int = 1) -> bytes:
    return struct.pack("<HHI", version, len(members), timeout_ms) + b"".join(
        struct.pack("<QQBH", *row[:3], len(row[3])) + row[3] for row in members
    )


@given(rows, u32)
def test_configuration_matches_the_reference_encoding(members: list[Row], timeout_ms: int) -> None:
    data = configuration(members, timeout_ms)
    assert views.build_members(members, timeout_ms) == data
    assert views.roundtrip_members(data) == data


def is_refused(data: bytes) -> bool:
    try:
        views.roundtrip_members(data)
    except ValueError:
        return True
    return False


MEMBERS: list[Row] = [(1, 11, 1, b"a:1"), (2, 12, 2, b"b:22"), (7, 17, 4, b"")]


def test_every_truncated_or_longer_configuration_is_refused() -> None:
    data = configuration(MEMBERS, 600)
    assert not is_refused(data)
    assert all(is_refused(data[:n]) for n in range(len(data)))
    assert is_refused(data + b"\0")


def test_corrupt_configuration_is_refused_or_round_trips() -> None:
    data = configuration(MEMBERS, 600)
    for bit in range(8 * len(data)):
        damaged = bytearray(data)
        damaged[bit // 8] ^= 1 << bit % 8
        if not is_refused(bytes(damaged)):
            assert views.roundtrip_members(bytes(damaged)) == damaged


def test_fields_of_a_configuration_are_checked() -> None:
    a, b = (1, 1, 1, b"a"), (2, 2, 1, b"b")
    bad = [
        [],
        [b, a],
        [a, a],
        [(0, 1, 1, b"a")],
        [(i, i, 1, b"") for i in range(1, 18)],
        [(1, 1, 0, b"a")],
        [(1, 1, 8, b"a")],
        [(1, 1, 5, b"a")],
    ]
    assert all(is_refused(configuration(members, 600)) for members in bad)
    assert all(is_refused(configuration([a, b], 600, version)) for version in (0, 2))
    with pytest.raises(ValueError, match="255 bytes"):
        views.build_members([(1, 1, 1, b"x" * 256)], 600)
    with pytest.raises(ValueError, match="too many"):
        views.build_members([(i, i, 1, b"") for i in range(1, 18)], 600)


def test_every_combination_of_flags_is_known_or_refused() -> None:
    for first, second in product(range(256), (1, 3)):
        known = first in (1, 2, 3, 4, 6, 12, 14)  # flag 8 requires flag 4
        assert is_refused(configuration([(1, 1, first, b""), (2, 2, second, b"")], 1)) != known
