"""What the retry loop in _retry.py knows about one request, with a class for each subject."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from socket import socket
from typing import Any, NamedTuple

from dengine import errors
from dengine._model.outcomes import OUTCOMES, Data, OutcomeSpec
from dengine.client._commands.kv import LEADER, Request
from dengine.client._connection import (
    Connection,
    TransportError,
)
from dengine.client._endpoint import Address, Endpoint
from dengine.client._network import Lookup
from dengine.client._response import error_of

RETRY_WINDOW_S = 10.0
DEADLINE_WINDOW_S = 30.0  # any deadline is valid this long, with the default retention
# A node that is silent for this long may be down, so another is tried in parallel. The delay is
# short enough for every node to report a missing leader, which takes 5 s, within the default
# timeout.
HEDGE_DELAY_S = 0.4
HEDGE_LATENCY_FACTOR = 4.0  # wait at least this many average latencies, to spare a busy cluster
LATENCY_SAMPLES = 8  # roughly how many responses the average latency covers
SILENCE_S = 2.0  # an attempt that is silent for this long no longer holds back others ...
MAX_SILENT = 3  # ... unless this many are in flight
FIRST_BACKOFF_S = 0.05  # first backoff between rounds; doubles each time
MAX_BACKOFF_S = 1.0
MAX_TIMEOUT_S = 1e9  # an infinite timeout is capped to this
UNLIMITED_RETRY_S = 30.0  # with an infinite timeout, no new attempt starts after this
Target = Address | Endpoint  # the latter is a host name that has no address yet


class Latency:
    """The response times of one client."""

    seconds = 0.0  # their moving average, which starts from 0
    shortest = 0.0  # 0 until there is one

    def record(self, seconds: float) -> None:
        self.seconds += (seconds - self.seconds) / LATENCY_SAMPLES
        if seconds < self.shortest or not self.shortest:
            self.shortest = seconds

    @property
    def slow_s(self) -> float:
        """After how long a response is late, even on a new connection."""
        return HEDGE_LATENCY_FACTOR * (
            self.seconds if self.seconds > self.shortest else self.shortest
        )


class Schedule:
    """When a request's next attempt may start, and when the request ends."""

    def __init__(self, started: float, timeout: float, latency_s: float, endpoints: int) -> None:
        self.timeout = timeout
        self.deadline = started + min(timeout, MAX_TIMEOUT_S)
        self.next_at = started
        self.last_attempt_at = (
            self.deadline if timeout < MAX_TIMEOUT_S else started + UNLIMITED_RETRY_S
        )
        # How long to wait for a silent node before trying another in parallel.
        self.hedge_s = max(
            min(HEDGE_DELAY_S, timeout / (endpoints + 1)),
            min(HEDGE_LATENCY_FACTOR * latency_s, timeout / 3),
        )
        self.silence_s = min(SILENCE_S, timeout / MAX_SILENT)
        self.backoff_s = FIRST_BACKOFF_S

    def resume_at(self, time: float) -> None:
        self.next_at = time

    def postpone(self, until: float) -> None:
        """Start no attempt before this time."""
        if until > self.next_at:
            self.next_at = until

    def hedge(self, now: float) -> None:
        """Give what has just started a head start over the next attempt."""
        self.next_at = now + self.hedge_s

    def back_off(self, now: float) -> None:
        """Pause before the next round, and for twice as long before the one after it."""
        self.next_at = now + self.backoff_s
        self.backoff_s = min(2 * self.backoff_s, MAX_BACKOFF_S)

    def raise_backoff(self, seconds: float) -> None:
        self.backoff_s = max(self.backoff_s, min(seconds, MAX_BACKOFF_S))

    def end_by(self, time: float) -> None:
        self.deadline = min(self.deadline, time)


