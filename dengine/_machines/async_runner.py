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

from dengine._core.calls.machines import (
    give_up,
    level,
    made,
    members,
    order,
    order_once,
    orders,
    serve,
    voters,
)
from dengine._machines.base import ENCODER, Machine, Method
from dengine._machines.divergence import Comparison
from dengine._machines.runner import ANNOUNCE, Runner, answer, key_of, lost, method_of
from dengine._machines.verdicts import CONFIRM, PIECE, PIECE_BYTES, REQUEST, VOTE
from dengine._model.outcomes import failure
from dengine._system import fork
from dengine.errors import CLOSED, ClosedError, Error, RequestError, UnavailableError

if TYPE_CHECKING:
    from dengine._core.calls.engine import Consistency, Gate
    from dengine._core.node.driver import Driver

SLICE_S = 0.005                 # then others in the loop have a turn
FRESH_S = 1.0                   # how long it is known which versions all members have
AGAIN_S = 0.5                   # between two attempts to tell the others
LOOK_S = 0.25                   # between two looks at outcomes that are not final
VOTE_S = 1.0                    # then a majority of the votes is enough
STUCK_S = 5.0                   # then callers stop waiting for a final outcome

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
        self.agreed: dict[str, int] = {}        # from which `chosen` was made
        self.chosen: dict[tuple[str, Method[Any, Any]], tuple[bytes, Method[Any, Any]]] = {}
        self.telling: asyncio.Task[None] | None = None
        self.comparison: Comparison | None = None
        self.current = False                    # it has seen the whole log once since its start
        self.timer: asyncio.TimerHandle | None = None
        self.sending: asyncio.Task[None] | None = None      # its state, to another node
        self.voted = self.confirmed = (0, 0)    # `resets` of the runner, and the last order covered
        self.waits_for, self.waits_since = 0, 0.0           # the first undecided order
        self.asked_at = 0.0                     # for the state of another node
        self.error: Exception | None = None     # that has stopped the node

    # -------------------------------------------------------------------------- from the node
    def attach(self, driver: Driver) -> None:
        self.driver = driver
        serve(driver, self.told)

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
        if self.error is not None:              # the node is stopping
            return
        runner = self.runner
        try:
            more = runner.run(orders(self.driver), time.monotonic() + SLICE_S, self.results, settle,
                              self.loop)
            if self.current and (runner.undecided or runner.verdicts.ballots
                                 or runner.verdicts.requests):
                self.take_part()
        except Exception as error:
            self.error = error
            give_up(self.driver, error)
            return
        except BaseException:                   # Ctrl+C, in a loop that takes it so
            runner.begin_again()
            self.told()
            raise
        while self.results and (number := next(iter(self.results))) <= runner.settled:
            settle(self.results.pop(number), lost("came with the state of another node"),
                   well=False)
        for waiter, number in [*self.waiting.items()]:          # other threads add some
            if number <= runner.settled:
                del self.waiting[waiter]
                settle(waiter, None, well=True)
        if self.timer is None and (runner.stuck or not runner.verdicts.is_final(runner.number)):
            self.timer = self.loop.call_later(LOOK_S, self.look)
        if more:
            self.told()
        if more or runner.undecided:
            self.driver.resume()

    async def replay(self, gate: Gate) -> None:
        """Runs the commands that the node has applied. Raises what its program cannot replay."""
        if len(members(self.driver)) < 2:         # its whole log is committed within a moment
            with contextlib.suppress(UnavailableError):
                await gate.pin(consistency="linearizable")
        count = orders(self.driver).count
        while self.runner.number < count and not (self.error or self.ended or self.runner.stuck
                                                  or self.runner.lacking[0]):
            self.step()
            await asyncio.sleep(0)
        if self.error is not None:
            raise self.error
        if self.runner.stuck and len(members(self.driver)) < 2:
            self.step()                         # the log may hold a state that gets it further
            if self.runner.stuck:
                raise self.runner.cannot_replay()

    # ----------------------------------------------------------- agreeing on outcomes: verdicts.py
    def take_part(self) -> None:
        """Sends what the other nodes need from this one. Raises FormatError if none can go on."""
        runner, verdicts = self.runner, self.runner.verdicts
        if runner.stuck:
            if level(self.driver) < 3 or {*runner.peers()} <= {*verdicts.requests}:
                raise runner.cannot_replay()
            if time.monotonic() > self.asked_at + STUCK_S:
                self.asked_at = time.monotonic()
                log.error("%s; this node waits for the state of another one", runner.mismatch())
                self.report(REQUEST, (self.node, runner.stuck))
            return
        self.asked_at = 0.0
        if runner.undecided and (runner.resets, next(reversed(runner.undecided))) > self.voted:
            above = self.voted[1] if self.voted[0] == runner.resets else 0
            self.vote([node for node, up in voters(self.driver).items() if up], above)
        if any(number <= runner.settled for number in verdicts.open_ballots()):
            self.confirm()
        if self.sending is None and any(number <= runner.settled
                                        for number in verdicts.requests.values()):
            self.sending = self.loop.create_task(self.send_state())

    def vote(self, needed: list[int], above: int) -> None:
        """Votes on the undecided orders after `above`. All voters are needed, unless `needed` has
        a majority of them."""
        all_voters = {*voters(self.driver)}
        quorum = {self.node, *needed}
        if 2 * len(quorum & all_voters) <= len(all_voters):
            quorum |= all_voters
        vote = self.runner.vote(self.node, sorted(quorum), above)
        if numbers := vote[1] + vote[2]:
            self.voted = max(self.voted, (self.runner.resets, max(numbers)))
            self.report(VOTE, vote)

    def confirm(self) -> None:
        if (self.runner.resets, self.runner.settled) > self.confirmed:
            self.confirmed = self.runner.resets, self.runner.settled
            self.report(CONFIRM, ())

    async def leave(self) -> None:
        """Confirms the last commands before the engine is closed, if that is quick."""
        if not self.ended and not self.runner.verdicts.is_final(self.runner.settled):
            with contextlib.suppress(Error):
                await order_once(self.gate, self.order(CONFIRM, b""), None, LOOK_S)

    def look(self) -> None:
        """Repeats what may have been lost, and ends the waits that take too long."""
        self.timer, runner, now = None, self.runner, time.monotonic()
        if self.ended:
            return
        first = next(iter(runner.undecided), 0)
        if first != self.waits_for:
            self.waits_for, self.waits_since = first, now
        if self.current and first and not runner.stuck and now > self.waits_since + VOTE_S:
            ballot = runner.verdicts.ballots.get(first)
            self.vote([] if ballot is None else [*ballot.voters], 0)
        if first and now > self.waits_since + STUCK_S:
            self.release(lost("has no final outcome yet"), failure("NO_LEADER", what=(
                "the state machines of this node wait for the other nodes")))
        if self.current and not runner.verdicts.is_final(runner.settled):
            self.confirmed = 0, 0
            self.confirm()
        self.step()

    async def send_state(self) -> None:
        runner = self.runner
        try:
            head, state = (self.node, runner.settled, runner.verdicts.read), runner.settled_state()
            for at in range(0, len(state), PIECE_BYTES):
                number = await self.send(PIECE, (*head, at, len(state), state[at:at + PIECE_BYTES]))
            while runner.verdicts.read < number and not self.ended:  # noqa: ASYNC110
                await asyncio.sleep(SLICE_S)
        except (Exception, SystemExit) as error:        # of the cluster, or of the program's `save`
            log.error("the state of the machines could not be sent to another node: %r", error)
            await asyncio.sleep(STUCK_S)
        finally:
            self.sending = None
            self.told()

    async def save(self) -> None:
        """Replaces the commands so far by the state, so that a snapshot needs none of them."""
        def begin() -> int:
            self.step()
            if not (self.runner.saving or self.runner.stuck or self.ended or self.error):
                self.runner.save()
                if not self.runner.verdicts.is_final(self.runner.number):
                    self.confirm()
            return self.runner.number

        number, end = await self.between(begin), time.monotonic() + STUCK_S
        while orders(self.driver).kept < number and not self.runner.unsaved and (  # noqa: ASYNC110
                self.runner.saving or time.monotonic() < end) and not self.ended:
            await asyncio.sleep(SLICE_S)

    # ------------------------------------------------------------------------------ the calls
    def start(self, gate: Gate, node: int) -> None:
        """Once the node serves: tells the others which commands this program has."""
        self._gate, self.node = weakref.ref(gate), node     # a forgotten engine ends its node
        self.runner.peers = lambda: [each for each in members(self.driver) if each != node]
        self.telling = asyncio.ensure_future(self.announce())
        self.comparison = Comparison(self.runner, node, self.report, self.apart,
                                     alone=lambda: len(members(self.driver)) < 2)

    async def announce(self) -> None:
        versions = self.runner.versions()
        while True:
            try:
                await self.gate.pin(consistency="linearizable")
                self.current = True
                self.told()
                await self.reach()
                if self.runner.known.get(self.node) == versions:
                    return
                await self.ran(await self.send(ANNOUNCE, (self.node, versions)))
            except Error as error:
                if not isinstance(error, UnavailableError) and error.outcome != "NOT_UPGRADED":
                    return                      # the engine is closed
                await asyncio.sleep(AGAIN_S)

    def report(self, key: bytes, args: Any) -> None:
        """From any thread, and whatever comes of it."""
        def send() -> None:
            with contextlib.suppress(Error):
                self.send(key, args).add_done_callback(seen)

        if self.current:                        # else it concerns a past that had another program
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
            fork.fork(work, ended)
        except OSError as error:
            log.error("the states of two nodes could not be compared: %s", error)

    @property
    def gate(self) -> Gate:
        gate = self._gate()
        if gate is None:
            raise ClosedError(CLOSED if self._gate is not nobody else
                              "the engine is not started: nothing was changed; use `async with`")
        return gate

    def order(self, key: bytes, args: bytes, is_kept: bool = False) -> bytes:
        return made(key, args, is_kept, 0, 0,
                    self.runner.settled if level(self.driver) >= 3 else None)

    def send(self, key: bytes, args: Any) -> asyncio.Future[int]:
        return order_once(self.gate, self.order(key, ENCODER.encode(args)))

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
        if self.timer is not None:
            self.timer.cancel()
        if self.sending is not None:
            self.sending.cancel()
        gate = self._gate()
        self.release(lost("was not run here before the engine was closed"),
                     ClosedError(CLOSED) if gate is None else gate.refusal())

    def release(self, of_commands: Error, of_queries: Exception) -> None:
        """Ends all calls that wait, with these errors."""
        for number in [*self.results]:
            settle(self.results.pop(number), of_commands.again(), well=False)
        for waiter in [*self.waiting]:
            del self.waiting[waiter]
            settle(waiter, of_queries, well=False)

    def newest(self, machine: str, method: Method[Any, Any]) -> tuple[bytes, Method[Any, Any]]:
        """Returns the key and the newest version of a command that all members have. Raises
        RequestError where there is none."""
        if self.runner.unsaved:
            self.runner.check_room()
        agreed = self.runner.agreed
        if agreed is not self.agreed or not agreed or time.monotonic() > self.fresh_until:
            self.fresh_until, self.chosen = time.monotonic() + FRESH_S, {}
            agreed = self.agreed = self.runner.agree(self.node, members(self.driver))
        if (found := self.chosen.get((machine, method))) is not None:
            return found
        for name in (method.name, *method.formerly):
            if version := agreed.get(f"{machine}.{name}"):
                found = key_of(machine, name, version), method.older.get(version, method)
                self.chosen[machine, method] = found
                return found
        raise RequestError(f"not all nodes have a version of {machine}.{method.name} that this "
                           "program has: nothing was changed; ask again when all run the new "
                           "program")

    async def ask(self, machine: str, name: str, args: Sequence[Any], named: Mapping[str, Any],
                  consistency: Consistency | None, once: bytes) -> Any:
        """A call that came from elsewhere. `once`: of a command that may come again, see
        `order_once`; else empty."""
        method = method_of(self.runner, machine, name)
        if not method.changes:
            return await self.read(method, machine, method.natural(args, named), consistency)
        key, method = self.newest(machine, method)
        what = self.order(key, method.encode(method.natural(args, named), {},
                                             self.runner.unknown[key]), bool(once))
        if not once:
            return await order(self.gate, self.results, what)
        number = await order_once(self.gate, what, once)
        try:
            await self.ran(number)
        except Error:
            raise lost("has no final outcome on this node") from None
        return await self.between(lambda: self.runner.result_of(number))

    async def read(self, method: Method[Any, Any], machine: str, args: Sequence[Any],
                   consistency: Consistency | None,
                   timeout: float | None = None) -> Any:  # noqa: ASYNC109
        """Runs a query. A result that depends on undecided orders waits until they are final."""
        runner = self.runner
        while True:
            await self.reach(consistency, timeout)
            value, number, resets = await self.between(lambda: (
                answer(runner.machines[machine], method, args), runner.number, runner.resets))
            if consistency == "eventual":
                return value
            await self.ran(number)
            if resets == runner.resets:
                return value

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
        await self.ran(orders(self.driver).count)

    async def ran(self, number: int) -> None:
        """Waits until the outcome of this order is final. Raises what stopped the node."""
        if number > self.runner.settled:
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

        def call(*args: Any, timeout: float | None = None, **named: Any) -> Awaitable[Any]:
            key, chosen = runner.newest(machine, method)
            data = chosen.encode(args, named, runner.runner.unknown[key])
            return order(gate, results, runner.order(key, data), timeout)

        return call

    def _query(self, method: Method[Any, Any]) -> Callable[..., Awaitable[Any]]:
        runner, machine = self._runner, self._name

        async def call(*args: Any, consistency: Consistency | None = None,
                       timeout: float | None = None, **named: Any) -> Any:  # noqa: ASYNC109
            given = method.decoder.decode(method.encode(args, named))
            return await runner.read(method, machine, given, consistency, timeout)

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
