"""Mirrors, plain and typed, and the other calls that configuration and discovery need."""

import os
import re
from dataclasses import dataclass

import pytest

from dengine import Holder, errors
from dengine._api import feeds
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


def test_wait_in_a_large_mirror_compares_no_keys(db):
    db.update({f"flags/{n}": "1" for n in range(feeds.MAX_COMPARED + 1)})
    with db.mirror("flags/") as mirror:
        feed, compared = unwrapped(mirror)._feed, []
        txn = feed.source.txn
        feed.source = feed.source._replace(txn=lambda c, s: compared.extend(c) or txn(c, s))
        for value in ("2", "3"):
            db.put("flags/0", value)
            mirror.wait(db.put("other", value), 1.0)  # a watch reports it only after 2 s
            assert mirror["flags/0"] == value.encode()
        with pytest.raises(TimeoutError):
            mirror.wait(mirror.revision + 1, 0.01)
    assert not compared


def test_eventual_mirror_becomes_current(db):
    revision = db.put("flags/a", "1")
    with db.mirror("flags/", consistency="eventual") as mirror:
        eventually("it is current", lambda: not mirror.stale, SOON_S)
        assert (mirror.revision >= revision, mirror["flags/a"]) == (True, b"1")


def test_typed_mirror_returns_copies_and_leaves_out_a_bad_key(db):
    flags, events = view_of(db), []
    flags.put("a", Flag(["ann"]))
    with flags.mirror(on_change=events.append) as mirror, db.lock("flags/a"):
        with db.batch() as batch:
            batch["flags/bad"] = "not JSON"
            batch["flags/a"] = '{"users": ["bob"]}'
        db.delete("flags/bad")
        mirror.wait(db.put("flags/last", '{"users": []}'), SOON_S)
        mirror["a"].users.clear()
        assert (mirror["a"], mirror.get("none"), mirror.error) == (Flag(["bob"]), None, None)
        assert dict(mirror.items()) == {"a": Flag(["bob"]), "last": Flag([])}
        eventually("on_change has run", lambda: len(events) >= 2, SOON_S)
    assert [(each.values, each.deleted, {**each.previous}) for each in events] == [
        ({"a": Flag(["bob"])}, [], {"a": Flag(["ann"])}),
        ({"last": Flag([])}, [], {}),
    ]


def test_typed_mirror_keeps_the_last_good_value_and_names_the_key(db, caplog):
    flags, events = view_of(db), []
    db.put("flags/never", "not JSON")
    flags.put("typo", Flag(["ann"]))
    with flags.mirror(on_change=events.append) as mirror:
        assert mirror.error.key == "flags/never"  # although nobody has read it
        db.put("flags/typo", '{"users": "bob"}')
        db.put("flags/typo", '{"users": "eve"}')
        mirror.wait(db.put("other", "1"), 1.0)
        assert (mirror["typo"], mirror.get("never", 7), mirror.stale) == (Flag(["ann"]), 7, False)
        assert ([*mirror.keys()], [*mirror.values()]) == (["typo"], [Flag(["ann"])])
        assert ("never" in unwrapped(mirror), len(unwrapped(mirror))) == (False, 1)
        db.delete("flags/never")
        mirror.wait(db.put("other", "2"), SOON_S)
        assert (type(mirror.error), mirror.error.key) == (errors.DecodeError, "flags/typo")
        mirror.wait(flags.put("typo", Flag(["bob"])), SOON_S)
        assert (mirror["typo"], mirror.error) == (Flag(["bob"]), None)
        eventually("on_change has run", lambda: events, SOON_S)
    assert [{**each.previous} for each in events] == [{"typo": Flag(["ann"])}]
    logged = [each.getMessage() for each in caplog.records if each.name == "dengine.mirror"]
    assert len(logged) == 2
    assert not re.search("never|typo|bob", " ".join(logged))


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
