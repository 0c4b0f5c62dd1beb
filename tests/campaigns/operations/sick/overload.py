"""Offers Nginx twice as many writes as the cluster can take, and counts those that succeed.

All writes of one fsync are committed together, so a slow disk limits the rate only through the
number of writes that may wait. Both are lowered until a small machine can offer twice the peak.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter

import uvloop

from tests.campaigns.operations.sick.cells import Result
from tests.campaigns.operations.sick.deployment import Deployment, set_disk
from tests.campaigns.operations.sick.traffic import PlainHttp, StatusError
from tests.campaigns.torture.disks import Mode

STRATEGY = "DiskFirst"
SETTINGS: dict[str, object] = {"http.max_connections": 128}
FIRST_RATE, GROWTH, STEPS = 300, 1.4, 8
SETTLE_S, STEP_S, OVERLOAD_S = 1.0, 2.0, 10.0
SATURATED = 0.85  # the cluster is at its limit if it takes less of the offered rate
GOAL = 0.7
BEHIND_S = 0.5  # a load generator that ends this late did not offer its rate


class Offer:
    """Writes at a fixed rate. Successes count if they end between SETTLE_S and the last write."""

    def __init__(self, http: PlainHttp, rate: float, seconds: float) -> None:
        self.http, self.rate, self.seconds = http, rate, seconds
        self.errors: Counter[str] = Counter()
        self.requests = int(rate * (SETTLE_S + seconds))
        self.begun = self.served = self.longest = self.behind = 0.0

    async def run(self) -> Offer:
        self.begun = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            for n in range(self.requests):
                due = self.begun + n / self.rate
                self.behind = time.monotonic() - due
                if self.behind < 0:
                    await asyncio.sleep(-self.behind)
                tasks.create_task(self.write(n, due))
        return self

    async def write(self, n: int, due: float) -> None:
        try:
            await self.http.request("PUT", f"k{n % 1000}", b"value")
            if 0 <= time.monotonic() - self.begun - SETTLE_S < self.seconds:
                self.served += 1 / self.seconds
        except (StatusError, OSError) as error:
            self.errors[str(error) if isinstance(error, StatusError) else type(error).__name__] += 1
        self.longest = max(self.longest, time.monotonic() - due)


def overload(cluster: Deployment) -> Result:
    for node in cluster.nodes.values():
        set_disk(node, Mode.SLOW)
    return uvloop.run(measure(PlainHttp(cluster.proxies["nginx"])))


async def measure(http: PlainHttp) -> Result:
    steps: list[Offer] = []
    while len(steps) < STEPS and (not steps or steps[-1].served >= SATURATED * steps[-1].rate):
        steps.append(await Offer(http, FIRST_RATE * GROWTH ** len(steps), STEP_S).run())
    peak = max(step.served for step in steps)
    if not peak:
        return Result(wrong=[f"no write succeeded: {dict(steps[0].errors)}"])
    twice = await Offer(http, 2 * peak, OVERLOAD_S).run()
    http.close()
    result = Result(
        {
            "requests": twice.requests,
            "failures": twice.errors.total(),
            "longest s": round(twice.longest, 2),
            "by": "HTTP, nginx",
            "peak": round(peak),
            "at twice the peak": round(twice.served),
        }
    )
    result.notes = [
        "served of offered writes a second: "
        + ", ".join(f"{offer.served:.0f} of {offer.rate:.0f}" for offer in [*steps, twice]),
        f"{twice.served / peak:.0%} of the peak at twice the peak; errors: {dict(twice.errors)}",
    ]
    errors = sum((offer.errors for offer in steps), twice.errors)
    result.wrong = [f"{n} x {error}" for error, n in errors.items() if error.startswith("502")]
    if twice.served < GOAL * peak:
        result.late.append(f"the successful rate fell below {GOAL:.0%} of the peak")
    if steps[-1].served >= SATURATED * steps[-1].rate:
        result.void.append("the cluster took every rate")
    if twice.behind > BEHIND_S:
        result.void.append(f"the load generator ended {twice.behind:.1f} s late")
    return result
