"""The wording that `dengine status`, the status page and a node's log have in common."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def describe_transfer(transfer: Mapping[str, int]) -> str:
    """Describe an element of `snapshot_transfers`, as a predicate for the node that receives it."""
    done = transfer["bytes"]
    total = transfer["total_bytes"]
    source = f"from node {transfer['from']}" if transfer["from"] else "from the last leader"
    if done == total:
        return f"is loading a snapshot of {size(total)} {source}"
    return (
        f"is receiving a snapshot {source}: {100 * done // total}% ({size(done)} of {size(total)})"
    )


def describe_memory(status: Mapping[str, Any]) -> str | None:
    """Return a node's memory in use and its limit, or None if the node does not measure it."""
    used = status.get("memory_bytes")
    limit = status.get("memory_limit_bytes")
    if not used:
        return None
    return f"{size(used)} of {size(limit)}" if limit else size(used)


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 or value == int(value) else f"{value:.1f}"


def size(count: int | None) -> str:
    if count is None:
        return "unknown"
    value = float(count)
    for unit in ("bytes", "KiB", "MiB", "GiB"):
        if value < 1024:
            return f"{number(value)} {unit}"
        value /= 1024
    return f"{number(value)} TiB"


def span(seconds: float) -> str:
    """Format a longer period in seconds, minutes, hours or days."""
    if seconds < 120:
        return f"{seconds:.0f} s"
    if seconds < 7200:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3600:.0f} h" if seconds < 172_800 else f"{seconds / 86400:.0f} days"
