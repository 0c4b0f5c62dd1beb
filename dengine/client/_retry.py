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
  With a deadline, the nodes themselves refuse a late retry, so the window is DEADLINE_WINDOW_S.
  A write that got no deadline is repeated only while it is known to have failed.
- If a node of another cluster refuses the request, the loop first searches for the client's own.
- If a node cannot read a body in MessagePack, the request is sent again at once, in JSON.
- Containers reuse addresses, so a host name is resolved again for a new connection, unless the
  address has just responded. The last addresses are used while the resolver fails or is silent.

The loop never blocks. It is a generator that a thread or an asyncio task drives.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Sequence
from math import inf
from typing import Generic, TypeVar

import dengine
from dengine import errors
from dengine._model.interrupts import pass_interrupt
from dengine._model.outcomes import DEADLINE_CAUSE, OUTCOMES, Action
from dengine.client._cluster import ANY, SILENT_S
from dengine.client._commands.kv import Request, reach
from dengine.client._connection import (
    MALFORMED,
    Connection,
    Response,
    TransportError,
    WrongPort,
)
from dengine.client._endpoint import CURRENT_S, Address, Endpoint
from dengine.client._network import Network, reason
from dengine.client._response import HTTP_PORT, ErrorResponse, error_of, parse_error, retry_after
from dengine.client._retry_state import (
    MAX_SILENT,
    SILENCE_S,
    Failures,
    Latency,
    Lookups,
    Probes,
    Reason,
    RetryWindow,
    Schedule,
    Target,
    Targets,
)

FIRST_WAIT_S = 0.1  # see `send`; less than HEDGE_DELAY_S
BURST_S = 0.1  # requests that begin within this time after a lookup share its result
LARGE_BYTES = 100_000  # a write with a larger body counts as large, as in nginx.conf
# An attempt that is worth waiting for gets this long. A node responds within 5 s.
PATIENCE_S = 6.0
RESULTS_WITHIN = 120  # a transaction's results begin within this many bytes of its response
# After new writes have stopped using a deadline, it leaves this long for an upload.
UPLOAD_S = 15.0
SEARCH_PAUSE_S = 0.05  # between searches for the client's cluster
# These are a node's problem codes for a body that it cannot read as JSON.
UNREADABLE = "bad_json", "transaction_too_large"
OTHER_CLUSTER = OUTCOMES["OTHER_CLUSTER"]

T = TypeVar("T")
Wait = tuple[Collection[int], Collection[int], float]  # descriptors to read and to write; seconds
# A connection stands for FIRST_WAIT_S of waiting for its response. Any wait may end early.
Steps = Generator[Wait | Connection[Address], None, T]


class DeadlinePassed(Exception):
    """A write needs a new deadline. All its attempts are known to have failed."""


class UploadTooSlow(Exception):
    """A write would arrive after its deadline. None of its attempts has been sent in full."""


def first_healthy(endpoints: Sequence[Endpoint]) -> Address | None:
    for endpoint in endpoints:
        for address in endpoint.addresses:
            if not address.failed:
                return address
    return None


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
    started = network.now()
    first = None  # the first attempt, while this function must abort it
    error = None
    try:
        # With a short timeout, the attempt on the next node is due before FIRST_WAIT_S has passed.
        if timeout >= FIRST_WAIT_S * (len(endpoints) + 1) and request.unknown_since is None:
            address = None if request.own_connection else first_healthy(endpoints)
            first = None if address is None else address.reuse(started)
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
                    connection = first
                    first = None
                    connection.last_activity = now = network.now()
                    connection.address.responded = started
                    connection.finish(response)
                    latency.record(now - started)
                    results.append(decode(request, response))
                    return
            except TransportError as lost:
                error = lost
        loop = RetryLoop(network, endpoints, timeout, latency, request, started)
        if first is not None:
            loop.in_flight[first.fd] = first
            first = None
    finally:
        if first is not None:
            first.abort()
    steps = loop.steps(error)
    # The error's traceback refers to this frame, which would make a reference cycle.
    del error
    results.append((yield from steps))


