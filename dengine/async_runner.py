"""State machines in an event loop: where an Engine's user can look at them between two awaits.

It decides when the loop runs their commands, which version of a command is asked for while a
cluster is upgraded, and which loop is told of a result.
"""
from __future__ import annotations

import asyncio
import contextlib
import logging
import time
import weakref
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from dengine import children
from dengine._core.calls.orders import (
    give_up,
    made,
    members,
    order,
    order_once,
    orders,
    serve,
)
from dengine.comparing import Comparison
from dengine.errors import ClosedError, Error, RequestError, UnavailableError
from dengine.home import CLOSED
from dengine.machines import ENCODER, Command, Machine, Method, plain
from dengine.runner import ANNOUNCE, Runner, key_of, lost, method_of

if TYPE_CHECKING:
    from dengine._core.calls.engine import Consistency, Gate
    from dengine._core.node.turn import Turn

SLICE_S = 0.005                 # then others in the loop have a turn
FRESH_S = 1.0                   # how long it is known which versions all members have
AGAIN_S = 0.5                   # between two attempts to tell the others

log = logging.getLogger("dengine.machines")


class AsyncRunner:
    """The machines of one Engine. They run in the loop that it was made in."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self.runner = Runner(machines)
        self.runner.wake = self.told
        self.loop = asyncio.get_running_loop()
        self.results: dict[int, asyncio.Future[Any]] = {}
        self.waiting: dict[asyncio.Future[None], int] = {}      # for the order of this number
        self.called = False                     # `step` is
        self.ended = False                      # the engine was closed, or its node has stopped
        self._gate: Callable[[], Gate | None] = nobody
        self.fresh_until = 0.0
        self.telling: asyncio.Task[None] | None = None
        self.comparison: Comparison | None = None

    # -------------------------------------------------------------------------- from the node
    def attach(self, turn: Turn) -> None:
        self.turn = turn
        serve(turn, self.told)

    def told(self) -> None:
        """From any thread: there are orders, or a state was saved."""
        if not self.called:
            self.called = True
            with contextlib.suppress(RuntimeError):         # the loop was closed with its engine
                self.loop.call_soon_threadsafe(self.step)

    def step(self) -> None:
        """Runs what there is, for a while."""
        self.called = False
        if self.ended:                          # and somebody has asked since
            self.end()
            return
        try:
            more = self.runner.run(orders(self.turn), time.monotonic() + SLICE_S, self.results,
                                   settle, self.loop)
        except Exception as error:
            give_up(self.turn, error)
            return
        except BaseException:                   # Ctrl+C, in a loop that takes it so
            self.runner.begin_again()
            self.told()
            raise
        while self.results and (number := next(iter(self.results))) <= self.runner.number:
            settle(self.results.pop(number), lost("came with a snapshot of the leader"), well=False)
        for waiter, number in [*self.waiting.items()]:          # other threads add some
            if number <= self.runner.number:
                del self.waiting[waiter]
                settle(waiter, None, well=True)
        if more:
            self.told()
            self.turn.go_on()

    # ------------------------------------------------------------------------------ the calls
    def start(self, gate: Gate, node: int) -> None:
        """Once the node serves: tells the others which commands this program has."""
        self._gate, self.node = weakref.ref(gate), node     # a forgotten engine ends its node
        self.telling = asyncio.ensure_future(self.announce())
        self.comparison = Comparison(self.runner, node, self.report, self.apart,
                                     alone=lambda: len(members(self.turn)) < 2)

    async def announce(self) -> None:
        versions = self.runner.versions()
        while True:
            try:
                await self.reach()
                if self.runner.known.get(self.node) == versions:
                    return
                await self.send(ANNOUNCE, (self.node, versions))
            except Error as error:
                if not isinstance(error, UnavailableError) and error.outcome != "NOT_UPGRADED":
                    return                      # the engine is closed
                await asyncio.sleep(AGAIN_S)

    def report(self, key: bytes, args: Any) -> None:
        """From any thread, and whatever comes of it."""
        def send() -> None:
            with contextlib.suppress(Error):
                self.send(key, args).add_done_callback(seen)

        with contextlib.suppress(RuntimeError):
            self.loop.call_soon_threadsafe(send)

    def apart(self, work: Callable[[], bytes], done: Callable[[bytes], object]) -> None:
        def ended(result: bytes | None, why: str) -> None:
            if result is None:
                log.error("the states of two nodes could not be compared: %s", why)
                return
            with contextlib.suppress(RuntimeError):
                self.loop.call_soon_threadsafe(done, result)

        try:
            children.fork(work, ended)
        except OSError as error:
            log.error("the states of two nodes could not be compared: %s", error)

    @property
    def gate(self) -> Gate:
        gate = self._gate()
        if gate is None:
            raise ClosedError(CLOSED if self._gate is not nobody else
                              "the engine is not started: nothing was changed; use `async with`")
        return gate

    def send(self, key: bytes, args: Any) -> asyncio.Future[Any]:
        return order(self.gate, self.results, made(key, ENCODER.encode(args)))

    def close(self) -> None:
        if self.telling is not None:
            self.telling.cancel()
        self.end()

    def node_ended(self) -> None:
        """In the node's thread: it serves no more."""
        with contextlib.suppress(RuntimeError):
            self.loop.call_soon_threadsafe(self.end)

    def end(self) -> None:
        """Nothing is run here any more: who waits is told."""
        self.ended = True
        self.runner.close()
        for waiter in self.results.values():
            settle(waiter, lost("was not run here before the engine was closed"), well=False)
        gate = self._gate()
        for waiter in [*self.waiting]:
            settle(waiter, ClosedError(CLOSED) if gate is None else gate.refusal(), well=False)
        self.results.clear()
        self.waiting.clear()

    def newest(self, name: str, method: Method[Any, Any]) -> Method[Any, Any]:
        """The newest version of a command that all members have. Raises RequestError where there is
        none."""
        agreed = self.runner.agreed
        if not agreed or time.monotonic() > self.fresh_until:
            self.fresh_until = time.monotonic() + FRESH_S
            agreed = self.runner.agree(self.node, members(self.turn))
        version = agreed[name]
        if version == method.version:
            return method
        if version == 0:
            raise RequestError(f"not all nodes have a version of {name} that this program has: "
                               "nothing was changed; ask again when all run the new program")
        return method.older[version]

    async def ask(self, machine: str, name: str, args: Sequence[Any], named: Mapping[str, Any],
                  consistency: Consistency | None, once: bytes) -> Any:
        """A call that came from elsewhere. `once`: of a command that may come again, see
        `order_once`; else empty."""
        method = method_of(self.runner, machine, name)
        if not method.changes:
            given = method.natural(args, named)
            await self.reach(consistency)
            return await self.read(method, machine, given)
        method = self.newest(f"{machine}.{name}", method)
        what = made(key_of(machine, name, method.version),
                    method.encode(method.natural(args, named), {}), bool(once))
        if not once:
            return await order(self.gate, self.results, what)
        number = await order_once(self.gate, what, once)
        try:
            await self.ran(number)
        except Error:
            raise lost("was not run here before the node stopped") from None
        return await self.between(lambda: self.runner.result_of(number))

    async def read(self, method: Method[Any, Any], machine: str, args: Sequence[Any]) -> Any:
        return await self.between(
            lambda: plain(method.function(self.runner.machines[machine], *args)))

    async def between(self, look: Callable[[], Any]) -> Any:
        """What that gives in the loop of the machines, where no order is half done."""
        async def ask() -> Any:
            return look()

        if asyncio.get_running_loop() is self.loop:
            return look()
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(ask(), self.loop))

    async def reach(self, consistency: Consistency | None = "linearizable",
                    timeout: float | None = None) -> None:  # noqa: ASYNC109
        """Waits until the machines are as new as this consistency demands."""
        if consistency == "eventual":
            return
        await self.gate.pin(consistency=consistency, timeout=timeout)
        await self.ran(orders(self.turn).count)

    async def ran(self, number: int) -> None:
        """Waits until this order is done, or is the one that is being done. Raises what stopped the
        node."""
        if number > self.runner.number:
            waiter = asyncio.get_running_loop().create_future()
            self.waiting[waiter] = number
            self.told()
            await waiter


