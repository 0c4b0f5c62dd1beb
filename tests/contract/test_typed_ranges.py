"""`len` and the set operators of a typed view's keys, values and items."""

import operator
import pickle
import sys
from collections.abc import Set, Sized
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from multiprocessing.pool import ThreadPool
from statistics import fmean

import pytest
from jinja2 import Template

from dengine import errors
from tests.contract.blocking import Blocking, run, unwrapped

FEW = {"a": 1, "b": 2, "c": 3}
MANY = {f"{number:04}": number for number in range(1, 3000)}
OPERATORS = [
    *(operator.and_, operator.or_, operator.sub, operator.xor),
    *(operator.lt, operator.le, operator.eq, operator.ne, operator.ge, operator.gt),
    lambda left, right: left.isdisjoint(right),
]
on_stores = pytest.mark.parametrize("db", ["Store", "Store-shared"], indirect=True)
each_part = pytest.mark.parametrize("part", ["keys", "values", "items"])


def view_of(db, values):
    view = db.typed("n/")
    view.update(values)
    return view


@each_part
def test_range_has_what_that_of_its_store_has(db, part):
    def abilities(mapping):
        read = getattr(mapping, part)
        if isinstance(db, Blocking):
            [found] = run(db._loop, lambda: [read()])
            run(db._loop, found.aclose)
        else:
            found = read()
            found.close()
        return isinstance(found, Sized), isinstance(found, Set)

    assert abilities(db.typed("n/")) == abilities(unwrapped(db))


@on_stores
@each_part
@pytest.mark.parametrize("limit", [None, 2, 1500, 5000])
def test_len_leaves_out_locks_and_keeps_its_revision(db, part, limit):
    view = view_of(db, MANY)
    expected = list(getattr(MANY, part)())[:limit]
    with db.lock("n/0000"):
        unread, begun, closed = (getattr(view, part)(limit=limit) for _ in range(3))
    view.clear()
    assert (len(unread), list(unread)) == (len(expected), expected)
    assert [next(begun), next(begun)] == expected[:2]
    assert list(begun) == expected[2:]
    assert expected[0] in begun
    assert len(closed) == len(expected)
    closed.close()
    assert len(closed) == 0


@on_stores
@each_part
@pytest.mark.parametrize("taken", [0, 1, 3])
def test_callers_that_look_for_len_get_the_remaining_rows(db, part, taken):
    def rest():
        found = getattr(view, part)()
        for _ in range(taken):
            next(found, None)
        return found

    view = view_of(db, FEW)
    expected = list(getattr(FEW, part)())[taken:]
    template = Template("{% for row in rows %}{{ loop.revindex }}{% endfor %}")
    assert isinstance(rest(), Sized) == (taken == 0)
    assert template.render(rows=rest()) == template.render(rows=expected)
    with ThreadPool(1) as pool:
        assert pool.map_async(lambda row: row, rest()).get(20) == expected
    if part == "values" and expected:
        assert fmean(rest()) == fmean(expected)


@on_stores
def test_range_with_len_can_be_reversed(db):
    assert list(reversed(view_of(db, FEW).items())) == list(reversed(FEW.items()))


@on_stores
def test_len_decodes_nothing(db):
    db.update(a="one", b="2")
    items = db.typed().items()
    assert len(items) == 2
    with pytest.raises(errors.DecodeError):
        next(items)
    assert list(items) == [("b", 2)]


@on_stores
@pytest.mark.parametrize("part", ["keys", "items"])
def test_set_operators_are_those_of_a_dict_and_consume_nothing(db, part):
    read = operator.methodcaller(part)
    view = view_of(db, FEW)
    with db.lock("n/a"):
        found = read(view)
    for values in ({}, {"a": 1}, FEW, FEW | {"d": 4}, {"a": 5, "d": 4}):
        view.clear()
        other = read(view_of(db, values))
        plain = set(read(values))
        for apply in OPERATORS:
            assert apply(found, other) == apply(found, plain) == apply(read(FEW), plain)
        for apply in OPERATORS[:-1]:  # the methods of a set iterate over their argument
            assert apply(plain, found) == apply(plain, read(FEW))
        assert list(other) == list(read(values))
    assert list(found) == list(read(FEW))


@on_stores
def test_items_with_unhashable_values_can_be_compared(db):
    view = view_of(db, {"a": [1], "b": 2})
    assert {"a": [1]}.items() <= view.items("a") < view.items()
    assert view.items() & {("b", 2)} == {("b", 2)}


@on_stores
def test_threads_may_search_while_others_iterate(db, request):
    items = view_of(db, MANY).items()
    request.addfinalizer(partial(sys.setswitchinterval, sys.getswitchinterval()))
    sys.setswitchinterval(1e-5)
    with ThreadPoolExecutor(4) as pool:
        parts = pool.map(list, [iter(items)] * 3)
        assert ("2999", 2999) in items
        assert sorted(each for part in parts for each in part) == list(MANY.items())


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="pickling itertools is deprecated")
@pytest.mark.parametrize("db", ["Store-shared"], indirect=True)
def test_range_is_pickled_before_and_after_len(db):
    keys = view_of(db, FEW).keys()
    for _ in range(2):
        copy = pickle.loads(pickle.dumps(keys))
        assert (len(copy), copy - {"b"}, list(copy)) == (len(keys), {"a", "c"}, [*FEW])
    next(keys)
    copy = pickle.loads(pickle.dumps(keys))
    assert ("a" in copy, list(copy)) == (True, ["b", "c"])


def test_count_agrees_with_iteration(db):
    view = db.typed("n/")
    view = Blocking(view, db._loop) if isinstance(db, Blocking) else view
    view.update(FEW)
    alike = ["b/lock@0123456789abcdef", "b/lock@0123456789abcdeg", "b/lock@0123456789abcdef0"]
    view.update(dict.fromkeys(alike, 0))
    with db.lock("n/a"), db.lock("n/z"):
        for of in ({}, {"prefix": "a"}, {"prefix": "b"}, {"prefix": "z"}, {"start": "b"}):
            assert view.count(**of) == len(list(view.keys(**of)))
        assert (view.count(), view.count(end="b"), db.count("n/")) == (5, 1, 8)
        if not isinstance(db, Blocking):
            assert (len(view), bool(view), bool(db.typed("n/z"))) == (5, True, False)


@pytest.mark.long
@pytest.mark.parametrize("db", ["Store"], indirect=True)
def test_count_of_a_large_view(db):
    view = view_of(db, dict.fromkeys(map(str, range(20_000)), 0))
    with db.lock("n/0"), db.lock("n/9999"):
        assert len(view) == 20_000
