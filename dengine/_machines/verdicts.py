"""How the nodes agree on which commands of a state machine failed, from cluster level 3 on.

A success is reported at once. A failure or refusal is reported only when the log records it, so no
later version of the program can replay it as a success:

- A node on which a command raises appends a VOTE, which names the nodes whose votes it waits for.
  The failure is final once all of these have voted. Replays skip the command from then on.
- Every order says up to which number the outcomes were final on the node that made it. A command
  that this covers before its failure is final has succeeded. A node that has nothing else to
  append sends CONFIRM.
- A node whose program cannot repeat such a success sends REQUEST, and another node answers with
  its state, in PIECEs.

All of this follows from the log alone, so every node reaches the same verdict.
"""
from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from dengine._machines.base import DECODER

VOTE = b"@vote"                 # node, refused orders, failed orders, nodes whose votes are needed
CONFIRM = b"@confirm"           # nothing: it only carries the number
REQUEST = b"@request"           # node, the order that it cannot run
PIECE = b"@piece"               # node, last order of the state, last order read, offset, size, data
PIECE_BYTES = 512 << 10


class Failure(NamedTuple):
    refused: bool               # the command raised Refused
    position: int               # of the vote that made it final


@dataclass
class Ballot:
    voters: set[int] = field(default_factory=set)
    quorums: list[set[int]] = field(default_factory=list)


class Verdicts:
    """The result of reading the log ahead of the runner, which `look_ahead` in the core does."""

    def __init__(self, start: int) -> None:
        self.read = start                       # the outcomes up to `start` are in the saved state
        self.confirmed = start                  # up to here all outcomes are final
        self.last = start                       # the newest order that is a command
        self.failed: dict[int, Failure] = {}
        self.new: list[int] = []                # of these, which the runner has not looked at
        self.ballots: dict[int, Ballot] = {}    # of failures that are not final
        self.requests: dict[int, int] = {}      # unanswered, by node
        self.pieces: dict[tuple[int, int, int], bytearray] = {}
        self.state: tuple[int, bytes] | None = None     # the newest that a node has sent

    def is_final(self, number: int) -> bool:
        """Returns whether no outcome up to this order can change any more."""
        return min(number, self.last) <= self.confirmed

    def take(self, key: bytes, data: bytes) -> None:
        if key == VOTE:
            node, refused, failed, needed = DECODER.decode(data)
            for numbers in (refused, failed):
                for number in numbers:
                    self.count(node, number, numbers is refused, {*needed})
        elif key == REQUEST:
            node, number = DECODER.decode(data)
            self.requests[node] = number
        elif key == PIECE:
            self.collect(*DECODER.decode(data))

    def count(self, node: int, number: int, refused: bool, needed: set[int]) -> None:
        if number <= self.confirmed or number in self.failed:
            return
        ballot = self.ballots.setdefault(number, Ballot())
        ballot.voters.add(node)
        if needed not in ballot.quorums:
            ballot.quorums.append(needed)
        if any(quorum <= ballot.voters for quorum in ballot.quorums):
            self.failed[number] = Failure(refused, self.read)
            self.new.append(number)
            del self.ballots[number]

    def collect(self, node: int, number: int, read: int, offset: int, size: int,
                data: bytes) -> None:
        if offset == 0:                         # an earlier state of this node stays incomplete
            self.pieces = {name: each for name, each in self.pieces.items() if name[0] != node}
            self.pieces[node, number, read] = bytearray()
        state = self.pieces.get((node, number, read))
        if state is None or len(state) != offset:
            return
        state += data
        if len(state) < size:
            return
        del self.pieces[node, number, read]
        if any(each <= number and failure.position > read for each, failure in self.failed.items()):
            return                              # it may contain a command that has failed since
        if self.state is None or self.state[0] < number:
            self.state = number, bytes(state)
        self.requests = {other: each for other, each in self.requests.items() if each > number}

    def forget(self, kept: int) -> None:
        """Drops what concerns only the orders up to `kept`, which are never replayed."""
        self.failed = {number: each for number, each in self.failed.items() if number > kept}
        if self.state is not None and self.state[0] <= kept:
            self.state = None

    def open_ballots(self) -> dict[int, Ballot]:
        if self.ballots:
            self.ballots = {number: each for number, each in self.ballots.items()
                            if number > self.confirmed}
        return self.ballots
