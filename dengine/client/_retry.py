"""Retries and failover. Every request of Client and AsyncClient is retried here, in `RetryLoop`.

- If a node fails or rejects the request with a retryable outcome, the next node is tried at once.
  The table in _model/outcomes.py says which outcomes are retryable.
- If a node is slow to respond, the next one is tried as well, and the first final response wins.
  A transaction's response without results does not, while an attempt that has them is alive.
- Every copy of a large write is replicated, so it is repeated only if its node ignores a small
  probe, or near the timeout.
- If all attempts stay silent for longer, the remaining addresses are tried, or else one again. It
  may be a proxy that chose a frozen node, or its host name may have moved.
- When all nodes have failed, a new round starts after an exponential backoff, until the timeout.
- All attempts of a write carry the same Idempotency-Key, so it is applied at most once. Nodes
  remember the key for 55 s, and no retry is sent later than RETRY_WINDOW_S after the first attempt.

The loop never blocks. It is a generator that a thread or an asyncio task drives. Most requests
do not need it: see _short_path.py.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Generator, Sequence
from typing import Generic, TypeVar

from dengine import errors
from dengine._model.interrupts import pass_interrupt
from dengine._model.outcomes import OUTCOMES, Action, Data, OutcomeSpec
from dengine._system.clock import monotonic
from dengine.client._commands.kv import Request
from dengine.client._connection import (
    MALFORMED,
    Attempts,
    Connection,
    Lookup,
    Response,
    ResponseStream,
    TransportError,
    WrongPort,
)
from dengine.client._endpoint import Address, Endpoint
from dengine.client._leader import start_probe
from dengine.client._response import HTTP_PORT, error_of, parse_error, retry_after
from dengine.client._short_path import FirstAttempt

RETRY_WINDOW_S = 10.0
# A node that is silent for this long may be down, so another is tried in parallel. Short enough for
# every node to report a missing leader, which takes 5 s, within the default timeout.
HEDGE_DELAY_S = 0.4
HEDGE_LATENCY_FACTOR = 4.0  # wait at least this many average latencies, to spare a busy cluster
SILENCE_S = 2.0  # an attempt that is silent for this long no longer holds back others ...
MAX_SILENT = 3  # ... unless this many are in flight
LARGE_BYTES = 100_000  # of a large write's body; as in nginx.conf
PATIENCE_S = 6.0  # for an attempt that is worth waiting for; a node responds within 5 s
FIRST_BACKOFF_S = 0.05  # first backoff between rounds; doubles each time
MAX_BACKOFF_S = 1.0
MAX_TIMEOUT_S = 1e9  # an infinite timeout is capped to this
UNLIMITED_RETRY_S = 30.0  # with an infinite timeout, no new attempt starts after this

T = TypeVar("T")
Wait = tuple[Collection[int], Collection[int], float]  # descriptors to read and to write; seconds
Steps = Generator[Wait, Collection[int], T]  # receives the descriptors that are ready


class Latency:
    """The moving average of one client's response times."""

    seconds = 0.0

    def record(self, seconds: float) -> None:
        self.seconds += (seconds - self.seconds) / 8


