"""Gives each write a deadline in the cluster's time, after which no node accepts it.

An attempt can wait in a frozen proxy, or in this machine, until the cluster has forgotten its
Idempotency-Key. All attempts of a write carry the same deadline, which passes before that.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from typing import NamedTuple, TypeVar

from dengine._model.outcomes import DEADLINE_PASSED
from dengine.client._commands.batch import DEFAULTS, LIMITS, Limits
from dengine.client._commands.kv import Request
from dengine.client._connection import Connection, Response, TransportError
from dengine.client._endpoint import Address, Endpoint
from dengine.client._network import Network
from dengine.client._retry import LARGE_BYTES, DeadlinePassed, Latency, RetryLoop, Steps
from dengine.errors import Error, UnavailableError

T = TypeVar("T")
Send = Callable[[Sequence[Endpoint], Request[T], float, list[T]], Steps[None]]

FETCH_SHARE = 1 / 8  # of a write's timeout; the default leaves a node its 5 s to respond
MAX_FETCH_S = 2.0
FETCH_LATENCIES = 4  # at least, since a fetch that times out costs the write its open connection
RECONNECT_LATENCIES = 3  # which the write then needs, for TCP, TLS and itself
MAX_ROUND_TRIP_S = 1.0  # a slower response has waited for something else, such as an election
MIN_REFETCH_S = 1.0  # a write with less time left does not fetch again
POLL_S = 0.001  # at least, between two looks at another call's fetch
REFRESH_SHARE = 0.75  # of a deadline's lifetime; then one call fetches the next for all others
PAUSE_S = 1.0  # between fetches that reach a server, but bring no deadline


class Offer(NamedTuple):
    limits: Limits
    header: str = ""  # for a request, with its CRLF
    reuse_s: float = 0.0


def offer_in(response: Response) -> Offer:
    limits = LIMITS.result(response) if response.status == 200 else DEFAULTS
    found = re.fullmatch(r"(\d{1,18}); max-age=(\d{1,9})", response.header(b"Dengine-Deadline"))
    if found is None:
        return Offer(limits)
    return Offer(limits, f"Dengine-Deadline: {found[1]}\r\n", int(found[2]))


FETCH = Request("GET", "/limits", "", b"", offer_in)


class Fetch(RetryLoop[Offer]):
    """Tries each address once. Only one request whose connection was lost is repeated.

    It moves on from a silent address, or the write would go to a frozen proxy without a deadline.
    """

    may_repeat = True

    def on_error(self, connection: Connection[Address], error: TransportError) -> None:
        super().on_error(connection, error)
        if error.sent and self.may_repeat and not self.targets.has_untried():
            self.may_repeat = False
            others = [each for each in self.targets.tried if each is not connection.address]
            self.targets.start_round(without=others)

    def can_attempt(self, now: float) -> bool:
        return self.targets.has_untried() and super().can_attempt(now)

    def start_round(self, now: float) -> None:
        return None

    def failure(self) -> Error:
        """Leave unfinished handshakes to the write, which may have no time for new ones."""
        error = super().failure()
        for connection in [*self.in_flight.values()]:
            if not connection.has_begun:
                connection.address.hand_over(self.in_flight.pop(connection.fd), self.now())
        return error


def needs_deadline(request: Request[T]) -> bool:
    """The upload of a large body may take longer than a deadline allows."""
    return (
        "Idempotency-Key" in request.headers
        and not request.is_eventual
        and len(request.body) < LARGE_BYTES
    )


class Deadline(NamedTuple):
    """A deadline that new writes may use. It is immutable, because threads share it."""

    header: str = ""  # empty if the nodes gave none
    refresh_at: float = 0.0
    expires: float = 0.0
    wall_expires: float = 0.0  # the monotonic clock stops while a laptop sleeps
    waited_s: float = inf  # if its fetch timed out, after how long

    def has_expired(self, now: float, wall: float) -> bool:
        return now >= self.expires or wall >= self.wall_expires


class Deadlines:
    """The current deadline of one client.

    Other threads may replace it at any time, so a write uses the one that it checked or fetched.
    """

    def __init__(self, network: Network, latency: Latency) -> None:
        self.latency = latency
        self.network = network
        self.current = Deadline()
        self.limits = DEFAULTS  # of the node that last responded to a fetch
        self.fetch_ends = 0.0  # at the latest; 0 if none is in progress

    def is_due(self, deadline: Deadline, now: float) -> bool:
        """Return whether a write must fetch another deadline."""
        return now >= deadline.refresh_at or self.network.wall_time() >= deadline.wall_expires

    def write(
        self,
        send_write: Send[T],
        endpoints: Sequence[Endpoint],
        request: Request[T],
        timeout: float,
        results: list[T],
    ) -> Steps[None]:
        """Send a write. It gets a second deadline only if it is known to have failed."""
        now = self.network.now()
        try:
            if request.deadline is None:
                if self.is_due(deadline := self.current, now) or not deadline.header:
                    deadline, timeout = yield from self.obtain(endpoints, timeout)
                    now = self.network.now()
                self.assign(deadline, request)
            try:
                yield from send_write(endpoints, request, timeout, results)
                return
            except DeadlinePassed:
                self.current = Deadline()
            timeout -= self.network.now() - now
            deadline, timeout = yield from self.obtain(endpoints, timeout)
            self.assign(deadline, request)
            request.may_renew = False
            yield from send_write(endpoints, request, timeout, results)
        except UnavailableError as error:
            if DEADLINE_PASSED in str(error):  # later writes must not fail as well
                self.current = Deadline()
            raise

    def assign(self, deadline: Deadline, request: Request[T]) -> None:
        request.deadline = deadline.header
        request.deadline_expires = deadline.expires
        request.refresh_deadline = self.refresh

    def refresh(
        self, endpoints: Sequence[Endpoint], request: Request[T], timeout: float
    ) -> Steps[None]:
        """Give another deadline to a write of which no byte has been sent."""
        if timeout >= MIN_REFETCH_S:
            deadline, _ = yield from self.obtain(endpoints, timeout)
            if deadline.header:  # a stale one is safer than none
                self.assign(deadline, request)

    def obtain(
        self, endpoints: Sequence[Endpoint], timeout: float
    ) -> Steps[tuple[Deadline, float]]:
        """Return the deadline for a write, and the rest of its `timeout`.

        Only one call fetches at a time. The others poll, which works alike in threads and tasks,
        and one of them takes over if that call is cancelled.
        """
        network = self.network
        now = started = network.now()
        seconds = self.fetch_seconds(timeout)
        while (self.is_due(deadline := self.current, now) or deadline.waited_s < seconds / 2) and (
            left := started + seconds - now
        ) > 0:
            if now >= self.fetch_ends:
                deadline = yield from self.fetch(endpoints, left)
                break
            if deadline.header and not deadline.has_expired(now, network.wall_time()):
                break
            yield (), (), min(left, max(POLL_S, (now - started) / 8))
            now = network.now()
        else:
            if deadline.has_expired(now, network.wall_time()):
                deadline = Deadline()
        return deadline, timeout - min(network.now() - started, seconds)  # more: it was blocked

    def fetch_seconds(self, timeout: float) -> float:
        """Return how long a write may wait for a deadline, or 0 to leave the fetch to another."""
        share = min(timeout * FETCH_SHARE, MAX_FETCH_S)
        seconds = max(share, FETCH_LATENCIES * self.latency.seconds)
        needed = max(seconds, RECONNECT_LATENCIES * min(self.latency.shortest, MAX_ROUND_TRIP_S))
        return seconds if seconds + needed <= timeout else 0.0

    def fetch(self, endpoints: Sequence[Endpoint], seconds: float) -> Steps[Deadline]:
        """Try to replace the current deadline, and return the one to use."""
        started, wall = self.network.now(), self.network.wall_time()
        fetch = Fetch(self.network, endpoints, seconds, Latency(), FETCH, started)
        header, reuse_s = "", 0.0
        try:
            self.fetch_ends = started + seconds
            with suppress(Error):  # the write will report it
                self.limits, header, reuse_s = yield from fetch.steps()
            now = self.network.now()
            if header:
                refresh_at = started + reuse_s * REFRESH_SHARE
                new = Deadline(header, refresh_at, started + reuse_s, wall + reuse_s)
                self.latency.shortest = self.latency.shortest or fetch.latency.shortest
            elif (old := self.current).header and not old.has_expired(now, wall):
                new = old._replace(refresh_at=min(now + PAUSE_S, old.expires))
            elif fetch.window.attempts:
                ends, wall_ends = now + PAUSE_S, self.network.wall_time() + PAUSE_S
                new = Deadline("", ends, ends, wall_ends, seconds if fetch.in_flight else inf)
            else:  # no address is reachable, so each write asks again before it is sent
                new = Deadline()
            self.current = new
            return new
        finally:
            self.fetch_ends = 0.0
