"""Runs state machines in an event loop, so that tasks can safely read them between awaits.

This module schedules the runner, submits commands in a version that all members support, and
delivers results to callers in any event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import decimal
import math
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from dengine._core.calls.machine_loop import CommandContext, is_only_success, pop_settled, release
from dengine._core.calls.machines import (
    attach_runner,
    build_command,
    get_machine_log,
    members,
    propose,
    propose_once,
    propose_quietly,
    stop_node,
)
from dengine._core.node.status import has_writes, report
from dengine._machines.agreement import ANNOUNCE_RETRY_S, POLL_S, STUCK_S, Agreement
from dengine._machines.base import Machine
from dengine._machines.command_results import outcome_unknown, run_query
from dengine._machines.divergence import DivergenceDetector
from dengine._machines.method import Method
from dengine._machines.runner import Runner
from dengine._machines.state import decimal_settings, log
from dengine._machines.verdicts import OUTCOMES
from dengine._machines.versions import key_of
from dengine._model.outcomes import failure
from dengine.errors import (
    CLOSED,
    ClosedError,
    Error,
    FatalError,
    FormatError,
    NoSpaceError,
    RequestError,
    UnavailableError,
)

if TYPE_CHECKING:
    from dengine._core.calls.engine import Consistency, LocalEngine
    from dengine._core.node.driver import Driver

SLICE_S = 0.005  # run commands this long before yielding to the event loop
# After commands and queries have run this long, a node that serves clients is given the GIL.
BUSY_S = 0.01
MAX_PAUSE_S = 0.1  # the longest wait for the node's loop in `yield_to_node`
VERSIONS_TTL_S = 1.0  # how long the agreed command versions are cached
ANNOUNCE_WAIT_S = 3.0  # how long a new command waits for a member that has announced nothing
LAST_OUTCOMES_S = 1.0  # how long a member that stops waits for the last outcomes
TICK_S = 0.25  # timer interval while an outcome is not final
WAITING = "this node's state machines are waiting for the other nodes"
# This stands in for `Saver.resets` and never equals it, so that the query is tried again.
NOT_RUN = -1
FIRST_ATTEMPT = b"\xff" * 8  # the end of a client session's fields; see shared/wire.pxd

T = TypeVar("T")
PendingCall = tuple[asyncio.Future[Any], Callable[[], object]]  # of a caller in another loop


class WeakEngine:
    """A weak reference to the engine, so that a dropped engine stops its node."""

    reference: weakref.ref[LocalEngine] | None = None  # None until the engine is started

    def get(self) -> LocalEngine:
        if self.reference is None:
            raise ClosedError("the engine is not started; use `async with`")
        if (engine := self.reference()) is None:
            raise ClosedError(CLOSED)
        return engine

    def closed_error(self) -> Exception:
        engine = None if self.reference is None else self.reference()
        return ClosedError(CLOSED) if engine is None else engine._closed_error()


class AsyncRunner:
    """Runs the machines of one Engine in the event loop in which it was created.

    Only that loop's thread runs the machines and uses the timers. Any thread may register a caller
    in `results`, `waiting` or `pending_calls`, and must check `ended` afterwards. The thread that
    removes a caller resolves its future.
    """

    def __init__(self, machines: Mapping[str, Machine], node_has_thread: bool = False) -> None:
        self.runner = Runner(machines)
        # Releases up to 0.7 ran such a node's commands in the node's thread, and so with a new
        # decimal context.
        if node_has_thread:
            self.runner.decimal_context = decimal.Context()
            self.runner.decimal_settings = decimal_settings(self.runner.decimal_context)
        self.runner.wake = self.schedule_step
        self.versions = self.runner.versions
        self.loop = asyncio.get_running_loop()
        self.engine = engine = WeakEngine()
        self.agreement = Agreement(
            self.runner,
            self.loop,
            lambda data: propose_once(engine.get(), data),
            lambda data: propose_quietly(engine.get(), data),
        )
        self.results: dict[int, asyncio.Future[object]] = {}  # callers, by command number
        self.waiting: dict[asyncio.Future[object], tuple[int, bool]] = {}  # see `wait_settled`
        self.pending_calls: dict[int, PendingCall] = {}  # by their future's id; see `in_loop`
        # This is the loop that serves remote clients.
        self.serving_loop: asyncio.AbstractEventLoop | None = None
        self.busy_s = 0.0  # see `yield_to_node`
        self.refusing = False  # the runner is stuck, and will be for a while
        self.has_caught_up = False  # it has at least once run all committed commands
        self.needs_snapshot = False  # `finish` has saved a state, which is not on disk yet
        # No command runs while the log is being read, because a later state may replace it.
        self.is_reading_log = True
        self.initial_state: list[bytes] = []  # a single node logs it with its first command
        self.scheduled = False  # a call to `step` is pending
        self.ended = False  # the engine was closed, or its node has stopped
        # The machines' loop has noticed the end, so no command is running.
        self.is_state_final = False
        # The cache of `choose_version`, the agreed versions it is based on, and its expiry time.
        self.chosen: dict[tuple[str, Method], tuple[bytes, Method]] = {}
        self.agreed: dict[str, int] = {}
        self.fresh_until = 0.0
        self.members: list[int] = []  # the members for which `agreed` was computed
        self.delayed: dict[asyncio.AbstractEventLoop, deque[DelayedCommand]] = {}
        self.announcing: asyncio.Task[None] | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.error: Exception | None = None  # the error that stopped the node

    # ---------------------------------------------------------------------------------- life cycle
    def attach(self, driver: Driver) -> None:
        self.driver = driver
        self.node = self.runner.node = node = report(driver)["node_id"]
        self.runner.peers = lambda: [each for each in members(driver) if each != node]
        agreement = self.agreement
        self.detector = DivergenceDetector(
            self.runner,
            agreement.report,
            is_idle=lambda: len(members(driver)) < 2 or not agreement.caught_up,
        )
        attach_runner(driver, self.on_commands)

    @property
    def is_single(self) -> bool:
        return members(self.driver) == [self.node]

    async def replay(self, engine: LocalEngine) -> None:
        """Run the commands that the node has applied. Raise if the program cannot replay them.

        Call this in the machines' loop.
        """
        runner = self.runner
        # A single node commits its whole log right away, so it waits for that.
        if self.is_single:
            with contextlib.suppress(UnavailableError):
                await engine._pin(consistency="linearizable")
        self.is_reading_log = False
        count = get_machine_log(self.driver).count
        self.step()
        while runner.number < count and not (
            self.error or self.ended or runner.stuck or runner.missing
        ):
            await asyncio.sleep(0)
            self.step()
        if self.error is not None:
            raise self.error
        if self.is_single and not self.ended:
            if runner.stuck:
                raise runner.replay_error()
            if any(runner.unsaved.values()):
                self.initial_state = [*runner.pieces_for_next_start()]
            # The announcement must precede the first command in the log.
            if not self.versions.is_announced(self.node):
                with contextlib.suppress(UnavailableError, NoSpaceError):
                    await propose_once(engine, runner.announcement())
                    self.step()

    async def replay_in_worker(self, engine: LocalEngine) -> None:
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self.replay(engine), self.loop))

    def start(self, engine: LocalEngine) -> None:
        """Announce this program's commands, once the node serves."""
        self.is_reading_log = False
        self.engine.reference = weakref.ref(engine)
        self.announcing = asyncio.ensure_future(self.announce())

    async def announce(self) -> None:
        while True:
            try:
                await self.engine.get()._pin(consistency="linearizable")
                self.agreement.caught_up = True
                self.schedule_step()
                await self.wait_settled(get_machine_log(self.driver).count)
                await self.in_loop(self.runner.check_against_peers)
                self.has_caught_up = True
                if self.versions.is_announced(self.node):
                    return
                await self.agreement.append(self.runner.announcement())
            except FormatError as error:
                self.stop(error)
                return
            except (UnavailableError, NoSpaceError):
                await asyncio.sleep(ANNOUNCE_RETRY_S)
            except Error as error:
                if not isinstance(error, (ClosedError, FatalError)):
                    log.error("this node cannot announce its state machines: %s", error)
                return

    def stop(self, error: Exception) -> None:
        if self.error is None and not self.ended:
            self.error = error
            stop_node(self.driver, error)

    async def finish(self, seconds: float) -> None:
        """Call this before closing, once no new calls arrive.

        It saves the state, so that the next program need not run any earlier command.
        """
        await self.finish_calls(seconds)
        if self.ended or self.error or not (self.engine.reference and self.loop.is_running()):
            return
        try:
            await (self.log_state(seconds) if self.is_single else self.save_locally(seconds))
        except (Error, TimeoutError) as error:
            log.warning("the state machines were not saved before closing: %r", error)

    async def log_state(self, seconds: float) -> None:
        """Append the state of a single node to its log."""
        if self.runner.has_new_commands(get_machine_log(self.driver)):
            async with asyncio.timeout(seconds):
                await self.wait_settled(get_machine_log(self.driver).count)
                # The machines' loop may be blocked, so it must respond within the timeout.
                await self.in_loop(self.step)
            for piece in await self.in_loop(self.runner.pieces_for_next_start):
                await self.agreement.append(piece)

    async def save_locally(self, seconds: float) -> None:
        """Save the state of a member for a last snapshot, which needs no majority, and end."""
        runner = self.runner

        def save() -> None:
            self.step()
            is_new = runner.has_new_commands(get_machine_log(self.driver))
            if (is_new or any(runner.unsaved.values())) and not (self.ended or self.error):
                self.needs_snapshot = runner.save_settled()
            # The runner ends here, because the next start would have to run any later command
            # again.
            self.end()

        # A node that has never caught up saves nothing, because the other nodes may not accept its
        # program.
        if not self.has_caught_up:
            return
        async with asyncio.timeout(seconds):
            # The machines' loop may be blocked, so it must respond within the timeout.
            await self.in_loop(self.step)
        count = get_machine_log(self.driver).count
        # Wait for the remaining outcomes, as another node may have acknowledged these commands.
        if runner.settled < count:
            with contextlib.suppress(Error, TimeoutError):
                async with asyncio.timeout(LAST_OUTCOMES_S):
                    await self.wait_settled(count)
        await self.in_loop(save)
        if runner.needed:
            raise UnavailableError(WAITING)

    async def save(self) -> None:
        """Replace the commands so far by the saved state, so that a snapshot can omit them."""

        def begin() -> int:
            """Return the last command of the state to wait for."""
            self.step()
            if not (self.runner.saving or self.runner.stuck or self.ended or self.error):
                self.runner.save()
            return self.runner.number

        try:
            number = await self.in_loop(begin)
        except Error:
            # The node has stopped. Taking the snapshot will report that.
            return
        end = time.monotonic() + STUCK_S
        while get_machine_log(self.driver).state_number < number:
            is_overdue = not self.runner.saving and time.monotonic() >= end
            if self.ended or self.runner.saver.error or is_overdue:
                break
            await asyncio.sleep(POLL_S)

    async def finish_calls(self, seconds: float) -> None:
        """Wait for the commands that were started. Recording their outcomes needs the engine."""
        end = time.monotonic() + seconds
        was_busy = True
        while time.monotonic() < end and not self.ended and self.loop.is_running():
            is_busy = bool(self.results or self.delayed) or has_writes(self.driver)
            # One idle check is not enough, as a result may be on its way to this loop.
            if not (is_busy or was_busy):
                return
            was_busy = is_busy
            await asyncio.sleep(0.001)

    def node_ended(self) -> None:
        """Call `end` after the pending step. Called in any thread when the node stops."""
        try:
            if not self.ended:
                self.loop.call_soon_threadsafe(self.end)
        except RuntimeError:  # the loop is closed
            self.end()

    def end(self) -> None:
        """Stop running commands, and fail all pending calls. Thread-safe.

        It cannot wait for the machines' loop, which may have stopped.
        """
        self.ended = True
        self.runner.close()
        self.fail_after_end()
        if self.loop is asyncio._get_running_loop():
            self.end_in_loop()
        else:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(self.end_in_loop)

    def end_in_loop(self) -> None:
        self.is_state_final = True
        for pending in (self.announcing, self.timer, self.agreement.transfer):
            if pending is not None:
                pending.cancel()
        self.announcing = self.timer = None

    def fail_after_end(self) -> None:
        """Fail the calls that were registered before or after `end`. Thread-safe."""
        closed_error = self.engine.closed_error
        self.fail_waiters("had no final outcome when the engine was closed", closed_error)
        for key, (waiter, _) in self.pending_calls.copy().items():
            if self.pending_calls.pop(key, None) is not None:
                resolve(waiter, closed_error(), ok=False)

    def fail_waiters(self, reason: str, query_error: Callable[[], Exception]) -> None:
        """Fail the commands, for which `reason` explains the unknown outcome, and the queries."""
        for waiter in pop_settled(self.results, sys.maxsize):
            resolve(waiter, outcome_unknown(reason), ok=False)
        for waiter, (_, own) in self.waiting.copy().items():
            if self.waiting.pop(waiter, None) is not None:
                resolve(waiter, outcome_unknown(reason) if own else query_error(), ok=False)

    # ---------------------------------------------------------------------------------- scheduling
    def on_commands(self) -> None:
        """Called by the node. A record of successes that no caller awaits is left to the timer."""
        runner = self.runner
        if (
            self.results
            or self.waiting
            or self.timer is None
            or runner.undecided
            or not is_only_success(get_machine_log(self.driver), runner.verdicts.read, OUTCOMES)
        ):
            self.schedule_step()

    def schedule_step(self) -> None:
        """Schedule `step`, because commands have arrived or a save has finished. Thread-safe."""
        if self.ended:
            self.fail_after_end()
        elif not self.scheduled:
            self.scheduled = True
            try:
                self.loop.call_soon_threadsafe(self.step)
            except RuntimeError:  # the loop is closed, so no command will run again
                self.end()

    def step(self) -> None:
        """Run queued commands for one time slice, and wake the callers that are done."""
        self.scheduled = False
        if self.ended or self.error is not None:  # the node is stopping
            return
        if self.is_reading_log:
            self.runner.skim(get_machine_log(self.driver))
            self.driver.resume()
            return
        runner = self.runner
        agreement = self.agreement
        started = time.monotonic()
        try:
            more = runner.run(get_machine_log(self.driver), started + SLICE_S, self.results)
            if agreement.settled != runner.settled:
                agreement.note_progress()
            self.wake_waiters()
            if agreement.caught_up:
                agreement.participate(bool(self.results or self.waiting), self.is_own)
        except Exception as error:
            self.stop(error)
            return
        except BaseException:  # Ctrl-C, if the loop has no signal handler
            runner.invalidate()
            self.schedule_step()
            raise
        overdue = agreement.waited_s > STUCK_S
        self.refusing = runner.needed != 0 and (overdue or agreement.must_wait())
        if self.refusing or overdue:
            self.fail_waiters(
                "has no final outcome on this node", partial(failure, "NO_LEADER", what=WAITING)
            )
        if self.timer is None and runner.settled < runner.number:
            self.timer = self.loop.call_later(TICK_S, self.tick)
        if more:
            self.schedule_step()
        if more or runner.undecided:
            self.driver.resume()
        if self.serving_loop is not None:
            self.yield_to_node(self.serving_loop, started)

    def yield_to_node(self, loop: asyncio.AbstractEventLoop, started: float) -> None:
        """Count the work since `started`. After BUSY_S, wait for an iteration of the node's loop.

        That loop releases the GIL for each connection, and takes 5 ms to get it back from a busy
        thread. With hundreds of callers, the node would send no heartbeat for seconds.
        """
        self.busy_s += time.monotonic() - started
        if self.busy_s >= BUSY_S and loop is not self.loop:
            self.busy_s = 0.0
            iterated = threading.Event()
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(loop.call_soon, iterated.set)
                iterated.wait(MAX_PAUSE_S)

    def wake_waiters(self) -> None:
        runner = self.runner
        release(runner.held, runner.settled, self.results, self.loop, resolve)
        for waiter in pop_settled(self.results, runner.settled):
            resolve(
                waiter,
                outcome_unknown("arrived as part of another node's state, without its result"),
                ok=False,
            )
        for waiter, (number, own) in self.waiting.copy().items():
            reached = runner.number if self.agreement.full and not own else runner.settled
            if number <= reached and self.waiting.pop(waiter, None) is not None:
                value, ok = runner.cache.get(number) if own else (None, True)
                resolve(waiter, value, ok)

    def is_own(self, number: int) -> bool:
        return number in self.results or (number, True) in self.waiting.copy().values()

    def tick(self) -> None:
        """Count the wait for an outcome in ticks, which leaves out the time that commands take."""
        self.timer = None
        self.agreement.note_wait(TICK_S)
        self.step()

    # ------------------------------------------------------------------------ commands and queries
    def choose_version(
        self, machine: str, method: Method, may_wait: bool = True
    ) -> tuple[bytes, Method] | None:
        """Return the key and method of the newest version of a command that all members support.

        Return None if that is not known yet, and the caller `may_wait` in `wait_for_members`.
        Raise RequestError if there is none, and NotProposedError if this node cannot run commands.
        """
        if self.refusing:
            raise failure("PROPOSED_NOTHING", what=WAITING)
        if self.runner.saver.error:
            self.runner.check_backlog()
        agreed = self.versions.agreed
        if agreed is not self.agreed or not agreed or time.monotonic() > self.fresh_until:
            pieces, self.initial_state = self.initial_state, []
            for piece in pieces:
                self.agreement.append(piece).add_done_callback(lambda sent: sent.exception())
            agreed = self.agree()
        if (found := self.chosen.get((machine, method))) is not None:
            return found
        if self.members != members(self.driver):
            agreed = self.agree()
        if may_wait and not (self.has_caught_up or self.is_single):
            return None
        for name in (method.name, *method.formerly):
            if version := agreed.get(f"{machine}.{name}"):
                found = key_of(machine, name, version), method.older.get(version, method)
                if found[0] in self.runner.edited:
                    raise failure("PROPOSED_NOTHING", what=WAITING)
                self.chosen[machine, method] = found
                return found
        if may_wait and self.has_silent_peer():
            return None
        raise RequestError(
            f"not all nodes have a version of {machine}.{method.name} that this "
            "program supports; retry once all nodes run the new program"
        )

    def agree(self) -> dict[str, int]:
        self.fresh_until = time.monotonic() + VERSIONS_TTL_S
        self.chosen = {}
        self.members = members(self.driver)
        self.agreed = agreed = self.versions.agree(self.node, self.members, self.runner.used)
        return agreed

    def has_silent_peer(self) -> bool:
        """Return whether one has announced nothing, since it is new or has no machines."""
        return any(each not in self.versions.known for each in self.runner.peers())

    async def wait_for_members(
        self,
        machine: str,
        method: Method,
        timeout: float | None,  # noqa: ASYNC109
    ) -> None:
        """Catch up with the log, and give new members some time to announce a command."""
        runner = self.runner
        names = [f"{machine}.{name}" for name in (method.name, *method.formerly)]

        async def announced() -> None:
            while True:
                settled, is_silent = runner.settled, self.has_silent_peer()
                if any(map(self.agree().get, names)) or not is_silent:
                    return
                await self.wait_settled(settled + 1)

        try:
            async with asyncio.timeout(timeout):
                await self.engine.get()._pin(consistency="linearizable", timeout=timeout)
                await self.wait_settled(get_machine_log(self.driver).count)
                # After a timeout, `choose_version` rejects the command.
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(min(ANNOUNCE_WAIT_S, (timeout or math.inf) / 2)):
                        await announced()
        except (UnavailableError, TimeoutError):
            raise failure("PROPOSED_NOTHING", what=WAITING) from None

    def submit_delayed(self, may_wait: bool = True) -> None:
        """Submit this loop's delayed commands that need no longer wait, to keep them in order."""
        queue = self.delayed.get(asyncio.get_running_loop())
        # An error is ignored here, because the command's own task will get it again.
        with contextlib.suppress(Error):
            while queue and queue[0].submit(may_wait):
                pass

    async def call(
        self,
        machine: str,
        name: str,
        args: Sequence[object],
        named: Mapping[str, object],
        consistency: Consistency | None,
        idempotency: bytes,
        timeout: float | None = None,  # noqa: ASYNC109
        in_session: bool = False,
    ) -> Any:
        """Run a command or query for a remote client.

        `idempotency` identifies a command that may be retried (see `propose_once`), or is empty.
        """
        if self.serving_loop is None:
            self.serving_loop = asyncio.get_running_loop()
        method = self.runner.method(machine, name)
        if not method.changes:
            return await self.read(
                method, machine, method.from_json(args, named), consistency, timeout
            )
        may_wait = True
        while (found := self.choose_version(machine, method, may_wait)) is None:
            await self.wait_for_members(machine, method, timeout)
            may_wait = False
        key, method = found
        payload = build_command(
            key,
            method.encode(method.from_json(args, named), {}, self.versions.unknown[key]),
            bool(idempotency),
        )
        if not idempotency:
            return await propose(self.engine.get(), self.results, payload)
        # The first attempt in a session is new, so its result need not come from the cache.
        if in_session and idempotency.endswith(FIRST_ATTEMPT):
            return await propose(self.engine.get(), self.results, payload, timeout, idempotency)
        context = CommandContext()
        context.enter(payload)
        self.runner.cache.awaited[context.seed] = {}
        try:
            number = await propose_once(
                self.engine.get(), payload, idempotency, timeout, in_session
            )
            return await self.wait_settled(number, own=True)
        finally:
            del self.runner.cache.awaited[context.seed]

    async def read(
        self,
        method: Method,
        machine: str,
        args: Sequence[object],
        consistency: Consistency | None,
        timeout: float | None = None,  # noqa: ASYNC109
    ) -> object:
        """Run a query. Unless it is eventual, wait until the commands that it saw are final."""
        runner = self.runner
        query = partial(run_query, runner.machines[machine], method, args)

        def attempt(count: int) -> tuple[Any, bool, int, int]:
            """Query a state that has at least `count` commands.

            Return the result or the error, whether it is a result, the last command that the query
            saw, and `runner.saver.resets` then. A plain tuple is the quickest for that.
            """
            if runner.machine_log is None:
                self.step()
            if runner.needed or runner.number < count:
                return failure("NO_LEADER", what=WAITING), False, count, NOT_RUN
            # While the disk has no space for outcomes, the newest commands cannot become final.
            only_settled = count > 0 and self.agreement.full
            seen = runner.settled if only_settled else runner.number
            resets = runner.saver.resets
            try:
                result = runner.at_settled(query) if only_settled else query()
            except Error as error:
                return error, False, seen, resets
            return result, True, seen, resets

        try:
            if consistency == "eventual":
                value, ok, _, _ = await self.in_loop(partial(attempt, 0))
            else:
                is_final = False
                while not is_final:
                    await self.engine.get()._pin(consistency=consistency, timeout=timeout)
                    count = get_machine_log(self.driver).count  # includes all acknowledged commands
                    await self.wait_settled(count)
                    value, ok, seen, resets = await self.in_loop(partial(attempt, count))
                    await self.wait_settled(seen)
                    # After a reset, the state that the query saw may have been discarded.
                    is_final = seen <= runner.settled and resets == runner.saver.resets
            if not ok:
                raise value
            return value
        finally:
            value = None  # an exception would form a cycle with this frame

    async def in_loop(self, function: Callable[[], T]) -> T:
        """Call `function` while no command is in progress, in the machines' loop if need be."""
        if (loop := asyncio.get_running_loop()) is self.loop or self.is_state_final:
            return function()
        waiter: asyncio.Future[T] = loop.create_future()
        self.pending_calls[id(waiter)] = waiter, function
        try:
            # The callback gets the future's ID rather than the future, because the traceback of a
            # failed query can hold the loop's handle, and with it the arguments.
            self.loop.call_soon_threadsafe(self.run_pending_call, id(waiter))
        except RuntimeError:  # the loop is closed
            self.end()
        if self.ended:
            self.fail_after_end()
        try:
            return await waiter
        finally:
            # The future holds the exception, whose traceback holds this frame: a reference cycle.
            del waiter

    def run_pending_call(self, key: int) -> None:
        waiter, function = self.pending_calls.pop(key, (None, None))
        if waiter is None or function is None:  # `end` has already failed the call
            return
        started = time.monotonic()
        try:
            resolve(waiter, function(), ok=True)
        except Exception as error:
            resolve(waiter, error, ok=False)
        except BaseException:  # Ctrl-C, which may end the loop
            resolve(waiter, failure("NO_LEADER", what=WAITING), ok=False)
            raise
        finally:
            # The traceback of a failed query holds this frame, so the future would form a cycle.
            del waiter
        if self.serving_loop is not None:
            self.yield_to_node(self.serving_loop, started)

    async def wait_settled(self, number: int, own: bool = False) -> object:
        """Wait until the outcome of command `number` is final, and return it if it is our `own`.

        Other callers only wait until it has run if there is no space to record the outcome.
        """
        if not own and number <= self.runner.settled:
            return None
        waiter = asyncio.get_running_loop().create_future()
        self.waiting[waiter] = number, own
        self.schedule_step()
        try:
            return await waiter
        finally:
            # The entry is still there if the wait was cancelled.
            self.waiting.pop(waiter, None)
            # The future holds the exception, whose traceback holds this frame: a reference cycle.
            del waiter


