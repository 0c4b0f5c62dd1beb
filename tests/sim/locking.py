"""Programs that take turns at a lock while the cluster meets its faults.

They send what dengine/_recipes/locks.py sends, and some stand still for longer than their lease lasts. Who
holds a lock writes behind its fence. What must hold: tokens grow with each holder, nobody believes
to hold a lock that another one has, and no write of an earlier holder is made after the next one
has the lock.
"""
from __future__ import annotations

import random
from bisect import bisect_left
from collections.abc import Callable, Generator
from itertools import pairwise
from typing import Any

from dengine._local.read_view import PinReader
from dengine._recipes.locks import Name, key_ahead
from dengine._recipes.transact import KeyValue
from dengine.errors import CompactedError, LeaseLostError
from tests.sim.checks import Violation
from tests.sim.history import CONFLICT, MISSING, OK, Replay
from tests.sim.seer import Seer

MS = 1000
MARGIN = 0.8                    # of its TTL after which a lease counts as lost: as in dengine
PATIENCE_US = 500 * MS          # for an answer
SELDOM_US = 10 * MS             # between two looks of one that has waited for long
CONTENDERS = 3                  # for each lock
STANDS_STILL, LEFT = 0.03, 0.02 # how often a holder does, and leaves its lease behind
LINEARIZABLE = 0
Wait = Generator[int, None, Any]        # of so many microseconds each


class Lock:
    """What all who ask for it know together, which no program could."""

    def __init__(self, cluster: Any, name: bytes) -> None:
        self.cluster, self.name = cluster, Name(name)
        self.written = name + b"/written"
        self.contenders: list[Contender] = []
        self.taken: list[tuple[int, int]] = []  # tokens; revisions at which they were seen to hold
        self.doubled: list[tuple[int, int, int, int]] = []      # likewise, two that held it at once
        self.writes = 0

    def open(self) -> None:
        for i in range(CONTENDERS):
            self.contenders.append(Contender(self.cluster, self, i))

    def take(self, who: Contender) -> None:
        self.doubled += [(other.token, other.seen, who.token, who.seen)
                         for other in self.contenders if other is not who and other.holds()]
        self.taken.append((who.token, who.seen))
        self.cluster.count("lock: handed over")

    def check(self, replay: Replay) -> None:
        """Where acknowledged changes were lost, the end of a lease may be lost with them."""
        for one, since, two, then in self.doubled:
            if not any(since < high <= then for _, high in replay.gaps):
                raise Violation(f"the lock {self.name} is held under {one} and {two} at once")
        taken = [pair for pair in self.taken if not replay.lost(pair[1])]
        for (one, _), (two, _) in pairwise(taken):
            if one >= two:
                raise Violation(f"the lock {self.name} has the token {two} after {one}")
        for key, revision, _, value in replay.changes():
            if key != self.written or value is None:
                continue
            by = int(value.split()[0])
            last = bisect_left(taken, revision, key=lambda pair: pair[1])
            if last and by < taken[last - 1][0]:
                raise Violation(f"{by} writes at {revision} behind the lock {self.name}, which "
                                f"{taken[last - 1]} has")


