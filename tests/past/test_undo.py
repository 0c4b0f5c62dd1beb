"""`dengine undo` restores an interval, and never overwrites a later write."""

import random
import re
import shlex
import subprocess
from contextlib import ExitStack

import pytest

import dengine
from dengine.cli import undo as command
from examples.ledger import Ledger
from tests.cli.invoke import dengine as cli
from tests.past.harness import changes, write_many
from tests.support.cluster import eventually
from tests.support.processes import WAIT_S, child


@pytest.fixture
def db(tmp_path):
    with dengine.open(tmp_path / "db", strategy="MemFirst", shared=True) as store:
        yield store


@pytest.fixture
def undo(tmp_path):
    def run(since, until, *more, status=0, **options):
        interval = "--since", since, *(() if until is None else ("--until", until))
        return cli("undo", *interval, "--dir", tmp_path / "db", *more, status=status, **options)

    return run


def deploy(db):
    """Overwrite, delete and create three keys of each kind. Return the revisions around that."""
    db.update({f"a/{kind}{n}": "good" for kind in ("changed", "deleted") for n in range(3)})
    since = db.put("b/other", "good")
    db.update({f"a/{kind}{n}": "bad" for kind in ("changed", "created") for n in range(3)})
    db.delete_range("a/deleted")
    return since, db.put("b/other", "bad")


GOOD = {f"a/{kind}{n}".encode(): b"good" for kind in ("changed", "deleted") for n in range(3)}


def test_it_shows_what_it_would_do_and_asks(db, undo):
    since, until = deploy(db)
    damaged = dict(db)
    refused = undo(since, until, "a/", status=None, input="n\n")
    assert refused.exit_code
    assert dict(db) == damaged
    for line in (
        "3  overwritten keys to restore: a/changed0, a/changed1, a/changed2",
        "3  deleted keys to restore: a/deleted0",
        "3  created keys to delete: a/created0",
    ):
        assert line in refused.stderr
    assert undo(since, until, "a/", "--yes").stdout == ""
    assert dict(db) == {**GOOD, b"b/other": b"bad"}


def test_an_interval_without_changes_and_one_without_an_end_get_a_hint(db, undo):
    since, until = deploy(db)
    assert "no such key changed" in undo(since, until, "a/*", "--yes").stderr
    assert "without --until, this undoes every change" in undo(since, None, "a/", "--yes").stderr


def test_it_goes_on_if_nobody_reads_its_messages(db, tmp_path):
    since, _ = deploy(db)
    program = "from dengine.cli import root; input(); root()"
    arguments = "undo", "a/", "--since", since, "--yes", "--dir", tmp_path / "db"
    with child(program, *arguments, stdin=subprocess.PIPE) as process:
        process.stderr.close()
        process.stdin.write(b"\n")
        process.stdin.close()
        assert process.wait(WAIT_S) == 0
    assert dict(db.items("a/")) == GOOD


def test_later_writes_and_deletions_stay_and_are_listed(db, undo):
    since, until = deploy(db)
    later = dict.fromkeys([b"a/changed0", b"a/created0", b"a/deleted0"], b"later")
    db.update({**later, "a/deleted1": "later", "a/changed2": "good", "a/new": "later"})
    for key in "a/changed1", "a/created1", "a/deleted1":
        del db[key]
    for _ in range(2):
        result = undo(since, until, "a/", "--yes", status=7)
        assert "5  keys left alone, since they were written or deleted later" in result.stderr
        left = result.stdout.split()
        assert left == ["a/changed0", "a/changed1", "a/created0", "a/deleted0", "a/deleted1"]
        assert dict(db.items("a/")) == {
            **later,
            b"a/changed2": b"good",
            b"a/deleted2": b"good",
            b"a/new": b"later",
        }


@pytest.mark.parametrize("moment", ["confirm", "write_all"])
def test_a_write_while_it_runs_stays(db, undo, monkeypatch, moment):
    since, until = deploy(db)
    later = dict.fromkeys([b"a/changed1", b"a/created1", b"a/deleted1"], b"later")
    original = getattr(command, moment)

    def with_a_write(*arguments):
        db.update(later)
        return original(*arguments)

    monkeypatch.setattr(command, moment, with_a_write)
    left = undo(since, until, "a/", "--yes", status=7).stdout
    assert left.encode().split() == [*later]
    assert dict(db.items("a/")) == GOOD | later


def test_a_deletion_while_the_question_is_open_stays(db, undo, monkeypatch):
    since, until = deploy(db)
    monkeypatch.setattr(
        command, "confirm", lambda *_: (db.put("a/deleted1", ""), db.pop("a/deleted1"))
    )
    assert undo(since, until, "a/", status=7).stdout == "a/deleted1\n"
    assert GOOD.keys() - db.keys() == {b"a/deleted1"}


def test_the_printed_command_finishes_an_interrupted_run(db, undo, monkeypatch):
    since, _ = deploy(db)
    monkeypatch.setattr(command, "BATCH_WRITES", 2)
    original, calls = command.write, []

    def write(*arguments):
        if len(calls) == 2:
            raise KeyboardInterrupt
        calls.append(original(*arguments))

    with monkeypatch.context() as patch:
        patch.setattr(command, "write", write)
        interrupted = undo(since, None, "a/", "--yes", status=None)
    assert "interrupted after 4 " in interrupted.stderr
    db["a/new"] = "later"
    printed = interrupted.stderr.partition("to repeat this, run: dengine")[2].splitlines()[0]
    assert "4  keys that have their old value" in cli(*shlex.split(printed), status=0).stderr
    assert dict(db.items("a/")) == {**GOOD, b"a/new": b"later"}
    assert "there is nothing to write" in cli(*shlex.split(printed), status=0).stderr