class DelayedCommand:
    """A local call of a command that has to wait in `wait_for_members`."""

    def __init__(
        self,
        runner: AsyncRunner,
        machine: str,
        method: Method,
        args: Sequence[object],
        named: Mapping[str, object],
        timeout: float | None,
    ) -> None:
        self.runner = runner
        self.machine = machine
        self.method = method
        self.args = args
        self.named = named
        self.timeout = timeout
        # The arguments are encoded now, because the caller may change them during the wait.
        self.data = method.encode(args, named)
        self.result: Awaitable[object] | None = None  # once it is submitted
        self.loop = asyncio.get_running_loop()
        runner.delayed.setdefault(self.loop, deque()).append(self)

    async def run(self) -> object:
        try:
            await self.runner.wait_for_members(self.machine, self.method, self.timeout)
            self.runner.submit_delayed(may_wait=False)
            self.submit(may_wait=False)
        except Error:
            # The error does not count if a later call has submitted this command meanwhile.
            if self.result is None:
                raise
        finally:
            if self.result is None:
                self.leave_queue()
        assert self.result is not None
        try:
            return await self.result
        finally:
            # The future holds the exception, whose traceback holds this frame: a reference cycle.
            self.result = None

    def submit(self, may_wait: bool) -> bool:
        """Submit the command if its version is known, and return whether it is submitted."""
        runner, method = self.runner, self.method
        if self.result is None and (found := runner.choose_version(self.machine, method, may_wait)):
            key, chosen = found
            unknown = runner.versions.unknown[key]
            if unknown or chosen is not method:
                self.data = chosen.encode(self.args, self.named, unknown)
            command = build_command(key, self.data)
            self.result = propose(runner.engine.get(), runner.results, command, self.timeout)
            self.leave_queue()
        return self.result is not None

    def leave_queue(self) -> None:
        queue = self.runner.delayed[self.loop]
        queue.remove(self)
        if not queue:
            del self.runner.delayed[self.loop]


