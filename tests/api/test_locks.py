"""Locks and leader election in all four classes: timeouts, lost leases, forks and cancellation.

tests/contract/test_locks.py covers mutual exclusion and the order of waiters.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import re
import signal
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import dengine
from dengine import AsyncClient, Client, Engine, errors
from dengine._api import locks
from dengine._api.leases import state as lease_state
from dengine.errors import LeaseLostError, OutcomeUnknownError
from tests.support.cluster import Cluster, eventually
from tests.support.engines import run, until
from tests.support.processes import child, finish, in_fork

SOON_S = 10.0


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a single-node cluster."""
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield f"http://127.0.0.1:{cluster.nodes[1].http}"


@pytest.fixture(params=["Store", "Client"])
def holder(request: pytest.FixtureRequest) -> Iterator[Any]:
    """A Store or a Client. The Client's node still has the keys of earlier tests."""
    if request.param == "Store":
        with dengine.open(request.getfixturevalue("tmp_path") / "s", strategy="MemFirst") as store:
            yield store
    else:
        with Client(request.getfixturevalue("url")) as client:
            yield client


@pytest.fixture(params=["Engine", "AsyncClient"])
def opened(request: pytest.FixtureRequest) -> Callable[[], Any]:
    """A factory for an Engine or an AsyncClient, to be used with `async with`."""

    @asynccontextmanager
    async def engine(directory: Path) -> AsyncIterator[Engine]:
        async with Engine.open(directory) as e:
            await e.wait_leader(SOON_S)
            yield e

    if request.param == "Engine":
        return partial(engine, request.getfixturevalue("tmp_path") / "e")
    return partial(AsyncClient, request.getfixturevalue("url"))


def queue_length(holder: Any, name: str) -> int:
    """Return the number of callers that hold the lock or wait for it."""
    return int(holder.count(name + "/lock@"))


class Thread(threading.Thread):
    """A thread that starts at once, and whose `end` joins it and re-raises its exception."""

    def __init__(self, work: Callable[[], object]) -> None:
        super().__init__(daemon=True)
        self.work, self.error = work, None
        self.start()

    def run(self) -> None:
        try:
            self.work()
        except BaseException as error:
            self.error = error

    def end(self) -> None:
        self.join(SOON_S)
        assert not self.is_alive()
        if self.error is not None:
            raise self.error


# ------------------------------------------------------------------------------------- threads
@pytest.mark.timing
def test_waiter_that_times_out_leaves_the_queue(holder: Any) -> None:
    with holder.lock("late"):
        started = time.monotonic()
        with (
            pytest.raises(TimeoutError, match="timed out waiting for the lock 'late'"),
            holder.lock("late", timeout=0.1),
        ):
            pass
        assert 0.1 <= time.monotonic() - started < 3
        with pytest.raises(TimeoutError), holder.lock("late", timeout=0):
            pass
        assert queue_length(holder, "late") == 1
    with holder.lock("late", timeout=0) as lock:  # the lock is free again
        assert not lock.lost
        with pytest.raises(ValueError, match="my own"):
            raise_in(holder, "another")
        assert queue_length(holder, "another") == 0


def raise_in(holder: Any, name: str) -> None:
    with holder.lock(name):
        raise ValueError("my own")


def test_lock_object_is_reusable_but_not_concurrently(holder: Any) -> None:
    lock = holder.lock("once")
    with pytest.raises(RuntimeError, match="not held; use `with`"):
        holder.put("k", "v", fence=lock)
    with lock:
        with pytest.raises(RuntimeError, match="already in use"):
            Thread(lock.__enter__).end()
        first = lock.token
        holder.put("k", "v", fence=lock)
    with lock:
        assert lock.token > first