class RetryLoop(Generic[T]):
    """Sends one request to the nodes until it gets a final response or times out.

    It has the attempts and makes the decisions. The classes below it keep the rest of its state.
    """

    stranger: Address | None = None  # where a node of another cluster has just responded

    def __init__(
        self,
        network: Network,
        endpoints: Sequence[Endpoint],
        timeout: float,
        latency: Latency,
        request: Request[T],
        started: float,
    ) -> None:
        self.network = network
        self.now = network.now
        self.request = request
        self.latency = latency
        self.cluster = endpoints[0].cluster
        self.schedule = Schedule(started, timeout, latency.seconds, len(endpoints))
        self.targets = Targets(endpoints)
        self.window = RetryWindow(request)
        self.failures = Failures(request.write)
        if request.unknown_since is not None:
            self.window.count_attempt(request.unknown_since)
            self.failures.record_lost_response()
        self.lookups = Lookups()
        self.probes = Probes()
        self.in_flight: dict[int, Connection[Address]] = {}  # the attempts, by descriptor
        self.responded: tuple[Endpoint, int] | None = None  # last endpoint and its status
        # This is a response that has the outcome of a transaction, but not its results.
        self.fallback: Response | None = None
        # Attempts that began up to this time have a body in MessagePack.
        self.packed_until = -inf if request.json_body is None else inf

    def steps(self, error: TransportError | None = None) -> Steps[T]:
        """Run the loop. An attempt may be in flight already, and may have failed with `error`."""
        try:
            response = None
            for first in [*self.in_flight.values()]:
                self.targets.mark_tried(first.address)
                self.on_sent(first, 0, first.started)
                response = self.on_error(first, error) if error else self.advance(first)
            while response is None and (now := self.now()) < (deadline := self.schedule.deadline):
                more = self.can_attempt(now)
                until = min(self.next_attempt_at(), deadline) if more else deadline
                if self.stranger and more:
                    yield from self.find_cluster(self.stranger)
                elif now >= until:
                    response = self.start_attempt(now)
                elif more or self.in_flight or (self.lookups.pending and not self.fallback):
                    active = self.in_flight | self.probes.in_flight
                    writers = [fd for fd, each in active.items() if each.waits_to_send]
                    yield [*active, *self.lookups.pending], writers, until - now
                    if self.window.attempts == 0:
                        yield from self.refresh_deadline()
                    response = self.advance_all()
                else:
                    break
            if (response := response or self.fallback) is None:
                raise self.failure()
        except errors.RequestError as error:
            raise self.request.explain(error) from None
        finally:
            for connection in (self.in_flight | self.probes.in_flight).values():
                connection.abort()
            self.lookups.close()
        return decode(self.request, response)

    def refresh_deadline(self) -> Steps[None]:
        """Replace a stale deadline, since the write may be about to leave at last."""
        request = self.request
        if request.refresh_deadline and self.now() >= request.deadline_expires:
            if any(each.has_begun for each in self.in_flight.values()):
                return
            left = self.schedule.deadline - self.now()
            yield from request.refresh_deadline(self.targets.endpoints, request, left)
            for connection in self.in_flight.values():
                connection.start(request, connection.started)

    def find_cluster(self, stranger: Address) -> Steps[None]:
        """Search until a node of the client's cluster responds, or the client has forgotten it."""
        self.stranger = None
        cluster = self.cluster
        while cluster.header != ANY:
            if (left := self.schedule.deadline - (started := self.now())) <= 0:
                return
            search = Search(self.network, self.targets.endpoints, self.request.path, left)
            if (yield from search.is_successful()):
                cluster.mark_reached()
                return
            cluster.mark_unreached(started, is_silent=search.has_waited())
            yield (), (), SEARCH_PAUSE_S
        stranger.mark_healthy()
        self.targets.allow(stranger)
        self.targets.start_round(without=[each.address for each in self.in_flight.values()])
        self.schedule.resume_at(self.now())

    # ----------------------------------------------------------------------------------- schedule
    def can_attempt(self, now: float) -> bool:
        """Return whether another attempt may start, now or later."""
        failures = self.failures
        if failures.rejection or self.fallback or now > self.schedule.last_attempt_at:
            return False
        if self.window.attempts == 0 or not self.request.write:
            return True
        if self.is_spent():
            return False
        # While the write is known to have failed, avoid an attempt that would time out as unknown.
        has_time = self.schedule.deadline - now > failures.rejection_s
        return now < self.window.end and (failures.unknown or has_time)

    def is_spent(self, attempt: Connection[Address] | None = None) -> bool:
        """Return whether the write has no deadline, and another attempt of it may arrive."""
        return self.request.deadline == "" and (
            self.failures.unknown
            or any(each.has_begun for each in self.in_flight.values() if each is not attempt)
        )

    def next_attempt_at(self) -> float:
        """Return when the next attempt may start.

        A majority of the nodes is tried at once: if the cluster is up, so is one of them. But the
        cluster may have other members, so the rest follow once an attempt is silent. One or two
        addresses may be proxies, so they get further attempts once all in flight are silent.
        """
        schedule = self.schedule
        busy = len(self.in_flight)
        if self.lookups.pending:
            busy += self.lookups.count_unresolved()
        if busy == 0:
            return schedule.next_at
        targets = self.targets.count()
        majority = targets // 2 + 1
        if busy < majority:
            return schedule.next_at
        if busy < targets and not self.in_flight:  # only lookups are pending
            return schedule.next_at + schedule.silence_s
        if busy >= max(targets, MAX_SILENT):
            # No further attempt starts until one of those in flight ends.
            return schedule.deadline
        may_be_proxies = targets <= 2
        silent_at = self.silent_at(max if may_be_proxies else min)
        return max(schedule.next_at, silent_at)

    def has_majority(self) -> bool:
        """Return whether most addresses, but not all, have an attempt in flight."""
        return len(self.in_flight) < self.targets.count() < 2 * len(self.in_flight)

    def silent_at(self, which: Callable[..., float] = max) -> float:
        """Return when the last, or the first, of the attempts in flight will count as silent."""
        return self.schedule.silence_s + which(
            (connection.last_activity for connection in self.in_flight.values()),
            default=self.schedule.deadline,
        )

    def start_round(self, now: float) -> Target | None:
        """Addresses with an attempt in flight take part only if all those attempts are silent."""
        busy = [connection.address for connection in self.in_flight.values()]
        while busy and now >= self.silent_at():
            busy.pop().mark_failed()
        self.targets.start_round(without=busy)
        return self.targets.choose(now)

    def schedule_next(self) -> None:
        """Schedule the next attempt: at once, or after a backoff if the round is over."""
        now = self.now()
        if self.targets.choose(now) is None:
            self.schedule.back_off(now)
        else:
            self.schedule.resume_at(now)

    # ----------------------------------------------------------------------------------- attempts
    def start_attempt(self, now: float) -> Response | None:
        """Start an attempt on the next address, or the lookup of its host name."""
        if self.in_flight and self.probe(now):
            return None
        if (target := self.targets.choose(now) or self.start_round(now)) is None:
            times = *self.targets.not_before.values(), self.silent_at(), self.schedule.deadline
            self.schedule.resume_at(min(at for at in times if at > now))
            return None
        self.schedule.hedge(now)
        try:
            if (connection := self.connection_to(target, now)) is None:
                return None
        except TransportError as error:
            self.record_failure(target, Reason(str(error)))
            return None
        self.in_flight[connection.fd] = connection
        self.targets.mark_tried(target)
        connection.start(self.request, now)
        return self.advance(connection)

    def connection_to(self, target: Target, now: float) -> Connection[Address] | None:
        """Return a connection, or None if the host name must be resolved first."""
        if not isinstance(target, Address):
            return self.look_up(target, now, fallback=None)
        endpoint = target.endpoint
        if not target.failed:
            if connection := self.reuse(target, now):
                return connection
            if now < endpoint.resolved + BURST_S:
                return target.connect()
        # Until this time, the address is assumed to belong to its host name.
        current_until = max(target.responded + CURRENT_S, self.lookups.take_confirmation(target))
        if now < current_until or not endpoint.is_name:
            return self.reuse(target, now) or target.connect()
        return self.look_up(endpoint, now, fallback=target)

    def reuse(self, address: Address, now: float) -> Connection[Address] | None:
        return None if self.request.own_connection else address.reuse(now)

    def look_up(
        self, endpoint: Endpoint, now: float, fallback: Address | None
    ) -> Connection[Address] | None:
        """Start to resolve a host name. If that is impossible, connect to `fallback` instead."""
        try:
            self.lookups.start(endpoint)
        except (OSError, RuntimeError) as error:  # no descriptor or thread is available
            why = reason(error)
            if fallback is not None and endpoint.exists:
                # Use the last known address, as if the resolver were down.
                return fallback.reuse(now) or fallback.connect()
            if fallback is None and dengine._system.threads.is_exiting():
                endpoint.look_up_here()
                self.on_resolved(endpoint)
                return None
            raise TransportError(f"cannot resolve {endpoint.host}: {why}") from None
        # If the resolver stays silent, the last addresses are used.
        usable_at = endpoint.lookup_started + self.schedule.silence_s if endpoint.exists else inf
        self.targets.postpone(endpoint, usable_at)
        self.lookups.confirm(endpoint, inf)
        if usable_at <= now:
            self.schedule.resume_at(now)
        return None

    def on_resolved(self, endpoint: Endpoint) -> None:
        self.targets.allow(endpoint)
        until = self.now() + CURRENT_S if endpoint.exists else -inf
        self.lookups.confirm(endpoint, until)
        if endpoint.exists:
            self.failures.forget(endpoint)
            self.schedule_next()
            return
        for target in endpoint.addresses or (endpoint,):
            self.record_failure(target, Reason(endpoint.error))

    def probe(self, now: float) -> bool:
        """Ask whether the node of a write's last attempt is alive, if a second one would be costly.

        Return False if there is no need to, or if that has been done.
        """
        attempt = next(reversed(self.in_flight.values()))
        is_costly = len(self.request.body) >= LARGE_BYTES or self.has_majority()
        if not (self.request.write and is_costly and self.probes.start(attempt, now)):
            return False
        self.schedule.hedge(now)
        return True

    def on_probe_response(self) -> None:
        """Give the probed attempt more time, as its node is alive."""
        # Behind a proxy, another node may have responded to the probe, so leave time for a second
        # attempt. That is not done once a majority is being tried, because a further attempt could
        # then only turn a slow refusal into an unknown outcome.
        patience = PATIENCE_S
        if not self.has_majority():
            patience = min(patience, 2 / 3 * self.schedule.timeout)
        attempt = self.probes.last_attempt
        if attempt and attempt in self.in_flight.values():
            self.schedule.postpone(attempt.last_activity + patience)

    def record_failure(self, target: Target, why: Reason, after: float = 0.0) -> None:
        """Record a failed attempt and schedule the next. `after` is the node's Retry-After."""
        target.mark_failed()
        self.targets.mark_tried(target)
        self.failures.record(target, why)
        self.targets.postpone(target, target.failed + after)
        self.schedule.raise_backoff(after)
        self.schedule_next()

    # ---------------------------------------------------------------------------------- responses
    def advance_all(self) -> Response | None:
        """Make progress on everything, and return the first final response."""
        if self.lookups.pending:
            for fd in self.lookups.ended():
                self.on_resolved(self.lookups.remove(fd))
        for probe in [*self.probes.in_flight.values()]:
            if self.probes.advance(probe):
                self.on_probe_response()
        for connection in [*self.in_flight.values()]:
            if response := self.advance(connection):
                return response
        return None

    def advance(self, connection: Connection[Address]) -> Response | None:
        """Make progress on one connection, and return its response if that is final."""
        sent = connection.sent
        started = connection.started  # after `finish`, another thread may have the connection
        now = self.now()
        if not connection.fully_sent and self.window.is_too_late(connection, now):
            return self.on_error(connection, TransportError("the retry could not be sent in time"))
        if not sent and self.is_spent(connection):  # another handshake was quicker
            self.in_flight.pop(connection.fd).abort()
            return None
        try:
            response = connection.advance()
        except TransportError as error:
            return self.on_error(connection, error)
        if response or connection.response or connection.sent > sent:
            connection.last_activity = now
        self.on_sent(connection, sent, now)
        if response is None:
            if connection.sent > sent and self.is_too_slow(connection, now):
                raise UploadTooSlow
            return None
        self.in_flight.pop(connection.fd).finish(response)
        return self.on_response(connection.address, response, started, now)

    def is_too_slow(self, upload: Connection[Address], now: float) -> bool:
        """Return whether, at its rate so far, the first copy of a write would arrive too late."""
        if not self.request.deadline or (seconds := now - upload.started) < SILENCE_S:
            return False
        ends = upload.started + seconds * len(upload.request) / upload.sent
        return ends > self.request.deadline_expires + UPLOAD_S and not (
            self.failures.unknown or any(each.fully_sent for each in self.in_flight.values())
        )

    def on_sent(self, connection: Connection[Address], bytes_before: int, now: float) -> None:
        if connection.sent > bytes_before:
            self.schedule.postpone(now + self.schedule.hedge_s)
            if bytes_before == 0:
                self.window.count_attempt(now)

    def on_error(self, connection: Connection[Address], error: TransportError) -> Response | None:
        self.in_flight.pop(connection.fd).abort()
        if isinstance(error, WrongPort):
            message = f"{connection.address.url} is {error}: {HTTP_PORT}"
            self.reject(lambda: errors.RequestError(message))
            return None
        if error.sent:
            self.failures.record_lost_response()
        self.record_failure(connection.address, Reason(str(error)))
        return None

    def on_response(
        self, address: Address, response: Response, started: float, now: float
    ) -> Response | None:
        """Return a successful response, raise a final error, or schedule a retry."""
        request = self.request
        self.responded = address.endpoint, response.status
        if not is_result(response, request):
            problem = parse_error(response, request.write, address.url)
            credentials = address.endpoint.credentials
            if response.status in (401, 403) and credentials.has_changed_since(started):
                self.record_failure(address, Reason("the token was replaced meanwhile"))
            elif started <= self.packed_until and problem.code in UNREADABLE:
                self.repeat_in_json(now)
            elif self.fallback is None:
                # With a fallback, the outcome is known already, so the problem does not matter.
                self.on_problem(address, problem, response, now - started)
            return None
        self.latency.record(now - started)
        address.mark_responded(started)
        self.cluster.mark_reached()
        for slower in self.in_flight.values():
            if slower.started < started and slower.address is not address:
                slower.address.mark_failed()
        if request.needs_results and lacks_results([response.body]):
            self.fallback = response
            self.schedule.end_by(now + PATIENCE_S)
            return None
        return response

    def repeat_in_json(self, now: float) -> None:
        """Start a new round. If the body is at fault, its JSON gets the usual error."""
        self.packed_until = min(self.packed_until, now)
        self.request.use_json()
        if self.request.write:  # a proxy may have tried a node that could read it first
            self.failures.outcome = OUTCOMES["OUTCOME_UNKNOWN"]
        self.targets.start_round(without=[each.address for each in self.in_flight.values()])
        self.schedule.resume_at(self.now())

    def on_problem(
        self, address: Address, problem: ErrorResponse, response: Response, seconds: float
    ) -> None:
        """Raise the error that a node reported after `seconds`, keep it, or schedule a retry."""
        if problem.spec.action is Action.RAISE:
            address.mark_healthy()
            raise problem.error()
        if problem.spec.action is Action.GIVE_UP:
            self.reject(problem.error)
            return
        if problem.code == OTHER_CLUSTER.code and self.cluster.header != ANY:
            self.stranger = address
        self.failures.record_outcome(problem.spec, seconds)
        has_failed = not (self.failures.unknown or self.in_flight)
        if problem.cause == DEADLINE_CAUSE and self.request.may_renew and has_failed:
            raise DeadlinePassed
        why = Reason(problem.reason, problem.code, problem.cause)
        self.record_failure(address, why, retry_after(response))

    def reject(self, error: Callable[[], errors.Error]) -> None:
        """Raise a node's rejection, or keep it for later if another attempt may still succeed."""
        if not (self.failures.unknown or self.in_flight):
            raise error()
        self.failures.record_rejection(error)

    def failure(self) -> errors.Error:
        """Return the error to raise when no node gave a final response."""
        failures = self.failures
        for connection in self.in_flight.values():
            address = connection.address
            address.mark_failed()
            # An attempt that is still connecting does not replace an earlier reason, because
            # Windows takes 2 s to report a refused connection.
            if connection.sent or address not in failures.reasons:
                failures.record(address, Reason("no response"))
            if connection.fully_sent:
                failures.record_lost_response()
        for each in self.lookups.pending.values():
            failures.record(each.endpoint, Reason(f"timed out resolving {each.endpoint.host}"))
        if failures.unknown and self.request.deadline == "":
            failures.note = "; it was not repeated, as it got no deadline from GET /limits"
        return failures.error(self.schedule.timeout, self.window.attempts)


