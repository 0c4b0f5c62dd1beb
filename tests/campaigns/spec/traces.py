"""Validate the simulator's traces against the specification.

    python -m tests.campaigns.spec.traces [--traces N] [--from SEED]

TLC must accept each recorded trace, using trace.tla. It must also reject each kind of falsified
trace, such as a commit without acknowledgements, at exactly the falsified event. The exit status is
1 otherwise.

The traces are those of MemFirst clusters. The specification therefore allows what the code does:

- A no-op reaches the disk some time after the election, and before any later entry. The first entry
  is committed before it is on the disk of the last voter, which may be the leader.
- A recovering node may have stale information about its leader's log. It must still wait for the
  no-op.
- A node may hear of a term that no node has saved.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.campaigns.spec.tlc import HERE, tlc
from tests.campaigns.spec.trace import Event, Trace, record
from tests.support.results import print_result


# ------------------------------------------------------------------------------ as TLA+ literals
def literal(value: Any) -> str:
    if isinstance(value, bool):
        return "TRUE" if value else "FALSE"
    if isinstance(value, str):
        return f'"{value}"'
    if isinstance(value, (list, tuple)):
        return f"<<{', '.join(map(literal, value))}>>"
    if isinstance(value, frozenset):
        return f"{{{', '.join(map(literal, sorted(value)))}}}"
    if isinstance(value, Event):
        return (
            f"[a |-> {literal(value.action)}, n |-> {value.n}, m |-> {value.m}, "
            f"e |-> {value.e}, V |-> {literal(value.V)}, seen |-> {literal(value.seen)}]"
        )
    if isinstance(value, Trace):
        events = ",\n  ".join(map(literal, value.events))
        return (
            f"[leader |-> {value.leader}, late |-> {value.late}, logs |-> {literal(value.logs)}, "
            f"events |-> <<\n  {events}>>]"
        )
    return str(int(value))


def module(trace: Trace) -> tuple[str, str]:
    """Return the TLA+ module for a trace, and its TLC configuration."""
    nodes = len(trace.logs)
    terms = 1 + max(event.seen[0] for event in trace.events if event.seen)
    many = 1 + len(trace.events)
    text = f"---- MODULE run ----\nEXTENDS trace\nThis == {literal(trace)}\n====\n"
    config = f"""SPECIFICATION TraceSpec
CONSTANTS
 Trace <- This
 Nodes = {literal(frozenset(range(1, nodes + 1)))}
 First = {{1, 2, 3}}
 None = None
 MaxTerm = {terms}
 MaxLen = {many}
 MaxPower = {many}
 MaxKill = {many}
 MaxDoubt = 1
 Changes = {many}
 Hears = TRUE
 Variant = "ok"
"""
    return text, config


def passed(trace: Trace) -> int:
    """Return how many of the trace's events the specification allows."""
    with tempfile.TemporaryDirectory(prefix="dengine-trace-") as name:
        directory = Path(name)
        text, config = module(trace)
        (directory / "run.tla").write_text(text)
        (directory / "run.cfg").write_text(config)
        for file in ("dengine.tla", "trace.tla"):
            (directory / file).write_text((HERE / file).read_text())
        output = tlc(directory / "run.cfg", "run.tla", directory, workers=1)
    if "No error has been found" not in output:
        raise SystemExit(f"TLC could not follow the trace of seed {trace.seed}:\n{output}")
    return max(map(int, re.findall(r'<<"passed", (\d+)>>', output)), default=0)


# ------------------------------------------------------------------------------ falsified traces
Lie = tuple[list[Event], int]  # the events, and the index at which TLC must stop


def among(trace: Trace, choose: Callable[[Event], bool], r: random.Random) -> int:
    found = [i for i, event in enumerate(trace.events) if choose(event)]
    if not found:
        raise LookupError
    return r.choice(found)


def inserted(trace: Trace, at: int, event: Event) -> Lie:
    return [*trace.events[:at], event, *trace.events[at:]], at


def seen_as(trace: Trace, at: int, place: int, value: object) -> Lie:
    """Change one field of the observed state in event `at`."""
    seen = list(trace.events[at].seen)
    seen[place] = value
    changed = replace(trace.events[at], seen=tuple(seen))
    return [*trace.events[:at], changed, *trace.events[at + 1 :]], at


