"""Nothing takes a range that has been read for an empty one."""

import operator
from collections.abc import Set
from itertools import islice

import pytest

pytestmark = pytest.mark.parametrize("db", ["Store", "Store-shared", "Client-plain"], indirect=True)
OPERATORS = operator.and_, operator.or_, operator.sub, operator.xor
COMPARISONS = operator.lt, operator.le, operator.eq, operator.ne, operator.ge, operator.gt


def readers(db, count=3, parts=("keys", "values", "items")):
    """Return a function for each kind of range. All have `count` rows."""
    view = db.typed("n/", int)
    view.update({f"{number:04}": number for number in range(count)})
    return [
        *(lambda part=part: getattr(db, part)("n/") for part in parts),
        *(getattr(view, part) for part in parts),
        lambda: db.keys(limit=count),
        lambda: view.keys(limit=count),
        lambda: db.transact(lambda t: t.items("n/")),
        lambda: view.transact(lambda t: t.items()),
    ]


@pytest.mark.parametrize("count", [3, pytest.param(2100, marks=pytest.mark.long)])
def test_a_second_loop_continues_until_the_end_and_then_fails(db, count):
    for read in readers(db, count):
        rows, expected = read(), list(read())
        iter(rows)
        assert [next(rows), *islice(rows, 1), *rows] == expected
        with pytest.raises(RuntimeError, match=r"rows = iter\(rows\)"):
            iter(rows)
        assert (next(rows, None), bool(rows), expected[0] in rows) == (None, True, True)


def test_a_loop_that_stops_at_the_last_row_uses_the_range_up(db):
    for read in readers(db):
        rows = read()
        assert len(list(zip(range(3), rows, strict=False))) == 3
        with pytest.raises(RuntimeError, match="used up"):
            list(rows)


def test_a_loop_may_take_the_rest_after_next_until_that_has_reported_the_end(db):
    for read in readers(db, 1):
        rows = read()
        assert [next(rows), *rows] == list(read())
        rows = read()
        assert [next(rows, None), next(rows, None)] == [*read(), None]
        with pytest.raises(RuntimeError, match="used up"):
            iter(rows)


def test_batches_are_taken_from_one_iterator(db):
    for read in readers(db):
        rows = iter(read())
        assert [len(list(islice(rows, 2))) for _ in range(4)] == [2, 1, 0, 0]


def test_a_closed_range_is_not_empty(db):
    for read in readers(db)[:-2]:
        rows = read()
        running = iter(rows)
        rows.close()
        assert list(running) == []
        with pytest.raises(RuntimeError, match="closed"):
            iter(rows)


def test_an_empty_range_stays_empty(db):
    for read in readers(db, 0):
        rows = read()
        assert (list(rows), list(rows), rows - {}.keys(), bool(rows)) == ([], [], set(), False)


@pytest.mark.parametrize("use", [next, list])
def test_set_operators_refuse_a_range_that_has_been_read(db, use):
    for read in readers(db, parts=("keys", "items")):
        is_set = isinstance(rows := read(), Set)
        use(rows)
        for apply in OPERATORS + COMPARISONS * is_set:
            for other in ({}.keys(), *[set()] * is_set):
                with pytest.raises(RuntimeError, match="has not been read"):
                    apply(rows, other)
            if is_set:
                with pytest.raises(RuntimeError, match="has not been read"):
                    apply(set(), rows)
        if is_set:
            with pytest.raises(RuntimeError, match="has not been read"):
                rows.isdisjoint([])


def test_keys_of_a_dict_use_a_range_up(db):
    view = db.typed("n/", int)
    view.update(ann=1, eve=2)
    wanted, stored = {"ann": 1, "bob": 3}, view.keys()
    assert (stored - wanted.keys(), wanted.keys() - stored) == ({"eve"}, {"bob"})
    with pytest.raises(RuntimeError, match="has not been read"):
        stored - wanted.keys()
    with pytest.raises(RuntimeError, match="used up"):
        wanted.keys() - stored
