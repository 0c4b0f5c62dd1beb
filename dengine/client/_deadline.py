"""Gives each write a deadline in the cluster's time, after which no node accepts it.

An attempt can wait in a frozen proxy, or in this machine, until the cluster has forgotten its
Idempotency-Key. All attempts of a write carry the same deadline, which passes before that.

So a write waits for a deadline, which only a node with a leader gives. It goes without one if a
proxy refuses GET /limits, or if the link is too slow, and is then not repeated; see _retry.py.
A proxy's 503 may also mean that its nodes are down, so that counts as a refusal only after a read
has reached a node. A deadline is replaced only if all attempts are known to have failed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple, TypeVar

from dengine._model.outcomes import DEADLINE_CAUSE, OUTCOMES
from dengine.client._commands.batch import DEFAULTS, LIMITS, Limits
from dengine.client._commands.kv import Request, reach
from dengine.client._connection import Connection, Response, TransportError
from dengine.client._endpoint import Address, Endpoint
from dengine.client._network import Network
from dengine.client._response import ErrorResponse
from dengine.client._retry import DeadlinePassed, RetryLoop, Steps, UploadTooSlow, decode, is_result
from dengine.client._retry_state import Latency, Reason, Target
from dengine.errors import Error, RequestError, UnavailableError

T = TypeVar("T")
Send = Callable[[Sequence[Endpoint], Request[T], float, list[T]], Steps[None]]

# This share of a write's timeout is the brief wait for a fetch. With the default timeout, it leaves
# a node its 5 s to respond.
BRIEF_SHARE = 1 / 8
MAX_BRIEF_S = 2.0
ROUND_TRIPS = 4  # for TCP, TLS, the fetch and the write
# A round trip counts as at most this long. A slower response has waited for something else, such as
# an election.
MAX_ROUND_TRIP_S = 1.0
# With a shorter timeout there may be no time for those round trips, if their duration is unknown.
HURRIED_S = 2.0
# A write that has waited for a deadline keeps at least this much of its timeout.
WRITE_S = 0.25
RETRY_S = 0.1  # at most, between requests to nodes without a leader
POLL_S = 0.001  # at least, between two looks at another call's fetch
# After this share of a deadline's lifetime, one call fetches the next deadline for all others.
REFRESH_SHARE = 0.75
PAUSE_S = 1.0  # between fetches that writes can do without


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


class Blocked(Exception):
    """GET /limits reaches a server, but no node. Either a proxy refuses it, or they are down."""


class Fetch(RetryLoop[Offer]):
    """Repeats GET /limits until a node with a leader responds. Raises Blocked.

    It moves on from a silent address within `brief` seconds, to leave the write most of its time.
    """

    has_server = has_node = False  # whether a server, or a node, has got the request
    asked = 0.0  # when the successful attempt began

    def __init__(
        self, network: Network, endpoints: Sequence[Endpoint], path: str, brief: float, ends: float
    ) -> None:
        started = network.now()
        super().__init__(network, endpoints, ends - started, Latency(), FETCH, started)
        self.path = path  # the path of the write
        self.failures.outcome = OUTCOMES["PROPOSED_NOTHING"]
        schedule = self.schedule
        self.ends = schedule.deadline
        schedule.hedge_s = min(schedule.hedge_s, brief / (len(endpoints) + 1))
        schedule.silence_s = min(schedule.silence_s, brief)

    def on_response(
        self, address: Address, response: Response, started: float, now: float
    ) -> Response | None:
        if is_result(response, FETCH) and response.status == 200:
            self.has_node = True
            limits, header, _ = decode(FETCH, response)
            # A query of a state machine looks like a command, and may need no leader.
            may_be_query = limits.consistency == "eventual" and self.path.startswith("/machines/")
            if not (header or may_be_query):
                why = limits.unavailable or "it has no leader, or a proxy drops Dengine-Deadline"
                self.record_failure(address, Reason(f"the node takes no writes because {why}"))
                return None
        self.asked = started
        return super().on_response(address, response, started, now)

    def on_problem(
        self, address: Address, problem: ErrorResponse, response: Response, seconds: float
    ) -> None:
        self.has_server = True
        self.has_node |= bool(problem.code)
        super().on_problem(address, problem, response, seconds)

    def on_error(self, connection: Connection[Address], error: TransportError) -> None:
        self.has_server |= error.sent
        super().on_error(connection, error)

    def record_failure(self, target: Target, why: Reason, after: float = 0.0) -> None:
        # The full time applies again. An early end was meant for a slow link, which this failure
        # does not indicate.
        self.schedule.deadline = self.ends
        if self.has_node:
            # Retry often, because a write would be waiting at the node, and would go on as soon as
            # there is a leader.
            self.schedule.backoff_s = min(self.schedule.backoff_s, RETRY_S)
        super().record_failure(target, why, after)

    def start_round(self, now: float) -> Target | None:
        is_over = not self.in_flight or now >= self.silent_at()
        if self.has_server and not self.has_node and is_over:
            raise Blocked
        return super().start_round(now)

    def failure(self) -> Error:
        """Leave unfinished handshakes to the write, which may have no time for new ones."""
        now = self.now()
        for connection in [*self.in_flight.values()]:
            # The timeout has cut this attempt short, so the previous response says more.
            is_recent = now - connection.started < MAX_ROUND_TRIP_S
            if connection.sent and is_recent and connection.address in self.failures.reasons:
                self.in_flight.pop(connection.fd).abort()
        error = super().failure()
        for connection in [*self.in_flight.values()]:
            if self.schedule.deadline < self.ends and not connection.has_begun:
                connection.address.hand_over(self.in_flight.pop(connection.fd), self.now())
        return error


def needs_deadline(request: Request[T]) -> bool:
    """A write without an Idempotency-Key does no harm if it is applied again."""
    return "Idempotency-Key" in request.headers and not request.is_eventual


class Deadline(NamedTuple):
    """A deadline that new writes may use. It is immutable, because threads share it."""

    header: str = ""  # empty if a proxy has refused to give one
    refresh_at: float = 0.0
    expires: float = 0.0
    wall_expires: float = 0.0  # the monotonic clock stops while a laptop sleeps

    def is_valid(self, network: Network) -> bool:
        has_expired = network.now() >= self.expires or network.wall_time() >= self.wall_expires
        return bool(self.header) and not has_expired


class Deadlines:
    """The current deadline of one client.

    Other threads may replace it at any time, so a write uses the one that it checked or fetched.
    """

    def __init__(self, network: Network, latency: Latency) -> None:
        self.latency = latency
        self.network = network
        self.current = Deadline()
        self.limits = DEFAULTS  # of the node that last responded to a fetch
        self.fetch_ends = 0.0  # until then, other calls wait for the fetch in progress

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
        """Send a write. Its deadline changes only if it is known to have failed."""
        now = self.network.now()
        while True:
            if request.deadline is None:
                if self.is_due(deadline := self.current, now):
                    deadline, timeout = yield from self.obtain(endpoints, request.path, timeout)
                    now = self.network.now()
                self.assign(deadline, request)
            try:
                yield from send_write(endpoints, request, timeout, results)
                return
            except DeadlinePassed:
                self.current = Deadline()
                request.deadline, request.may_renew = None, False
            except UploadTooSlow:
                self.assign(Deadline(), request)
            except UnavailableError as error:
                if error.cause == DEADLINE_CAUSE:
                    # The deadline is dropped, so that later writes do not fail as well.
                    self.current = Deadline()
                raise
            started, now = now, self.network.now()
            timeout -= now - started

    def assign(self, deadline: Deadline, request: Request[T]) -> None:
        request.deadline = deadline.header
        request.deadline_expires = deadline.expires
        request.refresh_deadline = self.refresh if deadline.header else None

    def refresh(
        self, endpoints: Sequence[Endpoint], request: Request[T], timeout: float
    ) -> Steps[None]:
        """Give another deadline to a write of which no byte has been sent."""
        request.refresh_deadline = None
        if timeout >= HURRIED_S:
            deadline, _ = yield from self.obtain(endpoints, request.path, timeout)
            # A stale deadline is safer than none, so it is replaced only by a real one.
            if deadline.header:
                self.assign(deadline, request)

    def obtain(
        self, endpoints: Sequence[Endpoint], path: str, timeout: float
    ) -> Steps[tuple[Deadline, float]]:
        """Return the deadline for a write, and the rest of its `timeout`. Raises NotProposedError.

        One call fetches, and the others poll, which works alike in threads and tasks. They take
        over if it is cancelled or slow.
        """
        network = self.network
        now = started = network.now()
        share = min(timeout * BRIEF_SHARE, MAX_BRIEF_S)
        brief = max(share, min(self.latency.slow_s, timeout / 2))
        seconds = timeout - min(share, max(WRITE_S, self.latency.slow_s))
        has_time = timeout >= ROUND_TRIPS * min(self.latency.shortest, MAX_ROUND_TRIP_S)
        while self.is_due(deadline := self.current, now):
            is_valid = deadline.is_valid(network)
            if not has_time or (is_valid and now < self.fetch_ends):
                return deadline if is_valid else Deadline(), timeout - (now - started)
            if now < min(self.fetch_ends, started + brief):
                yield (), (), max(POLL_S, (now - started) / 8)
                now = network.now()
                continue
            try:
                self.fetch_ends = now + brief
                if is_valid:
                    deadline = yield from self.renew(deadline, endpoints, path, brief)
                else:
                    deadline = yield from self.fetch(endpoints, path, brief, started + seconds)
            finally:
                self.fetch_ends = 0.0
            break
        # More than `seconds` has passed only if the caller was blocked, which is not charged.
        return deadline, timeout - min(network.now() - started, seconds)

    def renew(
        self, old: Deadline, endpoints: Sequence[Endpoint], path: str, brief: float
    ) -> Steps[Deadline]:
        """Try briefly to replace a deadline that is still valid, and return the one to use."""
        with suppress(Error, Blocked):
            fetch = Fetch(self.network, endpoints, path, brief, self.network.now() + brief)
            if (new := self.accept((yield from fetch.steps()), fetch)).header:
                return new
        self.current = old._replace(refresh_at=min(self.network.now() + PAUSE_S, old.expires))
        return old

    def fetch(
        self, endpoints: Sequence[Endpoint], path: str, brief: float, ends: float
    ) -> Steps[Deadline]:
        """Wait for a deadline. Return an empty one if the write has to go without."""
        network = self.network
        has_reached_node = False
        while True:
            fetch = Fetch(network, endpoints, path, brief, ends)
            if not self.latency.shortest and ends - network.now() < HURRIED_S:
                fetch.schedule.end_by(network.now() + brief)
            try:
                return self.accept((yield from fetch.steps()), fetch)
            except UnavailableError:
                if fetch.schedule.deadline < fetch.ends:
                    return Deadline()
                raise
            except RequestError:
                # If the error comes from a node, the write will get it too, and report it.
                break
            except Blocked:
                if has_reached_node:
                    break
            yield from self.reach_node(endpoints, path, ends)
            has_reached_node = True
        until = network.now() + PAUSE_S
        self.current = none = Deadline("", until, until, network.wall_time() + PAUSE_S)
        return none

    def reach_node(self, endpoints: Sequence[Endpoint], path: str, ends: float) -> Steps[None]:
        """Wait until a node responds on the route of the write. Raises NotProposedError."""
        now = self.network.now()
        loop = RetryLoop(self.network, endpoints, ends - now, Latency(), reach(path), now)
        loop.failures.outcome = OUTCOMES["PROPOSED_NOTHING"]
        with suppress(RequestError):
            yield from loop.steps()

    def accept(self, offer: Offer, fetch: Fetch) -> Deadline:
        self.limits, header, reuse_s = offer
        self.latency.shortest = self.latency.shortest or fetch.latency.shortest
        if not header:
            return Deadline()
        expires = fetch.asked + reuse_s
        wall_expires = self.network.wall_time() + expires - self.network.now()
        self.current = new = Deadline(
            header, fetch.asked + reuse_s * REFRESH_SHARE, expires, wall_expires
        )
        return new
