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
- Containers reuse addresses, so a host name is resolved again for a new connection, unless the
  address has just responded. The last addresses are used while the resolver fails or is silent.

The loop never blocks. It is a generator that a thread or an asyncio task drives.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Sequence
from math import inf
from socket import socket
from typing import Generic, TypeVar

from dengine import errors
from dengine._model.interrupts import pass_interrupt
from dengine._model.outcomes import OUTCOMES, Action, Data, OutcomeSpec
from dengine.client._commands.kv import LEADER, Request
from dengine.client._connection import MALFORMED, Connection, Response, TransportError, WrongPort
from dengine.client._endpoint import CURRENT_S, Address, Endpoint
from dengine.client._network import Lookup, Network, reason
from dengine.client._response import HTTP_PORT, error_of, parse_error, retry_after

RETRY_WINDOW_S = 10.0
FIRST_WAIT_S = 0.1  # see `send`; less than HEDGE_DELAY_S
# A node that is silent for this long may be down, so another is tried in parallel. Short enough for
# every node to report a missing leader, which takes 5 s, within the default timeout.
HEDGE_DELAY_S = 0.4
HEDGE_LATENCY_FACTOR = 4.0  # wait at least this many average latencies, to spare a busy cluster
SILENCE_S = 2.0  # an attempt that is silent for this long no longer holds back others ...
MAX_SILENT = 3  # ... unless this many are in flight
BURST_S = 0.1  # requests that begin within this time after a lookup share its result
LARGE_BYTES = 100_000  # of a large write's body; as in nginx.conf
PATIENCE_S = 6.0  # for an attempt that is worth waiting for; a node responds within 5 s
FIRST_BACKOFF_S = 0.05  # first backoff between rounds; doubles each time
MAX_BACKOFF_S = 1.0
RESULTS_WITHIN = 120  # bytes of a transaction's response, before its results begin
MAX_TIMEOUT_S = 1e9  # an infinite timeout is capped to this
UNLIMITED_RETRY_S = 30.0  # with an infinite timeout, no new attempt starts after this

T = TypeVar("T")
Target = Address | Endpoint  # the latter is a host name that has no address yet
Wait = tuple[Collection[int], Collection[int], float]  # descriptors to read and to write; seconds
# A connection stands for FIRST_WAIT_S of waiting for its response. Any wait may end early.
Steps = Generator[Wait | Connection, None, T]


class Latency:
    """The moving average of one client's response times."""

    seconds = 0.0


def send(
    network: Network,
    endpoints: Sequence[Endpoint],
    timeout: float,
    latency: Latency,
    request: Request[T],
    results: list[T],
) -> Steps[None]:
    """Send a request, and append its result, which is quicker than raising StopIteration with it.

    Setting up the loop costs half as much as a whole request. So an attempt on an open connection
    to a healthy node has FIRST_WAIT_S to succeed, before the loop continues with its connection.
    Closing the generator aborts the request.
    """
    started, first, error = network.now(), None, None
    try:
        # With a short timeout, the attempt on the next node is due before FIRST_WAIT_S has passed.
        for endpoint in endpoints if timeout >= FIRST_WAIT_S * (len(endpoints) + 1) else ():
            for address in endpoint.addresses:
                if not address.failed:
                    first = address.reuse(started)
                    break
            else:
                continue
            break
        if first is not None:
            first.start(request, started)
            try:
                first.advance()
                if first.fully_sent:
                    yield first
                if (
                    (response := first.advance())
                    and is_result(response, request)
                    and not (request.needs_results and lacks_results(first.body))
                ):
                    connection, first = first, None
                    connection.last_activity = address.responded = now = network.now()
                    connection.finish(response)
                    latency.seconds += (now - started - latency.seconds) / 8
                    results.append(decode(request, response))
                    return
            except TransportError as lost:
                error = lost
        loop = RetryLoop(network, endpoints, timeout, latency, request, started)
        if first is not None:
            loop.in_flight[first.fd], first = first, None
    finally:
        if first is not None:
            first.abort()
    results.append((yield from loop.steps(error)))