class AsyncCalls:
    """An async proxy for a machine: `await engine.machine("ledger").transfer("ann", "bob", 5)`."""

    def __init__(self, runner: AsyncRunner, name: str) -> None:
        runner.runner.require_machine(name)
        self._runner = runner
        self._name = name

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        if name.startswith("__"):
            raise AttributeError(name)
        method = self._runner.runner.method(self._name, name)
        call = self._command(method) if method.changes else self._query(method)
        self.__dict__[name] = call
        return call

    def _command(self, method: Method) -> Callable[..., Awaitable[object]]:
        runner = self._runner
        engine = self._runner.engine.get()
        results = self._runner.results
        machine = self._name

        def call(*args: object, timeout: float | None = None, **named: object) -> Awaitable[object]:
            if runner.delayed:
                runner.submit_delayed()
            if (found := runner.choose_version(machine, method)) is None:
                delayed = DelayedCommand(runner, machine, method, args, named, timeout)
                return asyncio.shield(delayed.run())  # cancelling only discards the result
            key, chosen = found
            data = chosen.encode(args, named, runner.versions.unknown[key])
            return propose(engine, results, build_command(key, data), timeout)

        return call

    def _query(self, method: Method) -> Callable[..., Awaitable[object]]:
        runner = self._runner
        machine = self._name

        async def call(
            *args: object,
            consistency: Consistency | None = None,
            timeout: float | None = None,  # noqa: ASYNC109
            **named: object,
        ) -> object:
            decoded = method.decode(method.encode(args, named))
            return await runner.read(method, machine, decoded, consistency, timeout)

        return call


def resolve(waiter: asyncio.Future[object], value: Any, ok: bool) -> None:
    """Set the result of a future that belongs to any loop, or its exception if not `ok`."""
    loop = waiter.get_loop()
    if loop is asyncio._get_running_loop():
        if waiter.done():  # it was cancelled
            return
        if ok:
            waiter.set_result(value)
        else:
            waiter.set_exception(value)
        return
    with contextlib.suppress(RuntimeError):  # that loop is closed, so nothing is waiting
        loop.call_soon_threadsafe(resolve, waiter, value, ok)