class RetryLoop(Generic[T]):
    """Sends one request to the nodes until it gets a final response or times out.

    If `first` has a connection, the loop continues that attempt.
    """

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        timeout: float,
        latency: Latency,
        request: Request[T],
        first: FirstAttempt,
    ) -> None:
        self.endpoints, self.timeout, self.latency = endpoints, timeout, latency
        self.request, self.write, self.first = request, request.write, first
        self.attempts = Attempts(RETRY_WINDOW_S if self.write else None)
        # When the next attempt may start.
        self.next_at = monotonic() if first.connection is None else first.started
        self.deadline = self.next_at + min(timeout, MAX_TIMEOUT_S)
        self.last_attempt_at = (
            self.deadline if timeout < MAX_TIMEOUT_S else self.next_at + UNLIMITED_RETRY_S
        )
        self.backoff = FIRST_BACKOFF_S
        self.silence = min(SILENCE_S, timeout / MAX_SILENT)
        self.pending: list[Address | Endpoint] = []  # not yet tried in this round
        self.in_flight: dict[int, tuple[Address, Connection]] = {}
        self.lookups: dict[int, tuple[Endpoint, Lookup]] = {}
        self.retry_after: dict[Address | Endpoint, float] = {}  # earliest time to try each again
        self.reasons: dict[Address | Endpoint, str] = {}
        self.rejection: errors.Error | None = None
        self.unknown = False  # an attempt may have been applied
        # Reported if no node accepts the request. A response may replace it with a specific one.
        self.outcome = OUTCOMES["PROPOSED_NOTHING" if self.write else "NO_LEADER"]
        self.responded: tuple[Endpoint, int] | None = None  # last endpoint and its status
        self.fallback: Response | None = None  # it has the outcome, but not the results
        self.probed: Connection | None = None  # the last attempt whose node got a probe
        self.probes: dict[int, tuple[Address, Connection]] = {}
        self.rejection_s = 0.0  # the longest that a node took to reject the request

    def steps(self) -> Steps[T]:
        """Run the loop and return the decoded result. Closing the generator aborts the request."""
        try:
            response = self.adopt(self.first)
            while response is None and (now := monotonic()) < self.deadline:
                more = self.can_attempt(now)
                until = min(self.next_attempt_at(), self.deadline) if more else self.deadline
                if now >= until:
                    response = self.start_attempt(now)
                elif more or self.in_flight or (self.lookups and not self.fallback):
                    active = self.in_flight | self.probes
                    writers = [fd for fd, (_, each) in active.items() if each.waits_to_send]
                    response = self.on_ready((yield [*active, *self.lookups], writers, until - now))
                else:
                    break
            if (response := response or self.fallback) is None:
                raise self.failure()
        except errors.RequestError as error:
            raise self.request.explain(error) from None
        finally:
            for address, connection in (self.in_flight | self.probes).values():
                address.abort(connection)
            for fd in self.lookups:
                socket.close(fd)
        return decode(self.request, response)

    def can_attempt(self, now: float) -> bool:
        """Return whether another attempt may start, now or later."""
        if self.rejection or self.fallback or now > self.last_attempt_at:
            return False
        if not self.write or self.attempts.count == 0:
            return True
        # While the write is known to have failed, avoid an attempt that would time out as unknown.
        return now < self.attempts.latest and (
            self.unknown or self.deadline - now > self.rejection_s
        )

    def next_attempt_at(self) -> float:
        """Return when the next attempt may start.

        A majority of the nodes is tried at once: if the cluster is up, so is one of them. But the
        cluster may have other members, so the rest follow once an attempt is silent. One or two
        addresses may be proxies, so they get further attempts once all in flight are silent.
        """
        count = self.address_count()
        busy = len(self.in_flight) + sum(not each.addresses for each, _ in self.lookups.values())
        if busy <= count // 2:
            return self.next_at
        if busy < count and not self.in_flight:  # only lookups
            return self.next_at + self.silence
        if busy < max(count, MAX_SILENT):
            return max(self.next_at, self.silent_at(max if count <= 2 else min))
        return self.deadline

    def address_count(self) -> int:
        return sum(max(1, len(endpoint.addresses)) for endpoint in self.endpoints)

    def has_majority(self) -> bool:
        """Return whether most addresses, but not all, have an attempt in flight."""
        return len(self.in_flight) < self.address_count() < 2 * len(self.in_flight)

    def silent_at(self, which: Callable[..., float] = max) -> float:
        """Return when the last, or the first, of the attempts in flight will count as silent."""
        return self.silence + which(
            (connection.last_activity for _, connection in self.in_flight.values()),
            default=self.deadline,
        )

    # ----------------------------------------------------------------------------------- attempts
    def adopt(self, first: FirstAttempt) -> Response | None:
        """Take over the attempt that the short path has started, if any."""
        connection = first.connection
        if connection is None:
            return None
        connection.start(first.data, self.attempts, streamed=self.request.streamed)
        connection.resume(first.started, first.sent, first.received)
        self.in_flight[first.fd], first.connection = (first.address, connection), None
        self.pending = self.next_round()
        self.next_at += self.hedge_delay()
        return self.advance(first.fd)

    def start_attempt(self, now: float) -> Response | None:
        """Start an attempt on the next address, or the lookup of the next host name."""
        is_large = len(self.request.body) >= LARGE_BYTES
        if self.write and (is_large or self.has_majority()) and self.probe(now):
            return None
        if not self.pending and now >= self.silent_at():
            for address, _ in self.in_flight.values():
                address.mark_failed()
            self.pending = self.next_round(again=True)
        if not self.pending:
            self.pending = self.next_round()
        if not self.pending:
            self.next_at = min(
                (at for at in (*self.retry_after.values(), self.silent_at()) if at > now),
                default=self.deadline,
            )
            return None
        self.next_at = now + self.hedge_delay()
        target = self.pending.pop(0)
        try:
            if isinstance(target, Endpoint):
                lookup = target.start_lookup()
                self.lookups[lookup.subscribe()] = target, lookup
                return None
            connection = target.connection()
        except TransportError as lost:
            self.record_failure(target, str(lost))
            return None
        self.in_flight[connection.fd] = target, connection
        endpoint = target.endpoint
        connection.start(
            self.request.encode(endpoint.name, endpoint.credentials.header),
            self.attempts,
            streamed=self.request.streamed,
        )
        return self.advance(connection.fd)

    def probe(self, now: float) -> bool:
        """Ask whether the node of the last attempt is alive. Return False if that has been done."""
        address, connection = next(reversed(self.in_flight.values()), (None, self.probed))
        if address is None or connection is self.probed:
            return False
        self.probed = connection
        try:
            probe = start_probe(address)
        except TransportError:
            return False
        self.probes[probe.fd] = address, probe
        self.next_at = now + self.hedge_delay()
        return True

    def advance_probe(self, fd: int) -> None:
        address, probe = self.probes[fd]
        try:
            if probe.advance() is None:
                return
        except (TransportError, WrongPort):
            address.abort(self.probes.pop(fd)[1])
            return
        address.release(self.probes.pop(fd)[1])
        # Behind a proxy, another node may have responded, so leave time for a second attempt. One
        # beyond a majority could only turn a slow refusal into an unknown outcome.
        patience = PATIENCE_S if self.has_majority() else min(PATIENCE_S, 2 / 3 * self.timeout)
        for _, connection in self.in_flight.values():
            if connection is self.probed:
                self.next_at = max(self.next_at, connection.last_activity + patience)

    def next_round(self, *, again: bool = False) -> list[Address | Endpoint]:
        """Return the targets of a new round, healthy ones first, in the configured order.

        A host name is included if it has no known address, or ahead of an address that failed.
        Addresses with an attempt in flight are included only `again`.
        """
        skip: set[Address | Endpoint] = {endpoint for endpoint, _ in self.lookups.values()}
        skip.update(address for address, _ in self.in_flight.values() if not again)
        skip.update(target for target, at in self.retry_after.items() if at > monotonic())
        found: list[tuple[float, Address | Endpoint]] = []
        for endpoint in self.endpoints:
            if endpoint.outdated:
                failed = [address.failed or float("inf") for address in endpoint.addresses]
                found.append((min(failed, default=endpoint.failed), endpoint))
            found += [(address.failed, address) for address in endpoint.addresses]
        return [each for _, each in sorted(found, key=lambda pair: pair[0]) if each not in skip]

    def hedge_delay(self) -> float:
        """Return how long to wait for a silent node before trying another in parallel."""
        return max(
            min(HEDGE_DELAY_S, self.timeout / (len(self.endpoints) + 1)),
            min(HEDGE_LATENCY_FACTOR * self.latency.seconds, self.timeout / 3),
        )

    def record_failure(self, target: Address | Endpoint, reason: str, after: float = 0.0) -> None:
        """Record a failed attempt and schedule the next. `after` is the node's Retry-After."""
        target.mark_failed()
        self.reasons[target] = reason
        self.retry_after[target] = target.failed + after
        self.backoff = max(self.backoff, min(after, MAX_BACKOFF_S))
        self.schedule_next()

    def schedule_next(self) -> None:
        """Schedule the next attempt: at once, or after a backoff if the round is over."""
        self.next_at = monotonic()
        if not self.pending:
            self.next_at += self.backoff
            self.backoff = min(2 * self.backoff, MAX_BACKOFF_S)

    # ---------------------------------------------------------------------------------- responses
    def on_ready(self, ready: Collection[int]) -> Response | None:
        for fd in ready:
            if fd in self.lookups:
                self.on_resolved(fd)
            elif fd in self.probes:
                self.advance_probe(fd)
            elif fd in self.in_flight and (response := self.advance(fd)) is not None:
                return response
        return None

    def on_resolved(self, fd: int) -> None:
        endpoint, lookup = self.lookups.pop(fd)
        socket.close(fd)
        try:
            endpoint.finish_lookup(lookup)
        except TransportError as lost:
            self.record_failure(endpoint, str(lost))
            return
        self.reasons.pop(endpoint, None)
        tried = {*self.reasons, *self.pending, *(address for address, _ in self.in_flight.values())}
        self.pending[:0] = [address for address in endpoint.addresses if address not in tried]
        self.schedule_next()

    def advance(self, fd: int) -> Response | None:
        """Make progress on one connection, and return its response if that is final."""
        address, connection = self.in_flight[fd]
        sent = connection.sent
        try:
            response = connection.advance()
        except (TransportError, WrongPort) as error:
            del self.in_flight[fd]
            address.abort(connection)
            if isinstance(error, WrongPort):
                self.reject(
                    errors.RequestError(f"{address.url} is the Raft port of a node: {HTTP_PORT}")
                )
                return None
            self.unknown |= self.write and error.sent
            self.record_failure(address, str(error))
            return None
        if response is None:
            if connection.sent > sent:
                self.next_at = max(self.next_at, connection.last_activity + self.hedge_delay())
            return None
        del self.in_flight[fd]
        if connection.is_streaming:
            response = response._replace(stream=ResponseStream(address, connection))
        else:
            address.release(connection)
        return self.on_response(address, connection, response)

    def on_response(
        self, address: Address, connection: Connection, response: Response
    ) -> Response | None:
        """Return a successful response, raise a final error, or schedule a retry."""
        now = monotonic()
        self.responded = address.endpoint, response.status
        rejection = parse_error(response, self.write, address.url)
        if rejection is not None:
            if self.fallback is not None:  # the outcome is known
                return None
            if rejection.spec.action is Action.RAISE:
                address.failed = 0.0
                raise rejection.error
            if rejection.spec.action is Action.GIVE_UP:
                self.reject(rejection.error)
                return None
            self.record_outcome(rejection.spec, now - connection.started)
            self.record_failure(address, rejection.reason, retry_after(response))
            return None
        if self.request.lacks_results(response.body) and not self.write:  # from a node before 0.5
            self.record_failure(address, "the response has no results")
            return None
        self.latency.record(now - connection.started)
        address.failed = 0.0
        for other, slower in self.in_flight.values():
            if slower.started < connection.started and other is not address:
                other.mark_failed()
        if self.request.lacks_results(response.body):
            self.fallback, self.deadline = response, min(self.deadline, now + PATIENCE_S)
            return None
        return response

    def record_outcome(self, spec: OutcomeSpec, seconds: float) -> None:
        """Record a retryable outcome that a node reported after `seconds`."""
        if spec.data is Data.UNKNOWN and self.write:
            self.unknown = True
            return
        self.rejection_s = max(self.rejection_s, seconds)
        if spec.data is Data.UNCHANGED and not is_generic(spec):
            self.outcome = spec

    def reject(self, error: errors.Error) -> None:
        """Raise a node's rejection, or keep it for later if another attempt may still succeed."""
        if not (self.unknown or self.in_flight):
            raise error
        self.rejection = error

    def failure(self) -> errors.Error:
        """Return the error to raise when no node gave a final response."""
        for address, connection in self.in_flight.values():
            address.mark_failed()
            if connection.sent or address not in self.reasons:  # a refusal takes 2 s on Windows
                self.reasons[address] = "no response"
            self.unknown |= self.write and connection.fully_sent
        for endpoint, _ in self.lookups.values():
            self.reasons[endpoint] = f"timed out resolving {endpoint.host}"
        if self.rejection and not self.unknown:
            return self.rejection
        outcome = OUTCOMES["OUTCOME_UNKNOWN"] if self.unknown else self.outcome
        advice = outcome.python_advice or outcome.advice
        if self.reasons and self.attempts.count == 0:
            advice = "check that the nodes are running and that these are their HTTP ports"
        reasons = "; ".join(f"{target.url}: {reason}" for target, reason in self.reasons.items())
        reasons = reasons or f"timeout = {self.timeout} expired before the first attempt"
        effect = f"{outcome.data.value}: " if outcome.data.value else ""
        return error_of(outcome, f"{effect}{reasons}; {advice}")


def decode(request: Request[T], response: Response) -> T:
    """Return the result in a successful response."""
    try:
        return request.result(response)
    except errors.RequestError as error:
        raise request.explain(error) from None
    except errors.Error:
        raise
    except MALFORMED as error:
        pass_interrupt(error)
        row = OUTCOMES["OUTCOME_UNKNOWN" if request.write else "NO_LEADER"]
        raise error_of(
            row, row.message("the response is malformed", "check the proxies in front of the nodes")
        ) from error


def is_generic(spec: OutcomeSpec) -> bool:
    """Return whether the outcome says only that the request reached no leader."""
    kind = spec.client_error or spec.error
    return kind is not None and issubclass(errors.NotProposedError, kind)
