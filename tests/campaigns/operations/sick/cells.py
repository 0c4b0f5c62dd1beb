"""Runs one cell of the table, or the loss of the majority, and judges what the callers saw."""

from __future__ import annotations

import re
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from dengine import errors
from tests.campaigns.histories import witness
from tests.campaigns.histories.history import Operation
from tests.campaigns.operations.sick.callers import Callers
from tests.campaigns.operations.sick.deployment import Deployment, check
from tests.campaigns.operations.sick.faults import Fault
from tests.campaigns.operations.sick.traffic import Request, StatusError, Traffic, siblings
from tests.etcd import grpc_client
from tests.support.cluster import START_S, eventually

RATE = 500
WARM_S = 1.5
LONGEST_S = 4.0
LONGEST_CALL_S = 4.5  # Nginx waits longer for these, so a client may leave a frozen node twice
SETTLED_S, SLOW_S, SLOW_SHARE = 10.0, 0.1, 0.01
OUTAGE_RATE = 100  # each blocking request of an outage occupies a thread for 6 s
OUTAGE_S = 12.0  # longer than a lock's TTL
ERROR_S = 7.0  # the clients' default timeout, and a second to spare
RESUME_S = 3.0
STALL_S = 0.25  # a load generator that was this late explains slow requests


@dataclass
class Result:
    """Times in these texts are seconds since the fault."""

    figures: dict[str, Any] = field(default_factory=dict)
    wrong: list[str] = field(default_factory=list)  # failures, losses and wrong results
    late: list[str] = field(default_factory=list)  # missed goals of speed
    void: list[str] = field(default_factory=list)  # why the run proves nothing
    notes: list[str] = field(default_factory=list)
    subject: str = "all nodes"  # where to look in the logs

    def verdict(self, timed: bool) -> str:
        return "MISS" if self.wrong or (timed and self.late) else "VOID" if self.void else "ok"


def sick_node(
    cluster: Deployment, fault: Fault, role: str, seconds: float, rate: int = RATE
) -> Result:
    fault.prepare(cluster)
    victim = cluster.choose(role)
    callers = Callers(cluster, victim, rate)
    with callers.running():
        time.sleep(WARM_S)
        in_role = (cluster.leader() is victim) == (role == "leader")
        struck = time.monotonic()
        took_effect = fault.inject(cluster, victim)
        fault.load(callers, struck + seconds)
        time.sleep(max(0.0, struck + seconds - time.monotonic()))
    requests = callers.traffic.requests
    result = judge_requests(requests, struck)
    judge_data(result, callers)
    result.wrong += summary([*callers.errors, *callers.lost_locks], struck)
    leases = callers.etcd.lost(callers.stopped)
    result.figures |= {"locks lost": len(callers.lost_locks), "leases lost": leases}
    result.figures["failures"] += len(callers.errors)
    if leases and fault.silent:
        result.notes.append(f"the etcd client stayed with the silent node: {leases} leases lost")
    elif leases:
        result.wrong.append(f"the etcd client lost {leases} leases")
        result.wrong += summary([(at, "etcd client", e) for at, e in callers.etcd.errors], struck)
    result.wrong += [f"node {node.id} exited" for node in cluster.others(victim) if not node.runs]
    if not in_role:
        result.void.append("the leader changed before the fault")
    if not took_effect():
        result.void.append("the fault did not take effect")
    result.subject = f"node {victim.id} fell sick at {wall_time(struck)}"
    return result


def judge_requests(requests: list[Request], struck: float) -> Result:
    failed = [(r.due, r.caller, r.error) for r in requests if r.error]
    longest = max(requests, key=lambda r: r.seconds)
    settled = [r for r in requests if r.due >= struck + SETTLED_S]
    slow = Counter(r.caller for r in settled if r.seconds > SLOW_S)
    share = slow.total() / max(1, len(settled))
    result = Result(
        {
            "requests": len(requests),
            "failures": len(failed),
            "longest s": round(longest.seconds, 2),
            "by": longest.caller,
            "slow %": round(100 * share, 1),
        },
        summary(failed, struck),
    )
    late = [r for r in requests if r.seconds > (LONGEST_CALL_S if r.call else LONGEST_S)]
    result.late = summary(
        [(r.due, r.caller, f"{r.call or r.op.kind} took too long") for r in late if not r.error],
        struck,
    )
    if late:
        result.late.append(f"the longest was due at {longest.due - struck:.2f} s")
    if share > SLOW_SHARE:
        result.late.append(f"slower than {SLOW_S:g} s after {SETTLED_S:g} s: {dict(slow)}")
    return result


def judge_data(result: Result, callers: Callers) -> None:
    """Check the history, the results of the other calls, and the watches."""
    if violation := witness.check(callers.traffic.history()):
        result.wrong.append(f"not linearizable: {violation}")
    result.wrong += [*stale_reads(callers.traffic), *repeated_writes(callers.traffic)][:5]
    missed = callers.missed_events()
    result.figures["events missed"] = missed.total()
    for name, log in callers.watches.items():
        result.wrong += [f"{name}: {what}" for what in log.violations]
        if missed[name]:
            result.wrong.append(
                f"{name}: missed {missed[name]} events, and ended at revision "
                f"{log.revision} of {max(callers.acknowledged(log.prefix))}"
            )
        values = Counter(value for changes in log.changes.values() for value in changes.values())
        if twice := [value for value, n in values.items() if n > 1]:
            result.wrong.append(f"{name}: writes were applied twice: {twice[:5]}")
    if callers.traffic.lag > STALL_S:
        result.notes.append(f"the load generator was up to {callers.traffic.lag:.2f} s late")


