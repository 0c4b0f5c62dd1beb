"""Clients that contend for a lock while faults are injected.

They send the same requests as dengine/_api/locks/__init__.py, and some pause for longer than their
lease. A holder makes fenced writes. The checks are that fencing tokens increase, that two clients
never both believe that they hold the lock, and that no write of an earlier holder is applied after
the next one has acquired it.
"""

from __future__ import annotations

import random
from bisect import bisect_left
from collections.abc import Callable, Generator
from itertools import pairwise
from typing import Any, NamedTuple

from dengine._api.locks import Name
from dengine._core.base.interfaces import Status
from dengine._embedded.read_view import PinReader
from dengine.errors import CompactedError, LeaseLostError
from tests.sim.checks import Violation
from tests.sim.history import CONFLICT, MISSING, OK, Replay
from tests.sim.watch_probe import WatchProbe

MS = 1000
MARGIN = 0.8  # fraction of the TTL after which a lease counts as lost
TIMEOUT_US = 500 * MS  # for a response
MAX_POLL_US = 10 * MS  # longest polling interval
CONTENDERS = 3  # for each lock
PAUSE_CHANCE = 0.03  # that a holder pauses before a write
ABANDON_CHANCE = 0.02  # that a holder leaves its lease to expire
LINEARIZABLE = 0
Wait = Generator[int, None, Any]  # yields delays in microseconds


class KeyValue(NamedTuple):
    key: bytes
    value: bytes
    revision: int


class Lock:
    """A global view of one lock and all its contenders."""

    def __init__(self, cluster: Any, name: bytes) -> None:
        self.cluster, self.name = cluster, Name(name)
        self.written = name + b"/written"
        self.contenders: list[Contender] = []
        self.taken: list[tuple[int, int]] = []  # (token, revision at which it was acquired)
        self.doubled: list[tuple[int, int, int, int]] = []  # the same, for overlapping holders
        self.writes = 0

    def open(self) -> None:
        for i in range(CONTENDERS):
            self.contenders.append(Contender(self.cluster, self, i))

    def take(self, who: Contender) -> None:
        self.doubled += [
            (other.token, other.seen, who.token, who.seen)
            for other in self.contenders
            if other is not who and other.holds()
        ]
        self.taken.append((who.token, who.seen))
        self.cluster.count("lock: handed over")

    def check(self, replay: Replay) -> None:
        """Check exclusion. A revision jump excuses an overlap, as an expiry may have been lost."""
        for one, since, two, then in self.doubled:
            if not any(since < high <= then for _, high in replay.gaps):
                raise Violation(f"lock {self.name} is held with tokens {one} and {two} at once")
        taken = [pair for pair in self.taken if not replay.lost(pair[1])]
        for (one, _), (two, _) in pairwise(taken):
            if one >= two:
                raise Violation(f"lock {self.name} has token {two} after {one}")
        for key, revision, _, value in replay.changes():
            if key != self.written or value is None:
                continue
            by = int(value.split()[0])
            last = bisect_left(taken, revision, key=lambda pair: pair[1])
            if last and by < taken[last - 1][0]:
                raise Violation(
                    f"token {by} writes at revision {revision} under lock {self.name}, "
                    f"which is held by {taken[last - 1]}"
                )


