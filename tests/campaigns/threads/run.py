"""One run: a seed chooses a program, a class, the pauses, and whether another thread closes it.

    python -m tests.campaigns.threads.run SEED DIRECTORY

It prints the number of steps. Violations go to stderr, as do all stacks if it hangs or crashes.
"""

import asyncio
import faulthandler
import gc
import logging
import random
import sys
import threading
import traceback
import warnings
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future, InvalidStateError
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import uvloop

import dengine
from dengine.errors import ClosedError, LeaseLostError, UnavailableError
from tests.campaigns.threads.programs import PROGRAMS, THREADS, Program
from tests.campaigns.threads.switches import PACKAGE, Pauses
from tests.campaigns.threads.tally import Tally
from tests.support.any_class import done, is_async, using
from tests.support.cluster import SLOW_ELECTIONS, Cluster, eventually
from tests.support.leaks import new_threads
from tests.support.processes import WAIT_S

CLASSES = [
    "Store",
    "Engine",
    "Store-shared",
    "Engine-shared",
    "Client",
    "AsyncClient",
    "Engine-current",  # the node runs in the loop that opened it
    "Engine-cluster",  # a member of a cluster of three engines
]
HANG_S = 3 * WAIT_S
SETTINGS = {"http.request_timeout_ms": 13_000}  # the most that the other defaults allow
TALLY = {"tally": f"{Tally.__module__}:Tally"}
AFTER_CLOSE = ClosedError, UnavailableError, LeaseLostError  # what a call may then raise
# A server runs its state machines in a second thread.
PAUSED_SERVER = (
    "from tests.campaigns.threads.switches import Pauses; Pauses({}, {!r}).at_switches()"
)


@dataclass
class Plan:
    seed: int
    kind: str
    program: type[Program]
    strategy: str
    at_collections: bool  # where the threads pause, if not at switches
    close_after: int  # steps of all threads, or 0 to let them finish
    closers: tuple[str, ...]  # "opener" is the thread that opened it

    def __str__(self) -> str:
        closing = f"after step {self.close_after}" if self.close_after else "at the end"
        return (
            f"seed {self.seed}: {self.program.__name__} on {self.kind}, {self.strategy}, pauses at "
            f"{'collections' if self.at_collections else 'switches'}, closed {closing} by "
            f"{' and '.join(self.closers)}"
        )


def plan_of(seed: int) -> Plan:
    """Any 56 consecutive seeds have each program on each class."""
    chance, program = random.Random(seed), PROGRAMS[seed % len(PROGRAMS)]
    return Plan(
        seed,
        CLASSES[seed % len(CLASSES)],
        program,
        chance.choice(["MemFirst", "DiskFirst"]),
        chance.random() < 0.35,
        chance.choice([0, chance.randrange(1, program.steps * THREADS)]),
        chance.choice([("opener",), ("other",), ("opener", "other")]),
    )


