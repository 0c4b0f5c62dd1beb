"""Boots Debian under QEMU, and runs what `dengine init` prints for systemd and Docker Compose.

It prints one line for each check. Run it as root, with `make guest`.
"""

import argparse
import os
import sys
import tempfile
import time
from pathlib import Path

from tools.guest import checks
from tools.guest.checks import Check, Cluster
from tools.guest.machine import Guest, make_disk

# The part, the name of the group, whether it is secure, its checks, and the command that ends it.
GROUPS: list[tuple[str, str, bool, dict[str, Check], str]] = [
    ("systemd", "systemd", False, checks.SYSTEMD, checks.REMOVE_SERVICES),
    ("systemd", "systemd --secure", True, checks.SYSTEMD, checks.REMOVE_SERVICES),
    ("docker", "docker", False, checks.DOCKER, checks.REMOVE_VOLUME),
    ("docker", "compose", False, checks.COMPOSE, checks.REMOVE_CONTAINERS),
    ("docker", "compose --secure", True, checks.COMPOSE, checks.REMOVE_CONTAINERS),
]


def run(guest: Guest, only: str | None) -> None:
    """Run the checks until one fails, since each depends on those before it."""
    for part, group, secure, steps, remove in GROUPS:
        if only not in (None, part):
            continue
        cluster = Cluster(guest, secure)
        for name, check in steps.items():
            began = time.monotonic()
            try:
                seen = check(cluster)
            except AssertionError:
                print(f"FAILED {group}: {name}", flush=True)
                print(guest.run("sudo journalctl --lines 60"), file=sys.stderr)
                raise
            print(f"ok {group}: {name}: {seen} ({time.monotonic() - began:.0f} s)", flush=True)
        guest.run(remove)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.guest", description=__doc__)
    parser.add_argument("root", type=Path, help="the directory that root.sh has made")
    parser.add_argument("wheel", type=Path, help="a wheel for the Python of Debian 12")
    parser.add_argument("--only", choices=("systemd", "docker"))
    options = parser.parse_args()
    os.umask(0o022)
    with tempfile.TemporaryDirectory(dir=options.root.parent) as scratch:
        guest = Guest(options.root, Path(scratch, "disk"))
        make_disk(guest.root, options.wheel, guest.disk)
        try:
            guest.boot()
            run(guest, options.only)
        finally:
            guest.power_off()
    spent = os.times()
    print(f"all checks passed, in {sum(spent[:4]):.0f} s of CPU time")


if __name__ == "__main__":
    main()