class Targets:
    """Where a request's next attempt may go. A round tries each target once."""

    def __init__(self, endpoints: Sequence[Endpoint]) -> None:
        self.endpoints = endpoints
        self.tried: list[Target] = []  # in this round
        self.not_before: dict[Target, float] = {}  # for a Retry-After or a lookup

    def count(self) -> int:
        count = 0
        for endpoint in self.endpoints:
            count += len(endpoint.addresses) or 1
        return count

    def choose(self, now: float) -> Target | None:
        """Return the first healthy target of this round, or else the one that failed first."""
        chosen = None
        for endpoint in self.endpoints:
            if self.not_before.get(endpoint, 0) > now:
                continue
            for target in endpoint.addresses or (endpoint,):
                if target in self.tried or self.not_before.get(target, 0) > now:
                    continue
                if not target.failed:
                    return target
                if chosen is None or target.failed < chosen.failed:
                    chosen = target
        return chosen

    def has_untried(self) -> bool:
        targets = (
            each for endpoint in self.endpoints for each in endpoint.addresses or (endpoint,)
        )
        return any(each not in self.tried for each in targets)

    def mark_tried(self, target: Target) -> None:
        self.tried.append(target)

    def start_round(self, without: Sequence[Target]) -> None:
        self.tried = [*without]

    def postpone(self, target: Target, until: float) -> None:
        """Skip an address, or all those of an endpoint, until this time."""
        self.not_before[target] = until

    def allow(self, target: Target) -> None:
        self.not_before.pop(target, None)


class RetryWindow:
    """The time in which nodes recognize a repeated write. It opens with the first byte sent."""

    def __init__(self, request: Request[Any]) -> None:
        self.request = request
        self.attempts = 0  # attempts that have sent something
        self.end = inf  # a node that receives a later retry might treat it as a new write

    def count_attempt(self, now: float) -> None:
        self.attempts += 1
        if self.request.write and self.attempts == 1:
            self.end = now + (DEADLINE_WINDOW_S if self.request.deadline else RETRY_WINDOW_S)

    def is_too_late(self, attempt: Connection[Address], now: float) -> bool:
        """Return whether an attempt must send no more. The only one that has begun may finish."""
        return now > self.end and not (attempt.sent and self.attempts == 1)


class Reason(NamedTuple):
    """Why the last attempt on a target failed."""

    text: str
    code: str = ""  # of the problem, if a node reported one
    cause: str = ""  # the problem's cause, if a node reported one


class Failures:
    """What the failed attempts of a request have shown, and the error that sums them up."""

    def __init__(self, is_write: bool) -> None:
        self.is_write = is_write
        self.reasons: dict[Target, Reason] = {}
        self.unknown = False  # an attempt may have been applied
        self.note = ""  # text that follows the reasons in the error message
        # Makes an error that is final, unless another attempt succeeds.
        self.rejection: Callable[[], errors.Error] | None = None
        self.rejection_s = 0.0  # the longest that a node took to reject the request
        # Reported if no node accepts the request. A response may replace it with a specific one.
        self.outcome = OUTCOMES["PROPOSED_NOTHING" if is_write else "NO_LEADER"]

    def record(self, target: Target, why: Reason) -> None:
        self.reasons[target] = why

    def forget(self, target: Target) -> None:
        self.reasons.pop(target, None)

    def record_lost_response(self) -> None:
        """Record that the whole request was sent, and got no response."""
        if self.is_write:
            self.unknown = True

    def record_outcome(self, spec: OutcomeSpec, seconds: float) -> None:
        """Record a retryable outcome that a node reported after `seconds`."""
        if spec.data is Data.UNKNOWN and self.is_write:
            self.unknown = True
            return
        self.rejection_s = max(self.rejection_s, seconds)
        if spec.data is Data.UNCHANGED and not is_generic(spec):
            self.outcome = spec

    def record_rejection(self, error: Callable[[], errors.Error]) -> None:
        self.rejection = error

    def error(self, timeout: float, attempts: int) -> errors.Error:
        """Return the error for a request that has ended after sending `attempts` attempts."""
        if self.rejection and not self.unknown:
            return self.rejection()
        outcome = OUTCOMES["OUTCOME_UNKNOWN"] if self.unknown else self.outcome
        advice = outcome.python_advice or outcome.advice
        if self.reasons and attempts == 0:
            advice = "check that the nodes are running and that these are their HTTP ports"
        reasons = "; ".join(f"{target.url}: {why.text}" for target, why in self.reasons.items())
        if not reasons and self.unknown:
            # The only attempt was made in a group, which has recorded no reason.
            reasons = "a request got no response, and it is too late to repeat it"
        reasons = reasons or f"timeout = {timeout} expired before the first attempt"
        effect = f"{outcome.data.value}: " if outcome.data.value else ""
        error = error_of(outcome, f"{effect}{reasons}{self.note}")._advise(advice)
        error.cause = next((why.cause for why in self.reasons.values() if why.cause), "")
        if any(why.code == OUTCOMES["NO_MORE_KEYS"].code for why in self.reasons.values()):
            error.outcome = "NO_MORE_KEYS"
        return error


