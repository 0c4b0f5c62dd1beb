"""Attempts of a write that are held up for as long as ten times the retention of its result.

Either a node's machine is paused with its clock, or the attempt waits in a frozen proxy. Meanwhile
the write is retried through another node, and overwritten. The newer value must stay.
"""

from __future__ import annotations

import random
from typing import Any

from dengine._server.http.idempotency import TICK_MS, deadline_times, safe_timeouts
from tests.sim.checks import Violation
from tests.sim.history import OK
from tests.sim.plan import MS, Plan
from tests.support.delays import HANDSHAKE_MS

SECOND = 1000 * MS
LINEARIZABLE = 0
# Where the first attempt is when the machine is paused.
PLACES = (b"inbox", b"forwarded", b"socket", b"sender", b"handshake")


class LateWrites:
    def __init__(self, cluster: Any, plan: Plan, members: dict[int, str], turn: int) -> None:
        self.cluster, self.members = cluster, sorted(members)
        self.random = random.Random(f"{plan.seed}, late, {turn}")
        self.prefix = b"late%d " % turn
        self.retention_ms = plan.options["idempotency_retention_ms"]
        self.allowed_ms = safe_timeouts(0, self.retention_ms).late + TICK_MS
        self.overwritten: list[bytes] = []

    def run(self) -> None:
        c, r = self.cluster, self.random
        if r.random() < 0.3:  # all results expire, and the replicated time stops
            c.run_for((self.retention_ms + 3000) * MS)
        retentions = r.choices((r.random(), r.uniform(1, 1.3), r.uniform(1, 10)), (3, 6, 1))[0]
        delay_us = int(retentions * self.retention_ms * MS)
        if len(self.members) >= 3 and r.random() < 0.7:
            self.pause_node(r.choice(self.members), delay_us)
        else:
            self.delay_attempt(delay_us)
        c.run_for(3 * SECOND)
        for name in self.overwritten:
            read = self.finish(c.get(r.choice(self.members), self.prefix + name, LINEARIZABLE))
            if read.status == OK and read.value.endswith(b"old"):
                raise Violation(f"a write is applied twice, {delay_us // MS} ms apart: {read!r}")

    def pause_node(self, node: int, delay_us: int) -> None:
        c = self.cluster
        c.count("late: paused node")
        others = [each for each in self.members if each != node]
        expires_ms = c.time(node) + self.allowed_ms  # on the connections that are open now
        for other in others:
            c.cut(node, other)
        self.attempt(node, b"forwarded", expires_ms)
        c.run_for(MS)
        self.attempt(node, b"inbox", expires_ms)
        c.pause_machine(node)
        c.run_for(3 * SECOND)
        for other in others:  # they close silent connections, even if the cut has healed
            c.disconnect(other, node)
        self.overwrite(others, *PLACES)
        self.wait(others, delay_us)
        c.heal()
        c.resume_machine(node)
        self.attempt(node, b"socket", expires_ms)
        c.run_for(self.random.randrange(HANDSHAKE_MS * MS * 9 // 10))  # less the clock's drift
        connected_ms = c.nodes[node].driver.requests.deadlines.connected_ms()
        c.run_for(self.random.randrange(3 * SECOND))
        self.attempt(node, b"sender", expires_ms)
        self.attempt(node, b"handshake", connected_ms + self.allowed_ms)

    def delay_attempt(self, delay_us: int) -> None:
        c = self.cluster
        now_ms = c.nodes[self.random.choice(self.members)].driver.requests.deadlines.current_ms()
        if now_ms is None:
            return
        c.count("late: delayed attempt")
        valid_ms, _ = deadline_times(self.retention_ms)
        self.overwrite(self.members, b"proxy")
        self.wait(self.members, delay_us)
        self.attempt(self.random.choice(self.members), b"proxy", now_ms + valid_ms)

    def attempt(self, node: int, name: bytes, expires_ms: int = 0) -> Any:
        key = self.prefix + name
        return self.cluster.put(
            node, key, key + b" old", idempotency=key, repeated=True, expires_ms=expires_ms
        )

    def overwrite(self, nodes: list[int], *names: bytes) -> None:
        """Retry the writes and replace their values, if these nodes can."""
        for name in names:
            node, key = self.random.choice(nodes), self.prefix + name
            if self.finish(self.attempt(node, name)).status != OK:
                return
            if self.finish(self.cluster.put(node, key, key + b" new")).status == OK:
                self.overwritten.append(name)

    def wait(self, nodes: list[int], us: int) -> None:
        """Let time pass, in half of the runs with writes that keep the replicated time running."""
        c, is_busy = self.cluster, self.random.random() < 0.5
        for _ in range(10):
            if is_busy:
                self.attempt(self.random.choice(nodes), b"%d" % c.now_us)
            c.run_for(us // 10)

    def finish(self, request: Any) -> Any:
        self.cluster.run_until(lambda: request.status >= 0, 6 * SECOND)
        return request
