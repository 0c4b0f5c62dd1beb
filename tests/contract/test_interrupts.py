"""An exception from a signal handler passes through any call, and leaves the handle correct.

Each call is interrupted at every point where Python would run a handler: when a function starts,
and when one in C returns.
"""

import gc
import signal
import sys
import traceback
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from itertools import count

import pytest

import dengine
from dengine._system.threads import require_thread_memory
from tests.contract.bank import Bank, Payment
from tests.support.cluster import eventually
from tests.support.interrupts import runs_handlers

pytestmark = pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited",
    "ignore:Exception ignored in. <coroutine",  # that warning fails inside a NamedTuple's `__new__`
    "ignore::ResourceWarning",  # an interrupt can come between opening a socket and keeping it
)
BLOCKING = ["Store", "Store-shared", "Client-plain"]
UNSAFE = "threading.py", "_weakrefset.py"  # Python does not protect the start and end of a thread
DATA = {b"a/1": b"one", b"a/2": b"two"}


class TimeLimit(Exception):
    pass


@dataclass
class Job:
    name: str


def batch(db, n):
    with db.batch() as changes:
        changes["b"] = "1"


def move(t):
    t["b"] = t["a/1"] + t["a/2"]


def lock(db, n):
    with db.lock(f"lock/{n}", 3) as held:
        db.put("b", "1", fence=held)


def lease(db, n):
    with db.lease(3) as held:
        held.keys()


def watch(db, n):
    with db.watch("a/1", since=db.entry("a/1").mod_revision - 1, timeout=20) as events:
        next(events)


def jobs(db):
    return db.typed("jobs/", Job)


def double(n: int) -> int:
    return 2 * n


CALLS = {
    "get": lambda db, n: db.get("a/1"),
    "entry": lambda db, n: db.entry("a/1"),
    "item": lambda db, n: db.item("a/1"),
    "get_many": lambda db, n: db.get_many(DATA),
    "put": lambda db, n: db.put("b", "1"),
    "put with a TTL": lambda db, n: db.put("t", "1", ttl=60),
    "delete": lambda db, n: db.delete("b"),
    "add": lambda db, n: db.add("n"),
    "touch": lambda db, n: db.touch("b", None),
    "items": lambda db, n: list(db.items("a/")),
    "keys": lambda db, n: list(db.keys("a/")),
    "values": lambda db, n: list(db.values("a/")),
    "count": lambda db, n: db.count("a/"),
    "scan": lambda db, n: db.scan("a/"),
    "delete_range": lambda db, n: db.delete_range("b"),
    "batch": batch,
    "txn": lambda db, n: db.txn([{"key": "b", "exists": True}], [{"delete": {"key": "b"}}]),
    "transact": lambda db, n: db.transact(move),
    "watch": watch,
    "lease": lease,
    "lock": lock,
    "lead": lambda db, n: db.lead(f"lead/{n}", int, ttl=3),
    "once": lambda db, n: db.once(f"once/{n}", int, int, ttl=3),
    "command": lambda db, n: db.machine("bank", Bank).pay(str(n), Payment(Decimal(1), date.min)),
    "query": lambda db, n: db.machine("bank", Bank).balance("ann"),
    "typed get": lambda db, n: jobs(db)["first"],
    "typed put": lambda db, n: jobs(db).put("last", Job("x")),
    "typed items": lambda db, n: list(jobs(db).items()),
    "typed modify": lambda db, n: jobs(db).modify("first", lambda job: job),
    "typed popitem": lambda db, n: (jobs(db).put("a", Job("x")), jobs(db).popitem()),
    "cache get": lambda db, n: dengine.Cache(db).get("k"),
    "cache get_many": lambda db, n: dengine.Cache(db).get_many(["k"]),
    "cache set": lambda db, n: dengine.Cache(db).set("other", [n]),
    "cache incr": lambda db, n: dengine.Cache(db).incr("n"),
    "cache delete": lambda db, n: dengine.Cache(db).delete("other"),
    "memoize": lambda db, n: dengine.Cache(db).memoize(key=str)(double)(n),
}
QUICK = ("get", "cache get")
numbers = count()


def interrupt(call, point, error):
    """Run `call`, and raise `error` at that point. Return False if there is no such point."""
    points, struck = count(), []

    def profile(frame, event, _):
        is_point = runs_handlers(frame, event) and not frame.f_code.co_filename.endswith(UNSAFE)
        if is_point and next(points) == point:
            struck.append(f"{frame.f_code.co_filename}:{frame.f_lineno}, {event}")
            raise error

    gc.disable()  # the finalizers of earlier garbage would swallow it
    try:
        sys.setprofile(profile)
        call()
    except BaseException as raised:
        if raised is not error:
            raise AssertionError(f"another exception after one at {struck}") from raised
        return True
    finally:
        sys.setprofile(None)
        gc.enable()
    assert not struck, "the exception was swallowed"
    return False


def free_abandoned_sockets(db):
    """Free them while their warnings are ignored, and not during a later test.

    A client keeps a connection as busy if the interrupt came just as it left or entered the pool.
    """
    if isinstance(db, dengine.Client):
        for endpoint in db._endpoints:
            for address in endpoint.addresses:
                address.busy.clear()
    gc.collect()