def test_revoked_lease_fences_off_the_old_holder(holder: Any) -> None:
    """The next caller acquires the lock at once. The old holder cannot write with its fencing
    token, learns of the loss, and does not release the new holder's lock on exit."""
    with ExitStack() as first:
        lock = first.enter_context(holder.lock("taken", ttl=1))
        fence = lock.fence
        holder.put("fenced", "1", fence=fence)
        holder._revoke(lock._lease.id, None)
        with holder.lock("taken", timeout=0) as other:
            assert other.token > lock.token
            for write in (partial(holder.put, "fenced", "2"), partial(holder.delete, "fenced")):
                with pytest.raises(LeaseLostError, match="lock 'taken' is no longer held"):
                    write(fence=fence)
            with pytest.raises(LeaseLostError), holder.batch(fence=fence) as batch:
                batch["fenced"] = "2"
            with pytest.raises(LeaseLostError, match="lock 'taken' is no longer held"):
                holder.transact(lambda t: t.put("fenced", "2"), fence=fence)
            change = [{"put": {"key": "fenced", "value": "2"}}]
            for steps in ((), change), ([{"key": "fenced", "exists": False}], (), change):
                with pytest.raises(LeaseLostError, match="lock 'taken' is no longer held"):
                    holder.txn(*steps, fence=fence)
            assert holder.get("fenced") == b"1"
            assert lock.wait_lost(SOON_S), "the next renewal must detect the loss"
            with pytest.raises(
                LeaseLostError, match=r"'taken' was lost.*stop the work that it protects"
            ):
                lock.check()
            with pytest.raises(LeaseLostError, match="the lock 'taken' was lost because "):
                first.close()
            assert holder.transact(lambda t: t.put("fenced", "3") or t["fenced"], fence=other)
            assert holder.get("fenced") == b"3"
            read, missing = [{"get": {"key": "fenced"}}], [{"key": "fenced", "exists": False}]
            assert holder.txn((), read, fence=other)[::2] == (True, [b"3"])
            assert holder.txn(missing, change, read, fence=other)[::2] == (False, [b"3"])


def test_forked_child_does_not_inherit_a_lock(holder: Any) -> None:
    def check() -> None:
        assert lock.lost
        with pytest.raises(LeaseLostError, match="parent"):
            lock.check()
        lock.__exit__(None, None, None)  # must not release the parent's lock
        if isinstance(holder, Client):
            with pytest.raises(TimeoutError), holder.lock("fork", timeout=0):
                pass

    with holder.lock("fork") as lock:
        in_fork(check)
        holder.put("k", "v", fence=lock)


