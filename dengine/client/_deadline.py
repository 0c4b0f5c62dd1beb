"""Gives each write a deadline in the cluster's time, after which no node accepts it.

An attempt can wait in a frozen proxy, or in this machine, until the cluster has forgotten its
Idempotency-Key. All attempts of a write carry the same deadline, which passes before that.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple, TypeVar

from dengine._model.outcomes import DEADLINE_PASSED
from dengine.client._commands.kv import Request
from dengine.client._connection import Response
from dengine.client._endpoint import Endpoint
from dengine.client._network import Network
from dengine.client._retry import LARGE_BYTES, DeadlinePassed, Latency, Steps, send
from dengine.errors import Error, UnavailableError

T = TypeVar("T")
Send = Callable[[Sequence[Endpoint], Request[T], float, list[T]], Steps[None]]

FETCH_SHARE = 1 / 8  # of a write's timeout; the default leaves a node its 5 s to respond
MAX_FETCH_S = 2.0
FETCH_LATENCIES = 4  # at least, since a fetch that times out costs the write its open connection
REFRESH_SHARE = 0.75  # of a deadline's lifetime; then one call fetches the next for all others
PAUSE_S = 1.0  # between fetches that bring no deadline


class Offer(NamedTuple):
    header: str  # for a request, with its CRLF
    reuse_s: float


def offer_in(response: Response) -> Offer | None:
    found = re.fullmatch(r"(\d{1,18}); max-age=(\d{1,9})", response.header(b"Dengine-Deadline"))
    return Offer(f"Dengine-Deadline: {found[1]}\r\n", int(found[2])) if found else None


FETCH = Request("GET", "/limits", "", b"", offer_in)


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
                if self.is_due(deadline := self.current, now):
                    deadline, timeout = yield from self.fetch(endpoints, timeout)
                    now = self.network.now()
                request.deadline = deadline.header
            try:
                yield from send_write(endpoints, request, timeout, results)
                return
            except DeadlinePassed:
                self.current = Deadline()
            timeout -= self.network.now() - now
            deadline, timeout = yield from self.fetch(endpoints, timeout)
            request.deadline = deadline.header
            request.may_renew = False
            yield from send_write(endpoints, request, timeout, results)
        except UnavailableError as error:
            if DEADLINE_PASSED in str(error):  # later writes must not fail as well
                self.current = Deadline()
            raise

    def fetch(self, endpoints: Sequence[Endpoint], timeout: float) -> Steps[tuple[Deadline, float]]:
        """Try to replace the current deadline. Return the one to use, and the rest of `timeout`.

        It moves on from a silent address, or the write would go to a frozen proxy without one.
        """
        started, wall = self.network.now(), self.network.wall_time()
        share = min(timeout * FETCH_SHARE, MAX_FETCH_S)
        seconds = max(share, FETCH_LATENCIES * self.latency.seconds)
        old = self.current
        if seconds > timeout / 2:  # leave it to a write that has more time
            if old.has_expired(started, wall):
                self.current = old = Deadline()
            return old, timeout
        self.current = old._replace(refresh_at=min(started + PAUSE_S, old.expires))
        offers: list[Offer | None] = []
        with suppress(Error):  # the write will report it
            yield from send(self.network, endpoints, seconds, Latency(), FETCH, offers)
        now = self.network.now()
        if offers and (offer := offers[0]):
            header, reuse_s = offer
            refresh_at = started + reuse_s * REFRESH_SHARE
            new = self.current = Deadline(header, refresh_at, started + reuse_s, wall + reuse_s)
        elif (new := self.current).has_expired(now, wall):
            wall = self.network.wall_time()
            new = self.current = Deadline("", now + PAUSE_S, now + PAUSE_S, wall + PAUSE_S)
        return new, timeout - min(now - started, seconds)  # more: the event loop was blocked
