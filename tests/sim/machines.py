"""A state machine on every simulated node, and clients that send it commands during faults.

The checks are that all nodes end with the same state, however they were restored, and that a
command is applied exactly once if acknowledged and at most once if its outcome is unknown.
"""

from __future__ import annotations

import logging
import math
import random
from collections import Counter
from typing import Any

import msgspec

import dengine
from dengine._core.calls.machine_loop import CommandContext
from dengine._core.calls.machines import attach_runner, build_command, get_machine_log
from dengine._machines.runner import Runner
from dengine._machines.versions import key_of
from tests.sim.checks import Violation
from tests.sim.history import OK, UNKNOWN, Replay

log = logging.getLogger("dengine.machines")
MS = 1000
SAVED_BYTES = 1500  # of commands, before the state is saved and they are dropped
ROUNDS = 10_000
FAIL_EVERY = 50  # one command in this many fails, which makes every node reload
RECORD_EVERY = 4  # after one command in this many, its node records the outcomes so far
NAME = "book"


class Book(dengine.Machine):
    """Counts entries and sums random numbers. Some commands are refused, and some crash."""

    def __init__(self) -> None:
        self.entries: dict[str, int] = {}
        self.sum = 0.0

    @dengine.command
    def write(self, entry: str, number: int) -> int:
        if number % 10 == 0:
            raise dengine.Refused("no round numbers")
        self.sum += self.random.random()
        self.entries[entry] = self.entries.get(entry, 0) + 1
        return 1 // (number % FAIL_EVERY - 1)  # fails after it has changed something

    def save(self) -> bytes:
        return msgspec.msgpack.encode((self.entries, self.sum))

    def load(self, data: bytes) -> None:
        self.entries, self.sum = msgspec.msgpack.decode(data)


class Machines:
    """The state machines of all nodes, and their clients."""

    def __init__(self, cluster: Any, programs: int, until_us: int) -> None:
        self.cluster, self.until_us = cluster, until_us
        self.random = random.Random(f"{cluster.seed}, orders")
        self.runners: dict[int, Runner] = {}
        self.submitted: list[tuple[str, int, Any]] = []  # entry, number, its client
        for _ in range(programs):
            cluster.at(self.random.randrange(100 * MS), self.submit)
        cluster.on_open = self.open

    def open(self, node: int, driver: Any) -> None:
        """Attach a new state machine to a node that has just started."""
        runner = self.runners[node] = Runner({NAME: Book()})
        runner.saver.saved_bytes = SAVED_BYTES
        runner.saver.loads_per_save = 0  # or real time would decide when it saves
        attach_runner(driver, lambda: self.run(node, driver))
        if get_machine_log(driver).state_number:
            self.cluster.count("machines: start from a saved state")

    def run(self, node: int, driver: Any) -> None:
        quiet, log.disabled = log.disabled, True  # some commands are meant to fail
        try:
            self.run_all(node, driver)
        finally:
            log.disabled = quiet

    def run_all(self, node: int, driver: Any) -> None:
        for _ in range(ROUNDS):
            if not self.runners[node].run(get_machine_log(driver), math.inf, ()):
                return
        raise Violation(f"the state machine of node {node + 1} does not finish")

    def submit(self) -> None:
        """Submit one command and schedule the next."""
        cluster = self.cluster
        if cluster.now_us >= self.until_us:
            return
        node = self.random.randrange(len(cluster.nodes))
        if cluster.nodes[node].alive:
            entry, number = f"e{len(self.submitted)}", self.random.randrange(100)
            args = msgspec.msgpack.encode((entry, number))
            client = self.send(node, key_of(NAME, "write", 1), args)
            self.submitted.append((entry, number, client))
            if self.random.randrange(RECORD_EVERY) == 0:
                self.record_outcomes(node)
        cluster.at(1 + self.random.randrange(20 * MS), self.submit)

    def record_outcomes(self, node: int) -> None:
        """A saved state replaces its commands only once the log has their outcomes."""
        runner = self.runners[node]
        if runner.settled == runner.verdicts.confirmed and (record := runner.outcomes()):
            key, _, args = CommandContext().enter(record)
            self.send(node, key, args)

    def send(self, node: int, key: bytes, args: bytes) -> Any:
        """Submit a command with the simulator's time and seed, and return its client."""
        at_ms, seed = 1 + self.cluster.now_us // 1000, 1 + self.random.getrandbits(63)
        return self.cluster.machine_command(node, build_command(key, args, False, at_ms, seed))

    def check(self, replay: Replay, nodes: list[int]) -> None:
        states = {node: self.runners[node].dump() for node in nodes}
        if len({*states.values()}) > 1:
            raise Violation(f"the machines of nodes {nodes} have different states")
        done = Counter(self.runners[nodes[0]].machines[NAME].entries)  # type: ignore[attr-defined]
        for entry, number, client in self.submitted:
            takes = number % 10 != 0 and number % FAIL_EVERY != 1
            if done[entry] > takes:
                raise Violation(f"command {entry} was applied {done[entry]} times")
            if client.status == OK and done[entry] < takes and not replay.gaps:
                raise Violation(f"command {entry} was acknowledged and lost")
            if client.status not in (OK, UNKNOWN, -1) and done[entry]:
                raise Violation(f"command {entry} was refused with {client.status}, but applied")
        self.cluster.counts["machines: orders done"] = sum(done.values())
