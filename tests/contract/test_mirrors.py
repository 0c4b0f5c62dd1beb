"""Mirrors, plain and typed, and the other calls that configuration and discovery need."""

import os
from dataclasses import dataclass

import pytest

from dengine import Holder, errors
from tests.contract.blocking import unwrapped
from tests.support.cluster import eventually

SOON_S = 20


@dataclass
class Flag:
    users: list[str]


def view_of(db):
    view = db.typed("flags/", Flag)
    return view if unwrapped(db) is db else type(db)(view, db._loop)


@pytest.mark.parametrize("prefix", ["flags/", ""])
def test_wait_for_a_write_to_any_key(db, monkeypatch, prefix):
    db.put("flags/a", "1")
    with db.mirror(prefix) as mirror:
        mirror.wait(revision := db.put("other", "1"), 1.0)  # a watch reports it only after 2 s
        assert (mirror.revision, mirror["flags/a"]) == (revision, b"1")
        db.delete("flags/a")
        mirror.wait(db.put("other", "2"), 1.0)
        assert (mirror.get("flags/a"), mirror.stale, mirror.error) == (None, False, None)


def test_eventual_mirror_becomes_current(db):
    revision = db.put("flags/a", "1")
    with db.mirror("flags/", consistency="eventual") as mirror:
        eventually("it is current", lambda: not mirror.stale, SOON_S)
        assert (mirror.revision >= revision, mirror["flags/a"]) == (True, b"1")


def test_typed_mirror_returns_copies_and_fails_only_for_a_bad_key(db):
    flags, events = view_of(db), []
    flags.put("a", Flag(["ann"]))
    with flags.mirror(on_change=events.append) as mirror, db.lock("flags/a"):
        with db.batch() as batch:
            batch["flags/bad"] = "not JSON"
            batch["flags/a"] = '{"users": ["bob"]}'
        mirror.wait(db.put("flags/last", '{"users": []}'), SOON_S)
        mirror["a"].users.clear()
        assert (mirror["a"], mirror.get("none")) == (Flag(["bob"]), None)
        assert sorted(mirror.keys()) == ["a", "bad", "last"]
        assert dict(mirror.items()) == {"a": Flag(["bob"]), "last": Flag([])}
        with pytest.raises(errors.DecodeError, match="flags/…"):
            mirror["bad"]
    assert (events[0].values, {**events[0].previous}) == (
        {"a": Flag(["bob"])},
        {"a": Flag(["ann"])},
    )


def test_typed_entry_guards_a_write(db):
    flags = view_of(db)
    assert flags.entry("a") is None
    revision = flags.put("a", Flag([]), if_revision=0)
    assert flags.entry("a")[:2] == (Flag([]), revision)
    with flags.watch(previous=True) as watch:
        flags.put("a", Flag(["ann"]), if_revision=revision)
        assert next(watch).previous["a"] == Flag([])
    for write in (lambda **k: flags.put("a", Flag([]), **k), lambda **k: flags.delete("a", **k)):
        with pytest.raises(errors.ConflictError):
            write(if_revision=revision)


def test_holder(db):
    assert db.holder("job") is None
    with db.lock("job", label="ann é") as lock, db.lock("job/inner"):
        assert db.holder("job") == Holder(lock.token, "ann é")
        assert db.holder("job/inner").label.endswith(f" {os.getpid()}")
    assert db.lead("job", lambda _: db.holder("job").label, label="bob") == "bob"
    assert db.holder("job") is None
