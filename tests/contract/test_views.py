"""The batches, pages, counters and options of typed views, and ranges without the keys of locks."""

import pytest

import dengine
from dengine import errors
from tests.contract.blocking import unwrapped, wrapped

FEW = {"a": 1, "b": 2, "c": 3}


def typed(db, prefix, kind=int, **options):
    return wrapped(db, unwrapped(db).typed(prefix, kind, **options))


@pytest.fixture
def view(db):
    db.update({"m": "0", "o": "0"} | {f"n/{key}": str(value) for key, value in FEW.items()})
    return typed(db, "n/")


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("size", [3, 1300])  # the second is more than a page
def test_ranges_can_skip_locks(db, size, reverse):
    rows = {b"n/%04d" % number: b"%d" % number for number in range(size)}
    locks = [b"n/%b/lock@%016x" % (name, n) for name in (b"", b"0001", b"z") for n in range(120)]
    db.update(rows | dict.fromkeys(locks, "like a lock"))
    for limit in None, 0, 2, size - 1, size + 1:
        of = {"limit": limit, "reverse": reverse, "skip_locks": True}
        expected = sorted(rows.items(), reverse=reverse)[:limit]
        assert list(db.items("n/", **of)) == expected
        assert list(zip(db.keys("n/", **of), db.values("n/", **of), strict=True)) == expected
        assert db.count("n/", **of) == len(expected)
    assert db.count(skip_locks=True) == size
    assert db.scan("n/", limit=10_000, skip_locks=True).items == [*rows.items()]
    assert db.transact(lambda t: list(t.keys("n/", limit=3, skip_locks=True))) == [*rows][:3]


def test_batch_is_atomic_and_conditional(db, view):
    with view.batch(if_revisions={"a": view.entry("a").mod_revision, "d": 0}) as batch:
        batch["d"] = 4
        del batch["a"]
        with pytest.raises(errors.ArgumentError):
            batch["e"] = "five"
        assert (len(unwrapped(batch)), view.get("d")) == (2, None)
    assert (dict(view.items()), view.entry("d").mod_revision) == (
        {"b": 2, "c": 3, "d": 4},
        batch.revision,
    )
    with pytest.raises(errors.ConflictError), view.batch(if_revisions={"d": 0}) as batch:
        batch["d"] = 5
    assert view.get("d") == 4


@pytest.mark.parametrize("is_typed", [False, True])
def test_within_takes_a_batch(db, view, is_typed):
    names = typed(db, "names/", str)
    with (view if is_typed else db).batch() as batch:
        unwrapped(view).within(unwrapped(batch))["d"] = 4
        unwrapped(names).within(unwrapped(batch))["4"] = "d"
    assert view.entry("d").mod_revision == names.entry("4").mod_revision == batch.revision


@pytest.mark.parametrize("db", ["Store"], indirect=True)
def test_within_refuses_the_batch_of_another_store(db, view, tmp_path):
    with dengine.open(tmp_path / "other") as other, pytest.raises(errors.ArgumentError):
        view.within(other.batch())


@pytest.mark.parametrize("reverse", [False, True])
def test_pages_continue_at_any_key(db, view, reverse):
    db.update({"n/": "0", b"n/\xff": "4", b"n/\xff\xff": "5"})
    found, bound = [], None
    with db.lock("n/a"):
        for _ in range(8):
            of = {"end": bound} if reverse else {"start": bound or ""}
            page = view.scan(limit=1, reverse=reverse, **of)
            found += [value for _, value in page.items]
            if (bound := page.next) is None:
                break
    assert (found, bound) == (sorted(range(6), reverse=reverse), None)


def test_delete_range_stays_within_the_view(db, view):
    for bounds in {}, {"prefix": ""}, {"start": "a", "end": ""}:
        with pytest.raises(errors.RequestError, match=r"without bounds|nd is empty"):
            view.delete_range(**bounds)
        with pytest.raises(errors.RequestError, match=r"without bounds|nd is empty"):
            view.transact(lambda t, bounds=bounds: t.delete_range(**bounds))
    assert (view.delete_range(start="b", limit=1), view.delete_range(end="b")) == (1, 1)
    assert (view.delete_range(start="a"), list(db.keys())) == (1, [b"m", b"o"])


def test_add_needs_json_integers(db, view):
    assert (view.add("a", 4), view.add("new"), view.get("a")) == (5, 1, 5)
    for other in typed(db, "n/", str), typed(db, "n/", codec="msgpack"):
        with pytest.raises(errors.ArgumentError, match="the type int"):
            other.add("a")
        with pytest.raises(errors.ArgumentError, match="the type int"):
            other.transact(lambda t: t.add("a"))


def test_mirror_takes_a_prefix(view):
    with view.mirror("b") as mirror:
        assert (dict(unwrapped(mirror)), "a" in unwrapped(mirror)) == ({"b": 2}, False)


def test_watch_takes_bounds(view):
    with view.watch(start="b", end="c", timeout=20) as watch:
        view.update(a=5, c=5)
        view.put("b", 6)
        assert next(watch).values == {"b": 6}


@pytest.mark.parametrize(
    "read", ["get a", "entry a", "get_many", "items", "keys", "values", "count", "scan"]
)
def test_reads_pass_on_their_options(view, read):
    name, *arguments = read.split()
    arguments += [["a"]] * (name == "get_many")
    assert getattr(view, name)(*arguments, consistency="linearizable", timeout=20)
    with pytest.raises(errors.ArgumentError, match="consistency"):
        getattr(view, name)(*arguments, consistency="strong")
    if isinstance(unwrapped(view)._store, (dengine.Client, dengine.AsyncClient)):  # these must wait
        with pytest.raises(errors.ArgumentError, match="timeout"):
            getattr(view, name)(*arguments, timeout=float("nan"))


@pytest.mark.parametrize(
    "write",
    [("put", "a", 5), ("delete", "a"), ("add", "a"), ("touch", "a", 5), ("delete_range", "a")],
)
def test_writes_pass_on_their_timeout(view, write):
    name, *arguments = write
    with pytest.raises(errors.ArgumentError, match="timeout"):
        getattr(view, name)(*arguments, timeout=float("nan"))
    assert dict(view.items()) == FEW


USES = {
    "view": lambda db, view: view.get("last"),
    "get": lambda db, view: int(db["n/last"]),
    "entry": lambda db, view: int(db.entry("n/last").value),
    "item": lambda db, view: int(db.item("n/last").value),
    "get_many": lambda db, view: view.get_many(["last"])[0],
    "range": lambda db, view: next(view.values()),
    "scan": lambda db, view: view.scan().items[0][1],
    "len": lambda db, view: len(db) - 1,
    "in": lambda db, view: next(n for n in (3, 2, 1) if f"n/seen{n}" in db),
    "transact": lambda db, view: view.transact(lambda t: t["last"]),
    "add": lambda db, view: db.add("n/last", 0),
}


@pytest.mark.parametrize("db", ["Store", "Store-shared", "Client-plain"], indirect=True)
@pytest.mark.parametrize("use", [*USES])
def test_iterable_of_update_sees_what_it_has_yielded(db, use):
    def pairs():
        for number in 1, 2, 3:
            yield from [("last", number), (f"seen{number}", 0)]
            seen.append(USES[use](db, view))
        yield "last", 4
        db["n/last"] = "5"

    seen, view = [], db.typed("n/", int)
    view.update(pairs())
    assert (seen, view["last"]) == ([1, 2, 3], 5)
