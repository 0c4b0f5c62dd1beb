"""Repeats calls, and checks that neither the caller nor the node keeps anything of them."""

import asyncio
import itertools
from collections.abc import Mapping
from typing import Any

from tests.leaks import census
from tests.leaks.calls import Call
from tests.support.any_class import done

Probes = Mapping[str, Any]
WARM_UP = 2  # calls that may import modules, fill caches and open connections
MIN_CALLS = 10
MAX_CALLS = 160
GROWTH = 0.75  # objects of one type for each call
# What a node keeps for a limited time, by a word in the name of the call: the verdicts on commands
# until the next saved state, and the futures of HTTP watches until the next heartbeat.
KEPT = {
    "command": ["Failure"],
    "watch": ["Future", "PendingFuture"],
    "mirror": ["Future", "PendingFuture"],
}
# Cancelled timers, which asyncio removes in bulk, and the caches of `isinstance`.
INCIDENTAL = {"TimerHandle", "Context", "ReferenceType", "builtin_function_or_method"}
numbers = itertools.count()


class Caller:
    """Reports on this process, as a Probe does on that of a node."""

    forget = staticmethod(census.forget)

    def report(self) -> dict[str, Any]:
        return {"garbage": census.garbage(), "holdings": census.holdings()}


async def repeat(call: Call, expected: Any, subject: object, times: int) -> None:
    for _ in range(times):
        await asyncio.sleep(0)  # many calls finish without a turn of the event loop
        try:
            await done(call(subject, next(numbers)))
        except expected:
            continue
        assert not expected, f"it did not raise {expected}"


async def leaks(name: str, call: Call, expected: Any, subject: object, probes: Probes) -> list[str]:
    """Return the cycles in the garbage, or else whatever keeps growing with the number of calls.

    Background work, lazy imports and calls that are still ending hold objects too. Unlike a leak,
    they do not keep up with rounds that double in size.
    """
    for probe in probes.values():
        await done(probe.forget())
    await repeat(call, expected, subject, WARM_UP)
    before = {who: (await done(probe.report()))["holdings"] for who, probe in probes.items()}
    kept = INCIDENTAL.union(*[kinds for word, kinds in KEPT.items() if word in name])
    total = 0
    while True:
        times = total or MIN_CALLS
        await repeat(call, expected, subject, times)
        total += times
        cycles, grown = [], []
        for who, probe in probes.items():
            report = await done(probe.report())
            cycles += [f"garbage in the {who}: {cycle}" for cycle in report["garbage"]]
            for kind, count in report["holdings"].items():
                more = count - before[who].get(kind, 0)
                if more >= times * GROWTH and kind not in kept:
                    grown.append(f"{times} calls left {more} of {kind} in the {who}")
            before[who] = report["holdings"]
        if cycles or not grown or total >= MAX_CALLS:
            return cycles or grown


async def check(calls: Mapping[str, tuple[Call, Any]], subject: object, **probes: Any) -> None:
    """Print what each call leaks in each process."""
    for name, (call, expected) in calls.items():
        for leak in await leaks(name, call, expected, subject, probes):
            print(f"{name}: {leak}")
