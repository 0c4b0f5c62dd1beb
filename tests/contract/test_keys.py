"""Keys, ranges, transactions and watches."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from dengine import errors
from tests.contract.blocking import Blocking
from tests.model import Generator, Model, perform
from tests.support.cluster import eventually

SOON_S = 20


def test_random_commands_match_the_model(db, request):
    model = Model()
    model.revision = db.scan().revision
    generator = Generator(random.Random(1), model)
    for _ in range(200):
        command = generator.command()
        in_paths = [
            command.arguments.get("key", b""),
            *(act[1] for act in command.arguments.get("acts", ()) if act[0] == "get"),
        ]
        if "nginx" in request.node.name and any(b"\0" in key for key in in_paths):
            continue  # see the next test
        assert perform(db, command) == perform(model, command), command


def test_key_with_a_zero_byte_works_or_the_error_blames_the_proxy(db, request):
    db.txn(then=[{"put": {"key": "a\0", "value": "v"}}])
    if "nginx" in request.node.name:  # nginx rejects %00 in a path
        with pytest.raises(errors.RequestError, match="a proxy has refused the key"):
            db.get("a\0")
    else:
        assert db.get("a\0") == b"v"


@pytest.mark.parametrize(
    "key",
    ["a/b", "a//b/", "../a", "..", "a b+c%2F?x=1#y", "ü\n", "k" * 4096, b"\xff" * 4096],
    ids=lambda key: ascii(key[:9]),
)
def test_any_key_round_trips(db, key):
    raw = key.encode() if isinstance(key, str) else key
    with db.watch(key, timeout=SOON_S) as watch:
        revision = db.put(key, raw, ttl=600)
        assert next(watch).changes[0][:3] == (raw, raw, revision)
    assert db.get(key) == db.item(key).value == raw
    assert list(db.items()) == list(db.items(key)) == [(raw, raw)]
    assert db.delete(key)


BAD_CALLS = {
    "an empty key": (errors.TooLargeError, lambda db: db.put("", "v")),
    "a long key": (errors.TooLargeError, lambda db: db.put("k" * 4097, "v")),
    "a long key in a batch": (errors.TooLargeError, lambda db: write(db, "k" * 4097, "v")),
    "a key that is a number": (TypeError, lambda db: db.put(1, "v")),
    "a value that is None": (TypeError, lambda db: db.put("k", None)),
    "None in a batch": (TypeError, lambda db: write(db, "k", None)),
    "a negative revision": (errors.RevisionError, lambda db: db.put("k", "v", if_revision=-1)),
    "a huge revision": (errors.RevisionError, lambda db: db.delete("k", if_revision=2**64)),
    "a negative revision and a ttl": (
        errors.RevisionError,
        lambda db: db.put("k", "v", if_revision=-1, ttl=5),
    ),
    "a wrong revision": (errors.ConflictError, lambda db: db.put("k", "v", if_revision=2**40)),
    "a ttl of 0": (errors.RequestError, lambda db: db.put("k", "v", ttl=0)),
    "a ttl that is NaN": (errors.RequestError, lambda db: db.put("k", "v", ttl=float("nan"))),
    "an unknown lease": (errors.LeaseLostError, lambda db: db.put("k", "v", lease=12345)),
    "a negative lease": (errors.RequestError, lambda db: db.put("k", "v", lease=-1)),
    "a huge addend": (errors.RequestError, lambda db: db.add("k", 2**64)),
    "a negative limit": (errors.ArgumentError, lambda db: list(db.items(limit=-1))),
    "a deletion without bounds": (errors.RequestError, lambda db: db.delete_range()),
    "an unknown operation": (errors.RequestError, lambda db: db.txn(then=[{"fly": {"key": "k"}}])),
    "a negative since": (errors.ArgumentError, lambda db: db.watch("k", since=-1)),
    "a key and a prefix": (errors.ArgumentError, lambda db: db.watch("k", prefix="k")),
    "a negative timeout": (errors.ArgumentError, lambda db: db.watch("k", timeout=-1)),
    "an unknown consistency": (
        errors.ArgumentError,
        lambda db: db.machine("bank").balance("a", consistency="strong"),
    ),
}


def write(db, key, value):
    with db.batch() as batch:
        batch[key] = value


def test_bad_arguments_raise_the_same_error(db):
    raised = {}
    for name, (kind, call) in BAD_CALLS.items():
        try:
            raised[name] = repr(call(db))
        except Exception as error:
            if not isinstance(error, kind):
                raised[name] = repr(error)
    assert raised == {}
    assert db.count() == 0


def test_watch_from_now_delivers_only_later_changes(db):
    for n in range(20):
        db.put("k", "before")
        with db.watch("k", timeout=SOON_S) as watch:
            db.put("k", str(n))
            assert next(watch).changes[0].value == str(n).encode()


@pytest.mark.parametrize("sizes", [[1 << 20], [600_000, 600_000], [400_000] * 3])
def test_watch_passes_large_changes_of_other_keys(db, sizes):
    """The history is searched in steps of 1 MiB. A single change, with its old value, is larger."""
    since = db.put("k", "before")
    for size in sizes:
        db.put("other", bytes(size))
    db.delete("other")
    revision = db.put("k", "after")
    with db.watch("k", since=since, timeout=SOON_S) as watch:
        assert next(watch).revision == revision


def test_watch_can_be_polled(db):
    def poll():
        try:
            return next(watch)
        except TimeoutError:
            return None

    with db.watch("k", timeout=0) as watch:
        assert poll() is None
        revision = db.put("k", "v")
        assert eventually("the change arrives", poll, SOON_S).revision == revision


def test_mirror_accepts_str_keys_and_survives_a_failing_callback(db):
    seen = []

    def changed(event):
        seen.append(event.revision)
        raise SystemExit

    with db.mirror("m/", on_change=changed) as mirror:
        revisions = [db.put("m/k", value) for value in "ab"]
        mirror.wait(revisions[-1], SOON_S)
        assert "m/k" in mirror.keys()  # noqa: SIM118
        assert ("m/k", "b") in mirror.items()
        assert not mirror.stale
        eventually("both changes are delivered", lambda: seen == revisions, SOON_S)


@pytest.mark.long
def test_contending_transactions_need_few_retries(db):
    runs = []

    def take(t):
        runs.append(1)
        t["stock"] = str(int(t.get("stock")) - 1)

    db.put("stock", "40")
    with ThreadPoolExecutor(40) as pool:
        list(pool.map(lambda _: db.transact(take), range(40)))
    assert db.get("stock") == b"0"
    assert len(runs) <= 5 * 40


def test_transaction_that_always_conflicts_gives_up(db, monkeypatch):
    def interfere(t):
        t.get("k")
        db.add("k")
        t["report"] = "never"

    monkeypatch.setattr("dengine._api.transact.RETRY_TIMEOUT_S", 0.01)
    monkeypatch.setattr("dengine._api.transact.MAX_BACKOFF_S", 0.01)
    with pytest.raises(errors.ConflictError, match="conflicted with other writes in all"):
        db.transact(interfere)
    assert db.get("report") is None


def test_transaction_rejects_writes_after_its_function_returned(db):
    t = db.transact(lambda t: t)
    with pytest.raises(RuntimeError, match="not written"):
        t["k"] = "v"
    with pytest.raises(RuntimeError, match="not written"):
        del t["k"]


def test_transaction_reads_the_keys_of_a_range_only_once(db):
    seen = []

    def copy(t):
        [(key, value)] = t.items("from/")
        if not seen:
            db.put(key, "new")
        seen.append((value, t.get(key)))
        t["to"] = value

    db.put("from/k", "old")
    db.transact(copy)
    assert seen == [(b"old", b"old"), (b"new", b"new")]
    assert db.get("to") == b"new"


def test_which_writes_keep_a_ttl(db):
    """Check the table of write methods in docs/python.md."""

    def keeps_ttl(write):
        db.put("n", "1", ttl=600)
        write()
        return db.item("n").remaining is not None

    assert keeps_ttl(lambda: db.add("n"))
    assert keeps_ttl(lambda: db.setdefault("n", "2"))
    assert not keeps_ttl(lambda: db.put("n", "2"))
    assert not keeps_ttl(lambda: db.update(n="2", m="3"))
    assert not keeps_ttl(lambda: db.txn(then=[{"put": {"key": "n", "value": "2"}}]))
    view = db.typed("", int)
    if isinstance(db, Blocking):
        view = Blocking(view, db._loop)
    assert keeps_ttl(lambda: view.modify("n", abs))
