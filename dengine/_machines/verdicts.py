"""Reads the outcomes of commands from the log. tests/campaigns/spec/machines.tla is its model.

Nodes run commands at once, but report an outcome only when the log has recorded it:

- OUTCOMES covers a range that begins at the first command without an outcome. Of the records that
  begin at the same command, only the first counts: the others may assume outcomes that lost.
- A node whose program cannot reproduce a recorded success sends REQUEST, and another node responds
  with its state, split into PIECE commands. So does a node whose state has lost a comparison.
- A single node logs its state in the same way when it closes, as the sender 0.

Logs of cluster version 3 lack OUTCOMES. There, the number in any command's header confirms all
commands up to it that have not failed. Since that is unconditional, a failure needs a VOTE from
each node that might confirm the command. Logs of earlier versions record nothing.

A verdict depends only on the log after its command, so it is the same from any saved state.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from dengine._core.calls.machines import build_command
from dengine._machines.method import DECODER, ENCODER
from dengine._machines.versions import ANNOUNCE, Announcement

# The arguments are the first command, the last command, the refused commands and the failed
# commands. All failed commands are undone. A refusal that was undone is therefore listed as failed,
# and is marked by also listing its negated number.
OUTCOMES = b"@outcomes"
VOTE = b"@vote"  # replay only: node, refused commands, failed commands, nodes that must vote
CONFIRM = b"@confirm"  # replay only: it carries just the number in its header
REQUEST = b"@request"  # node, the command that it cannot run
PIECE = b"@piece"  # node, last command in the state, last one read, offset, size, data
PIECE_BYTES = 512 << 10


class Raised(Enum):
    """How a command has ended if it did not succeed."""

    FAILED = auto()  # it was undone, so replays skip it
    UNDONE = auto()  # it raised Refused and was undone, so replays skip it
    REFUSED = auto()  # it raised Refused and was not undone, so replays run it


class Failure(NamedTuple):
    raised: Raised
    position: int  # number of the record that made the failure final


class StateAfter(NamedTuple):
    """The serialized state of the machines after a command."""

    number: int
    state: bytes
    sender: int


class Transfer(NamedTuple):
    """Identifies the state that a PIECE belongs to."""

    node: int  # the sender
    number: int  # the last command in the state
    read: int  # the last command that the sender had read


@dataclass
class Ballot:
    """The votes on one failure. It is final once all nodes in one of `quorums` have voted."""

    voters: set[int] = field(default_factory=set)
    quorums: set[frozenset[int]] = field(default_factory=set)


class Verdicts:
    """The outcomes recorded in the log. The core's `look_ahead` updates it ahead of the runner."""

    def __init__(self, start: int) -> None:
        self.read = start  # the last command read, at first that of the saved state
        self.confirmed = start  # outcomes are final up to this command
        self.first = 0  # where the last OUTCOMES that counted began
        self.failed: dict[int, Failure] = {}
        self.new: list[int] = []  # failures that the runner has not processed
        self.ballots: dict[int, Ballot] = {}  # those up to `confirmed` are obsolete
        self.requests: dict[int, int] = {}  # pending state requests: node -> command number
        self.pieces: dict[Transfer, bytearray] = {}
        self.received: StateAfter | None = None  # the newest complete state in the log
        # These are the nodes' newest announcements, for those that have announced after `start`.
        self.announced: dict[int, Announcement] = {}

    def take(self, key: bytes, data: bytes) -> None:
        """Process an internal command."""
        if key == OUTCOMES:
            first, last, refused, failed = DECODER.decode(data)
            if first > self.first:
                for number in refused:
                    self.fail(number, Raised.REFUSED)
                for number in sorted(failed):
                    self.fail(abs(number), Raised.UNDONE if number < 0 else Raised.FAILED)
                self.first = first
                self.confirmed = max(self.confirmed, last)
        elif key == VOTE:
            node, refused, failed, needed = DECODER.decode(data)
            for number in refused:
                self.count(node, number, Raised.REFUSED, frozenset(needed))
            for number in failed:
                self.count(node, number, Raised.FAILED, frozenset(needed))
        elif key == REQUEST:
            node, number = DECODER.decode(data)
            self.requests[node] = number
        elif key == PIECE:
            self.collect(*DECODER.decode(data))
        elif key == ANNOUNCE:
            self.announced.update([DECODER.decode(data)])

    def fail(self, number: int, raised: Raised) -> None:
        if number > self.confirmed and number not in self.failed:
            self.failed[number] = Failure(raised, self.read)
            self.new.append(number)

    def count(self, node: int, number: int, raised: Raised, needed: frozenset[int]) -> None:
        ballot = self.ballots.setdefault(number, Ballot())
        ballot.voters.add(node)
        ballot.quorums.add(needed)
        if any(quorum <= ballot.voters for quorum in ballot.quorums):
            self.fail(number, raised)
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
        if self.received is None or self.received.number <= number:
            self.received = StateAfter(number, bytes(state), node)
        self.requests = {other: each for other, each in self.requests.items() if each > number}

    def forget(self, kept: int) -> None:
        """Drop data about the commands up to `kept`, which will never be replayed."""
        self.failed = {number: each for number, each in self.failed.items() if number > kept}
        self.ballots = {number: each for number, each in self.ballots.items() if number > kept}
        if self.received is not None and self.received.number <= kept:
            self.received = None


def outcomes_record(first: int, last: int, raised: dict[int, Raised]) -> bytes:
    refused: list[int] = []
    failed: list[int] = []
    marks: list[int] = []
    for number, each in raised.items():
        if number <= last:
            (refused if each is Raised.REFUSED else failed).append(number)
            if each is Raised.UNDONE:
                marks.append(-number)
    args = ENCODER.encode((first, last, refused, failed + marks))
    return build_command(OUTCOMES, args, settled=0)


def pieces_of(node: int, number: int, read: int, state: bytes) -> Iterator[bytes]:
    for at in range(0, len(state), PIECE_BYTES):
        args = node, number, read, at, len(state), state[at : at + PIECE_BYTES]
        yield build_command(PIECE, ENCODER.encode(args))
