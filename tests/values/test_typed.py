"""The mapping methods of Typed. tests/contract/test_values.py has those that all classes share."""

import tracemalloc
from collections.abc import MappingView

import pytest

import dengine
from dengine import errors


def test_it_is_a_mapping(store):
    view = store.typed("v/")
    view.update({"a": None, "b": [1, {"x": 2.5}]}, c=0)
    assert store["v/b"] == b'[1,{"x":2.5}]'
    assert dict(view) == {"a": None, "b": [1, {"x": 2.5}], "c": 0}
    assert view == {"a": None, "b": [1, {"x": 2.5}], "c": 0}
    assert (len(view), view["a"], "a" in view, "z" in view, 1 in view) == (
        3,
        None,
        True,
        False,
        False,
    )
    assert [view.setdefault("a", 1), view.setdefault("d", 1)] == [None, 1]
    assert [view.pop("c"), view.pop("c", None), view.popitem()] == [0, None, ("a", None)]
    del view["b"]
    for call in (view.__getitem__, view.__delitem__, view.pop):
        with pytest.raises(KeyError):
            call("b")
    store["other"] = "1"
    store.typed().clear()
    assert not store


def test_a_bad_value_harms_no_other_key(store):
    store.update({"n/a": "1", "n/b": "one", "n/c": "3"})
    numbers = store.typed("n/", int)
    items = numbers.items()
    assert next(items) == ("a", 1)
    with pytest.raises(errors.DecodeError, match="'n/…'") as caught:
        next(items)
    assert caught.value.key == "n/b"
    assert list(items) == [("c", 3)]
    with pytest.raises(errors.DecodeError):
        numbers.pop("b")
    assert store["n/b"] == b"one"


def test_pickle_is_used_only_by_name(store):
    store.typed(codec="pickle")["k"] = 1 + 2j
    for codec in ("json", "msgpack"):
        with pytest.raises(errors.DecodeError):
            store.typed(codec=codec).get("k")
    with pytest.raises(errors.ArgumentError, match="codec must be"):
        store.typed(codec="yaml")


@pytest.mark.parametrize("codec", ["json", "pickle"])
def test_modify_refuses_a_function_that_forgets_to_return(store, codec):
    view = store.typed("v/", codec=codec)
    view["k"] = [1]
    with pytest.raises(errors.ArgumentError, match="return the new value"):
        view.modify("k", lambda numbers: numbers.append(2))
    assert view["k"] == [1]
    view.modify("k", lambda _: None)
    assert view["k"] is None


def test_keys_compare_as_those_of_a_dict(store):
    view = store.typed("v/")
    view.update(plain := {"b": 1, "a": 2})
    assert plain.keys() == view.keys() == view.keys() == {"a", "b"}
    assert view.keys() != {"a"}


def test_items_compare_as_those_of_a_dict(store):
    view = store.typed("v/")
    view.update(plain := {"b": [1], "a": 2})
    assert plain.items() == view.items() == view.items(reverse=True) == plain.items()
    assert view.items() != (plain | {"a": 3}).items()
    assert view.items("a") == {("a", 2)} != view.items()


def test_range_with_a_length_is_a_mapping_view_and_keeps_no_values(tmp_path):
    with dengine.open(tmp_path / "s", strategy="MemFirst") as db:
        documents = db.typed("documents/", str)
        documents.update({str(n): "x" * 4000 for n in range(2000)})
        for rows in (documents.keys(), documents.values(), documents.items()):
            assert isinstance(rows, MappingView)  # for polars.Series
            tracemalloc.start()
            try:
                assert len(rows) == 2000
                assert tracemalloc.get_traced_memory()[1] < 1 << 20
            finally:
                tracemalloc.stop()
            assert len(list(rows)) == 2000
