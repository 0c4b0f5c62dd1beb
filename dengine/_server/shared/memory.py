"""Decides whether a node's process keeps its store where attached processes can read it."""

from __future__ import annotations

import os
import re
import resource
from contextlib import suppress
from pathlib import Path

from dengine._core.shared.table import discard_stores, share_stores
from dengine._node.datadir import all_closed
from dengine._system.backend import PORTABLE

CHUNK_BYTES = 2 << 20
MAX_BYTES = 1 << 42
STRICT_OVERCOMMIT = "2"
HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage")


def share_memory() -> None:
    """Call this before the node opens, in a process that runs nothing else.

    Under limits that private memory reports as a failed allocation, it does nothing.
    """
    if PORTABLE or setting("/proc/sys/vm/overcommit_memory") == STRICT_OVERCOMMIT:
        return
    limits = map(resource.getrlimit, (resource.RLIMIT_AS, resource.RLIMIT_DATA))
    if any(soft != resource.RLIM_INFINITY for soft, _ in limits):
        return
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    huge_pages = "[never]" not in setting(HUGE_PAGES / "enabled")
    if has_split_race(os.uname().release):
        huge_pages = False
        policies = " ".join(map(setting, HUGE_PAGES.glob("**/shmem_enabled")))
        # Under these policies the file would get huge pages anyway, so it is not used.
        if re.search(r"\[(always|within_size|force)]", policies):
            return
    with suppress(OSError):  # the file is sparse, but `ulimit -f` applies to it
        share_stores(min(2 * memory // CHUNK_BYTES * CHUNK_BYTES, MAX_BYTES), huge_pages)


def has_split_race(release: str) -> bool:
    """Return whether a reader may get the wrong page while part of a huge page is freed.

    Linux 6.15 brought this race, and commit 577a1f495fd7 fixed it for 7.0. A version does not tell
    whether a distribution has backported the fix or, as Red Hat does with memory code, the race.
    """
    version = tuple(map(int, re.findall(r"\d+", release)[:2]))
    return (6, 15) <= version < (7, 0) or (version == (6, 12) and ".el10" in release)


def free_memory() -> None:
    """Call this before the process exits. Idle readers would otherwise keep the store in memory."""
    # Once every store is closed, no thread can still be writing a snapshot from this memory.
    if all_closed():
        discard_stores()


def read_only_copy(fd: int) -> int:
    """Return a descriptor with which another user cannot change a memory file. Raise OSError."""
    os.fchmod(fd, 0o400)
    return os.open(f"/proc/self/fd/{fd}", os.O_RDONLY)


def setting(path: str | Path) -> str:
    try:
        return Path(path).read_text().strip()
    except OSError:
        return ""