class AsyncCalls:
    """A machine as tasks call it: `await engine.machine("ledger").transfer("ann", "bob", 5)`."""

    def __init__(self, runner: AsyncRunner, name: str) -> None:
        if name not in runner.runner.machines:
            known = ", ".join(runner.runner.machines) or "none"
            raise RequestError(f"there is no machine {name!r}: nothing was changed; there is "
                               f"{known}")
        self._runner, self._name = runner, name

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        if name.startswith("__"):
            raise AttributeError(name)
        method = method_of(self._runner.runner, self._name, name)
        call = self._command(method) if method.changes else self._query(method)
        self.__dict__[name] = call
        return call

    def _command(self, method: Method[Any, Any]) -> Callable[..., Awaitable[Any]]:
        runner, gate, results, machine = (
            self._runner, self._runner.gate, self._runner.results, self._name)
        keys = {each: key_of(machine, method.name, each.version)
                for each in (method, *method.older.values())}
        name = f"{machine}.{method.name}"

        def call(*args: Any, timeout: float | None = None, **named: Any) -> Awaitable[Any]:
            chosen = runner.newest(name, method)
            return order(gate, results, made(keys[chosen], chosen.encode(args, named)), timeout)

        assert isinstance(method, Command)
        return call

    def _query(self, method: Method[Any, Any]) -> Callable[..., Awaitable[Any]]:
        runner, machine = self._runner, self._name

        async def call(*args: Any, consistency: Consistency | None = None,
                       timeout: float | None = None, **named: Any) -> Any:  # noqa: ASYNC109
            given = method.decoder.decode(method.encode(args, named))
            await runner.reach(consistency, timeout)
            return await runner.read(method, machine, given)

        return call


def nobody() -> None:
    """In place of a gate: the engine is not started."""


def seen(done: asyncio.Future[Any]) -> None:
    """An exception that is nobody's business."""
    if not done.cancelled():
        done.exception()


def settle(waiter: asyncio.Future[Any], value: Any, well: bool) -> None:
    """Tells a future of any loop."""
    loop = waiter.get_loop()
    if loop is asyncio._get_running_loop():
        if waiter.done():                       # cancelled meanwhile
            return
        if well:
            waiter.set_result(value)
        else:
            waiter.set_exception(value)
        return
    with contextlib.suppress(RuntimeError):     # that loop was closed: nobody waits any more
        loop.call_soon_threadsafe(settle, waiter, value, well)