def without_acknowledgements(trace: Trace, r: random.Random) -> Lie:
    """A leader commits an entry that no follower received."""
    at = among(trace, lambda e: e.action == "Commit" and bool(e.seen), r)
    commit = trace.events[at]
    before = [
        e
        for e in trace.events[:at]
        if not (e.action == "Accept" and e.m == commit.seen[0] and e.e >= commit.e)
    ]
    return [*before, *trace.events[at:]], len(before)


def a_second_leader(trace: Trace, r: random.Random) -> Lie:
    """Another node wins the term too."""
    at = among(trace, lambda e: e.action == "Win", r)
    other = next(n for n in (1, 2, 3) if n != trace.events[at].n)
    return inserted(trace, at + 1, replace(trace.events[at], n=other, seen=()))


def a_longer_log(trace: Trace, r: random.Random) -> Lie:
    """A node has one more entry than it was sent."""
    at = among(trace, lambda e: e.action == "Accept" and bool(e.seen), r)
    return seen_as(trace, at, 1, trace.events[at].seen[1] + 1)


def a_lost_entry(trace: Trace, r: random.Random) -> Lie:
    """A killed process restarts with one entry missing."""
    at = among(trace, lambda e: e.action == "Kill" and e.seen[1] > 1, r)
    return seen_as(trace, at, 1, trace.events[at].seen[1] - 1)


def sure_too_early(trace: Trace, r: random.Random) -> Lie:
    """A node is not recovering right after a power loss."""
    return seen_as(trace, among(trace, lambda e: e.action == "Power", r), 3, False)


def two_changes_at_once(trace: Trace, r: random.Random) -> Lie:
    """The voters change again before the first change is settled."""
    at = among(trace, lambda e: e.action == "Change", r)
    return inserted(trace, at + 1, replace(trace.events[at], V=frozenset({1}), seen=()))


FALSIFIED = (
    without_acknowledgements,
    a_second_leader,
    a_longer_log,
    a_lost_entry,
    sure_too_early,
    two_changes_at_once,
)


def falsified(traces: list[Trace], r: random.Random) -> list[tuple[str, Trace, int]]:
    """Return (name, falsified trace, index of the false event) for each kind that applies."""
    out = []
    for falsify in FALSIFIED:
        for trace in r.sample(traces, len(traces)):
            with suppress(LookupError):
                events, at = falsify(trace, r)
                out.append((falsify.__name__, replace(trace, events=events), at))
                break
    return out


# ------------------------------------------------------------------------------ the campaign
def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.spec.traces", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--traces", type=int, default=60)
    parser.add_argument("--from", dest="first", type=int, default=1, metavar="SEED")
    a = parser.parse_args()
    begun = time.monotonic()
    traces: list[Trace] = []
    seed = a.first
    while len(traces) < a.traces:
        with suppress(ValueError):  # not every first election succeeds at once
            traces.append(record(seed))
        seed += 1
    wrong = 0
    false = falsified(traces, random.Random(a.first))
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        reached = list(pool.map(passed, traces))
        reached_false = list(pool.map(passed, [trace for _, trace, _ in false]))
    for trace, n in zip(traces, reached, strict=True):
        if n < len(trace.events):
            wrong += 1
            print(
                f"seed {trace.seed}: not allowed after {n} of {len(trace.events)} events: "
                f"{trace.events[n]}"
            )
    for (name, _, at), n in zip(false, reached_false, strict=True):
        wrong += n != at
        print(f"{name}: rejected at event {n}{'' if n == at else f', EXPECTED AT {at}'}")
    events = sum(len(t.events) for t in traces)
    result = {
        "traces": len(traces),
        "seeds": f"{a.first}-{seed - 1}",
        "events": events,
        "not allowed": wrong,
        "falsified ones rejected": [name for name, *_ in false],
        "seconds": round(time.monotonic() - begun),
    }
    print_result(result)
    return 1 if wrong or len(false) < len(FALSIFIED) else 0


if __name__ == "__main__":
    sys.exit(main())
