"""The protocol by which nodes agree on which commands failed, from cluster version 3 on.

A success is reported immediately. A failure or refusal is reported only once the log records it,
so that no later version of the program can replay it as a success:

- When a command raises on a node, that node appends a VOTE listing the nodes whose votes it needs.
  The failure is final once all of them have voted, and replays then skip the command.
- Every command carries the number up to which outcomes were final on the node that submitted it.
  A command covered by such a number before its failure is final counts as successful. A node with
  nothing else to append sends CONFIRM.
- A node whose program cannot reproduce such a success sends REQUEST, and another node responds
  with its state, split into PIECE commands.

Verdicts depend only on the log, so all nodes reach the same ones.
"""
from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from dengine._machines.base import DECODER

VOTE = b"@vote"                 # node, refused commands, failed commands, nodes that must vote
CONFIRM = b"@confirm"           # no arguments; it only carries the number of final outcomes
REQUEST = b"@request"           # node, the command that it cannot run
PIECE = b"@piece"               # node, last command in the state, last one read, offset, size, data
PIECE_BYTES = 512 << 10


class Failure(NamedTuple):
    refused: bool               # the command raised Refused
    position: int               # number of the vote that made the failure final


@dataclass
class Ballot:
    """The votes on one failure. It is final once all nodes in one of `quorums` have voted."""

    voters: set[int] = field(default_factory=set)
    quorums: list[set[int]] = field(default_factory=list)


class Verdicts:
    """The outcomes recorded in the log. The core's `look_ahead` updates it ahead of the runner."""

    def __init__(self, start: int) -> None:
        self.read = start                       # last command read; `start` is the saved state's
        self.confirmed = start                  # outcomes are final up to this command
        self.last = start                       # the newest command that is not internal
        self.failed: dict[int, Failure] = {}
        self.new: list[int] = []                # failures that the runner has not processed
        self.ballots: dict[int, Ballot] = {}    # failures that are not final yet
        self.requests: dict[int, int] = {}      # pending state requests: node -> command number
        self.pieces: dict[tuple[int, int, int], bytearray] = {}
        self.state: tuple[int, bytes] | None = None     # the newest complete state received

    def is_final(self, number: int) -> bool:
        """Return whether all outcomes up to command `number` are final."""
        return min(number, self.last) <= self.confirmed

    def take(self, key: bytes, data: bytes) -> None:
        """Process an internal command."""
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
        """Add a PIECE to the state that it belongs to."""
        if offset == 0:                         # discard this node's earlier, incomplete transfer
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
            return                              # the state may include a command that failed later
        if self.state is None or self.state[0] < number:
            self.state = number, bytes(state)
        self.requests = {other: each for other, each in self.requests.items() if each > number}

    def forget(self, kept: int) -> None:
        """Drop data about the commands up to `kept`, which will never be replayed."""
        self.failed = {number: each for number, each in self.failed.items() if number > kept}
        if self.state is not None and self.state[0] <= kept:
            self.state = None

    def open_ballots(self) -> dict[int, Ballot]:
        if self.ballots:
            self.ballots = {number: each for number, each in self.ballots.items()
                            if number > self.confirmed}
        return self.ballots