class Contender:
    def __init__(self, cluster: Any, lock: Lock, number: int) -> None:
        self.cluster, self.lock = cluster, lock
        self.random = random.Random(f"{cluster.seed}, {lock.name}, {number}")
        self.ttl_ms = self.random.choice((300, 1000, 3000))
        self.node = self.random.randrange(len(cluster.nodes))
        self.lease = self.token = self.seen = self.sent_us = 0
        self.node_life = 0  # its node's generation at the last request
        self.life = self._run()
        cluster.at(self.random.randrange(200 * MS), self._advance)

    def _advance(self) -> None:
        if self.cluster.now_us < self.cluster.until_us:
            self.cluster.at(1 + next(self.life), self._advance)

    def holds(self) -> bool:
        """Return whether this client believes that it holds the lock."""
        return self.token != 0 and self._lease_is_valid()

    def _lease_is_valid(self) -> bool:
        return bool(self.cluster.now_us < self.sent_us + MARGIN * self.ttl_ms * MS)

    # ---------------------------------------------------------------------------------- behaviour
    def _run(self) -> Wait:
        while True:
            self.token = 0
            try:
                yield from self._acquire()
                yield from self._hold()
            except LeaseLostError:
                self.cluster.count("lock: lost, or its place")
                yield self.random.randrange(20 * MS)

    def _request(self, submit: Callable[[int], Any]) -> Wait:
        """Send a request and wait for the response, switching nodes if the current one is dead."""
        nodes = self.cluster.nodes
        while not nodes[self.node].alive:
            self.node = self.random.randrange(len(nodes))
            yield 2 * MS
        self.node_life = nodes[self.node].life
        client = submit(self.node)
        pause = 300 + self.random.randrange(1000)
        while client.status < 0:
            yield pause
            pause = min(pause + pause // 2, MAX_POLL_US)
        if client.status > CONFLICT:
            self.node = self.random.randrange(len(nodes))
            yield self.random.randrange(20 * MS)
        return client

    def _acquire(self) -> Wait:
        """Acquire the lock."""
        token, is_first = yield from self._join()
        if not token:  # as with POST /locks, whose caller brings a lease
            yield from self._grant()
            token = yield from self._enqueue(self.lock.name.key(self.lease))
        elif is_first and self._lease_is_valid():
            self.cluster.count("lock: taken in one commit")
            self.token = self.seen = token
            self.lock.take(self)
            return
        key = self.lock.name.key(self.lease)
        while True:
            waiting = yield from self._list_waiters(key)
            if (name := key_ahead(waiting, key, token)) is None:
                raise LeaseLostError("the lease expired")
            ahead = next((each for each in waiting if each.key == name), None)
            if ahead is None and self._lease_is_valid():
                self.token = token
                self.lock.take(self)
                return
            if ahead is not None:
                yield from self._wait_for(ahead)
            yield from self._renew()

    def _join(self) -> Wait:
        """Create the lease and the key at once. Return the token or 0, and whether it is first."""
        self.lease, self.sent_us = self.random.randrange(1, 1 << 52), self.cluster.now_us
        key = self.lock.name.key(self.lease)
        idempotency = self.random.choice((None, key))
        while self.random.random() < 0.8:
            joined = yield from self._request(
                lambda node: self.cluster.lock(
                    node, key, self.lease, self.ttl_ms, TIMEOUT_US, idempotency
                )
            )
            if joined.status == OK:
                return joined.revision, joined.number == 0
            if joined.status == Status.MALFORMED:  # the cluster version has no locks yet
                break
        return 0, False

    def _grant(self) -> Wait:
        def grant(node: int) -> Any:
            return self.cluster.grant(node, self.ttl_ms, timeout_us=TIMEOUT_US)

        granted = yield from self._request(grant)
        while granted.status != OK:  # the cluster version may not have leases yet
            yield 50 * MS
            granted = yield from self._request(grant)
        self.lease, self.sent_us = granted.number, granted.began_us

    def _enqueue(self, key: bytes) -> Wait:
        """Create the waiter's key, unless an earlier attempt did, and return its revision."""
        while True:
            self.lock.writes += 1
            put = {
                "put": {
                    "key": key,
                    "value": b"%s %d" % (key, self.lock.writes),
                    "lease": self.lease,
                }
            }
            response = yield from self._request(
                lambda node, put=put: self.cluster.txn(
                    node,
                    [{"key": key, "revision": 0}],
                    [put],
                    [{"entry": {"key": key}}],
                    TIMEOUT_US,
                )
            )
            if response.result is not None and response.result.succeeded:
                return response.revision
            if response.result is not None and response.result.results is not None:
                return response.result.results[0][1]  # otherwise a duplicate: try again
            yield from self._renew()

    def _list_waiters(self, key: bytes) -> Wait:
        """Return the waiters as of the revision `seen`, after a linearizable read."""
        while True:
            read = yield from self._request(
                lambda node: self.cluster.get(node, key, LINEARIZABLE, TIMEOUT_US)
            )
            here = self.cluster.nodes[read.node]
            if read.status <= MISSING and here.alive and here.life == self.node_life:
                pin = here.driver.core.kv.pin()
                self.seen = pin.revision
                return [KeyValue(*each) for each in PinReader(pin).range(self.lock.name.range)]
            yield from self._renew()

    def _wait_for(self, ahead: KeyValue) -> Wait:
        """Wait until the key ahead changes, the node dies, or the lease needs renewing."""
        here = self.cluster.nodes[self.node]
        if not here.alive or here.life != self.node_life:
            return
        probe = WatchProbe(here.driver, key=ahead.key, since=self.seen)
        try:
            if probe.look() is None and probe.stand_by():
                pause = 500 + self.random.randrange(1000)
                while not (probe.woken or here.life != self.node_life or self._renewal_is_due()):
                    yield pause
                    pause = min(pause + pause // 2, MAX_POLL_US)
        except CompactedError:
            yield 5 * MS
        finally:
            probe.close()

    def _renewal_is_due(self) -> bool:
        return bool(self.cluster.now_us > self.sent_us + self.ttl_ms * MS // 3)

    def _renew(self) -> Wait:
        """Renew the lease if that is due. Raise LeaseLostError if it may have expired."""
        if self._renewal_is_due():
            renewed = yield from self._request(
                lambda node: self.cluster.renew(node, [self.lease], TIMEOUT_US)
            )
            if renewed.status == OK and self.lease not in renewed.there:
                raise LeaseLostError("the lease expired")
            if renewed.status == OK:
                self.sent_us = renewed.began_us
        if not self._lease_is_valid():
            raise LeaseLostError("the lease was not renewed in time")

    def _hold(self) -> Wait:
        """Make a few writes, sometimes after a pause; then revoke or abandon the lease."""
        for _ in range(self.random.randrange(3)):
            if self.random.random() < PAUSE_CHANCE:
                yield int(self.ttl_ms * MS * self.random.uniform(0.5, 2))
                self.cluster.count("lock: its holder stood still")
            yield from self._write()
            yield from self._renew()
        self.token = 0
        if self.random.random() < ABANDON_CHANCE:
            self.cluster.count("lock: left to run out")
            return
        yield from self._request(lambda node: self.cluster.revoke(node, self.lease, TIMEOUT_US))

    def _write(self) -> Wait:
        """Make a fenced write without checking the lease's deadline."""
        self.lock.writes += 1
        put = {
            "put": {"key": self.lock.written, "value": b"%d %d" % (self.token, self.lock.writes)}
        }
        held = {"prefix": self.lock.name.waiters, "oldest": self.token}  # as in `fenced`
        written = yield from self._request(
            lambda node: self.cluster.txn(node, [held], [put], [], TIMEOUT_US)
        )
        if written.result is not None and not written.result.succeeded:
            self.cluster.count("lock: late write refused")
            raise LeaseLostError("the fencing token was rejected")


def key_ahead(waiting: list[KeyValue], key: bytes, token: int) -> bytes | None:
    """Compute `QueuePosition.ahead` from all keys of a lock."""
    found = {each.revision: each.key for each in waiting if each.revision <= token}
    if found.pop(token, None) != key:
        return None
    return found[max(found)] if found else b""
