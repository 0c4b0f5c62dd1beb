"""Arrays with codec="npy", and numpy's scalars where a number is declared."""

import io
import logging
import random
import sys
import tracemalloc
from dataclasses import dataclass
from typing import Annotated, Any, NamedTuple, TypedDict

import attrs
import msgspec
import numpy as np
import pydantic
import pytest
from numpy.typing import NDArray
from sqlmodel import Field, SQLModel

import dengine
from dengine import errors
from dengine._values import npy
from tests.campaigns.fuzz import mutated

GRID = np.arange(24, dtype="float32").reshape(2, 3, 4)
RECORDS = np.dtype([("id", "u1"), ("at", "M8[10ms]"), ("xy", [("x", "f8", (2,))])], align=True)
ARRAYS = [
    GRID,
    GRID.T,
    GRID[::-1, 1, ::2],
    np.broadcast_to(np.float16(1), (3, 2)),
    np.array(7),
    np.empty((0, 5), "c16"),
    np.array([1, 2], ">i4"),
    np.array([True, False]),
    np.array([np.nan, 1 / 3], np.longdouble),
    np.array(["é", "日本語"]),
    np.array([b"a\0b"]),
    np.array(["2026-01-02", "NaT"], "M8[D]"),
    np.array([3], "m8[ns]"),
    np.ones(2, RECORDS),
    np.ones(2, [(("a title", "名前"), "i2")]),  # needs version 3 of the format
]


def saved(array, **options):
    np.lib.format.write_array(file := io.BytesIO(), array, **options)
    return file.getvalue()


def with_header(text, data=b""):
    return b"\x93NUMPY\1\0" + len(text).to_bytes(2, "little") + text.encode() + data


def described(descr, shape="(1,)", data=bytes(8)):
    return with_header(f"{{'descr': {descr}, 'fortran_order': False, 'shape': {shape}}}", data)


def assert_same(found, expected):
    assert (type(found), found.dtype, found.shape) == (np.ndarray, expected.dtype, expected.shape)
    assert repr(found.tolist()) == repr(expected.tolist())


@pytest.fixture
def view(store):
    return store.typed("v/", np.ndarray, codec="npy")


@pytest.mark.filterwarnings("ignore:Stored array in format 3.0")
def test_arrays_round_trip_and_numpy_reads_them(store, view):
    view.update({str(n): array for n, array in enumerate(ARRAYS)})
    for n, array in [*enumerate(ARRAYS)] * 2:
        assert_same(view[str(n)], array)
        assert_same(np.load(io.BytesIO(store[f"v/{n}"])), array)


def test_a_read_is_a_writable_copy(view):
    view["a"] = GRID.T
    first = view["a"]
    assert (first.flags.writeable, first.flags.aligned, first.flags.f_contiguous) == (True,) * 3
    first += 1
    assert_same(view["a"], GRID.T)


def test_arrays_of_one_size_keep_their_own_headers(view):
    arrays = {"a": np.ones(4, "i4"), "b": np.ones(4, "f4"), "c": np.ones((2, 2), "f4")}
    view.update(arrays)
    for key, found in view.items():
        assert_same(found, arrays[key])


@pytest.mark.parametrize("version", [(1, 0), (2, 0), (3, 0)])
def test_files_of_other_writers_are_read(store, view, version):
    store["v/a"] = saved(GRID, version=version)
    store["v/b"] = with_header('{"shape":(2,),"fortran_order":False,"descr":"|u1"}\n', b"\1\2")
    assert_same(view["a"], GRID)
    assert view["b"].tolist() == [1, 2]


def test_rows_of_a_mapped_file_are_arrays(view, tmp_path):
    np.save(tmp_path / "grid.npy", GRID)
    view["a"] = np.load(tmp_path / "grid.npy", mmap_mode="r")[1]
    assert_same(view["a"], GRID[1])


@pytest.mark.parametrize(
    "value",
    [
        [1.0],
        None,
        np.float32(1),
        np.array([{}]),
        np.ones(1, [("a", "O")]),
        np.ma.array([1, 2], mask=[0, 1]),
        np.ones(1, RECORDS).view(np.recarray),
        np.ones(1, (np.record, RECORDS)),
        np.ones(1, np.dtype("f4", metadata={"unit": "m"})),
        np.ones(1, RECORDS)[["xy", "id"]],
        np.ones(1, [(f"field{n}", "u1") for n in range(1000)]),
    ],
    ids=lambda value: type(value).__name__,
)
def test_what_would_be_lost_is_refused(view, value):
    with pytest.raises(errors.ArgumentError, match="pickle"):
        view["a"] = value
    assert not view


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[1.0]",
        saved(GRID)[:9],
        saved(GRID)[:50],
        saved(GRID)[:-1],
        saved(GRID) + b"\0",
        saved(np.array([{}]), allow_pickle=True),
        b"\x93NUMPY\2\0\xff\xff\xff\xff",
        described("'|O'"),
        described("[('a', [('b', '|O')])]"),
        described("'T'", data=bytes(16)),
        described("'<M8[s/0]'"),  # numpy would divide by zero
        described("'<U1073741826'"),
        described("[('a', '<f8', (1000000000, 1000000000))]"),
        described("'<f8'", "(1000000000000,)"),
        described("'<f8'", "(-1, -1)"),
        described("'<f8'", "(True,)"),
        described("'<f8'", "(0, 10000000000000000000000)", b""),
        described("__import__('os').abort()"),
        with_header("(" * 9000),
        with_header("-" * 9000 + "1"),
    ],
    ids=len,
)
def test_a_bad_value_is_a_decode_error(store, view, data):
    view["good"], store["v/bad"] = GRID, data
    for _ in range(2):
        assert_same(view["good"], GRID)
        with pytest.raises(errors.DecodeError):
            view["bad"]


