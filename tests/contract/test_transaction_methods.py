"""The methods of a transaction, typed or not. test_serializable.py checks them in combination."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dengine import errors
from tests.contract.blocking import unwrapped, wrapped


@pytest.fixture(params=["bytes", "typed"])
def transact(request, db):
    db.update(a="1", b="2")
    return (db if request.param == "bytes" else wrapped(db, db.typed("", int))).transact


def test_delete_is_buffered_and_reads_nothing(db, transact):
    def delete(t):
        unwrapped(t).delete("a")  # it is not awaited
        unwrapped(t).delete("missing")
        return t.get("a"), db.add("a")

    assert transact(delete) == (None, 2)
    assert list(db.keys()) == [b"b"]


def test_pop_sees_the_writes_of_its_transaction(db, transact):
    def move(t):
        t["c"] = t.pop("a")
        with pytest.raises(KeyError, match="'a'"):
            t.pop("a")
        return int(t.pop("c")), t.pop("c", None), t.pop("missing", "default")

    assert transact(move) == (1, None, "default")
    assert list(db.keys()) == [b"b"]


def test_pop_runs_again_after_a_conflict(db, transact):
    def take(t):
        if (value := int(t.pop("a"))) == 1:
            db.put("a", "5")
        return value

    assert (transact(take), db.get("a")) == (5, None)


def test_failed_transaction_deletes_nothing(db, transact):
    with pytest.raises(KeyError):
        transact(lambda t: (t.delete("a"), t.pop("b"), t.pop("missing")))
    assert db.count() == 2


def test_pop_of_empty_null_and_undecodable_values(db):
    def take(t):
        with pytest.raises(errors.DecodeError):
            t.pop("empty")
        return t.pop("null", 0)

    db.update({"n/empty": "", "n/null": "null"})
    assert wrapped(db, db.typed("n/", int | None)).transact(take) is None
    assert db.transact(lambda t: t.pop("n/empty")) == b""
    assert db.count() == 0


def test_iteration_says_what_to_use(transact):
    def iterate(t):
        for function in (iter, aiter, list):
            with pytest.raises(TypeError, match=r"not iterable; use `t.items\(prefix\)`"):
                function(unwrapped(t))

    transact(iterate)


def test_reads_and_writes_of_bytes(db):
    def function(t):
        t.update({"c": "3"}, d="4")
        t.delete_range(start="d")
        t.add("a", 9)
        t.touch("b", 600)
        return [
            t.get_many(["a", "d", "c", "a"]),
            [*t.items(limit=1, reverse=True), *t.keys(end="b"), *t.values("b"), t.count()],
            (t.setdefault("b", "5"), t.setdefault("e", "5"), t.popitem()),
        ]

    db.update(a="1", b="2", e="0")
    assert db.transact(function) == [
        [b"10", None, b"3", b"10"],
        [(b"c", b"3"), b"a", b"2", 3],
        (b"2", b"5", (b"a", b"10")),
    ]
    assert dict(db.items()) == {b"b": b"2", b"c": b"3", b"e": b"5"}
    assert 500 < db.item("b").remaining <= 600


def test_entry_has_the_revision_unless_the_transaction_writes_the_key(db, transact):
    def function(t):
        t.get_many(["a", "b"])
        t.add("b")
        return t.entry("a")[1:], t.entry("b").mod_revision, t.entry("missing")

    revision = db.put("c", "3")
    assert transact(function) == ((db.entry("a").mod_revision, revision), 0, None)


@pytest.mark.parametrize(
    ("read", "runs"),
    [
        (lambda t: t.add("a"), 1),
        (lambda t: (t.touch("a", 600), t.delete_range("a"), t.get("a")), 1),
        (lambda t: (t.keys(), t.count()), 1),
        (lambda t: t.items(limit=1, reverse=True), 1),
        (lambda t: (t.add("a"), t.get("a")), 2),
        (lambda t: t.get_many(["a", "b"]), 2),
        (lambda t: t.values(limit=1), 2),
    ],
)
def test_a_changed_value_conflicts_only_if_it_was_read(db, transact, read, runs):
    def function(t):
        read(t)
        t.delete("0")
        attempts.append(attempts or db.put("a", "5"))

    attempts = []
    transact(function)
    assert len(attempts) == runs


def test_workers_that_add_to_one_counter_have_no_conflict(db):
    def finish(job):
        def function(t):
            attempts.append(job)
            t[f"job/{job}"] = t.get(f"job/{job}", b"done")
            t.add("finished")

        db.transact(function)

    attempts = []
    with ThreadPoolExecutor(8) as pool:
        [*pool.map(finish, range(24))]
    assert (sorted(attempts), db.get("finished")) == ([*range(24)], b"24")


@pytest.mark.parametrize("is_read", [False, True])
@pytest.mark.parametrize("value", ["text", "", str(2**63 - 1)])
def test_add_to_what_is_no_number_writes_nothing(db, value, is_read):
    db.put("n", value)
    with pytest.raises(errors.RequestError, match="integer"):
        db.transact(lambda t: (t.put("other", "1"), t.add("n"), is_read and t.get("n")))
    assert dict(db.items()) == {b"n": value.encode()}


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (
            lambda t: (
                t.get_many(map(str, range(6000))),
                t.update((str(n), "") for n in range(4001)),
            ),
            r"at most 10000 reads and writes.* has 6000 reads, .* and 4001 writes of 14894 bytes",
        ),
        (lambda t: t.update({"a": "", "users/" + "k" * 5000: ""}), "in the put of 'users/…'"),
        (lambda t: t.touch("users/ann", -1), "in the touch of 'users/…': ttl"),
    ],
)
def test_errors_speak_of_reads_and_writes(db, function, message):
    with pytest.raises(errors.RequestError, match=message) as caught:
        db.transact(function)
    assert "then[" not in str(caught.value)
    assert db.count() == 0


@pytest.mark.long
@pytest.mark.parametrize("db", ["Store", "Client-plain"], indirect=True)
def test_ranges_have_the_stated_limit(db):
    def count(t):
        t["count"] = str(t.count("k"))

    db.update((f"k{n}", "") for n in range(50_000))
    db.transact(count)
    db.put("k", "one more")
    for function in count, lambda t: t.delete_range("k"):
        with pytest.raises(errors.TooLargeError, match="can read 50000 keys in ranges, and change"):
            db.transact(function)
