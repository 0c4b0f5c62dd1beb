"""Refuses a replay that would take memory which a node in the same cgroup needs.

That is the case behind `kubectl exec`. The kernel would kill the largest process: the node.
"""

from __future__ import annotations

from contextlib import suppress

from dengine._system import cgroups
from dengine._system.clock import monotonic
from dengine._system.unpatched import open
from dengine.errors import RequestError

CHECK_S = 0.01
MARGIN_BYTES = 48 << 20  # what a replay may take between two checks
# The lines of memory.stat that the kernel cannot reclaim, in both versions of cgroups.
USED = {"anon", "shmem", "total_rss", "total_shmem"}


class MemoryGuard:
    """Leaves a node its margin; see _core/node/memory_limit.pxd."""

    def __init__(self, data_bytes: int) -> None:
        self.cgroups = cgroups.memory_files()
        self.data_bytes = data_bytes
        self.due = 0.0
        self.check(data_bytes)

    def check(self, needed_bytes: int = 0) -> None:
        """Raise RequestError unless so much more memory can be used."""
        if (now := monotonic()) < self.due:
            return
        self.due = now + CHECK_S
        for usage, limits in self.cgroups:
            limit, used = measured(usage, limits)
            if (
                limit
                and used + needed_bytes + min(self.data_bytes, limit // 4) + MARGIN_BYTES > limit
            ):
                raise RequestError(
                    f"reading the past needs as much memory as the store, which does not fit into "
                    f"this container's limit of {limit >> 20} MiB, with {used >> 20} MiB in use; "
                    "nothing was changed; run the command on another machine, with --health"
                )


def measured(usage: bytes, limits: list[bytes]) -> tuple[int, int]:
    """Return a cgroup's limit and its memory in use, or zeros if it has no limit."""
    with suppress(OSError):
        values = [int(text) for each in limits if (text := read(each).strip()).isdigit()]
        lines = [line.split() for line in read(usage).splitlines()] if values else []
        fields = {name: int(value) for name, value in lines}
        names = USED - {"shmem"} if "total_shmem" in fields else USED
        return min(values, default=0), sum(fields.get(name, 0) for name in names)
    return 0, 0


def read(path: bytes) -> str:
    with open(path, encoding="ascii") as file:
        return file.read()
