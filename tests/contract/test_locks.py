"""Leases, locks and leader election."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dengine import errors
from dengine._api import locks
from tests.support.cluster import eventually

SOON_S = 20


def queue(db, name):
    return list(db.keys(name + "/lock@"))


def is_held(db, name):
    try:
        with db.lock(name, timeout=0):
            return False
    except TimeoutError:
        return True


def test_releasing_a_lease_deletes_its_keys(db):
    with db.lease() as lease:
        db.put("k", "v", lease=lease)
        assert lease.keys() == [b"k"]
        assert db.item("k").lease == lease.id
    assert db.get("k") is None


def test_waiters_acquire_the_lock_in_fifo_order(db):
    held = []

    def work(number):
        with db.lock("order") as lock:
            held.append((lock.token, number))
            db.put("k", str(number), fence=lock)
            assert held[-1][1] == number

    with ThreadPoolExecutor(4) as pool:
        with db.lock("order") as first:
            waiters = []
            for number in range(4):
                waiters.append(pool.submit(work, number))
                eventually(
                    "the waiter is queued",
                    lambda n=number: len(queue(db, "order")) == n + 2,
                    SOON_S,
                )
            assert held == []
        for waiter in waiters:
            waiter.result()
    assert [number for _, number in held] == [0, 1, 2, 3]
    assert [(first.token, -1), *held] == sorted([(first.token, -1), *held])
    assert queue(db, "order") == []


@pytest.mark.long
def test_waiter_that_times_out_does_not_let_the_next_one_in(db):
    def wait(timeout):
        with db.lock("job", timeout=timeout):
            return db.get("state")

    with ThreadPoolExecutor(2) as pool:
        with db.lock("job"):
            impatient = pool.submit(wait, 0.5)
            eventually(
                "the waiter is queued",
                lambda: impatient.done() or len(queue(db, "job")) == 2,
                SOON_S,
            )
            patient = pool.submit(wait, None)
            with pytest.raises(TimeoutError, match="timed out waiting for the lock 'job'"):
                impatient.result()
            eventually("one waiter is left", lambda: len(queue(db, "job")) == 2, SOON_S)
            db.put("state", "released")
        assert patient.result() == b"released"


def test_range_deletes_leave_a_lock_alone(db):
    with db.lock("reports") as lock:
        for key in ("reports/a", "reports/m", "reports/z"):
            db.put(key, "v")
        assert db.delete_range("reports/", limit=2) == 2
        assert db.txn(then=[{"delete_range": {"prefix": "rep"}}]).results == [1]
        assert db.delete_range(start=b"\0") == 0
        assert is_held(db, "reports")
        db.put("k", "v", fence=lock)
    assert db.count() == 1


def test_writes_to_a_lock_key_are_rejected(db):
    def batch(key, value, **conditions):
        with db.batch(**conditions) as changes:
            changes["other"] = "v"
            if value is None:
                del changes[key]
            else:
                changes[key] = value

    with db.lock("users") as lock, db.lease() as lease:
        (key,) = queue(db, "users")
        for write in (
            lambda: db.put(key, "v"),
            lambda: db.delete(key),
            lambda: db.add(key),
            lambda: db.put(key, "v", ttl=1),
            lambda: db.put(key, "v", lease=lease),
            lambda: db.put(key, "v", if_revision=lock.token),
            lambda: db.delete(key, if_revision=lock.token),
            lambda: db.delete(key, fence=lock),
            lambda: batch(key, "v"),
            lambda: batch(key, None),
            lambda: batch(key, None, fence=lock),
            lambda: db.txn(then=[{"txn": {"then": [{"delete": {"key": key}}]}}]),
            lambda: db.transact(lambda t: t.put(key, "v")),
        ):
            with pytest.raises(errors.RequestError, match="belongs to a lock"):
                write()
        assert list(db.keys()) == [key]
        assert db.entry(key).mod_revision == lock.token
        db.put("users/lock@0000000000000001", "not a real lock key")
        assert db.delete("users/lock@0000000000000001")
    assert not is_held(db, "users")


def test_copy_of_a_lock_key_does_not_block_the_lock(db):
    db.put("job/lock@0010000000001234", "copied from another store")
    assert not is_held(db, "job")
    assert db.count() == 0


def test_nested_lock_names_are_independent(db):
    db.put("a/1", "an application key")
    with (
        db.lock("a", timeout=0) as a,
        db.lock("a/b", timeout=0) as b,
        db.lock("a/lock", timeout=0),
        db.lock(b"\xff/\1", timeout=0) as odd,
    ):
        for lock in (a, b, odd):
            db.put("a/2", "1", fence=lock)
        assert (a.fence, odd.name) == ((b"a", a.token), b"\xff/\1")


def test_limits_of_lock_name_and_ttl(db):
    with db.lock(b"\xff" * locks.MAX_NAME_BYTES) as lock:
        db.put("k" * 1000, "v", fence=lock)
    for name in ("", "n" * (locks.MAX_NAME_BYTES + 1), "a/lock@b"):
        with pytest.raises(errors.RequestError):
            db.lock(name)
    for name in (5, None):
        with pytest.raises(TypeError):
            db.lock(name)
    for ttl in (0.9, 0, -1, float("nan"), float("inf"), "10", True, None):
        with pytest.raises(errors.RequestError, match="number of seconds from 1 to"):
            db.lock("ttl", ttl=ttl)


def test_invalid_fence_is_rejected(db):
    """In particular, a fencing token of 0 would match a lock that nobody holds."""
    for fence in (
        ("f", 0),
        ("f", -1),
        ("f", 2**64),
        ("f", "x"),
        ("f", True),
        ("f" * 4091, 1),
        ("f" * 70_000, 1),
        "f",
        5,
    ):
        with pytest.raises(errors.RequestError):
            db.put("k", "fenced", fence=fence)
        with pytest.raises(errors.RequestError), db.batch(fence=fence) as batch:
            batch["k"] = "fenced"
        assert db.put("k", "v")


@pytest.mark.long
def test_lead_campaigns_again_after_a_loss_inside_an_exception_group(db):
    tokens = []

    def main(lead=None):
        tokens.append(lead.token)
        if len(tokens) == 1:
            db._revoke(lead._lease.id, None)
        try:
            db.put("done", "yes", fence=(lead.name, lead.token))
        except errors.LeaseLostError as error:
            raise ExceptionGroup("tasks", [error]) from None
        return "result"

    assert db.lead("cleaner", main) == "result"
    assert len(tokens) == 2