class Search(RetryLoop[Response]):
    """Asks all addresses at once, and each only once, for a node of the client's cluster."""

    def __init__(
        self, network: Network, endpoints: Sequence[Endpoint], path: str, timeout: float
    ) -> None:
        seconds = min(timeout, SILENT_S)
        super().__init__(network, endpoints, seconds, Latency(), reach(path), network.now())
        self.schedule.hedge_s = 0.0

    def is_successful(self) -> Steps[bool]:
        try:
            yield from self.steps()
        except errors.UnavailableError:
            return False
        return True

    def has_waited(self) -> bool:
        return self.now() >= self.schedule.deadline

    def can_attempt(self, now: float) -> bool:
        return self.targets.has_untried()

    def next_attempt_at(self) -> float:
        return self.schedule.next_at

    def start_round(self, now: float) -> None:
        return None

    def on_response(
        self, address: Address, response: Response, started: float, now: float
    ) -> Response | None:
        code = parse_error(response, False, address.url).code
        if is_result(response, self.request) or code not in ("", OTHER_CLUSTER.code):
            return response
        self.record_failure(address, Reason(code))
        return None

    def reject(self, error: Callable[[], errors.Error]) -> None:
        """Ignore an address that is a Raft port."""


def is_result(response: Response, request: Request[T]) -> bool:
    """Return whether a node has reported a success, or that a key does not exist."""
    return b"Dengine-Revision" in response.headers and (
        response.status < 300 or (response.status == 404 and not request.write)
    )


def lacks_results(body: list[bytes]) -> bool:
    """Return whether this is the response to a deduplicated attempt of a transaction.

    Nodes mark it only by a null in the JSON, which this finds without decoding the results.
    """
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