def fuzz(seed, rounds):
    """Return how many changed files were read. Each must fit its value, and agree with numpy."""
    rng, loads, read = random.Random(seed), npy.reader(), 0
    files = [saved(each) for each in ARRAYS]
    pieces = [b"O", b"0", b"-1", b"9" * 9, b"9" * 20, b"/0", b"(", b",", b"[]", b"'|V0'", b"True"]
    for _ in range(rounds):
        data = rng.choice(files)
        at = rng.randrange(10, 90)
        text, rest = data[10:].split(b"\n", 1)
        changed = text[:at] + rng.choice(pieces) + text[at + rng.randrange(3) :] + b"\n"
        whole = b"\x93NUMPY\1\0" + len(changed).to_bytes(2, "little") + changed + rest
        data = rng.choice([whole, mutated(rng, data), mutated(rng, whole)])
        try:
            found = loads(data)
        except (TypeError, ValueError):
            continue
        read += 1
        assert not found.dtype.hasobject
        assert found.nbytes < len(data)
        if found.nbytes and b"True:" not in data:
            theirs = np.load(io.BytesIO(data))
            assert (found.dtype, found.strides) == (theirs.dtype, theirs.strides)
            assert found.dtype.fields or found.tobytes() == theirs.tobytes()  # fields have padding
    return read


@pytest.mark.long
@pytest.mark.filterwarnings("ignore")
def test_fuzzed_headers_are_read_or_refused_in_bounded_memory():
    tracemalloc.start()
    try:
        assert fuzz(1, 2000) > 20
        assert tracemalloc.get_traced_memory()[1] < 8 << 20
    finally:
        tracemalloc.stop()


def test_modify_changes_an_array_and_notices_a_missing_return(view):
    assert view.modify("a", lambda old: old + 1, default=np.zeros(2)).tolist() == [1, 1]
    with pytest.raises(errors.ArgumentError, match="returned None"):
        view.modify("a", lambda old: old.fill(5))
    assert view["a"].tolist() == [1, 1]


def test_the_codec_is_only_for_arrays(store):
    for kind in (Any, NDArray, NDArray[np.float32], Annotated[np.ndarray, "vector"]):
        store.typed("v/", kind, codec="npy")["a"] = GRID
    with pytest.raises(TypeError, match=r"numpy\.ndarray"):
        store.typed("v/", list[float], codec="npy")
    with pytest.raises(errors.ArgumentError, match="codec='npy' can store it"):
        store.typed("v/", np.ndarray)["a"] = GRID


def test_the_codec_names_its_extra(store, monkeypatch):
    monkeypatch.setitem(sys.modules, "numpy", None)
    monkeypatch.delitem(sys.modules, npy.__name__)
    monkeypatch.delattr("dengine._values.npy")
    with pytest.raises(ImportError, match="extra"):
        store.typed("v/", codec="npy")


@pytest.mark.parametrize("codec", ["msgpack", "json", "npy", "pickle"])
@pytest.mark.parametrize("kind", [np.ndarray, NDArray, NDArray[np.float32]])
def test_a_memoized_array_is_cached(store, codec, kind):
    calls = []

    @dengine.Cache(store, codec=codec).memoize(key=str)
    def grid(n: int) -> kind:
        calls.append(n)
        return GRID * n

    for _ in range(2):
        assert_same(grid(2), GRID * 2)
    assert calls == [2]
    assert (b"\x93NUMPY" in store["cache/k/2"]) == (codec != "pickle")


def test_a_memoized_subclass_is_returned_uncached(store, caplog):
    @dengine.Cache(store).memoize(key=lambda: "k")
    def masked() -> np.ndarray:
        return np.ma.array([1, 2], mask=[0, 1])

    with caplog.at_level(logging.WARNING):
        assert [masked().tolist(), masked().tolist()] == [[1, None]] * 2
    assert len(caplog.records) == 1


# ----------------------------------------------------------------------------------------- scalars
@dataclass(frozen=True)
class Score:
    mean: float
    count: int


@attrs.frozen
class ScoreAttrs:
    mean: float
    count: int


