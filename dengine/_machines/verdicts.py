"""Reads the outcomes of commands from the log. tests/spec/machines.tla models the protocol.

Nodes run commands at once, but report an outcome only when the log has recorded it:

- OUTCOMES covers a range that begins at the first command without an outcome. Of the records that
  begin at the same command, only the first counts: the others may assume outcomes that lost.
- A node whose program cannot reproduce a recorded success sends REQUEST, and another node responds
  with its state, split into PIECE commands.

Logs of cluster version 3 lack OUTCOMES. There, the number in any command's header confirms all
commands up to it that have not failed. Since that is unconditional, a failure needs a VOTE from
each node that might confirm the command. Logs of earlier versions record nothing.

A verdict depends only on the log after its command, so it is the same from any saved state.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from dengine._machines.base import DECODER

OUTCOMES = b"@outcomes"  # first command, last command, refused commands, failed commands
VOTE = b"@vote"  # replay only: node, refused commands, failed commands, nodes that must vote
CONFIRM = b"@confirm"  # replay only: it carries just the number in its header
REQUEST = b"@request"  # node, the command that it cannot run
PIECE = b"@piece"  # node, last command in the state, last one read, offset, size, data
PIECE_BYTES = 512 << 10


class Failure(NamedTuple):
    refused: bool  # the command raised Refused
    position: int  # number of the record that made the failure final


class StateAfter(NamedTuple):
    """The serialized state of the machines after a command."""

    number: int
    state: bytes


class Transfer(NamedTuple):
    """Identifies the state that a PIECE belongs to."""

    node: int  # the sender
    number: int  # the last command in the state
    read: int  # the last command that the sender had read


@dataclass
class Ballot:
    """The votes on one failure. It is final once all nodes in one of `quorums` have voted."""

    refused: bool
    voters: set[int] = field(default_factory=set)
    quorums: list[set[int]] = field(default_factory=list)


class Verdicts:
    """The outcomes recorded in the log. The core's `look_ahead` updates it ahead of the runner."""

    def __init__(self, start: int) -> None:
        self.read = start  # last command read; `start` is the saved state's
        self.confirmed = start  # outcomes are final up to this command
        self.first = 0  # where the last OUTCOMES that counted began
        self.failed: dict[int, Failure] = {}
        self.new: list[int] = []  # failures that the runner has not processed
        self.ballots: dict[int, Ballot] = {}  # those up to `confirmed` are obsolete
        self.requests: dict[int, int] = {}  # pending state requests: node -> command number
        self.pieces: dict[Transfer, bytearray] = {}
        self.received: StateAfter | None = None  # the newest complete state from another node

    def take(self, key: bytes, data: bytes) -> None:
        """Process an internal command."""
        if key == OUTCOMES:
            first, last, refused, failed = DECODER.decode(data)
            if first > self.first:
                for number in refused:
                    self.fail(number, refused=True)
                for number in failed:
                    self.fail(number, refused=False)
                self.first = first
                self.confirmed = max(self.confirmed, last)
        elif key == VOTE:
            node, refused, failed, needed = DECODER.decode(data)
            for number in refused:
                self.count(node, number, refused=True, needed={*needed})
            for number in failed:
                self.count(node, number, refused=False, needed={*needed})
        elif key == REQUEST:
            node, number = DECODER.decode(data)
            self.requests[node] = number
        elif key == PIECE:
            self.collect(*DECODER.decode(data))

    def fail(self, number: int, refused: bool) -> None:
        if number > self.confirmed and number not in self.failed:
            self.failed[number] = Failure(refused, self.read)
            self.new.append(number)

    def count(self, node: int, number: int, refused: bool, needed: set[int]) -> None:
        ballot = self.ballots.setdefault(number, Ballot(refused))
        ballot.voters.add(node)
        if needed not in ballot.quorums:
            ballot.quorums.append(needed)
        if any(quorum <= ballot.voters for quorum in ballot.quorums):
            self.fail(number, refused)
            del self.ballots[number]

    def collect(
        self, node: int, number: int, read: int, offset: int, size: int, data: bytes
    ) -> None:
        """Add a PIECE to the state that it belongs to."""
        transfer = Transfer(node, number, read)
        if offset == 0:  # discard this node's earlier, incomplete transfer
            self.pieces = {other: each for other, each in self.pieces.items() if other.node != node}
            self.pieces[transfer] = bytearray()
        state = self.pieces.get(transfer)
        if state is None or len(state) != offset:
            return
        state += data
        if len(state) < size:
            return
        del self.pieces[transfer]
        if any(each <= number and failure.position > read for each, failure in self.failed.items()):
            return  # the state may include a command that failed later
        if self.received is None or self.received.number < number:
            self.received = StateAfter(number, bytes(state))
        self.requests = {other: each for other, each in self.requests.items() if each > number}

    def forget(self, kept: int) -> None:
        """Drop data about the commands up to `kept`, which will never be replayed."""
        self.failed = {number: each for number, each in self.failed.items() if number > kept}
        self.ballots = {number: each for number, each in self.ballots.items() if number > kept}
        if self.received is not None and self.received.number <= kept:
            self.received = None
