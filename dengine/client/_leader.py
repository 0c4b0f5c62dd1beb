"""Moves a client to the leader, which saves every write and consistent read a hop.

A busy client now and then asks its other addresses whether they lead. It picks up the responses
during later calls, so no call waits for them and a frozen node costs nothing.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import Any

from dengine._model.interrupts import ignoring
from dengine._system.clock import monotonic
from dengine.client._commands.kv import LEADER, Request
from dengine.client._connection import (
    MALFORMED,
    Attempts,
    Connection,
    Response,
    TransportError,
    WrongPort,
)
from dengine.client._endpoint import Address, Endpoint
from dengine.client._wait import is_readable

FIRST_CALLS = 16  # before the first search; a shorter program would gain nothing
CALLS, INTERVAL_S = 64, 2.0  # the least between two searches
POLL_CALLS = 2  # between two looks at the responses


class LeaderSearch:
    """Keeps the leader first in `endpoints`, which it replaces rather than changes."""

    def __init__(self, endpoints: list[Endpoint]) -> None:
        self.endpoints = endpoints
        self.countdown = FIRST_CALLS
        self.due, self.polls = 0.0, 0
        self.probes: list[tuple[Address, Connection]] = []
        self.chosen: tuple[int, Address | None] = 0, None  # the leader's ID and address

    def before(self, request: Request[Any]) -> list[Endpoint]:
        """Return the endpoints for a request.

        An eventual read never moves the client, as the next node might lack its last write.
        """
        self.countdown -= 1
        if self.countdown <= 0 and "consistency=eventual" not in request.path:
            self.countdown = CALLS  # for other threads
            if self.probes:
                self.poll(request)
            elif monotonic() >= self.due:
                self.start()
            self.countdown = POLL_CALLS if self.probes else CALLS
        return self.endpoints

    def start(self) -> None:
        self.due, self.polls = monotonic() + INTERVAL_S, 0
        for endpoint in self.endpoints:
            if not endpoint.addresses:
                self.resolve(endpoint)
        addresses = [address for endpoint in self.endpoints for address in endpoint.addresses]
        current = [address for address in addresses if not address.failed][:1]
        for address in addresses:
            if address not in current:
                with suppress(TransportError):
                    probe = start_probe(address)  # another thread may replace the list meanwhile
                    self.probes.append((address, probe))

    def resolve(self, endpoint: Endpoint) -> None:
        """Look up a host name that no request has needed yet."""
        with suppress(TransportError):
            if is_readable((lookup := endpoint.start_lookup()).done):
                endpoint.finish_lookup(lookup)

    def poll(self, request: Request[Any]) -> None:
        probes, self.probes = self.probes, []  # other threads now leave them alone
        self.polls += 1
        is_over = self.polls * POLL_CALLS > CALLS and monotonic() >= self.due
        try:
            while probes and not is_over and probes[-1][1].process == os.getpid():
                address, connection = probes[-1]
                try:
                    response = connection.advance()
                except (TransportError, WrongPort):
                    address.abort(probes.pop()[1])
                    continue
                del probes[-1]
                if response is None:
                    self.probes.append((address, connection))
                else:
                    address.release(connection)
                    with ignoring(*MALFORMED):
                        self.consider(address, response, request)
        finally:
            for address, connection in probes:
                address.abort(connection)

    def consider(self, address: Address, response: Response, request: Request[Any]) -> None:
        """Move to a leader. A second address of the same one is a proxy, or no better."""
        if response.status != 200 or b"server" in response.headers:  # only a proxy sends that
            return
        node = json.loads(response.body)
        if not node["is_leader"] or (node["consistency"] == "eventual" and not request.write):
            return
        if node["id"] != self.chosen[0] or address is self.chosen[1]:
            self.chosen, address.failed, endpoint = (node["id"], address), 0.0, address.endpoint
            endpoint.addresses = sorted(endpoint.addresses, key=lambda each: each is not address)
            self.endpoints = sorted(self.endpoints, key=lambda each: each is not endpoint)

    def close(self) -> None:
        probes, self.probes = self.probes, []
        for address, connection in probes:
            address.abort(connection)


def start_probe(address: Address) -> Connection:
    """Begin a small request, which `advance` sends. Raises TransportError."""
    connection, endpoint = address.connection(), address.endpoint
    connection.start(LEADER.encode(endpoint.name, endpoint.credentials.header), Attempts(None))
    return connection