class RetryLoop(Generic[T]):
    """Sends one request to the nodes until it gets a final response or times out."""

    def __init__(
        self,
        network: Network,
        endpoints: Sequence[Endpoint],
        timeout: float,
        latency: Latency,
        request: Request[T],
        started: float,
    ) -> None:
        self.now, self.endpoints, self.timeout = network.now, endpoints, timeout
        self.latency, self.request = latency, request
        self.next_at = started  # when the next attempt may start
        self.deadline = started + min(timeout, MAX_TIMEOUT_S)
        self.last_attempt_at = (
            self.deadline if timeout < MAX_TIMEOUT_S else started + UNLIMITED_RETRY_S
        )
        # How long to wait for a silent node before trying another in parallel.
        self.hedge_s = max(
            min(HEDGE_DELAY_S, timeout / (len(endpoints) + 1)),
            min(HEDGE_LATENCY_FACTOR * latency.seconds, timeout / 3),
        )
        self.backoff, self.silence = FIRST_BACKOFF_S, min(SILENCE_S, timeout / MAX_SILENT)
        self.attempts = 0  # that have sent something
        self.window_end = inf  # a node that receives a later retry might treat it as a new write
        self.in_flight: dict[int, Connection] = {}
        self.probes: dict[int, Connection] = {}
        self.probed: Connection | None = None  # the last attempt whose node got a probe
        self.lookups: dict[int, tuple[Endpoint, socket, Lookup]] = {}
        self.current_until: dict[Address, float] = {}  # after a lookup, for one attempt
        self.tried: list[Target] = []  # in this round
        self.not_before: dict[Target, float] = {}  # for a Retry-After or a lookup
        self.reasons: dict[Target, str] = {}
        self.rejection: errors.Error | None = None
        self.rejection_s = 0.0  # the longest that a node took to reject the request
        self.unknown = False  # an attempt may have been applied
        # Reported if no node accepts the request. A response may replace it with a specific one.
        self.outcome = OUTCOMES["PROPOSED_NOTHING" if request.write else "NO_LEADER"]
        self.responded: tuple[Endpoint, int] | None = None  # last endpoint and its status
        self.fallback: Response | None = None  # it has the outcome, but not the results

    def steps(self, error: TransportError | None = None) -> Steps[T]:
        """Run the loop. An attempt may be in flight already, and may have failed with `error`."""
        try:
            response = None
            for first in [*self.in_flight.values()]:
                self.tried.append(first.address)
                self.on_sent(first, 0, first.started)
                response = self.on_error(first, error) if error else self.advance(first)
            while response is None and (now := self.now()) < self.deadline:
                more = self.can_attempt(now)
                until = min(self.next_attempt_at(), self.deadline) if more else self.deadline
                if now >= until:
                    response = self.start_attempt(now)
                elif more or self.in_flight or (self.lookups and not self.fallback):
                    active = self.in_flight | self.probes
                    writers = [fd for fd, each in active.items() if each.waits_to_send]
                    yield [*active, *self.lookups], writers, until - now
                    response = self.advance_all()
                else:
                    break
            if (response := response or self.fallback) is None:
                raise self.failure()
        except errors.RequestError as error:
            raise self.request.explain(error) from None
        finally:
            for connection in (self.in_flight | self.probes).values():
                connection.abort()
            for _, subscription, _ in self.lookups.values():
                subscription.close()
        return decode(self.request, response)

    # ----------------------------------------------------------------------------------- schedule
    def can_attempt(self, now: float) -> bool:
        """Return whether another attempt may start, now or later."""
        if self.rejection or self.fallback or now > self.last_attempt_at:
            return False
        if not self.request.write or self.attempts == 0:
            return True
        # While the write is known to have failed, avoid an attempt that would time out as unknown.
        return now < self.window_end and (self.unknown or self.deadline - now > self.rejection_s)

    def next_attempt_at(self) -> float:
        """Return when the next attempt may start.

        A majority of the nodes is tried at once: if the cluster is up, so is one of them. But the
        cluster may have other members, so the rest follow once an attempt is silent. One or two
        addresses may be proxies, so they get further attempts once all in flight are silent.
        """
        count = self.address_count()
        busy = len(self.in_flight) + sum(not each.addresses for each, *_ in self.lookups.values())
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
            (connection.last_activity for connection in self.in_flight.values()),
            default=self.deadline,
        )

    def next_target(self, now: float) -> Target | None:
        """Return the first healthy target of this round, or else the one that failed first."""
        targets = [
            target
            for endpoint in self.endpoints
            for target in endpoint.addresses or (endpoint,)
            if target not in self.tried
            and max(self.not_before.get(target, 0), self.not_before.get(endpoint, 0)) <= now
        ]
        return min(targets, key=lambda target: target.failed, default=None)

    def start_round(self, now: float) -> Target | None:
        """Addresses with an attempt in flight take part only if all those attempts are silent."""
        self.tried = [connection.address for connection in self.in_flight.values()]
        while self.tried and now >= self.silent_at():
            self.tried.pop().mark_failed()
        return self.next_target(now)

    def schedule_next(self) -> None:
        """Schedule the next attempt: at once, or after a backoff if the round is over."""
        self.next_at = self.now()
        if self.next_target(self.next_at) is None:
            self.next_at += self.backoff
            self.backoff = min(2 * self.backoff, MAX_BACKOFF_S)

    # ----------------------------------------------------------------------------------- attempts
    def start_attempt(self, now: float) -> Response | None:
        """Start an attempt on the next address, or the lookup of its host name."""
        if self.in_flight and self.probe(now):
            return None
        if (target := self.next_target(now) or self.start_round(now)) is None:
            times = *self.not_before.values(), self.silent_at(), self.deadline
            self.next_at = min(at for at in times if at > now)
            return None
        self.next_at = now + self.hedge_s
        try:
            if (connection := self.connection_to(target, now)) is None:
                return None
        except TransportError as error:
            self.record_failure(target, str(error))
            return None
        self.in_flight[connection.fd] = connection
        self.tried.append(target)
        connection.start(self.request, now)
        return self.advance(connection)

    def connection_to(self, target: Target, now: float) -> Connection | None:
        """Return a connection, or None if the host name must be resolved first."""
        if isinstance(target, Address):
            if not target.failed:
                if connection := target.reuse(now):
                    return connection
                if now < target.endpoint.resolved + BURST_S:
                    return target.connect()
            until = max(target.responded + CURRENT_S, self.current_until.pop(target, -inf))
            if now < until or not target.endpoint.is_name:
                return target.reuse(now) or target.connect()
        endpoint = target.endpoint if isinstance(target, Address) else target
        if all(each is not endpoint for each, *_ in self.lookups.values()):
            try:
                subscription = (lookup := endpoint.look_up()).subscribe()
            except (OSError, RuntimeError) as error:  # no descriptor or thread is available
                why = reason(error)
                if isinstance(target, Address) and endpoint.exists:  # as if the resolver were down
                    return target.reuse(now) or target.connect()
                raise TransportError(f"cannot resolve {endpoint.host}: {why}") from None
            self.lookups[subscription.fileno()] = endpoint, subscription, lookup
        # If the resolver stays silent, the last addresses are used.
        self.not_before[endpoint] = (
            endpoint.lookup_started + self.silence if endpoint.exists else inf
        )
        self.current_until |= dict.fromkeys(endpoint.addresses, inf)
        if self.not_before[endpoint] <= now:
            self.next_at = now
        return None

    def on_resolved(self, fd: int) -> None:
        endpoint, subscription, _ = self.lookups.pop(fd)
        subscription.close()
        self.not_before.pop(endpoint, None)
        until = self.now() + CURRENT_S if endpoint.exists else -inf
        self.current_until |= dict.fromkeys(endpoint.addresses, until)
        if endpoint.exists:
            self.reasons.pop(endpoint, None)
            self.schedule_next()
            return
        for target in endpoint.addresses or (endpoint,):
            self.record_failure(target, endpoint.error)

    def probe(self, now: float) -> bool:
        """Ask whether the node of a write's last attempt is alive, if a second one would be costly.

        Return False if there is no need to, or if that has been done.
        """
        connection = next(reversed(self.in_flight.values()))
        is_costly = len(self.request.body) >= LARGE_BYTES or self.has_majority()
        if not (self.request.write and is_costly) or connection is self.probed:
            return False
        self.probed = connection
        try:
            probe = connection.address.connect()
        except TransportError:
            return False
        self.probes[probe.fd] = probe
        probe.start(LEADER, now)
        self.next_at = now + self.hedge_s
        return True

    def advance_probe(self, probe: Connection) -> None:
        try:
            if probe.advance() is None:
                return
            # Behind a proxy, another node may have responded, so leave time for a second attempt.
            # One beyond a majority could only turn a slow refusal into an unknown outcome.
            patience = PATIENCE_S if self.has_majority() else min(PATIENCE_S, 2 / 3 * self.timeout)
            if self.probed and self.probed in self.in_flight.values():
                self.next_at = max(self.next_at, self.probed.last_activity + patience)
        except TransportError:
            pass
        self.probes.pop(probe.fd).abort()  # opened without a lookup, it must not join the pool

    def record_failure(self, target: Target, why: str, after: float = 0.0) -> None:
        """Record a failed attempt and schedule the next. `after` is the node's Retry-After."""
        target.mark_failed()
        self.tried.append(target)
        self.reasons[target] = why
        self.not_before[target] = target.failed + after
        self.backoff = max(self.backoff, min(after, MAX_BACKOFF_S))
        self.schedule_next()

    # ---------------------------------------------------------------------------------- responses
    def advance_all(self) -> Response | None:
        for fd in [fd for fd, (*_, lookup) in self.lookups.items() if lookup.has_ended]:
            self.on_resolved(fd)
        for probe in [*self.probes.values()]:
            self.advance_probe(probe)
        return next(filter(None, map(self.advance, [*self.in_flight.values()])), None)

    def advance(self, connection: Connection) -> Response | None:
        """Make progress on one connection, and return its response if that is final."""
        sent, started, now = connection.sent, connection.started, self.now()
        if now > self.window_end and not connection.fully_sent and (not sent or self.attempts > 1):
            return self.on_error(connection, TransportError("the retry could not be sent in time"))
        try:
            response = connection.advance()
        except TransportError as error:
            return self.on_error(connection, error)
        if response or connection.response or connection.sent > sent:
            connection.last_activity = now
        self.on_sent(connection, sent, now)
        if response is None:
            return None
        self.in_flight.pop(connection.fd).finish(response)
        return self.on_response(connection.address, response, started, now)

    def on_sent(self, connection: Connection, before: int, now: float) -> None:
        if connection.sent > before:
            self.next_at = max(self.next_at, now + self.hedge_s)
            self.attempts += not before
            if self.request.write:
                self.window_end = min(self.window_end, now + RETRY_WINDOW_S)

    def on_error(self, connection: Connection, error: TransportError) -> Response | None:
        self.in_flight.pop(connection.fd).abort()
        if isinstance(error, WrongPort):
            self.reject(errors.RequestError(f"{connection.address.url} is {error}: {HTTP_PORT}"))
        else:
            self.unknown |= self.request.write and error.sent
            self.record_failure(connection.address, str(error))
        return None

    def on_response(
        self, address: Address, response: Response, started: float, now: float
    ) -> Response | None:
        """Return a successful response, raise a final error, or schedule a retry."""
        request = self.request
        self.responded = address.endpoint, response.status
        if not is_result(response, request):
            rejection = parse_error(response, request.write, address.url)
            if self.fallback is not None:  # the outcome is known
                return None
            if rejection.spec.action is Action.RAISE:
                address.failed = 0.0
                raise rejection.error
            if rejection.spec.action is Action.GIVE_UP:
                self.reject(rejection.error)
                return None
            self.record_outcome(rejection.spec, now - started)
            self.record_failure(address, rejection.reason, retry_after(response))
            return None
        is_partial = request.needs_results and lacks_results([response.body])
        if is_partial and not request.write:  # from a node before 0.5
            self.record_failure(address, "the response has no results")
            return None
        self.latency.seconds += (now - started - self.latency.seconds) / 8
        address.failed, address.responded = 0.0, now
        for slower in self.in_flight.values():
            if slower.started < started and slower.address is not address:
                slower.address.mark_failed()
        if is_partial:
            self.fallback, self.deadline = response, min(self.deadline, now + PATIENCE_S)
            return None
        return response

    def record_outcome(self, spec: OutcomeSpec, seconds: float) -> None:
        """Record a retryable outcome that a node reported after `seconds`."""
        if spec.data is Data.UNKNOWN and self.request.write:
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
        for connection in self.in_flight.values():
            (address := connection.address).mark_failed()
            if connection.sent or address not in self.reasons:  # a refusal takes 2 s on Windows
                self.reasons[address] = "no response"
            self.unknown |= self.request.write and connection.fully_sent
        for endpoint, *_ in self.lookups.values():
            self.reasons[endpoint] = f"timed out resolving {endpoint.host}"
        if self.rejection and not self.unknown:
            return self.rejection
        outcome = OUTCOMES["OUTCOME_UNKNOWN"] if self.unknown else self.outcome
        advice = outcome.python_advice or outcome.advice
        if self.reasons and self.attempts == 0:
            advice = "check that the nodes are running and that these are their HTTP ports"
        reasons = "; ".join(f"{target.url}: {why}" for target, why in self.reasons.items())
        reasons = reasons or f"timeout = {self.timeout} expired before the first attempt"
        effect = f"{outcome.data.value}: " if outcome.data.value else ""
        error = error_of(outcome, f"{effect}{reasons}; {advice}")
        if OUTCOMES["NO_MORE_KEYS"].what in self.reasons.values():
            error.outcome = "NO_MORE_KEYS"
        return error


def is_result(response: Response, request: Request[T]) -> bool:
    """Return whether a node has reported a success, or that a key does not exist."""
    return b"Dengine-Revision" in response.headers and (
        response.status < 300 or (response.status == 404 and not request.write)
    )


def lacks_results(body: list[bytes]) -> bool:
    """Return whether this is the response to a deduplicated attempt of a transaction."""
    return b'"results":null' in b"".join(body)[:RESULTS_WITHIN]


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
