"""The errors of calls that read or write many keys."""

import pytest

from dengine import Client, errors
from dengine._api.many import Progress
from dengine._model.arguments import MAX_KEYS
from dengine._model.outcomes import OUTCOMES, failure
from tests.contract.blocking import Blocking

FULL_BATCH = {f"k/{n}": "" for n in range(MAX_KEYS)}


def assert_says(caught, effect):
    assert str(caught.value).count(effect) == 1
    assert "nothing was changed" not in str(caught.value).lower()


def view_of(db):
    view = db.typed("", str)
    return Blocking(view, db._loop) if isinstance(db, Blocking) else view


@pytest.mark.long
@pytest.mark.parametrize("typed", [False, True], ids=["bytes", "typed"])
def test_update_says_how_many_keys_were_written(db, typed):
    update = view_of(db).update if typed else db.update
    with db.lock("job", ttl=60):
        [(key, _)] = db.scan("job", consistency="linearizable").items
        refused = {key.decode(): ""}
        with pytest.raises(errors.RequestError, match=r"[Nn]othing was changed") as first:
            update(refused)
        with pytest.raises(errors.PartialWriteError) as later:
            update(FULL_BATCH | refused)
    cause = later.value.__cause__
    assert (type(cause), cause.outcome) == (first.type, first.value.outcome)
    assert later.value.count == MAX_KEYS
    assert_says(later, "10000 keys were written")
    assert db.count("k/", consistency="linearizable") == MAX_KEYS


@pytest.mark.parametrize("source", [list, iter])
def test_view_counts_the_pairs_before_a_bad_one(db, source):
    for bad, kind in (("d", 4), errors.ArgumentError), (("d" * 5000, ""), errors.TooLargeError):
        with pytest.raises(errors.PartialWriteError) as caught:
            view_of(db).update(source([("a", ""), ("b", ""), ("c", ""), bad, ("e", "")]))
        assert_says(caught, "3 keys were written")
        assert (caught.value.count, isinstance(caught.value.__cause__, kind)) == (3, True)
        assert db.delete_range(start="a") == 3


@pytest.mark.long
def test_clear_says_how_many_keys_were_deleted(db, monkeypatch):
    if isinstance(db, Blocking):
        pytest.skip("only the blocking classes have `clear`")
    db.update(FULL_BATCH, last="")
    batches = [db.batch(), db.batch(if_revisions={"last": 0})]
    monkeypatch.setattr(type(db), "batch", lambda _: batches.pop(0))
    with pytest.raises(errors.PartialWriteError) as caught:
        db.clear()
    assert_says(caught, "10000 keys were deleted")
    last = db.entry("last", consistency="linearizable")
    assert (caught.value.count, caught.value.__cause__.revision) == (MAX_KEYS, last.mod_revision)


def test_count_is_a_lower_bound_after_an_unknown_outcome():
    with pytest.raises(errors.OutcomeUnknownError) as caught, Progress("written", 1):
        raise failure("OUTCOME_UNKNOWN")
    assert_says(caught, "1 key was written, and possibly more")


def test_no_error_after_the_first_batch_claims_that_nothing_changed():
    for cause in (failure(name) for name, row in OUTCOMES.items() if row.error):
        is_rejected = isinstance(cause, errors.RequestError)
        with pytest.raises(errors.Error) as caught, Progress("written", 2):
            raise cause
        assert caught.type is (
            errors.PartialWriteError if is_rejected else errors.OutcomeUnknownError
        )
        assert caught.value.__cause__ is cause
        assert_says(caught, "2 keys were written")
    assert not issubclass(errors.PartialWriteError, (errors.RequestError, errors.UnavailableError))


def test_count_includes_that_of_an_inner_call():
    cause = errors.NoSpaceError("the disk is full")
    with (
        pytest.raises(errors.PartialWriteError) as caught,
        Progress("deleted", 2),
        Progress("deleted", 3),
    ):
        raise cause
    assert str(caught.value) == "the disk is full; 5 keys were deleted"
    assert (caught.value.count, caught.value.__cause__) == (5, cause)


def test_get_many_names_its_size_limit(db):
    db.put("a", bytes(1 << 20))
    with pytest.raises(errors.TooLargeError, match=r"^cannot read more than 33 MiB at once; ask"):
        db.get_many(["a"] * 34)


def test_get_many_does_not_blame_that_limit_for_a_long_key(plain):
    with Client(**plain) as client, pytest.raises(errors.TooLargeError, match="4096"):
        client.get_many(["a" * 5000])
