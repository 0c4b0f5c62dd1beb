"""A long period in which a healthy cluster gets a request only every second or so.

Ticks are then rare, so this is where an old replicated time could end something early. Leases of
0.1 s to a day must last for their TTL, and a retry must find its result until the retention ends,
also across leader changes. Both are measured on the simulator's clock, from the first request.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from dengine._server.http.idempotency import safe_timeouts
from tests.sim.checks import Violation
from tests.sim.history import OK
from tests.sim.plan import MS, Plan

DAY_MS = 86_400_000
TTLS_MS = (100, 300, 1000, 2500, 8000, 25_000, 600_000, DAY_MS)
POLL_US = 20 * MS
TICK_MS = 100  # a result is kept from the last tick, which may be this old
RETRY_MARGIN_MS = 40  # for the retry's own commit
REQUEST_TIMEOUT_MS = 5000
DEFAULT_DRIFT_PPM = 10_000
FIRST_ID = 1 << 40  # above the IDs of the locks' leases


class IdlePeriod:
    def __init__(self, cluster: Any, plan: Plan, members: Callable[[], dict[int, str]]) -> None:
        self.cluster, self.members = cluster, members
        self.random = random.Random(f"{plan.seed}, idle")
        self.until_us = cluster.now_us + plan.idle_ms * MS
        self.rate = 1 / (1 + (plan.drift_ppm or DEFAULT_DRIFT_PPM) / 1e6)  # of real to node time
        self.retention_ms = plan.options["idempotency_retention_ms"]
        self.earliest_end_us: dict[int, float] = {}  # by lease
        self.seen: dict[tuple[int, int], set[int]] = {}  # leases, by node and its generation
        self.retries: list[tuple[Any, Any, float]] = []  # first attempt, retry, end of retention
        self.requests = 0

    def run(self) -> None:
        c = self.cluster
        self.grant(DAY_MS)
        next_us = c.now_us
        while c.now_us < self.until_us:
            if c.now_us >= next_us:
                actions = self.grant, self.write, self.change_leader
                self.random.choices(actions, (4, 4, 1))[0]()
                next_us = c.now_us + self.random.randrange(2500 * MS)
            c.run_for(POLL_US)
            self.check_leases()
        self.check_retries()
        self.revoke_all()

    def node(self) -> int:
        """Return a running member, or -1 during an election."""
        running = [node for node in self.members() if self.cluster.nodes[node].alive]
        return self.random.choice(running) if running else -1

    def grant(self, ttl_ms: int = 0) -> None:
        ttl_ms = ttl_ms or self.random.choice(TTLS_MS)
        if (node := self.node()) >= 0:
            lease = FIRST_ID + len(self.earliest_end_us)
            # The replicated time is rounded down to milliseconds.
            self.earliest_end_us[lease] = self.cluster.now_us + (ttl_ms - 1) * MS * self.rate
            self.cluster.grant(node, ttl_ms, lease)

    def write(self) -> None:
        """Write with an Idempotency-Key, and retry shortly before its result may be dropped."""
        c, self.requests = self.cluster, self.requests + 1
        name = b"idle%d" % self.requests
        kept_us = (self.retention_ms - TICK_MS - 1) * MS * self.rate
        # As on a real node, an attempt must not wait until another one's result has expired.
        timeout_us = min(REQUEST_TIMEOUT_MS, safe_timeouts(0, self.retention_ms).late) * MS

        def put(node: int) -> Any:
            return c.put(
                node, b"idle", name, timeout_us=timeout_us, idempotency=name, repeated=True
            )

        def retry(first: Any) -> None:
            if c.now_us < self.until_us and (node := self.node()) >= 0:
                self.retries.append((first, put(node), first.began_us + kept_us))

        if (node := self.node()) >= 0:
            c.at(int(kept_us) - RETRY_MARGIN_MS * MS, partial(retry, put(node)))

    def change_leader(self) -> None:
        c, leader = self.cluster, self.cluster.leader()
        if leader < 0 or not c.is_healthy():
            return
        c.count("idle: leader change")
        how, down_us = self.random.randrange(3), self.random.randrange(100 * MS, 3000 * MS)
        if how == 0:
            c.hand_over(leader)
        elif how == 1:
            c.pause(leader, down_us)
        else:
            c.stop(leader)
            c.at(down_us, lambda: c.nodes[leader].alive or c.boot(leader))

    def check_leases(self) -> None:
        c = self.cluster
        for node in c.nodes:
            if not node.alive:
                continue
            present = self.earliest_end_us.keys() & c.leases(node.index)
            for lease in self.seen.get((node.index, node.life), set()) - present:
                c.count("idle: lease expired")
                if (early_us := self.earliest_end_us[lease] - c.now_us) > 0:
                    raise Violation(f"lease {lease} ends {early_us:.0f} us early on {node}")
            self.seen[node.index, node.life] = present

    def check_retries(self) -> None:
        for first, retry, kept_until_us in self.retries:
            if first.status == retry.status == OK and retry.ended_us < kept_until_us:
                self.cluster.count("idle: late retry")
                if retry.revision != first.revision:
                    raise Violation(f"{first!r} is applied again within the retention: {retry!r}")

    def revoke_all(self) -> None:
        """Leave no lease behind, since the run ends by waiting for all of them to expire."""
        c = self.cluster
        for _ in range(100):
            c.run_for(500 * MS)
            if c.settled():
                leader = c.leader()
                if not (left := self.earliest_end_us.keys() & c.leases(leader)):
                    return
                for lease in sorted(left):
                    c.revoke(leader, lease)
        raise Violation(f"the cluster does not settle after an idle period: {c.states()}")
