"""Boots Debian under QEMU, and runs what `dengine init` prints for systemd, Compose or Kubernetes.

It prints one line for each check. Run it as root, with `make guest`.
"""

import argparse
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from tools.guest import checks, pods
from tools.guest.checks import Check, Cluster
from tools.guest.machine import Guest, make_disk


class Group(NamedTuple):
    """Checks that run in order on one cluster."""

    part: str  # for --only
    name: str
    steps: dict[str, Check]
    cleanup: str  # a command
    secure: bool = False


GROUPS = [
    Group("systemd", "systemd", checks.SYSTEMD, checks.REMOVE_SERVICES),
    Group("systemd", "systemd --secure", checks.SYSTEMD, checks.REMOVE_SERVICES, secure=True),
    Group("docker", "docker", checks.DOCKER, checks.REMOVE_VOLUME),
    Group("docker", "compose", checks.COMPOSE, checks.REMOVE_CONTAINERS),
    Group("docker", "compose --secure", checks.COMPOSE, checks.REMOVE_CONTAINERS, secure=True),
    Group("kubernetes", "kubernetes", {"control plane": pods.control_plane}, "true"),
    Group("kubernetes", "pods", pods.CHECKS, pods.REMOVE),
    Group("kubernetes", "pods --secure", pods.CHECKS, pods.REMOVE, secure=True),
]
DEFAULT_PARTS = ("systemd", "docker")


def run(guest: Guest, only: str | None) -> None:
    """Run the checks until one fails, since each depends on those before it."""
    for group in GROUPS:
        if group.part not in ([only] if only else DEFAULT_PARTS):
            continue
        cluster = Cluster(guest, group.secure)
        for name, check in group.steps.items():
            began = time.monotonic()
            try:
                seen = check(cluster)
            except AssertionError:
                print(f"FAILED {group.name}: {name}", flush=True)
                print(guest.run("sudo journalctl --lines 60"), file=sys.stderr)
                raise
            seconds = time.monotonic() - began
            print(f"ok {group.name}: {name}: {seen} ({seconds:.0f} s)", flush=True)
        guest.run(group.cleanup)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.guest", description=__doc__)
    parser.add_argument("root", type=Path, help="the directory that root.sh has made")
    parser.add_argument("wheel", type=Path, help="a wheel for the Python of Debian 12")
    parser.add_argument("--only", choices=(*DEFAULT_PARTS, "kubernetes"))
    options = parser.parse_args()
    os.umask(0o022)
    with tempfile.TemporaryDirectory(dir=options.root.parent) as scratch:
        guest = Guest(options.root, Path(scratch, "disk"))
        programs = options.root.parent / "kubernetes/bin" if options.only == "kubernetes" else None
        make_disk(guest.root, options.wheel, guest.disk, programs)
        try:
            guest.boot()
            run(guest, options.only)
        finally:
            guest.power_off()
    spent = os.times()
    cpu_s = spent.user + spent.system + spent.children_user + spent.children_system
    print(f"all checks passed, in {cpu_s:.0f} s of CPU time")


if __name__ == "__main__":
    main()
