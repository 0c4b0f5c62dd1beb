"""Store as a `MutableMapping` of bytes: its views, atomic methods and compare-and-swap."""

import threading
from collections.abc import ItemsView, Iterator, KeysView, MutableMapping, ValuesView
from itertools import islice
from types import MappingProxyType
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dengine import Entry, Store
from dengine.errors import ClosedError, ConflictError, TooLargeError


@pytest.fixture
def filled(store: Store) -> Store:
    store.update({"a": "1", "ab": "2", "b": "3"})
    return store


# ------------------------------------------------------------------------------ views
def test_views_support_membership_and_set_operations(filled: Store) -> None:
    assert "a" in filled.keys()  # noqa: SIM118 - the view is under test
    assert b"a" in filled.keys()  # noqa: SIM118
    assert "c" not in filled.keys()  # noqa: SIM118
    assert "b" not in filled.keys("a")
    assert "a" not in filled.keys(b"", "ab")
    assert "2" in filled.values()
    assert "9" not in filled.values()
    assert ("a", b"1") in filled.items()
    assert ("a", b"2") not in filled.items()
    assert ["a", "1"] not in filled.items()
    assert [len(v) for v in (filled.keys(), filled.values("a"), filled.items("", "b"))] == [3, 2, 1]
    assert filled.keys() & {b"a", b"x"} == {b"a"}
    assert filled.keys() == {b"a", b"ab", b"b"}
    assert not filled.keys().isdisjoint([b"b"])
    for view, kind in (
        (filled.keys(), KeysView),
        (filled.values(), ValuesView),
        (filled.items(), ItemsView),
    ):
        assert isinstance(view, kind)
        assert repr(view).startswith("<3 ")
    with pytest.raises(TypeError, match="keys and values must be bytes or str, not int"):
        assert 1 in filled.keys()  # noqa: SIM118


def test_views_are_also_iterators(filled: Store) -> None:
    """For backward compatibility, a view is a one-shot iterator that ignores later writes."""
    for view, expected in (
        (filled.keys(), [b"a", b"ab", b"b"]),
        (filled.values(), [b"1", b"2", b"3"]),
        (filled.items(), [(b"a", b"1"), (b"ab", b"2"), (b"b", b"3")]),
    ):
        assert isinstance(view, Iterator)
        filled["later"] = "4"
        assert next(view) == expected[0]
        assert list(islice(view, 1)) == expected[1:2]
        assert "later" not in view  # does not advance the iterator
        assert len(view) == 3
        assert list(view) == expected[2:]
        with pytest.raises(StopIteration):
            next(view)
        del filled["later"]
    assert list(filled.keys("a")) == list(filled.keys(b"a", b"")) == [b"a", b"ab"]


# ------------------------------------------------------------------------------ changes
def test_store_is_a_mutable_mapping(filled: Store) -> None:
    assert isinstance(filled, MutableMapping)
    assert filled.pop("a") == b"1"
    assert filled.pop("a", None) is None
    with pytest.raises(KeyError):
        filled.pop("a")
    assert filled.setdefault("b", "9") == b"3"
    assert filled.setdefault("c", "4") == b"4"
    assert filled.setdefault("empty") == b""
    filled.update([("d", "5"), (b"d", b"6")], e="7")
    filled.update(f="8")
    assert filled == {"ab": "2", "b": "3", "c": "4", "d": "6", "e": "7", "empty": "", "f": "8"}
    assert filled == filled
    assert filled != {"ab": "2"}
    assert filled != {1: 2}
    assert filled != "text"
    assert filled.popitem() == (b"ab", b"2")
    filled.clear()
    assert not filled
    assert filled == {}
    with pytest.raises(KeyError, match="the store is empty"):
        filled.popitem()


def test_store_is_hashable(store: Store) -> None:
    known = {store: "mine"}
    store["k"] = "v"
    assert known[store] == "mine"
    store.close()
    assert store in known
    with pytest.raises(ClosedError):
        store == {}  # noqa: B015


def test_update_and_clear_use_batches(store: Store) -> None:
    """25,000 changes need three batches, and each batch takes one revision."""
    store.update((f"{i}", "v") for i in range(25_000))
    assert (len(store), store.revision) == (25_000, 3)
    store.clear()
    assert (len(store), store.revision) == (0, 6)
    large = {f"{i}": b"v" * 700_000 for i in range(3)}
    store.update(large)
    assert store == large
    with pytest.raises(TooLargeError, match="value is too large"):
        store.update({"k": "v", "large": b"v" * ((16 << 20) + 1)})
    assert "k" not in store


