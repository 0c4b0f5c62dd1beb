"""Hardware, memory use, CPU time and background load, read from /proc."""

import os
import platform
import time
from pathlib import Path
from typing import NamedTuple


class Ticks(NamedTuple):
    """CPU time of the whole machine since boot. `stolen` is what a VM's host withheld."""

    total: int
    idle: int
    stolen: int


def describe() -> str:
    """Return the CPU model, the number of cores and the kernel version."""
    model = _field("/proc/cpuinfo", "model name") or platform.machine()
    kernel = platform.release().partition("-")[0]
    return f"{model}, {len(os.sched_getaffinity(0))} cores, Linux {kernel}"


def resident_bytes(pid: int) -> int:
    """Return the resident memory of a process, including mapped files."""
    return 1024 * int(_field(f"/proc/{pid}/status", "VmRSS").split()[0])


def anonymous_bytes(pid: int | str = "self") -> int:
    """Return the resident memory of a process, excluding mapped files."""
    return 1024 * int(_field(f"/proc/{pid}/status", "RssAnon").split()[0])


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process, from the clock that clock_getcpuclockid(3) would give."""
    return time.clock_gettime(~pid << 3 | 2)


def ticks() -> Ticks:
    with open("/proc/stat") as file:
        fields = [int(field) for field in file.readline().split()[1:9]]
    return Ticks(sum(fields), fields[3] + fields[4], fields[7])


def background_load(seconds: float = 1.0) -> float:
    """Sleep, and return the fraction of all cores that other processes used meanwhile."""
    before = ticks()
    time.sleep(seconds)
    after = ticks()
    return 1 - (after.idle - before.idle) / (after.total - before.total)


def _field(path: str, name: str) -> str:
    lines = Path(path).read_text().splitlines()
    return next((line.partition(":")[2].strip() for line in lines if line.startswith(name)), "")
