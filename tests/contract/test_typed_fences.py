"""The fenced writes of typed views."""

import pytest

from dengine import errors
from tests.contract.blocking import wrapped


def test_modify_is_refused_after_its_lock_was_lost(db):
    view = wrapped(db, db.typed("n/", int))
    with db.lock("job") as lock:
        fence = lock.name, lock.token
        assert view.modify("a", lambda n: n + 1, default=0, fence=lock) == 1
        assert view.modify("a", lambda n: n + 1, fence=fence) == 2
    with db.lock("job"):  # the next holder
        for key in ("a", "missing"):
            for lost in (lock, fence):
                with pytest.raises(errors.LeaseLostError):
                    view.modify(key, lambda n: n + 1, default=0, fence=lost)
    assert list(view.items()) == [("a", 2)]


def test_touch_is_refused_after_its_lock_was_lost(db):
    view = wrapped(db, db.typed("n/", int))
    view.put("a", 1)
    with db.lock("job") as lock:
        fence = lock.name, lock.token
        assert view.touch("a", 600, fence=lock)
        assert not view.touch("missing", 600, fence=lock)
    revision = db.entry("n/a").mod_revision
    with pytest.raises(errors.LeaseLostError):
        view.touch("a", None, fence=fence)
    assert db.entry("n/a").mod_revision == revision