def stale_reads(traffic: Traffic) -> Iterator[str]:
    """Report reads of several keys that lack a write which was acknowledged before they began."""
    puts: dict[str, dict[bytes, Operation]] = defaultdict(dict)
    for op in traffic.history():
        if op.kind == "put":
            puts[op.key][(op.value or "").encode()] = op
    for read in traffic.requests:
        if read.error or read.call not in ("get_many", "items"):
            continue
        keys = siblings(read.op.key)
        pairs = (
            read.result
            if read.call == "items"
            else zip(map(str.encode, keys), read.result, strict=True)
        )
        values = dict(pairs)
        for key in keys:
            found = puts[key].get(values.get(key.encode(), b""))
            least = max(op.revision for op in puts[key].values() if op.end < read.op.start)
            if found is None or 0 < found.revision < least:
                yield f"{read.caller}: {read.call} missed revision {least} of {key}: {values}"


def repeated_writes(traffic: Traffic) -> Iterator[str]:
    """Report increments that were lost, or applied twice."""
    adds = [r for r in traffic.requests if r.call == "add" and r.op.outcome != "refused"]
    counts = [r.result for r in adds if not r.error]
    if len(set(counts)) < len(counts) or max(counts, default=0) > len(adds):
        yield f"{len(adds)} calls of add returned {len(set(counts))} numbers up to {max(counts)}"
    for request in traffic.requests:
        if request.call == "transact" and not request.error and request.result != 1:
            yield f"{request.caller}: transact incremented a new key to {request.result}"


def majority_lost(cluster: Deployment, role: str) -> Result:
    """Kill all nodes but the one in `role`, and start them again. Locks and leases may be lost."""
    survivor = cluster.choose(role)
    callers, dead = Callers(cluster, survivor, OUTAGE_RATE), cluster.others(survivor)
    with callers.running(candidates=True):
        time.sleep(WARM_S)
        struck = time.monotonic()
        died = [node.kill() for node in dead]
        time.sleep(OUTAGE_S)
        for node in dead:
            node.start()
        eventually("a node is back", lambda: any(check(n, "/health") for n in dead), START_S)
        back = time.monotonic()
        time.sleep(2 * RESUME_S)
    requests = callers.traffic.requests
    result = judge_outage(callers, struck, back)
    judge_data(result, callers)
    longest = max(requests, key=lambda r: r.seconds)
    result.figures |= {
        "requests": len(requests),
        "failures": sum(r.error is not None for r in requests),
        "longest s": round(longest.seconds, 2),
        "by": longest.caller,
        "locks lost": len(callers.lost_locks),
        "leases lost": callers.etcd.lost(callers.stopped),
    }
    result.subject = f"node {survivor.id} was left alone at {wall_time(struck)}"
    if not all(died) or not result.figures["failures"]:
        result.void.append("the fault did not take effect")
    return result


def judge_outage(callers: Callers, struck: float, back: float) -> Result:
    requests, result = callers.traffic.requests, Result()
    failed = [(r.due, r.caller, r.error) for r in requests if r.error]
    result.wrong = summary(
        [
            (at, f"{name}, unclear error", error)
            for at, name, error in [*failed, *callers.errors]
            if not is_clear(error)
        ],
        struck,
    )
    result.wrong += summary([e for e in callers.errors if e[1] in callers.led], struck)
    result.late = summary(
        [
            (r.due, r.caller, f"no response within {ERROR_S:g} s")
            for r in requests
            if r.seconds > ERROR_S
        ],
        struck,
    )
    result.late += summary(
        [
            (at, f"{name}, after the return", error)
            for at, name, error in failed
            if at > back + RESUME_S
        ],
        struck,
    )
    if not any(
        struck < at < struck + ERROR_S and isinstance(error, grpc_client.StatusError)
        for at, error in callers.etcd.errors
    ):
        result.late.append(f"etcd client: no error within {ERROR_S:g} s")
    served = {
        "etcd client": [at for times in callers.etcd.confirmed.values() for at in times],
        **callers.led,
        **{r.caller: [] for r in requests},
    }
    for request in requests:
        if not request.error:
            served[request.caller].append(request.ended)
    resumed = {
        name: min((at - back for at in times if at > back), default=float("inf"))
        for name, times in served.items()
    }
    result.late += [
        f"{name}: resumed after {seconds:.2f} s"
        for name, seconds in resumed.items()
        if seconds > RESUME_S
    ]
    last = max(resumed, key=resumed.__getitem__)
    result.notes.append(
        f"the majority was back at {back - struck:.2f} s; the last caller to "
        f"resume was {last}, {resumed[last]:.2f} s later"
    )
    return result


def is_clear(error: Exception) -> bool:
    """Return whether the error is a node's report that it is unavailable."""
    if isinstance(error, StatusError):
        return error.status in (503, 504) and bool(error.code)
    return isinstance(error, errors.UnavailableError) and not re.search(r"\b502\b", str(error))


def wall_time(at: float) -> str:
    return f"{datetime.fromtimestamp(time.time() - time.monotonic() + at):%T.%f}"[:-3]


def summary(events: Iterable[tuple[float, str, object]], struck: float) -> list[str]:
    """Return one line per caller and kind of error, with the first error in full."""
    groups: dict[tuple[str, str], list[tuple[float, object]]] = defaultdict(list)
    for at, caller, what in events:
        kind = str(what) if isinstance(what, str | StatusError) else type(what).__name__
        groups[caller, kind].append((at - struck, what))
    return [
        f"{caller}: {len(seen)} x {kind}, from {seen[0][0]:.2f} to {seen[-1][0]:.2f} s"
        + (f": {seen[0][1]}" if str(seen[0][1]) != kind else "")
        for (caller, kind), seen in sorted(groups.items())
    ]
