"""Whether the machines of all nodes have the same state, and if not, since which order.

A command that looks at a clock, a file or the order of a set gives each node another state, and
nobody notices for long. So all nodes save their state at the same orders, and tell each other a
hash of it, by the log. Where two differ, both run the orders since the last common state again, in
a child, and compare hashes on the way, until one order is left: its command is named in the log.
"""
from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from dengine._machines.base import DECODER
from dengine._machines.runner import STATE, WAY

if TYPE_CHECKING:
    from dengine._machines.runner import Runner

SAMPLES = 32                    # hashes of one round
HASH = 8                        # bytes
TRAILS = 2                      # that are kept: others may be late
ORDERS = 8                      # after which states were compared, likewise

log = logging.getLogger("dengine.machines")


@dataclass
class Trail:
    """What leads from one state that was compared to the next."""

    first: int                  # the order before it
    state: bytes = b""          # empty: it is still being saved
    orders: list[bytes] = field(default_factory=list)


class Comparison:
    """Of one node. `send` puts an order of the nodes into the log; `apart` runs what it is given in
    a child, and hands its result on. `alone` says whether the node is the only member now."""

    def __init__(self, runner: Runner, node: int, send: Callable[[bytes, Any], object],
                 apart: Callable[[Callable[[], bytes], Callable[[bytes], object]], object],
                 alone: Callable[[], bool] = lambda: False) -> None:
        self.runner, self.node, self.send, self.apart = runner, node, send, apart
        self.alone = alone
        self.trails: deque[Trail] = deque(maxlen=TRAILS)
        self.states: dict[int, dict[int, bytes]] = {}       # by order, then by node
        self.ways: dict[tuple[int, int, int], dict[int, bytes]] = {}
        self.asked: set[tuple[int, int]] = set()
        self.named: list[int] = []              # orders after which a state differed
        runner.handlers[STATE] = self.compare, DECODER.decode
        runner.handlers[WAY] = self.narrow, DECODER.decode
        runner.on_point = self.point

    def point(self) -> None:
        if self.alone():                        # it keeps no orders, and saves no state for this
            self.trails.clear()
            self.runner.on_order = None
            return
        trail = Trail(self.runner.number)
        self.trails.append(trail)
        self.runner.on_order = trail.orders.append          # empty: one that was undone

        def saved(state: bytes) -> None:
            trail.state = state
            self.send(STATE, (self.node, trail.first, hashed(self.runner.comparable(state))))

        if not self.runner.saving:
            self.runner.save(saved)

    def compare(self, node: int, number: int, hash: bytes) -> None:
        if self.machines_of(node) != self.machines_of(self.node):
            return                              # while nodes are upgraded to a new program
        states = self.states.setdefault(number, {})
        states[node] = hash
        if self.node in states and self.differ_at(number):
            trail = next((each for each in self.trails
                          if each.first < number <= each.first + len(each.orders)), None)
            if trail is None:
                log.error("the machines of this node and of another one differ at order %d, and "
                          "what led there is not known any more", number)
            elif not self.differ_at(trail.first):       # else what did it came before, and was told
                self.look(trail.first, number)
        if len(self.states) > ORDERS:
            gone = min(self.states)
            del self.states[gone]
            self.asked = {each for each in self.asked if each[1] > gone}
            self.ways = {each: found for each, found in self.ways.items() if each[1] > gone}

    def differ_at(self, number: int) -> bool:
        return len({*self.states.get(number, {}).values()}) > 1

    def machines_of(self, node: int) -> set[str]:
        """Those that its program has, by what it has told."""
        return {command.partition(".")[0] for command in self.runner.known.get(node, ())}

    # ------------------------------------------------------------------------------ the search
    def look(self, first: int, last: int) -> None:
        """Hashes of some states behind order `first`, up to `last`."""
        if (first, last) in self.asked:
            return
        self.asked.add((first, last))
        trail = next((each for each in self.trails
                      if each.state and each.first <= first
                      and last <= each.first + len(each.orders)), None)
        if trail is None:
            return
        step = -(-(last - first) // SAMPLES)
        self.apart(lambda: self.sampled(trail, first, last, step),
                   lambda hashes: self.send(WAY, (self.node, first, last, step, hashes)))

    def sampled(self, trail: Trail, first: int, last: int, step: int) -> bytes:
        """Changes the state: in a child."""
        runner, hashes = self.runner, []
        runner.load(trail.state)
        for place, order in enumerate(trail.orders[:last - trail.first], trail.first + 1):
            if order:
                runner.repeat(place, order)
            if place > first and ((place - first) % step == 0 or place == last):
                hashes.append(hashed(runner.comparable(runner.saved())))
        return b"".join(hashes)

    def narrow(self, node: int, first: int, last: int, step: int, hashes: bytes) -> None:
        ways = self.ways.setdefault((first, last, step), {})
        ways[node] = hashes
        own = ways.get(self.node)
        for other, theirs in ways.items() if own is not None else ():
            place = differ(own, theirs)
            if place < 0:
                continue
            low, high = first + place * step, min(first + (place + 1) * step, last)
            if step > 1:
                self.look(low, high)
            elif high not in self.named:
                self.named.append(high)
                log.error("the machines of node %d and node %d differ since order %d, %s: it looks "
                          "at something that only one node has; use its arguments, self.now and "
                          "self.random", self.node, other, high, self.said(high))

    def said(self, number: int) -> str:
        for trail in self.trails:
            if trail.first < number <= trail.first + len(trail.orders):
                return self.runner.said(trail.orders[number - trail.first - 1])
        return "which is not known any more"


def hashed(state: bytes) -> bytes:
    return blake2b(state, digest_size=HASH).digest()


def differ(one: Sequence[int] | None, two: Sequence[int]) -> int:
    """The first hash that does; -1: none."""
    assert one is not None
    return next((at // HASH for at in range(0, min(len(one), len(two)), HASH)
                 if one[at:at + HASH] != two[at:at + HASH]), -1)