class Contender:
    def __init__(self, cluster: Any, lock: Lock, number: int) -> None:
        self.cluster, self.lock = cluster, lock
        self.random = random.Random(f"{cluster.seed}, {lock.name}, {number}")
        self.ttl_ms = self.random.choice((300, 1000, 3000))
        self.node = self.random.randrange(len(cluster.nodes))
        self.lease = self.token = self.seen = self.sent_us = 0
        self.life_there = 0                     # of its node, when it asked last
        self.life = self._live()
        cluster.at(self.random.randrange(200 * MS), self._go_on)

    def _go_on(self) -> None:
        if self.cluster.now_us < self.cluster.until_us:
            self.cluster.at(1 + next(self.life), self._go_on)

    def holds(self) -> bool:
        """Does it believe so?"""
        return self.token != 0 and self._is_sure()

    def _is_sure(self) -> bool:
        return bool(self.cluster.now_us < self.sent_us + MARGIN * self.ttl_ms * MS)

    # ------------------------------------------------------------------------------- what it does
    def _live(self) -> Wait:
        while True:
            self.token = 0
            try:
                yield from self._take()
                yield from self._hold()
            except LeaseLostError:
                self.cluster.count("lock: lost, or its place")
                yield self.random.randrange(20 * MS)

    def _ask(self, ask: Callable[[int], Any]) -> Wait:
        """The answer to what is asked at its node; at another one, if that is dead."""
        nodes = self.cluster.nodes
        while not nodes[self.node].alive:
            self.node = self.random.randrange(len(nodes))
            yield 2 * MS
        self.life_there = nodes[self.node].life
        client = ask(self.node)
        pause = 300 + self.random.randrange(1000)
        while client.status < 0:
            yield pause
            pause = min(pause + pause // 2, SELDOM_US)
        if client.status > CONFLICT:
            self.node = self.random.randrange(len(nodes))
            yield self.random.randrange(20 * MS)
        return client

    def _take(self) -> Wait:
        """Returns when it is its turn."""
        def grant(node: int) -> Any:
            return self.cluster.grant(node, self.ttl_ms, timeout_us=PATIENCE_US)

        granted = yield from self._ask(grant)
        while granted.status != OK:             # the cluster may know no leases yet
            yield 50 * MS
            granted = yield from self._ask(grant)
        self.lease, self.sent_us = granted.number, granted.began_us
        key = self.lock.name.key(self.lease)
        token = yield from self._ask_for_a_place(key)
        while True:
            waiting = yield from self._look(key)
            if (name := key_ahead(waiting, key, token)) is None:
                raise LeaseLostError("its lease ended")
            ahead = next((each for each in waiting if each.key == name), None)
            if ahead is None and self._is_sure():
                self.token = token
                self.lock.take(self)
                return
            if ahead is not None:
                yield from self._follow(ahead)
            yield from self._renew()

    def _ask_for_a_place(self, key: bytes) -> Wait:
        """The revision at which its key was made, by this attempt or an earlier one."""
        while True:
            self.lock.writes += 1
            put = {"put": {"key": key, "value": b"%s %d" % (key, self.lock.writes),
                           "lease": self.lease}}
            asked = yield from self._ask(lambda node, put=put: self.cluster.txn(
                node, [{"key": key, "revision": 0}], [put], [{"entry": {"key": key}}],
                PATIENCE_US))
            if asked.given is not None and asked.given.succeeded:
                return asked.revision
            if asked.given is not None and asked.given.results is not None:
                return asked.given.results[0][1]        # else it was a copy, and is asked again
            yield from self._renew()

    def _look(self, key: bytes) -> Wait:
        """Who waits, as its node has it at the revision `seen`."""
        while True:
            read = yield from self._ask(lambda node: self.cluster.get(
                node, key, LINEARIZABLE, PATIENCE_US))
            here = self.cluster.nodes[read.node]
            if read.status <= MISSING and here.alive and here.life == self.life_there:
                pin = here.driver.core.kv.pin()
                self.seen = pin.revision
                return [*PinReader(pin).range(self.lock.name.waiters, b"", b"")]
            yield from self._renew()

    def _follow(self, ahead: KeyValue) -> Wait:
        """Returns when that key was changed, when the node is gone, or when it is time to renew."""
        here = self.cluster.nodes[self.node]
        if not here.alive or here.life != self.life_there:
            return
        seer = Seer(here.driver, key=ahead.key, since=self.seen)
        try:
            if seer.look() is None and seer.stand_by():
                pause = 500 + self.random.randrange(1000)
                while not seer.woken and here.life == self.life_there and not self._is_due():
                    yield pause
                    pause = min(pause + pause // 2, SELDOM_US)
        except CompactedError:
            yield 5 * MS
        finally:
            seer.close()

    def _is_due(self) -> bool:
        return bool(self.cluster.now_us > self.sent_us + self.ttl_ms * MS // 3)

    def _renew(self) -> Wait:
        """Its lease, if it is time. Raises LeaseLostError once another may have its place."""
        if self._is_due():
            renewed = yield from self._ask(lambda node: self.cluster.renew(
                node, [self.lease], PATIENCE_US))
            if renewed.status == OK and self.lease not in renewed.there:
                raise LeaseLostError("its lease ended")
            if renewed.status == OK:
                self.sent_us = renewed.began_us
        if not self._is_sure():
            raise LeaseLostError("nobody renewed its lease in time")

    def _hold(self) -> Wait:
        """Writes a little, now and then late; then it ends its lease, or leaves it behind."""
        for _ in range(self.random.randrange(3)):
            if self.random.random() < STANDS_STILL:
                yield int(self.ttl_ms * MS * self.random.uniform(0.5, 2))
                self.cluster.count("lock: its holder stood still")
            yield from self._write()
            yield from self._renew()
        self.token = 0
        if self.random.random() < LEFT:
            self.cluster.count("lock: left to run out")
            return
        yield from self._ask(lambda node: self.cluster.revoke(node, self.lease, PATIENCE_US))

    def _write(self) -> Wait:
        """Behind its fence, without a look at the time."""
        self.lock.writes += 1
        put = {"put": {"key": self.lock.written, "value": b"%d %d" % (
            self.token, self.lock.writes)}}
        held = {"prefix": self.lock.name.waiters, "oldest": self.token}     # as `fenced` asks
        written = yield from self._ask(lambda node: self.cluster.txn(
            node, [held], [put], [], PATIENCE_US))
        if written.given is not None and not written.given.succeeded:
            self.cluster.count("lock: late write refused")
            raise LeaseLostError("its fence did not hold")
