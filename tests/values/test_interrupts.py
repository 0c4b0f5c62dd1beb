"""Ctrl-C at any point of a call leaves nothing that blocks the next call."""

import gc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import count

import pytest

import dengine
from dengine._api import locks
from dengine._model.interrupts import ignoring
from tests.support.cluster import eventually
from tests.support.interrupts import runs_handlers

FILES = (
    "locks/__init__.py",
    "leases/threads.py",
    "requests/_sync.py",
    "leases/state.py",
    "once.py",
    "blocking.py",
    "_memoize.py",
    "contextlib.py",
)


def interrupt(call, step, files=FILES):
    """Raise KeyboardInterrupt at one of the points where Python handles signals, and return it."""
    steps = count()

    def profile(frame, event, _):
        is_point = runs_handlers(frame, event) and frame.f_code.co_filename.endswith(files)
        if is_point and next(steps) == step:
            raise KeyboardInterrupt

    gc.disable()  # a finalizer would swallow it
    try:
        sys.setprofile(profile)
        call()
    except KeyboardInterrupt as error:
        return error
    finally:
        sys.setprofile(None)
        gc.enable()
    return None


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("method", ["memoize", "once"])
def test_an_interrupted_call_can_be_repeated(store, monkeypatch, method):
    lock = store.lock
    monkeypatch.setattr(store, "lock", lambda name, ttl: lock(name, 60, timeout=5))
    call = {
        "memoize": dengine.Cache(store).memoize(key=str)(abs),
        "once": lambda n: store.once(str(n), lambda: n, int),
    }[method]
    call(-1)
    for step in count():
        error = interrupt(partial(call, step), step)  # a notebook keeps the traceback too
        assert call(step) == step
        assert not [key for key in store if locks.WAITERS in key]
        if error is None:
            break
    assert step > 50
    gc.collect()  # while the warning is ignored


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("reconnects", [False, True])
@pytest.mark.long
def test_an_interrupted_watch_of_a_shared_store_continues(tmp_path, reconnects):
    def poll():
        with suppress(TimeoutError):
            return next(watch)

    with dengine.open(tmp_path, shared=True, strategy="MemFirst") as store:
        for step in count():
            with store.watch("k", timeout=0) as watch, ThreadPoolExecutor(1) as pool:
                if reconnects:
                    watch._stream._link.shutdown()
                error = interrupt(poll, step, "streams.py")
                store["k"] = "v"
                eventually("the event arrives", lambda: pool.submit(poll).result(), 10)
            if error is None:
                break
    assert step > 5
    gc.collect()  # while the warning is ignored


@pytest.mark.long
def test_a_thread_does_not_wait_behind_an_interrupted_one(store):
    def take():
        with store.lock("job", timeout=20):
            pass

    with (
        ThreadPoolExecutor(1) as pool,
        store.lease() as lease,
        locks.queued((id(store), b"job", None), 0, threading.Event(), lease) as queue,
    ):
        with store.lock("job"):  # a free lock is taken without that queue
            waiter = pool.submit(take)
            eventually("the thread waits", lambda: len(queue) == 2, 20)
        lease.__exit__(None, None, None)
        waiter.result()


def test_function_that_looks_at_its_caller_is_no_signal_handler():
    """pydantic's TypeAdapter does that."""

    def fail():
        caller = sys._getframe(1)
        raise ValueError(caller)

    with ignoring(ValueError):
        fail()