def test_pop_and_setdefault_are_atomic(store: Store) -> None:
    """Each key is popped by exactly one thread, and setdefault gives all threads the same value."""
    keys = [str(i) for i in range(200)]
    store.update(dict.fromkeys(keys, "v"))
    popped: list[str] = []
    defaults: dict[str, set[bytes]] = {key: set() for key in keys}
    start = threading.Barrier(4)

    def work(name: str) -> None:
        start.wait()
        popped.extend(key for key in keys if store.pop(key, None) is not None)
        start.wait()
        for key in keys:
            defaults[key].add(store.setdefault(key, name))

    threads = [threading.Thread(target=work, args=(f"{i}",)) for i in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(popped) == sorted(keys)
    assert {len(values) for values in defaults.values()} == {1}


# ------------------------------------------------------------------------------ compare and swap
def test_compare_and_swap(store: Store) -> None:
    assert store.entry("k") is None
    revision = store.put("k", "v", if_revision=0)
    store["other"] = "w"
    assert store.entry("k") == Entry(b"v", revision, revision + 1)
    revision = store.put("k", "w", if_revision=revision)
    refused: tuple[tuple[Any, int, str], ...] = (
        (lambda: store.put("k", "x", if_revision=0), revision, "'…' already exists, at revision 3"),
        (lambda: store.put("k", "x", if_revision=1), revision, "'…' is at revision 3, not at 1"),
        (lambda: store.delete("k", if_revision=1), revision, "'…' is at revision 3, not at 1"),
        (
            lambda: store.put("none", "x", if_revision=7),
            0,
            "'…' does not exist, but revision 7 was expected",
        ),
    )
    for call, at, why in refused:
        with pytest.raises(ConflictError, match=f"{why}: nothing was changed") as error:
            call()
        assert error.value.revision == at
    assert store.delete("k", if_revision=revision) is True
    assert store.delete("k", if_revision=0) is False
    with pytest.raises(OverflowError):
        store.put("k", "v", if_revision=-1)
    assert store["other"] == b"w"


# ------------------------------------------------------------------------------ beside dict
class Row:
    """Like a database row: it has keys, but iterates over its values."""

    def __init__(self, pairs):
        self.keys, self.columns = dict(pairs).keys, dict(pairs)

    def __getitem__(self, key):
        return self.columns[key]

    def __iter__(self):
        return iter(self.columns.values())


WORDS = st.sampled_from(["a", "b", "ab", "é", "self", "other"])
SOURCES = st.sampled_from(
    [
        dict,
        list,
        iter,
        Row,
        lambda p: dict(p).items(),
        lambda p: MappingProxyType(dict(p)),
        lambda p: map(iter, p),
        lambda p: [k[0] + v[0] for k, v in p],
        lambda p: [(*e, "") for e in p],
        lambda p: [None] * len(p),
        lambda _: None,
    ]
)
CALLS = st.one_of(
    st.builds(
        lambda source, pairs, more: lambda d: d.update(source(pairs), **more),
        SOURCES,
        st.lists(st.tuples(WORDS, WORDS)),
        st.dictionaries(WORDS, WORDS),
    ),
    st.builds(
        lambda name, words: lambda d: getattr(d, name)(*words),
        st.sampled_from(
            [
                "get",
                "pop",
                "clear",
                "__getitem__",
                "__setitem__",
                "__delitem__",
                "__contains__",
                "__len__",
            ]
        ),
        st.lists(WORDS, max_size=2),
    ),
    st.builds(lambda key, value: lambda d: d.setdefault(key, value), WORDS, WORDS),
)


@settings(
    max_examples=100, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck)
)
@given(st.lists(CALLS))
@pytest.mark.long
def test_methods_take_what_those_of_dict_take(memory, calls):
    def outcome(call, mapping):
        try:
            result = call(mapping)
        except (KeyError, TypeError, ValueError) as error:
            return type(error)
        return result.decode() if isinstance(result, bytes) else result

    memory.clear()
    model = {}
    for call in calls:
        assert outcome(call, memory) == outcome(call, model)
        assert memory == model


def test_update_copies_a_reused_buffer(memory):
    def chunks(buffer):
        for buffer[:] in (b"aa", b"bb"):
            yield buffer, memoryview(buffer)

    memory.update(chunks(bytearray(2)))
    assert memory == {"aa": "aa", "bb": "bb"}


def test_update_with_a_none_value_changes_nothing(store):
    store["mail"] = "kept"
    with pytest.raises(TypeError):
        store.update({"name": "Ann", "mail": None})
    assert dict(store) == {b"mail": b"kept"}