def finish(coroutine: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine that uses a blocking class."""
    with suppress(StopIteration):
        coroutine.send(None)
        raise AssertionError("a blocking class has suspended a coroutine")


class Run:
    def __init__(self, plan: Plan, directory: Path) -> None:
        self.plan = plan
        self.directory = directory
        self.program = plan.program()
        self.steps: list[int] = []
        self.opened: Future[Any] = Future()
        self.closing: Future[None] = Future()  # the time for the close has come
        self.closed: Future[None] = Future()  # by the other thread
        self.cluster: Cluster | None = None
        self.pauses = Pauses(plan.seed)
        self.workers: list[threading.Thread] = []
        loops = [uvloop.run, asyncio.run]
        is_blocking = "Engine" not in plan.kind and "Async" not in plan.kind
        self.runners = [finish] if is_blocking else random.Random(plan.seed).sample(loops, 2)

    # ------------------------------------------------------------------------------------ classes
    @contextmanager
    def nodes(self) -> Iterator[None]:
        """Run the server that clients need, or configure the cluster of engines."""
        kind, strategy = self.plan.kind, self.plan.strategy
        if "Client" in kind:
            self.cluster = Cluster(self.directory, 1, strategy, {**SETTINGS, "machines": TALLY})
            self.cluster.prelude = PAUSED_SERVER.format(self.plan.seed, f"{PACKAGE}/_machines")
            with self.cluster:
                yield
            return
        if kind == "Engine-cluster":
            self.cluster = Cluster(self.directory, 3, strategy, SETTINGS | SLOW_ELECTIONS)
        yield

    def new_handles(self) -> list[Any]:
        """Return the object that the threads use, and the other members of its cluster."""
        kind, _, variant = self.plan.kind.partition("-")
        if "Client" in kind:  # a host name, so that threads resolve it
            return [
                getattr(dengine, kind)(f"http://localhost:{self.cluster.nodes[1].http}", WAIT_S)
            ]
        if variant == "cluster":
            configs = [node.config for node in self.cluster.nodes.values()]
            random.Random(self.plan.seed).shuffle(configs)
            return [dengine.Engine.open(each, machines={"tally": Tally()}) for each in configs]
        options = {
            "strategy": self.plan.strategy,
            "shared": variant == "shared",
            "machines": TALLY if variant == "shared" else {"tally": Tally()},
        }
        if kind == "Store":
            return [dengine.open(self.directory / "data", **options)]
        loop = "current" if variant == "current" else "own"
        return [
            dengine.Engine.open(self.directory / "data", loop=loop, overrides=SETTINGS, **options)
        ]

    async def enter(self, stack: AsyncExitStack) -> Any:
        db, *others = self.new_handles()
        for each in (*others, db):
            await stack.enter_async_context(using(each))
        await done(db.put("opened", ""))
        return db

    # ------------------------------------------------------------------------------------ threads
    async def opener(self) -> None:
        """Its event loop, in which an engine runs its machines, ends right after the close."""
        async with AsyncExitStack() as stack:
            self.opened.set_result(db := await self.enter(stack))
            event = self.closing if "opener" in self.plan.closers else self.closed
            await (asyncio.wrap_future(event) if is_async(db) else done(event.result()))

    async def closer(self) -> None:
        try:
            self.closing.result()
            if "other" in self.plan.closers and self.plan.kind != "AsyncClient":
                await done(self.opened.result().close())
        finally:
            self.closed.set_result(None)

    async def worker(self, thread: int) -> None:
        async with AsyncExitStack() as stack:
            db = self.opened.result()
            if self.plan.kind == "AsyncClient":  # it belongs to one loop
                db = await self.enter(stack)
            try:
                for number in range(self.program.steps):
                    await self.program.step(db, thread, number)
                    self.steps.append(thread)
                    if len(self.steps) >= self.plan.close_after > 0:
                        self.begin_close()
            except AFTER_CLOSE:
                if not self.closing.done() or "Client" in self.plan.kind:  # a client stays usable
                    raise

    def begin_close(self) -> None:
        with suppress(InvalidStateError):
            self.closing.set_result(None)
            self.pauses.stall_soon(self.workers)

    async def verifier(self) -> None:
        async with AsyncExitStack() as stack:
            await self.program.verify(await self.enter(stack))

    def start(self, work: Callable[[], Coroutine[Any, Any, None]], index: int) -> threading.Thread:
        runner = self.runners[index % len(self.runners)]
        thread = threading.Thread(target=lambda: runner(work()), daemon=True)
        thread.start()
        return thread

    def execute(self) -> None:
        threads, pauses = new_threads(), self.pauses
        pauses.is_on = False  # while the store opens
        (pauses.at_collections if self.plan.at_collections else pauses.at_switches)()
        opener = self.start(self.opener, 0)
        self.opened.result(WAIT_S)
        pauses.is_on = True
        closer = self.start(self.closer, 1)
        self.workers = [self.start(partial(self.worker, each), each) for each in range(THREADS)]
        for worker in self.workers:
            worker.join()
        self.begin_close()
        closer.join()
        opener.join()
        pauses.is_on = False
        self.start(self.verifier, 0).join()
        eventually("all threads end", lambda: not threads(), WAIT_S)


class Violations(logging.Handler):
    """Reports what threads and finalizers raise, and the errors that are only logged."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.count = 0
        threading.excepthook = sys.unraisablehook = self.on_exception
        logging.getLogger().addHandler(self)
        warnings.simplefilter("error")

    def report(self, text: str) -> None:
        self.count += 1
        print(text, file=sys.stderr, flush=True)

    def on_exception(self, event: Any) -> None:
        self.report("".join(traceback.format_exception(event.exc_value)))

    def emit(self, record: logging.LogRecord) -> None:
        if "tally.fail" not in record.getMessage():
            self.report(self.format(record))


def main(seed: str, directory: str) -> None:
    faulthandler.enable()
    faulthandler.dump_traceback_later(HANG_S, exit=True)
    violations, run = Violations(), Run(plan_of(int(seed)), Path(directory))
    with run.nodes():
        run.execute()
    gc.collect()  # reports futures whose exception was never retrieved
    print(len(run.steps))
    sys.exit(violations.count > 0)


if __name__ == "__main__":
    main(*sys.argv[1:])
