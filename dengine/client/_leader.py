"""Moves a client to the leader, which saves every write and consistent read a hop.

A busy client now and then resolves its host names, and asks their addresses who leads. It moves
only to the leader that its present node names, as an address may belong to another cluster by now.
It picks up the responses during later calls, so no call waits and a frozen node costs nothing.
"""

from __future__ import annotations

import json
import os
from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, TypedDict, TypeVar

from dengine._model.interrupts import ignoring
from dengine.client._commands.kv import LEADER, Request
from dengine.client._connection import MALFORMED, Connection, Response, TransportError
from dengine.client._endpoint import CURRENT_S, Address, Endpoint
from dengine.client._network import Network

if TYPE_CHECKING:

    class Role(TypedDict):
        """A node's response to GET /leader."""

        is_leader: bool
        leader_process: str  # the random ID of the leader's process
        consistency: str  # the node's default for reads


T = TypeVar("T")
FIRST_CALLS = 16  # calls before the first search; a shorter program would gain nothing
# Searches begin at least this many calls and seconds apart, and end once both have passed.
CALLS = 64
INTERVAL_S = 2.0


class LeaderSearch:
    """Keeps the leader first in `endpoints`, which it replaces rather than changes."""

    def __init__(self, network: Network, endpoints: list[Endpoint]) -> None:
        self.now = network.now
        self.endpoints = endpoints
        self.countdown = FIRST_CALLS  # calls until a search may begin or advance
        self.due = 0.0  # when the next search may begin
        self.search: Generator[bool, None, None] | None = None
        self.writes = False  # whether the request that advances the search is a write
        self.chosen_process = ""  # the leader that the client last moved to
        self.chosen_address: Address | None = None

    def before(self, request: Request[T]) -> list[Endpoint]:
        """Return the endpoints for a request.

        An eventual read never moves the client, as the next node might lack its last write.
        """
        self.countdown -= 1
        if self.countdown <= 0 and not request.is_eventual:
            # The search is taken out while it advances, so that no other thread advances it.
            search, self.search = self.search, None
            self.countdown = CALLS
            if search is None and self.now() >= self.due:
                search = self.steps()
                self.due = self.now() + INTERVAL_S
            self.writes = request.write
            if search is not None and next(search, False):
                self.search = search
                self.countdown = 0
        return self.endpoints

    def steps(self) -> Generator[bool, None, None]:
        """One search. It yields instead of waiting.

        It asks all other addresses for their role. When one is a leader, it asks the present node,
        and moves only if that is a follower of the same process.
        """
        known = [each for endpoint in self.endpoints for each in endpoint.addresses]
        present = next((each for each in known if not each.failed), None)
        if present is None:
            return
        unasked = self.look_up_others(present)
        probes: list[Connection[Address]] = []
        leaders: dict[str, Address] = {}  # by the ID of their process
        process = os.getpid()  # a child must not read its parent's connections
        calls = 0
        try:
            while (unasked or probes) and process == os.getpid():
                resolved = [each for each in unasked if not each.is_resolving()]
                for endpoint in resolved:
                    unasked.remove(endpoint)
                    for address in endpoint.addresses:
                        if address is not present:
                            self.ask(address, endpoint.resolved, probes)
                self.receive(probes, present, leaders)
                calls += 1
                if calls > CALLS and self.now() >= self.due:
                    break
                yield True
        finally:
            for probe in probes:
                probe.abort()

    def look_up_others(self, present: Address) -> list[Endpoint]:
        """Return the endpoints that may have another address, and start to resolve their names."""
        others = [each for each in self.endpoints if each.addresses != [present]]
        for endpoint in others:
            with ignoring(OSError, RuntimeError):  # too many files or threads
                if endpoint.is_name:
                    endpoint.look_up()
        return others

    def receive(
        self, probes: list[Connection[Address]], present: Address, leaders: dict[str, Address]
    ) -> None:
        """Act on the responses that have arrived, and add the leaders among them to `leaders`."""
        for address, response in responses(probes):
            with ignoring(*MALFORMED):
                node: Role = json.loads(response.body)
                if address is present:
                    if not node["is_leader"]:
                        leader = node["leader_process"]
                        self.move(leader, leaders[leader])
                elif self.is_wanted(address, response, node):
                    leaders[node["leader_process"]] = address
                    self.ask(present, present.responded, probes)

    def ask(self, address: Address, confirmed: float, probes: list[Connection[Address]]) -> None:
        """Send a probe. `confirmed` is when the address was last known to belong to its name."""
        if address not in address.endpoint.addresses:  # a lookup has dropped it and its pool
            return
        now = self.now()
        if not address.endpoint.is_name or now < confirmed + CURRENT_S:
            with suppress(TransportError):
                probes.append(probe := address.reuse(now) or address.connect())
                probe.start(LEADER, now)

    def is_wanted(self, address: Address, response: Response, node: Role) -> bool:
        """Return whether this is a leader to move to. A second address of one may be a proxy."""
        return bool(
            node["is_leader"]
            and b"Server" not in response.headers  # only a proxy sends this header
            and (self.writes or node["consistency"] != "eventual")
            and (node["leader_process"] != self.chosen_process or address is self.chosen_address)
        )

    def move(self, leader: str, address: Address) -> None:
        self.chosen_process = leader
        self.chosen_address = address
        address.mark_healthy()
        endpoint = address.endpoint
        endpoint.prefer(address)
        self.endpoints = sorted(self.endpoints, key=lambda each: each is not endpoint)

    def close(self) -> None:
        search, self.search = self.search, None
        if search is not None:
            search.close()


def responses(probes: list[Connection[Address]]) -> Iterator[tuple[Address, Response]]:
    """Advance the probes, and remove those that have ended."""
    for probe in [*probes]:
        try:
            response = probe.advance()
        except TransportError:
            probes.remove(probe)
            probe.abort()
            continue
        if response is not None:
            probes.remove(probe)
            probe.finish(response)
            yield probe.address, response