@pytest.mark.parametrize("db", BLOCKING, indirect=True)
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.long] * (name not in QUICK)) for name in CALLS]
)
@pytest.mark.timeout(600)  # thousands of points, each with two calls
def test_every_point_of_a_call(db, name, record_property):
    for key, value in DATA.items():
        db.put(key, value)
    jobs(db)["first"] = Job("a")
    dengine.Cache(db).set("k", [1])
    CALLS[name](db, next(numbers))  # imports what it needs
    tried = 0
    for kind in (KeyboardInterrupt, TimeoutError, TimeLimit):
        for point in count():
            if not interrupt(lambda: CALLS[name](db, next(numbers)), point, kind("time is up")):
                break
            tried += 1
            assert {key: db.entry(key).value for key in DATA} == DATA
            assert all(each._exiting for each in [*db._renewer.renewals._held.values()])
            CALLS[name](db, next(numbers))
    assert tried
    record_property("points", tried)
    free_abandoned_sockets(db)


@pytest.mark.parametrize("db", ["Client-plain"], indirect=True)
@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeoutError, TimeLimit])
def test_every_point_of_a_search_for_the_leader(db, kind):
    """Other calls begin one only every few seconds."""
    db.put("a", "1")
    for point in count():
        db._leader.search, db._leader.countdown, db._leader.due = None, 0, 0.0
        if not interrupt(lambda: db.get("a"), point, kind("time is up")):
            break
        assert db.get("a") == b"1"
    assert db._leader.due
    free_abandoned_sockets(db)


@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeoutError, OSError])
def test_every_point_of_the_memory_check_for_a_thread(kind):
    """Calls seldom start a thread, since they keep the one that the first call has started."""
    for point in count():
        if not interrupt(require_thread_memory, point, kind("time is up")):
            break
    assert point


@pytest.mark.parametrize("db", BLOCKING, indirect=True)
@pytest.mark.long
def test_an_interrupted_iterator_skips_no_page(db):
    """It may lose the item that it was returning, or refuse to continue."""
    keys = [b"%03d" % i for i in range(150)]
    with db.batch() as changes:
        for key in keys:
            changes[key] = bytes(1000)
    for point in count(0, 7):
        found, rows = [], db.items()
        if not interrupt(lambda: found.extend(rows), point, TimeoutError()):  # noqa: B023
            break
        try:
            found.extend(rows)
        except dengine.errors.UnavailableError:
            continue
        except RuntimeError:  # it is used up, since the interrupt came after the last row
            pass
        assert len({key for key, _ in found}) == len(found) >= len(keys) - 1
    free_abandoned_sockets(db)


@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeoutError])
@pytest.mark.long
def test_an_interrupted_close_unlocks_the_directory(tmp_path, kind):
    for point in count():
        store = dengine.open(tmp_path, strategy="MemFirst", lock_timeout=0)
        assert store.add("n", ttl=600) == point + 1  # starts the thread that expires keys
        is_interrupted = interrupt(store.close, point, kind())
        store.close()
        if not is_interrupted:
            break
    assert point > 20


@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeoutError])
@pytest.mark.long
def test_keys_expire_after_an_interrupted_start_of_the_expiry_thread(tmp_path, kind):
    with dengine.open(tmp_path / "first") as store:
        store.put("a", "1", ttl=600)  # imports what it needs
    for point in count():
        with dengine.open(tmp_path / str(point), strategy="MemFirst") as store:
            if not interrupt(lambda: store.put("a", "1", ttl=600), point, kind()):
                break
            store.put("b", "1", ttl=0.1)
            eventually("the key expires", lambda: "b" not in store, 10)
    assert point > 5


@pytest.mark.parametrize("db", BLOCKING, indirect=True)
def test_a_lock_that_is_held_without_a_block_is_renewed(db):
    lock = db.lock("job")
    assert hasattr(lock, "__exit__")
    lock.__enter__()
    assert hasattr(lock, "__exit__")
    [lease] = db._renewer.renewals._held.values()
    assert not lease._exiting
    lock.__exit__(None, None, None)


@pytest.mark.long
@pytest.mark.timeout(120, method="thread")  # the default method needs SIGALRM itself
@pytest.mark.parametrize("strategy", ["MemFirst", "DiskFirst"])
def test_no_signal_handler_runs_within_a_step(tmp_path, strategy):
    """Its exception would stop the store. Some of Python's C functions run pending handlers."""

    def handler(_, frame):
        if db._driver.in_step:  # without a TTL, no other thread runs one
            places.add("".join(traceback.format_stack(frame, 2)))

    places = set()
    with dengine.open(tmp_path, strategy=strategy) as db:
        previous = signal.signal(signal.SIGALRM, handler)
        signal.setitimer(signal.ITIMER_REAL, 1e-4, 1e-4)
        try:
            for n in range(150):  # enough for new segments and snapshots
                db.put("large", bytes(2 << 20))
                db.txn(then=[{"add": {"key": "n"}}, {"delete_range": {"prefix": "b"}}] * 100)
                batch(db, n)
                if n % 30 == 0:
                    db.snapshot()
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, previous)
    assert not places, "\n".join(places)
