"""Moves a client to the leader, which saves every write and consistent read a hop.

A busy client now and then resolves its host names, and asks their addresses who leads. It moves
only to the leader that its present node names, as an address may belong to another cluster by now.
It picks up the responses during later calls, so no call waits and a frozen node costs nothing.
"""

from __future__ import annotations

import json
import os
from collections.abc import Generator
from contextlib import suppress
from typing import Any

from dengine._model.interrupts import ignoring
from dengine.client._commands.kv import LEADER, Request
from dengine.client._connection import MALFORMED, Connection, Response, TransportError
from dengine.client._endpoint import CURRENT_S, Address, Endpoint
from dengine.client._network import Network

FIRST_CALLS = 16  # before the first search; a shorter program would gain nothing
CALLS, INTERVAL_S = 64, 2.0  # the least between two searches, and the most that one lasts


class LeaderSearch:
    """Keeps the leader first in `endpoints`, which it replaces rather than changes."""

    def __init__(self, network: Network, endpoints: list[Endpoint]) -> None:
        self.now, self.endpoints = network.now, endpoints
        self.countdown, self.due = FIRST_CALLS, 0.0
        self.search: Generator[bool, None, None] | None = None
        self.writes = False  # the request during which the search advances
        self.chosen: tuple[str, Address | None] = "", None  # the leader's process and address

    def before(self, request: Request[Any]) -> list[Endpoint]:
        """Return the endpoints for a request.

        An eventual read never moves the client, as the next node might lack its last write.
        """
        self.countdown -= 1
        if self.countdown <= 0 and "consistency=eventual" not in request.path:
            search, self.search, self.countdown = self.search, None, CALLS  # for other threads
            if search is None and self.now() >= self.due:
                search, self.due = self.steps(), self.now() + INTERVAL_S
            self.writes = request.write
            if search is not None and next(search, False):
                self.search, self.countdown = search, 0
        return self.endpoints

    def steps(self) -> Generator[bool, None, None]:
        """One search. It yields instead of waiting."""
        waiting, process, calls = [*self.endpoints], os.getpid(), 0
        healthy = [each for endpoint in waiting for each in endpoint.addresses if not each.failed]
        if not healthy or sum(len(each.addresses) or 1 for each in waiting) < 2:
            return
        for endpoint in waiting:
            with ignoring(OSError, RuntimeError):  # too many files or threads
                if endpoint.is_name:
                    endpoint.look_up()
        probes: list[Connection] = []
        responses: dict[Address, Response] = {}
        try:
            while (waiting or probes) and process == os.getpid():
                for endpoint in [each for each in waiting if not each.is_resolving()]:
                    waiting.remove(endpoint)
                    self.start_probes(endpoint, probes)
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
                        responses[probe.address] = response
                        with ignoring(*MALFORMED):  # or the present node has yet to respond
                            self.consider(responses[healthy[0]], responses)
                if (calls := calls + 1) > CALLS and self.now() >= self.due:
                    break
                yield True
        finally:
            for probe in probes:
                probe.abort()

    def start_probes(self, endpoint: Endpoint, probes: list[Connection]) -> None:
        now = self.now()
        if not endpoint.is_name or (not endpoint.error and now < endpoint.resolved + CURRENT_S):
            for address in endpoint.addresses:
                with suppress(TransportError):
                    probes.append(probe := address.reuse(now) or address.connect())
                    probe.start(LEADER, now)

    def consider(self, present: Response, responses: dict[Address, Response]) -> None:
        """Move to the leader. A second address of the same one is a proxy, or no better."""
        leader = json.loads(present.body)["leader_process"]  # nodes before 0.6 lack it
        for address, response in responses.items():
            if response.status != 200 or b"Server" in response.headers:  # only a proxy sends that
                continue
            node = json.loads(response.body)
            if (
                node["is_leader"]
                and node.get("leader_process", "") == leader
                and (self.writes or node["consistency"] != "eventual")
                and (leader != self.chosen[0] or address is self.chosen[1])
            ):
                self.chosen, address.failed, endpoint = (leader, address), 0.0, address.endpoint
                endpoint.addresses = sorted(
                    endpoint.addresses, key=lambda each: each is not address
                )
                self.endpoints = sorted(self.endpoints, key=lambda each: each is not endpoint)

    def close(self) -> None:
        search, self.search = self.search, None
        if search is not None:
            search.close()
