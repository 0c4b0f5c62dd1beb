"""What a node's status means for an operator, on the status page and in `dengine status`.

Any field may be missing, since a node shows only some of them to a caller without a token.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Literal, NamedTuple

from dengine._model.status_text import size, span

SLOW_S = 1.0  # an fsync that takes longer produces a warning
ELECTION = "an election is under way; if it lasts, start all nodes and read their logs"
Status = Mapping[str, Any]


class Verdict(NamedTuple):
    """Its texts begin in lower case, and have no period."""

    mark: Literal["good", "warn", "bad"]
    headline: str  # empty if the node serves reads and writes
    troubles: list[str]  # with their remedies, the most severe first


def verdict_of(status: Status) -> Verdict:
    node = f"node {status.get('node_id')}"
    troubles = [*shortages(node, status), *warnings(node, status)]
    if status.get("formed") is False:
        if is_catching_up(status):
            return Verdict("warn", f"{node} is catching up", troubles)
        if role_of(status) == "learner":
            return Verdict("warn", f"{node} is waiting to be added", troubles)
        return Verdict("warn", "the cluster has not formed yet", troubles)
    if status.get("diverged"):
        why = "has another log than the leader, so it neither acknowledges writes nor votes"
        return Verdict("bad", f"{node} must be replaced", [f"{node} {why}", *troubles])
    if status.get("leader") == 0:
        headline = f"{node} takes no writes, because it has no leader"
        return Verdict("bad", headline, [*missing_voters(node, status), *troubles] or [ELECTION])
    if reason := status.get("unavailable"):
        return Verdict("bad", f"{node} is unavailable because {reason}", troubles)
    if is_majority_full(status):
        return Verdict("bad", "the cluster refuses new data", troubles)
    is_full = any(status.get(f"{each}_full") for each in ("disk", "memory", "idempotency"))
    has_warning = troubles or status.get("snapshot_transfers")
    return Verdict("bad" if is_full else "warn" if has_warning else "good", "", troubles)


def is_catching_up(status: Status) -> bool:
    """Return whether a leader has begun to send the data to a node that has none."""
    return bool(status.get("leader") or status.get("snapshot_transfers"))


def role_of(status: Status) -> str:
    """Return whether the node is a voter or a learner, by its own list of members."""
    members = status.get("members", ())
    return next((each["role"] for each in members if each["id"] == status.get("node_id")), "")


def voters_of(status: Status) -> list[Status]:
    return [each for each in status.get("members", ()) if each["role"] != "learner"]


def is_majority_full(status: Status) -> bool:
    voters = voters_of(status)
    return 2 * sum(each.get("full", False) for each in voters) >= len(voters) > 0


def missing_voters(node: str, status: Status) -> Iterator[str]:
    voters = voters_of(status)
    reached, needed = sum(each["connected"] for each in voters), len(voters) // 2 + 1
    if voters and reached < needed:
        yield (
            f"an election needs {needed} of the {len(voters)} voters, and {node} reaches "
            f"{reached}; start the others, or repair the network; if they are lost for good, see "
            "`dengine recover --help`"
        )


def shortages(node: str, status: Status) -> Iterator[str]:
    if status.get("disk_full"):
        free = f", with {size(status['disk']['free_bytes'])} free" if "disk" in status else ""
        yield f"the disk of {node} is full{free}; free some space or delete keys"
    if status.get("memory_full"):
        yield f"the memory of {node} is full; delete keys or raise its limit"
    for each in status.get("members", ()):
        if each.get("full") and each["id"] != status.get("node_id"):
            yield (
                f"node {each['id']} has run out of disk space or of memory; new data is accepted "
                "only while a majority has room"
            )
    if status.get("idempotency_full"):
        yield f"{node} has no room for more idempotency results, so it refuses writes with new keys"


def warnings(node: str, status: Status) -> Iterator[str]:
    if codes := ", ".join(status.get("recent_refusals", ())):
        yield f"{node} has refused requests with {codes} in the last minute; its log says whose"
    if (busy_s := status.get("disk", {}).get("busy_s", 0)) > SLOW_S:
        yield (
            f"the disk of {node} is slow: an fsync has taken {span(busy_s)} so far, and until it "
            "ends the node acknowledges no write"
        )
    if status.get("recovering"):
        yield (
            f"{node} is recovering: it may have lost entries that it acknowledged, so until it has "
            "caught up, its vote counts only if all nodes run"
        )
    for each in (status.get("tls") or {}).get("expiring", ()):
        when = f"expires in {span(each['in_s'])}" if each["in_s"] > 0 else "has expired"
        yield f"the certificate in {each['file']} of {node} {when}; renew it, without a restart"
    for other in status.get("unreached", ()):
        yield (
            f"{node} has not reached node {other['id']} at {other['address']} for "
            f"{span(other['for_s'])}: {other['why']}"
        )


def cluster_commit(status: Status) -> int | None:
    """Return the cluster's commit index, if the node knows it. Its own jumps as it catches up."""
    if not (status.get("leader") and status.get("ready")) or status.get("unavailable"):
        return None
    return int(max(status["commit"], status.get("leader_commit", 0)))
