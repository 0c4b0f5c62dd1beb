"""Wraps an Engine or an AsyncClient in a blocking interface, so that tests can be shared."""

import asyncio
import inspect
import threading
from concurrent.futures import Future
from contextlib import contextmanager

from dengine import MachineProxy
from tests.support.cluster import SLOWDOWN

WAIT_S = 60 * SLOWDOWN


@contextmanager
def loop_in_thread():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def run(loop, function, *args, **named):
    """Call the function on the loop, and await its result if that is awaitable.

    `loop` runs in another thread, or is a function like `asyncio.run`.
    """

    async def call():
        result = function(*args, **named)
        return await result if inspect.isawaitable(result) else result

    if callable(loop):
        return loop(call())
    return asyncio.run_coroutine_threadsafe(call(), loop).result(WAIT_S)


def unwrapped(value):
    return value._inner if isinstance(value, Blocking) else value


class Blocking:
    def __init__(self, inner, loop):
        self._inner, self._loop = inner, loop

    def _wrap(self, value):
        awaited = hasattr(value, "__aenter__") or isinstance(value, MachineProxy)
        return Blocking(value, self._loop) if awaited else value

    def __getattr__(self, name):
        found = getattr(
            self._inner, "aclose" if name == "close" and hasattr(self._inner, "aclose") else name
        )
        if not callable(found):
            return found
        return lambda *args, **named: self._wrap(
            run(self._loop, found, *args, **{key: unwrapped(each) for key, each in named.items()})
        )

    def transact(self, function, **named):
        """Run the blocking function in a thread, with a wrapper around the async transaction."""
        return self.__getattr__("transact")(
            lambda t: asyncio.to_thread(function, Blocking(t, self._loop)), **named
        )

    def lead(self, name, main, **named):
        return self.__getattr__("lead")(
            name, lambda lead=None: asyncio.to_thread(main, lead), **named
        )

    def __enter__(self):
        """Run the `async with` in a task of its own, because it must enter and exit in one task."""
        entered, self._leave = Future(), Future()

        async def body():
            async with self._inner:
                entered.set_result(None)
                await asyncio.wrap_future(self._leave)

        self._body = asyncio.run_coroutine_threadsafe(body(), self._loop)
        self._body.add_done_callback(
            lambda done: entered.done() or entered.set_exception(done.exception())
        )
        entered.result(WAIT_S)
        return self

    def __exit__(self, kind, error, trace):
        if not self._leave.done():
            self._leave.set_result(None) if error is None else self._leave.set_exception(error)
        self._body.result(WAIT_S)

    def __next__(self):
        return run(self._loop, anext, self._inner)

    def __getitem__(self, key):
        return self._inner[key]

    def __setitem__(self, key, value):
        self._inner[key] = value

    def __delitem__(self, key):
        del self._inner[key]


def wrapped(db, value):
    return Blocking(value, db._loop) if isinstance(db, Blocking) else value