class PendingLookup(NamedTuple):
    endpoint: Endpoint
    lookup: Lookup
    subscription: socket  # readable once the lookup has ended


class Lookups:
    """The lookups that a request waits for, and the addresses that they have confirmed."""

    def __init__(self) -> None:
        self.pending: dict[int, PendingLookup] = {}  # by the descriptor of the subscription
        self.confirmed_until: dict[Address, float] = {}

    def start(self, endpoint: Endpoint) -> None:
        """Wait for a lookup of `endpoint`, if not doing so yet. Raises OSError or RuntimeError."""
        if all(each.endpoint is not endpoint for each in self.pending.values()):
            lookup = endpoint.look_up()
            subscription = lookup.subscribe()
            self.pending[subscription.fileno()] = PendingLookup(endpoint, lookup, subscription)

    def count_unresolved(self) -> int:
        """Return the number of lookups for host names that have no address yet."""
        return sum(1 for each in self.pending.values() if not each.endpoint.addresses)

    def ended(self) -> list[int]:
        return [fd for fd, each in self.pending.items() if each.lookup.has_ended]

    def remove(self, fd: int) -> Endpoint:
        removed = self.pending.pop(fd)
        removed.subscription.close()
        return removed.endpoint

    def confirm(self, endpoint: Endpoint, until: float) -> None:
        """Allow one attempt on each of its addresses without another lookup, until this time."""
        self.confirmed_until |= dict.fromkeys(endpoint.addresses, until)

    def take_confirmation(self, address: Address) -> float:
        """Use up the confirmation of an address, and return until when it is valid."""
        return self.confirmed_until.pop(address, -inf)

    def close(self) -> None:
        for each in self.pending.values():
            each.subscription.close()


class Probes:
    """Small requests that show whether the node of a silent attempt is alive."""

    def __init__(self) -> None:
        self.in_flight: dict[int, Connection[Address]] = {}  # by descriptor
        # This is the last attempt whose node was probed.
        self.last_attempt: Connection[Address] | None = None

    def start(self, attempt: Connection[Address], now: float) -> bool:
        """Probe the node of an attempt. Return False if that has been done, or is impossible."""
        if attempt is self.last_attempt:
            return False
        self.last_attempt = attempt
        try:
            probe = attempt.address.connect()
        except TransportError:
            return False
        self.in_flight[probe.fd] = probe
        probe.start(LEADER, now)
        return True

    def advance(self, probe: Connection[Address]) -> bool:
        """Make progress on a probe, and return whether it has got its response."""
        try:
            if probe.advance() is None:
                return False
            has_response = True
        except TransportError:
            has_response = False
        # The probe's connection was opened without a lookup, so it must not join the pool.
        self.in_flight.pop(probe.fd).abort()
        return has_response


def is_generic(spec: OutcomeSpec) -> bool:
    """Return whether the outcome says only that the request reached no leader."""
    kind = spec.client_error or spec.error
    return kind is not None and issubclass(errors.NotProposedError, kind)