@pytest.mark.parametrize("ttl", [1, 600])
@pytest.mark.long
def test_waiter_that_loses_its_lease_queues_again(
    holder: Any, ttl: int, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It does so after the next renewal, however much of the TTL is left."""
    for name in ("RENEW_FRACTION", "BATCH_FRACTION"):
        monkeypatch.setattr(lease_state, name, getattr(lease_state, name) / ttl)
    monkeypatch.setattr(locks, "RETRY_DELAY_S", 0.01)

    def work() -> None:
        with holder.lock("place", ttl=ttl) as lock:
            tokens.append(lock.token)

    def waiter() -> int:
        names = [int(key[-16:], 16) for key in holder.keys("place/lock@")]
        return next((id for id in names if id != lock._lease.id), 0)

    tokens: list[int] = []
    with holder.lock("place", ttl=10 * ttl) as lock:
        thread = Thread(work)
        gone = eventually("the waiter is queued", waiter, SOON_S)
        holder._revoke(gone, None)
        eventually("the waiter is queued again", lambda: waiter() not in (0, gone), SOON_S)
        assert not tokens
    thread.end()
    assert tokens
    assert "lost our place in the queue for the lock 'place'" in caplog.text


# ------------------------------------------------------------------------------------- processes
HOLDER = """
import sys, time
from dengine import Client, errors

with Client(sys.argv[1]) as client:
    try:
        with client.lock("paused", ttl=1) as lock:
            fence = lock.fence
            print("acquired", lock.token, flush=True)
            sys.stdin.readline()
            print(lock.lost, flush=True)
            for token in (lock, fence):
                try:
                    client.put("written", "too late", fence=token)
                except errors.LeaseLostError as error:
                    print(error, flush=True)
            sys.stdin.read()  # the renewer warns only of a lease whose block has not ended
    except errors.LeaseLostError as error:
        print(error, flush=True)
"""


@pytest.mark.long
def test_paused_holder_loses_the_lock(url: str) -> None:
    """The holder is paused past its TTL and then tries a fenced write. The next waiter has died."""
    with Client(url) as client:
        first = child(HOLDER, url, stdin=-1)
        assert first.stdout.readline().startswith(b"acquired")  # type: ignore[union-attr]
        dead = child(HOLDER, url, stdin=-1)
        eventually("the waiter is queued", lambda: queue_length(client, "paused") == 2, SOON_S)
        try:
            os.kill(first.pid, signal.SIGSTOP)
            dead.kill()
            started = time.monotonic()
            with client.lock("paused", ttl=2, timeout=SOON_S) as lock:
                assert time.monotonic() - started > 0.5
                client.put("written", "by the next", fence=lock)
                os.kill(first.pid, signal.SIGCONT)
                first.stdin.write(b"\n")
                first.stdin.flush()
                warning = first.stderr.readline().decode()
                status, output, stderr = finish(first)
                assert client.get("written") == b"by the next"
            assert (status, stderr) == (0, "")
            assert re.fullmatch(r"lease \d+ is no longer renewed, because .*\n", warning)
            lost, local_error, refused, end = output.splitlines()
            assert lost == "True"
            assert local_error == end
            assert end.startswith("the lock 'paused' was lost")
            assert "not renewed for 0.8 s" in end
            assert refused.startswith("the lock 'paused' is no longer held with fencing token ")
        finally:
            finish(dead)
            first.kill()


# ------------------------------------------------------------------------------------- tasks
async def queued(e: Any, prefix: str, count: int) -> None:
    """Wait until `count` callers hold the lock or wait for it."""
    for _ in range(1_000_000):  # in practice, until the test's timeout
        if await e.count(prefix) >= count:
            return
        await asyncio.sleep(0)
    pytest.fail("too few waiters are queued")


def test_async_lock_object_cannot_be_entered_twice(opened: Callable[[], Any]) -> None:
    async def main() -> None:
        async with opened() as e, e.lock("twice", timeout=0) as lock:
            with pytest.raises(RuntimeError, match="already in use"):
                await lock.__aenter__()

    run(main())


class Interrupted(Awaitable[Any]):
    """Wraps an awaitable and cancels the current task at its nth suspension."""

    def __init__(self, what: Awaitable[Any], nth: int) -> None:
        self.what, self.nth = what, nth

    def __await__(self) -> Generator[Any, Any, Any]:
        steps = self.what.__await__()
        waits = 0
        try:
            found = next(steps)
            while True:
                waits += 1
                if waits == self.nth:
                    task = asyncio.current_task()
                    assert task is not None
                    task.cancel()
                try:
                    sent = yield found
                except BaseException as error:
                    found = steps.throw(error)
                else:
                    found = steps.send(sent)
        except StopIteration as done:
            return done.value


@pytest.mark.parametrize("held", [False, True])
def test_cancellation_at_every_suspension_point(opened: Callable[[], Any], held: bool) -> None:
    """The cancelled task must leave the queue, and the lock must be free afterwards."""

    async def main() -> None:
        async with opened() as e:

            async def take() -> None:
                async with e.lock("cancelled", ttl=100) as lock:
                    assert lock.token

            for nth in range(1, 200):
                first = e.lock("cancelled")
                if held:
                    await first.__aenter__()
                task = asyncio.create_task(wait_for(Interrupted(take(), nth)))
                if held:
                    await asyncio.wait([task], timeout=0.02)
                    await first.__aexit__(None, None, None)
                with suppress(asyncio.CancelledError):
                    await task
                async with e.lock("cancelled", timeout=0):
                    assert await e.count("cancelled/") == 1
                if not task.cancelled():
                    assert nth > 2
                    return
            pytest.fail("too many suspension points")

    async def wait_for(what: Awaitable[Any]) -> Any:
        return await what

    run(main())


@pytest.mark.long
def test_body_is_cancelled_when_the_lock_is_lost(opened: Callable[[], Any]) -> None:
    async def main() -> None:
        async with opened() as e:
            fences = []

            async def work() -> None:
                async with e.lock("lost", ttl=1) as lock:
                    fences.append(lock.fence)
                    await e._revoke(lock._lease.id, None)
                    await asyncio.Event().wait()

            async def change(t: Any) -> bool:
                t["k"] = "v"
                return True

            with pytest.raises(LeaseLostError, match="the lock 'lost' was lost because it expired"):
                await work()
            async with e.lock("lost", timeout=0):
                with pytest.raises(LeaseLostError):
                    await e.put("k", "v", fence=fences[0])
                with pytest.raises(LeaseLostError):
                    async with e.batch(fence=fences[0]) as batch:
                        batch["k"] = "v"
                with pytest.raises(LeaseLostError):
                    await e.transact(change, fence=fences[0])
                assert await e.transact(change) is True

    run(main())


# --------------------------------------------------------------------------------- leader election
@pytest.mark.long
def test_lead_campaigns_again_after_losing_leadership(
    holder: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks, "RETRY_DELAY_S", 0.01)
    tokens = []

    def work(lock: locks.Lock) -> str:
        tokens.append(lock.token)
        if len(tokens) == 1:
            holder._revoke(lock._lease.id, None)
            assert lock.wait_lost(SOON_S)
            return "lost"
        if len(tokens) == 2:
            holder._revoke(lock._lease.id, None)
            holder.put("k", "v", fence=lock)  # raises
        return "done"

    assert holder.lead("lead", work, ttl=1) == "done"
    assert len({*tokens}) == 3
    assert holder.lead("lead", lambda: "without a lock") == "without a lock"
    assert holder.lead("lead", lambda verbose=False: verbose) is False
    assert holder.lead("lead", lambda lock=None: lock.token) > max(tokens)


def test_loss_of_another_lease_propagates_from_lead(holder: Any) -> None:
    def work() -> None:
        raise LeaseLostError("another one")

    with pytest.raises(LeaseLostError, match="another one"):
        holder.lead("other", work)
    assert queue_length(holder, "other") == 0


def test_free_lock_needs_no_other_request(holder: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("_grant", "_lock_position", "put"):
        monkeypatch.setattr(type(holder), name, None)
    with holder.lock("free") as lock:
        assert [*holder.keys("free/")] == [b"free/lock@%016x" % lock._lease.id]
        assert holder.entry(lock._lease._lock_key).mod_revision == lock.token


@pytest.mark.parametrize("error", [OutcomeUnknownError, KeyboardInterrupt])
def test_lock_is_released_if_its_response_is_lost(
    holder: Any, monkeypatch: pytest.MonkeyPatch, error: type[BaseException]
) -> None:
    join = holder._join_lock

    def lose_response(_: Any, *arguments: Any) -> None:
        join(*arguments)
        raise error

    monkeypatch.setattr(type(holder), "_join_lock", lose_response)
    with pytest.raises(error), holder.lock("lost"):
        pass
    assert queue_length(holder, "lost") == 0


def test_lease_of_another_holder_survives_the_choice_of_its_id(
    holder: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks, "new_lease_id", iter([7, 7, 8]).__next__)
    with holder.lock("one"):
        with holder.lock("two") as two:
            assert two._lease.id == 8
        assert (queue_length(holder, "one"), queue_length(holder, "two")) == (1, 0)


def test_lead_retries_while_the_cluster_is_unavailable(
    holder: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In contrast, `lock` raises the error."""
    monkeypatch.setattr(locks, "RETRY_DELAY_S", 0.01)
    join, calls = holder._join_lock, []

    def late(_: Any, *arguments: Any) -> Any:
        calls.append(arguments)
        if len(calls) < 3:
            raise errors.NotProposedError("no leader")
        return join(*arguments)

    monkeypatch.setattr(type(holder), "_join_lock", late)
    with pytest.raises(errors.NotProposedError), holder.lock("late"):
        pass
    assert holder.lead("late", lambda: "there") == "there"


@pytest.mark.long
def test_async_lead_cancels_main_when_leadership_is_lost(
    opened: Callable[[], Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dengine._api.locks.tasks.RETRY_DELAY_S", 0.01)

    async def main() -> None:
        async with opened() as e:
            tokens, cancelled = [], []

            async def work(lock: Any) -> str:
                tokens.append(lock.token)
                if len(tokens) > 1:
                    return "done"
                await e._revoke(lock._lease.id, None)
                try:
                    await asyncio.Event().wait()
                except asyncio.CancelledError:
                    cancelled.append(lock.lost)
                    raise
                return "never"

            async def other() -> None:
                raise LeaseLostError("another one")

            assert await e.lead("lead", work, ttl=1) == "done"
            assert cancelled == [True]
            assert tokens == sorted({*tokens})
            with pytest.raises(LeaseLostError, match="another one"):
                await e.lead("lead", other)
            leading = asyncio.create_task(e.lead("lead", partial(asyncio.sleep, SOON_S)))
            await queued(e, "lead/", 1)
            leading.cancel()
            with pytest.raises(asyncio.CancelledError):
                await leading
            assert await e.count("lead/") == 0

    run(main())


@pytest.mark.long
def test_waiting_task_that_loses_its_lease_queues_again(
    opened: Callable[[], Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The task is not cancelled, because it never held the lock."""
    monkeypatch.setattr("dengine._api.locks.RETRY_DELAY_S", 0.01)

    async def main() -> None:
        async with opened() as e:

            async def work() -> int:
                async with e.lock("place", ttl=1) as lock:
                    return int(lock.token)

            async with e.lock("place") as lock:
                waiting = asyncio.create_task(work())
                await queued(e, "place/", 2)
                (gone,) = {int(key[-16:], 16) for key in await e.keys("place/")} - {lock._lease.id}
                await e._revoke(gone, None)
                await queued(e, "place/", 2)
            assert await waiting > lock.token

    run(main())


@pytest.mark.long
def test_lock_works_without_a_watch_history(tmp_path: Path) -> None:
    """Waiters fall back to polling."""

    async def main() -> None:
        async with Engine.open(tmp_path / "e", overrides={"watch.history_bytes": 0}) as e:

            async def later() -> int:
                async with e.lock("k") as lock:
                    return int(lock.token)

            async with e.lock("k") as lock:
                waiting = asyncio.create_task(later())
                await queued(e, "k/", 2)
            assert await waiting > lock.token

    run(main())


@pytest.mark.long
def test_lock_requests_grow_linearly_with_the_waiters(tmp_path, monkeypatch):
    """The node allows only four watches, but only the first waiter of a process needs one."""
    paths, drive = [], AsyncClient._drive
    monkeypatch.setattr(
        AsyncClient,
        "_drive",
        lambda self, wanted, *more: (paths.append(wanted.path), drive(self, wanted, *more))[1],
    )

    async def main(url):
        async def one():
            async with client.lock("stock", ttl=60) as lock:
                tokens.append(lock.token)

        tokens = []
        async with AsyncClient(url, timeout=20) as client:
            await asyncio.gather(*[one() for _ in range(500)])
        assert tokens == sorted(tokens)

    with Cluster(tmp_path, 1, settings={"watch.max_connections": 4}) as cluster:
        run(main(f"127.0.0.1:{cluster.nodes[1].http}"))
    assert len(paths) < 7 * 500
    assert not [path for path in paths if path.startswith("/kv?")]


@pytest.mark.long
def test_renewals_do_not_wait_for_other_calls(url):
    async def main():
        async with AsyncClient(url, max_calls=1) as client:
            assert client._loop_state().calls.take()  # simulate a slow call
            async with client.lease(1) as lease:
                granted = lease._sent
                await until("the lease is renewed", lambda: lease._sent > granted)

    run(main())


@pytest.mark.long
def test_release_that_fails_is_retried(url, caplog, monkeypatch):
    with Client(url) as client:
        failures, revoke = [errors.UnavailableError("down")] * 2, client._revoke

        def unreliable(*arguments):
            if failures:
                raise failures.pop()
            return revoke(*arguments)

        monkeypatch.setattr(client, "_revoke", unreliable)
        with client.lock("nightly", ttl=300):
            pass
        assert "could not be released" in caplog.text
        with client.lock("nightly", timeout=20):
            assert not failures


@pytest.mark.long
def test_locks_work_after_many_interrupts(tmp_path):
    def interrupted():
        def interrupt(*_):
            if armed:
                armed.clear()
                raise KeyboardInterrupt

        armed, rng = [], random.Random(1)
        logging.disable()
        signal.signal(signal.SIGALRM, interrupt)
        with dengine.open(tmp_path, strategy="MemFirst") as store:
            for number in range(500):
                try:
                    armed.append(True)
                    signal.setitimer(signal.ITIMER_REAL, rng.uniform(0.00005, 0.0006))
                    while armed:
                        with store.lock(f"job {number}", ttl=1, timeout=0):
                            pass
                except (KeyboardInterrupt, Exception):
                    armed.clear()
            with store.lock("afterwards", ttl=3) as lock:
                granted = lock.renewed
                eventually("the lease is renewed", lambda: lock.renewed > granted, 20)

    in_fork(interrupted)


def test_blocking_lead_rejects_an_async_function(store):
    async def main():
        """This coroutine would only run after leadership has been released."""

    for function in (main, lambda: main()):
        with pytest.raises(errors.RequestError, match="main is async"):
            store.lead("cleaner", function)


def test_blocking_lead_rejects_a_generator_function(store):
    def main():
        yield

    with pytest.raises(errors.RequestError):
        store.lead("cleaner", main)


@pytest.mark.long
def test_gevent(tmp_path, url):
    status, out, err = finish(
        child(
            """if True:
        import asyncio, sys, dengine
        client = dengine.Client(sys.argv[2])
        from gevent import monkey, spawn, joinall
        monkey.patch_all()

        def count(db):
            with db.lock("gevent"):
                db.put("gevent", str(int(db.get("gevent", 0)) + 1))

        with dengine.open(sys.argv[1]) as store:
            for db in (store, client):
                with db.mirror("gevent") as mirror:
                    joinall([spawn(count, db) for _ in range(5)], raise_error=True)
                    mirror.wait(db.entry("gevent").mod_revision, 20)
                    print(int(mirror["gevent"]))
        try:
            asyncio.run(dengine.Engine.open(sys.argv[1]).start())
        except dengine.errors.ConfigError as error:
            print("gevent" in str(error))
        """,
            tmp_path,
            url,
        )
    )
    assert (status, out.split()) == (0, ["5", "5", "True"]), err
