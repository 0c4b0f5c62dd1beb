"""Random transactions, with others committing between their steps, equal a serial run."""

import random
from contextlib import suppress

import pytest

from dengine._api.transact.record import Record
from tests.contract.blocking import Blocking, unwrapped, wrapped

KEYS = ["a", "ab", "b", "ba", "bb", "c"]
CASES = 150


class Model:
    """The methods of a typed transaction on a dict. Each value has whether its key expires."""

    def __init__(self, rows):
        self.rows = dict(rows)

    def get(self, key):
        return self.rows[key][0] if key in self.rows else None

    entry = get

    def get_many(self, keys):
        return [*map(self.get, keys)]

    def keys(self, prefix="", start="", end=None, limit=None, reverse=False):
        found = [k for k in self.rows if k.startswith(prefix) and start <= k < (end or "z")]
        return sorted(found, reverse=reverse)[:limit]

    def items(self, **of):
        return [(key, self.get(key)) for key in self.keys(**of)]

    def values(self, **of):
        return self.get_many(self.keys(**of))

    def count(self, **of):
        return len(self.keys(**of))

    def pop(self, key, default):
        return self.rows.pop(key, [default])[0]

    def popitem(self):
        key = min(self.rows, default="")
        return key, self.rows.pop(key)[0]

    def setdefault(self, key, default):
        return self.rows.setdefault(key, (default, False))[0]

    def put(self, key, value, ttl=None):
        self.rows[key] = value, bool(ttl)

    def update(self, **values):
        self.rows |= {key: (value, False) for key, value in values.items()}

    def add(self, key, n, ttl):
        value, expires = self.rows.get(key, (0, bool(ttl)))
        self.rows[key] = value + n, expires

    def touch(self, key, ttl):
        if key in self.rows:
            self.put(key, self.get(key), ttl)

    def delete(self, key):
        self.rows.pop(key, None)

    def delete_range(self, **of):
        for key in self.keys(**of):
            del self.rows[key]

    def clear(self):
        self.rows.clear()


def read_step(rng):
    key = rng.choice(KEYS)
    of = rng.choice([{}, {"prefix": "b"}, {"start": key}, {"end": key}])
    of |= {"limit": rng.choice([None, None, 0, 1, 2]), "reverse": rng.random() < 0.5}
    return rng.choice(
        [
            *((name, {"key": key}) for name in ("get", "entry")),
            ("get_many", {"keys": rng.choices(KEYS, k=3)}),
            *((name, of) for name in ("items", "values", "keys", "count")),
        ]
    )


def write_step(rng):
    key, value, ttl = rng.choice(KEYS), rng.randrange(1000), rng.choice([None, None, 600])
    return rng.choice(
        [
            ("put", {"key": key, "value": value, "ttl": ttl}),
            ("update", dict.fromkeys(rng.sample(KEYS, 2), value)),
            *[("add", {"key": key, "n": value - 500, "ttl": ttl})] * 2,
            ("touch", {"key": key, "ttl": ttl}),
            ("delete", {"key": key}),
            ("delete_range", rng.choice([{"prefix": key}, {"start": key}, {"end": key}])),
            *((name, {"key": key, "default": value}) for name in ("pop", "setdefault")),
            rng.choice([("popitem", {})] * 3 + [("clear", {})]),
        ]
    )


def interference(rng, rows):
    """Return a transaction that may change no count, or no newest revision."""
    present = rng.choice([*rows] or KEYS)
    absent = rng.choice([key for key in KEYS if key not in rows] or KEYS)
    delete = "delete", {"key": present}
    change, create = (
        ("put", {"key": key, "value": rng.randrange(1000)}) for key in (present, absent)
    )
    return rng.choice([[delete], [change], [create], [delete, create], [write_step(rng)]])


def perform(t, step):
    name, arguments = step
    with suppress(KeyError):  # from `popitem`
        result = getattr(t, name)(**arguments)
        if name == "entry":
            return getattr(result, "value", result)
        return [*result] if name in ("items", "keys", "values") else result


def check_case(db, view, rng):
    states = [{key: (rng.randrange(1000), False) for key in rng.sample(KEYS, 4)}]
    view.transact(lambda t: (t.clear(), t.update({k: v for k, (v, _) in states[0].items()})))
    may_write = rng.random() < 0.7
    steps = [
        (write_step if may_write and rng.random() < 0.4 else read_step)(rng)
        for _ in range(rng.randint(1, 4))
    ]
    steps += [("add", {"key": "c", "n": 1, "ttl": None})] * may_write
    positions = rng.choices(range(len(steps)), k=2)

    def commit_another():
        others, model = interference(rng, states[-1]), Model(states[-1])
        found = view.transact(lambda t: [perform(t, each) for each in others])
        assert found == [perform(model, each) for each in others]
        states.append(model.rows)

    def function(t):
        results = []
        for position, step in enumerate(steps):
            results.append(perform(t, step))
            while position in positions:
                positions.remove(position)
                commit_another()
        return results

    results = view.transact(function)
    # A transaction that writes takes effect at its commit, and any other at some point before.
    models = [*map(Model, states[-1:] if may_write else states)]
    assert results in [[perform(model, step) for step in steps] for model in models], steps
    rows = {key: (value, db.item(f"n/{key}").lease is not None) for key, value in view.items()}
    assert rows == models[-1].rows, steps


def check_cases(db):
    view = wrapped(db, unwrapped(db).typed("n/", int))
    with db.lock("n/a", ttl=600), db.lock("n/ba", ttl=600):  # their keys are in the ranges
        for seed in range(CASES):
            check_case(db, view, random.Random(seed))


@pytest.mark.long
def test_transactions_are_serializable(db):
    check_cases(db)


def without(field, has_values=None):
    """Return `Record.compare` without one kind of comparison."""

    def compare(record, original=Record.compare):
        found = original(record)
        kinds = ["newest" in each for each in [*found[1:], {}]]  # a count comes before the other
        return [
            each
            for each, kind in zip(found, kinds, strict=False)
            if field not in (["revision"] if isinstance(each, tuple) else each)
            or has_values not in (None, kind)
        ]

    return "compare", compare


def trusting_reads(record, _, original=Record.txn):
    return original(record, True)


@pytest.mark.long
@pytest.mark.parametrize("db", ["Client-plain"], indirect=True)
@pytest.mark.parametrize(
    "change",
    [
        without("revision"),
        without("newest"),
        without("created"),
        without("count", has_values=True),
        without("count", has_values=False),
        ("txn", trusting_reads),
    ],
    ids=["key", "newest", "created", "count of values", "count of keys", "only reads"],
)
def test_each_check_is_needed(db, monkeypatch, change):
    assert not isinstance(db, Blocking)
    monkeypatch.setattr(Record, *change)
    with pytest.raises(AssertionError):
        check_cases(db)
