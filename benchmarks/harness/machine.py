"""What other processes and the host take of the processors, in windows of 100 ms.

A process of its own looks, so that it needs no lock of the interpreter that is measured. It uses
the scheduler's sums of nanoseconds: `cpuacct` for the machine, and the clock of each process, which
is the `schedstat` of all its threads. The busy times of /proc/stat are of no use: they sample what
runs at a tick of the kernel, and so they miss work that begins and ends between two ticks.

The benchmark, its descendants and the kernel's threads, which do their I/O, are no strangers.
Without `cpuacct` the strangers are added up, and one that lives between two looks is missed.
"""

import atexit
import json
import os
import select
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

WINDOW_S = 0.1
DISTURBED_MS = 5.0              # others may take so much of a window
LOOK_NS, LOOKS = 2_000_000, 3   # a look that takes longer was interrupted, and is repeated
TICK_NS = 1_000_000_000 // os.sysconf("SC_CLK_TCK")
CPUACCT = Path("/sys/fs/cgroup/cpuacct/cpuacct.usage")
PF_KTHREAD = 0x200000
SCANNERS = ("kdamond", "ksmd")  # these threads of the kernel do nobody's I/O


class Window(NamedTuple):
    """All fields are nanoseconds; the first two are of the monotonic clock."""

    began: int
    ended: int
    strangers: int
    stolen: int

    def disturbed(self, limit_ms: float = DISTURBED_MS) -> bool:
        return max(0, self.strangers) + self.stolen > limit_ms * 1e6


class Process(NamedTuple):
    parent: int
    kernel: bool                # it is a thread of the kernel that works for others
    reaped_ns: int              # its children that have ended took this


def process(pid: int) -> Process:
    with open(f"/proc/{pid}/stat", errors="replace") as file:
        name, _, rest = file.read().partition("(")[2].rpartition(")")
    fields = rest.split()
    kernel = bool(int(fields[6]) & PF_KTHREAD) and not name.startswith(SCANNERS)
    return Process(int(fields[1]), kernel, (int(fields[13]) + int(fields[14])) * TICK_NS)


def cpu_ns(pid: int) -> int:
    """The processor time of a process, by the clock that clock_getcpuclockid(3) names."""
    return time.clock_gettime_ns(~pid << 3 | 2)


def stolen() -> int:
    """Ticks of 10 ms that the host of a virtual machine took from its processors so far."""
    with open("/proc/stat", "rb") as file:
        return int(file.readline().split()[8])


def family(root: int, processes: Mapping[int, Process]) -> set[int]:
    """A process and all its descendants."""
    found = {root}
    while more := {pid for pid, p in processes.items() if p.parent in found} - found:
        found |= more
    return found


class Ledger:
    """Adds up the time of those that are strangers to the process `root`."""

    def __init__(self, root: int) -> None:
        self.root = root
        self.known: dict[int, Process] = {}
        self.spent: dict[int, int] = {}
        self.kernel = self.strangers = 0

    def strangers_ns(self) -> int:
        """Only the difference between two answers has a meaning."""
        known, self.known = self.known, {}
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with suppress(OSError):             # it has ended
                self.known[pid] = known.get(pid) or process(pid)
        ours, own = family(self.root, self.known), 0
        before, self.spent = self.spent, {}
        for pid, found in self.known.items():
            with suppress(OSError):
                self.spent[pid] = ns = cpu_ns(pid)
                if pid in ours:
                    own += ns + process(pid).reaped_ns
                elif found.kernel:
                    self.kernel += ns - before.get(pid, 0)
                else:
                    self.strangers += ns - before.get(pid, 0)
        return int(CPUACCT.read_text()) - own - self.kernel if CPUACCT.exists() else self.strangers

    def look(self) -> tuple[int, int, int]:
        """The time, and what strangers and the host have taken until then."""
        for _ in range(LOOKS):
            began, strangers = time.monotonic_ns(), self.strangers_ns()
            if time.monotonic_ns() - began < LOOK_NS:
                break
        return began, strangers, stolen() * TICK_NS


class Others:
    """Starts the process that looks, which ends with this one."""

    def __init__(self) -> None:
        self.child = subprocess.Popen([sys.executable, "-I", "-S", __file__], bufsize=0,
                                      stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                      process_group=0)      # Ctrl-C is for the benchmark
        atexit.register(self.close)
        self.windows()                          # now it has begun

    def windows(self) -> list[Window]:
        """All windows from the start until now."""
        assert self.child.stdin
        assert self.child.stdout
        self.child.stdin.write(b"\n")
        looks = json.loads(self.child.stdout.readline())
        return [Window(a[0], b[0], b[1] - a[1], b[2] - a[2]) for a, b in pairwise(looks)]

    def close(self) -> None:
        with self.child:
            self.child.kill()


def main() -> None:
    """Answers each byte of its input with all looks so far, and ends with its input."""
    ledger = Ledger(os.getppid())
    looks = [ledger.look()]
    while True:
        asked = select.select([0], [], [], WINDOW_S)[0]
        looks.append(ledger.look())
        if asked:
            if not os.read(0, 1):
                return
            print(json.dumps(looks), flush=True)


if __name__ == "__main__":
    main()
