"""Detects when the state machines of two nodes diverge, and finds the command responsible.

A command that depends on a clock, a file or set iteration order silently gives each node a
different state. To catch this, all nodes save their state at the same checkpoints and exchange its
hash through the log. If two hashes differ, both nodes replay the commands since the last common
checkpoint in a child process, and compare intermediate hashes until one command remains. That
command is reported in an error message.

Meanwhile, only the nodes with the most common hash serve, and the others copy their state. In a
tie, the hash that was logged first wins. Unlike the leader, that is the same for all nodes.

Nodes that run different programs are not compared, since an added attribute is enough to differ.
Nor are hashes of different kinds, which nodes can report when the last member on 0.10 is removed.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from dengine._digest import blake2b
from dengine._machines.method import DECODER
from dengine._machines.runner import Runner
from dengine._machines.state import DIGESTS, SAMPLES, STATE, SavedState, label, log
from dengine._machines.versions import Announcement, is_same_program
from dengine._system import fork

SAMPLES_PER_ROUND = 32  # hashes exchanged in each round of the search
HASH_BYTES = 8
OF_DIGESTS = b"d"  # follows a hash that is not computed as in 0.10
MAX_INTERVALS = 2  # intervals kept, because other nodes may lag
MAX_CHECKPOINTS = 8  # checkpoints whose hashes are kept, for the same reason
OR_DEPLOYMENT = (
    "a deployment can also cause this, if it changed another module, changed a command without a "
    "new version, or left an attribute or field on only some nodes"
)


@dataclass
class Interval:
    """The state at one checkpoint and the commands that lead to the next."""

    first: int  # number of the last command before the checkpoint
    state: bytes = b""  # empty while it is being saved
    commands: list[bytes] = field(default_factory=list)  # b"" for one that was rolled back

    @property
    def last(self) -> int:
        """The number of the last command so far."""
        return self.first + len(self.commands)


class Report(NamedTuple):
    """A node's state at a checkpoint."""

    hash: bytes
    program: Announcement  # of the program that computed it


class Round(NamedTuple):
    """One round of a search, which hashes every `step`-th state after `first`, up to `last`."""

    first: int
    last: int
    step: int