class ScoreStruct(msgspec.Struct, frozen=True):
    mean: float
    count: int


class ScoreTuple(NamedTuple):
    mean: float
    count: int


class ScoreDict(TypedDict):
    mean: float
    count: int


class ScoreModel(pydantic.BaseModel):
    mean: float
    count: int


class ScoreRow(SQLModel, table=True):
    mean: float
    count: int = Field(primary_key=True)


@dataclass
class Noted:
    count: int
    note: Any


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize(
    "kind", [Score, ScoreAttrs, ScoreStruct, ScoreTuple, ScoreDict, ScoreModel, ScoreRow]
)
def test_declared_fields_take_scalars(store, kind, codec):
    fields = {"mean": np.float32(0.5), "count": np.uint8(3)}
    written = kind.model_construct(**fields) if kind is ScoreModel else kind(**fields)
    store.typed("one/", kind, codec=codec)["a"] = written
    store.typed("many/", list[kind], codec=codec)["a"] = [written, written]
    expected = kind(mean=0.5, count=3)
    assert repr(store.typed("one/", kind, codec=codec)["a"]).count("np.") == 0
    assert store.typed("many/", list[kind], codec=codec)["a"] == [expected] * 2
    assert type(written["count"] if kind is ScoreDict else written.count) is np.uint8


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize(
    ("kind", "written", "read"),
    [
        (float, np.float64(0.1), 0.1),
        (float, np.int64(2), 2.0),
        (int, np.uint64(2**64 - 1), 2**64 - 1),
        (bool | None, np.True_, True),
        (Annotated[int, "a count"], np.int8(-7), -7),
        (list[float], tuple(np.ones(2)), [1.0, 1.0]),
        (set[int], {*np.arange(3)}, {0, 1, 2}),
        (dict[int, float], {np.int64(1): np.float16(2)}, {1: 2.0}),
        (Score, {"mean": np.float64(1), "count": np.int32(2)}, Score(1.0, 2)),
        (Noted, Noted(np.int64(1), [2]), Noted(1, [2])),
    ],
    ids=str,
)
def test_declared_scalars_become_numbers(store, codec, kind, written, read):
    view = store.typed("n/", kind, codec=codec)
    view["a"] = written
    assert repr(view["a"]) == repr(read)


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize(
    ("kind", "written"),
    [
        (Any, np.float64(1)),
        (Any, Score(np.float64(1), 2)),
        (list, [np.int64(1)]),
        (dict, {1: np.int64(1)}),
        (dict[Any, int], {np.int64(1): 1}),
        (Noted, Noted(np.int64(1), np.int64(2))),
        (int, np.float64(1.5)),
        (int, np.True_),
        (int, np.timedelta64(1, "ns")),
        (float, np.complex64(1)),
        (float, np.array(1.0)),
        (str, np.int64(1)),
    ],
    ids=str,
)
def test_other_scalars_are_refused(store, codec, kind, written):
    with pytest.raises(errors.ArgumentError):
        store.typed("n/", kind, codec=codec)["a"] = written
    assert not store


def test_a_memoized_scalar_is_converted_only_if_it_is_declared(store):
    cache = dengine.Cache(store)

    @cache.memoize(key=lambda: "declared")
    def declared() -> float:
        return GRID.mean()

    @cache.memoize(key=lambda: "undeclared")
    def undeclared():
        return GRID.mean()

    assert (type(declared()), type(undeclared())) == (float, np.float32)
    assert ("declared" in cache, "undeclared" in cache) == (True, False)


if __name__ == "__main__":  # python -m tests.values.test_numpy ROUNDS
    print(fuzz(2, int(sys.argv[1])), "files were read, and the others refused")


def test_arrays_that_are_read_share_no_field_names(store):
    view = store.typed("v/", np.ndarray, codec="npy")
    view["a"] = view["b"] = np.ones(1, RECORDS)
    (dtype := view["a"].dtype)["xy"].names = ("y",)
    dtype.names = ("at", "id", "xy")
    assert view["b"].dtype == RECORDS


class Signal(np.ndarray):
    rate = 1


def test_a_key_has_the_attributes_of_an_array(store):
    @dengine.Cache(store).memoize()
    def seconds(signal):
        return len(signal) / signal.rate

    slow, fast = np.zeros(10).view(Signal), np.zeros(10).view(Signal)
    fast.rate = 10
    assert (seconds(slow), seconds(fast)) == (10, 1)


def test_large_mapped_and_captured_arrays_are_hashed_in_place(store, tmp_path):
    np.save(tmp_path / "a.npy", weights := np.arange(1e6))

    @dengine.Cache(store).memoize()
    def noisy(array):
        return len(weights) + random.random()

    tracemalloc.start()
    try:
        assert noisy(weights) == noisy(np.load(tmp_path / "a.npy", mmap_mode="r"))
        assert tracemalloc.get_traced_memory()[1] < weights.nbytes / 2
    finally:
        tracemalloc.stop()