def test_watches_see_it_and_it_can_be_undone(db, undo):
    since, until = deploy(db)
    damaged = dict(db)
    with db.watch(prefix="", timeout=30) as watch:
        said = undo(since, until, "--all", "--yes").stderr
        assert len(next(watch).changes) == 10
    assert dict(db) == {**GOOD, b"b/other": b"good"}
    undo(*re.search(r"take this back.* --since (\d+) --until (\d+)", said).groups(), "--all", "-y")
    assert dict(db) == damaged


def test_locks_and_keys_that_had_a_lease_are_left(db, undo):
    with db.lease(600) as lease:
        db.put("a/leased", "old", lease=lease)
        db.put("a/expiring", "old", ttl=600)
        since = db.put("a/touched", "old")
        db.update({"a/leased": "new", "a/expiring": "new"})
        db.touch("a/touched", 600)
        with db.lock("a/lock", label="me"):
            said = undo(since, None, "a/", "--yes").stderr
            assert db.holder("a/lock").label == "me"
    assert "2  keys left alone, since they had a TTL or a lease: a/expiring, a/leased" in said
    assert "1  changes of locks" in said
    assert db.get_many(["a/leased", "a/expiring"]) == [b"new", b"new"]
    assert not db.item("a/touched").lease


def test_a_key_that_expires_by_the_mistake_is_restored(db, undo):
    db.update({"a/expired": "good", "a/deleted": "good", "a/given": "good"})
    since = db.revision
    db.put("a/given", "bad")
    db.put("a/deleted", "bad", ttl=600)
    until = db.put("a/expired", "bad", ttl=0.05)
    del db["a/deleted"]
    db.put("a/given", "later", ttl=0.05)
    eventually("both keys expire", lambda: not db, WAIT_S)
    assert undo(since, until, "a/", "--yes", status=7).stdout.split() == ["a/deleted", "a/given"]
    assert dict(db) == {b"a/expired": b"good"}


def test_it_counts_what_it_undoes_only_in_part(db, undo):
    db.update({"a/1": "whole", "a/2": "whole"})
    db.update({"a/3": "part", "index/3": "part"})
    until = db.put("index/4", "outside")
    said = undo(0, until, "a/", "--yes").stderr
    assert "1  transactions that would be undone only in part: revision 2\n" in said
    assert "only in part" not in undo(0, until, "a/", "index/", "--yes").stderr
    assert not db


def test_a_closed_store(tmp_path, undo):
    with dengine.open(tmp_path / "db") as store:
        since, until = deploy(store)
    undo(since, until, "a/", "--yes")
    with dengine.open(tmp_path / "db") as store:
        assert dict(store.items("a/")) == GOOD


def test_it_says_that_a_state_machine_ran(tmp_path, undo):
    with dengine.open(tmp_path / "db", shared=True, machines={"ledger": Ledger}) as store:
        ledger = store.machine("ledger", Ledger)
        ledger.pay_in("cash", 1)
        since, _ = deploy(store)
        ledger.pay_in("cash", 5)
        assert "1  commands of state machines" in undo(since, None, "a/", "--yes").stderr
        assert dict(store.items("a/")) == GOOD
        assert ledger.balance("cash") == 6


def test_a_snapshot_does_not_hide_the_commands_before_it(tmp_path, undo):
    with dengine.open(tmp_path / "db", shared=True, machines={"ledger": Ledger}) as store:
        since = store.put("a/key", "good")
        store.machine("ledger", Ledger).pay_in("cash", 5)
        store.snapshot()
        store.put("a/key", "bad")
        assert "1  commands of state machines" in undo(since, None, "a/", "--yes").stderr


def test_large_values_and_keys_that_are_not_text(db, undo):
    good = {b"a/\xff\n\t%d" % n: random.Random(n).randbytes(400_000) for n in range(50)}
    db.update(good)
    since = db.put("a/empty", "")
    db.clear()
    undo(since, None, "a/", "--yes")
    assert dict(db) == {**good, b"a/empty": b""}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((1, 2), "Give at least one PREFIX"),
        ((1, 2, ""), "Give at least one PREFIX"),
        ((1, 2, "a/", "--all"), "Give at least one PREFIX"),
        ((3, 2, "a/"), "is before --since"),
        ((1, 99, "a/"), "there is no revision 99 yet"),
        (("noon", 2, "a/"), "is not a point in the past"),
    ],
)
def test_bad_arguments_change_nothing(db, undo, arguments, message):
    deploy(db)
    before = dict(db)
    result = undo(*arguments, "--yes", status=None)
    assert result.exit_code
    assert message in result.stderr
    assert dict(db) == before


@pytest.mark.parametrize("seed", range(8))
def test_random_intervals(db, undo, tmp_path, seed):
    rng, leases, states, revisions = random.Random(seed), ExitStack(), [], []
    for count in 30, 20, 4:
        write_many(db, rng, leases, count)
        states.append({key: db.item(key) for key in db.keys("a/")})
        revisions.append(db.put("mark", "1"))
    (before, _, present), (since, until, _) = states, revisions
    history = changes("a/", "--since", since, "--dir", tmp_path / "db")
    later = {key for revision, key, _, _ in history if revision > until}
    expected, left = dict(db), []
    for key in sorted({key for revision, key, _, _ in history if revision <= until}):
        old, now = (each[key].value if key in each else None for each in (before, present))
        if key in before and before[key].lease:
            continue
        if key not in later:
            expected[key] = old
        elif now != old:
            left.append(key.decode())
    assert undo(since, until, "a/", "--yes", status=7 if left else 0).stdout.split() == left
    assert dict(db) == {key: value for key, value in expected.items() if value is not None}
    leases.close()