class DivergenceDetector:
    """Compares this node's state with those of its peers.

    `send` appends an internal command to the log, from any thread. `is_idle` returns whether there
    is nothing to compare with, since the node is the only member or is still catching up.
    """

    def __init__(
        self,
        runner: Runner,
        send: Callable[[bytes, tuple[object, ...]], object],
        is_idle: Callable[[], bool] = lambda: False,
    ) -> None:
        self.runner = runner
        self.node = runner.node
        self.send = send
        self.is_idle = is_idle
        self.intervals: deque[Interval] = deque(maxlen=MAX_INTERVALS)
        # The interval being searched is also kept here, because the checkpoints after copying a
        # state would push it out of `intervals`.
        self.suspects: list[Interval] = []
        self.states: dict[int, dict[int, Report]] = {}  # by command number, then by node
        self.samples: dict[Round, dict[int, bytes]] = {}  # round -> node -> concatenated hashes
        self.searched: set[Round] = set()  # the rounds that this node has sampled
        self.reported: list[int] = []  # commands already reported as the cause
        runner.handlers[STATE] = self.compare, DECODER.decode
        runner.handlers[SAMPLES] = self.narrow, DECODER.decode
        runner.on_checkpoint = self.checkpoint

    def checkpoint(self) -> None:
        """Start a new interval, and publish the hash of the current state."""
        if self.is_idle():
            self.intervals.clear()
            self.runner.on_command = None
            return
        interval = Interval(self.runner.number)
        self.intervals.append(interval)
        self.runner.on_command = interval.commands.append
        is_announced = self.runner.versions.is_announced(self.node)

        def saved(state: bytes) -> None:
            interval.state = state
            # Before this node has announced its program, the others would attribute the hash to its
            # previous program.
            if is_announced:
                self.send(STATE, (self.node, interval.first, self.hash_of(state)))

        if not self.runner.saving:
            self.runner.save(saved)

    def hash_of(self, state: bytes) -> bytes:
        kind = OF_DIGESTS if DIGESTS in SavedState.decode(state).machines else b""
        return blake2b(self.runner.comparable(state), HASH_BYTES) + kind

    def compare(self, node: int, number: int, hash: bytes) -> None:
        """Handle a STATE command, and start a search if the hashes differ."""
        program = self.runner.versions.known.get(node, {})
        self.states.setdefault(number, {})[node] = Report(hash, program)
        self.count_votes(number)
        if self.differ_at(number):
            interval = self.interval_of(number)
            if interval is None:
                report_unknown_cause(number)
            elif not self.differ_at(interval.first):
                # If the states already differed at the interval's start, an earlier search covers
                # the cause.
                self.suspects = [interval]
                self.search(interval.first, number)
        if len(self.states) > MAX_CHECKPOINTS:
            oldest = min(self.states)
            del self.states[oldest]
            self.suspects = [each for each in self.suspects if each.last > oldest]
            self.searched = {each for each in self.searched if each.last > oldest}
            self.samples = {
                each: found for each, found in self.samples.items() if each.last > oldest
            }

    def interval_of(self, number: int) -> Interval | None:
        """Return the interval that has this command, if it is still kept."""
        kept = *self.suspects, *self.intervals
        return next((each for each in kept if each.first < number <= each.last), None)

    def differ_at(self, number: int) -> bool:
        """Return whether this node and another with the same program differ at a checkpoint."""
        return len({self.states[number][node].hash for node in self.comparable_nodes(number)}) > 1

    def comparable_nodes(self, number: int) -> list[int]:
        """Return the nodes that have reported a checkpoint with the same program as this node."""
        states = self.states.get(number, {})
        if (own := states.get(self.node)) is None:
            return []
        return [
            node
            for node, each in states.items()
            if len(each.hash) == len(own.hash) and is_same_program(each.program, own.program)
        ]

    def count_votes(self, number: int) -> None:
        runner = self.runner
        members = {self.node, *runner.peers()}
        nodes = filter(members.__contains__, self.comparable_nodes(number))
        hashes = [self.states[number][node].hash for node in nodes]
        if len(hashes) > 1 and number >= runner.outvoted and number > runner.copied:
            winner = max(hashes, key=hashes.count)
            has_won = self.states[number][self.node].hash == winner
            runner.outvoted = 0 if has_won else runner.outvoted or number
            has_majority = 2 * hashes.count(winner) > len(members)
            runner.is_vote_final = has_majority or members <= self.states[number].keys()

    # --------------------------------------------------------------------------- finding the cause
    def search(self, first: int, last: int) -> None:
        """Publish the hashes of evenly spaced states after command `first`, up to `last`."""
        step = math.ceil((last - first) / SAMPLES_PER_ROUND)
        if Round(first, last, step) in self.searched:
            return
        self.searched.add(Round(first, last, step))
        if (interval := self.interval_of(last)) is None or not interval.state:
            return

        def on_exit(hashes: bytes | None, error: str) -> None:
            if hashes is None:
                log.error("cannot compare the states of two nodes: %s", error)
            else:
                self.send(SAMPLES, (self.node, first, last, step, hashes))

        try:
            fork.fork(lambda: self.sample(interval, first, last, step), on_exit)
        except OSError as error:
            on_exit(None, str(error))

    def sample(self, interval: Interval, first: int, last: int, step: int) -> bytes:
        """Replay the interval and return the hashes. Overwrites the state, so run it in a child."""
        runner = self.runner
        hashes = []
        runner.load(interval.state)
        for number, command in enumerate(
            interval.commands[: last - interval.first], interval.first + 1
        ):
            if command:
                runner.replay(number, command)
            if number > first and ((number - first) % step == 0 or number == last):
                hashes.append(self.hash_of(runner.dump())[:HASH_BYTES])
        return b"".join(hashes)

    def narrow(self, node: int, first: int, last: int, step: int, hashes: bytes) -> None:
        """Handle a SAMPLES command: search the first range that differs, or report its command."""
        samples = self.samples.setdefault(Round(first, last, step), {})
        samples[node] = hashes
        own = samples.get(self.node)
        if own is None:
            return
        for other, theirs in samples.items():
            index = first_difference(own, theirs)
            if index is None:
                continue
            low, high = first + index * step, min(first + (index + 1) * step, last)
            if step > 1:
                self.search(low, high)
            elif high not in self.reported:
                self.reported.append(high)
                self.report_cause(other, high)

    def report_cause(self, other: int, number: int) -> None:
        """Report the first command of the search after which the states differ."""
        interval = self.interval_of(number)
        if interval is None or (
            interval.first == number - 1 and other not in self.comparable_nodes(number - 1)
        ):
            # The states may already have differed before this command.
            report_unknown_cause(number)
            return
        log.error(
            "the state machines of node %d and node %d differ since command %d, %s; it is not "
            "deterministic: use only its arguments, self.now and self.random; %s",
            self.node,
            other,
            number,
            label(interval.commands[number - interval.first - 1]),
            OR_DEPLOYMENT,
        )


def report_unknown_cause(number: int) -> None:
    log.error(
        "the state machines of this node and another differ at command %d, and the cause is older "
        "than the commands that are available; a command may not be deterministic; %s",
        number,
        OR_DEPLOYMENT,
    )


def first_difference(one: bytes, two: bytes) -> int | None:
    """Return the index of the first hash that differs, or None."""
    for at in range(0, min(len(one), len(two)), HASH_BYTES):
        if one[at : at + HASH_BYTES] != two[at : at + HASH_BYTES]:
            return at // HASH_BYTES
    return None
