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
    choice: str = ""  # an option of `dengine init`
    secure: bool = True


def both(part: str, name: str, steps: dict[str, Check], cleanup: str) -> list[Group]:
    """Return a group for the default, which is secure, and one for `--insecure`."""
    return [
        Group(part, name, steps, cleanup),
        Group(part, f"{name} --insecure", steps, cleanup, "--insecure", secure=False),
    ]


GROUPS = [
    Group("systemd", "ssh", {"login": checks.ssh_server}, "true"),
    *both("systemd", "systemd", checks.SYSTEMD, checks.REMOVE_SERVICES),
    Group("systemd", "systemd on loopback", checks.LOCAL, checks.REMOVE_SERVICES, secure=False),
    Group("docker", "docker", checks.DOCKER, checks.REMOVE_VOLUME),
    *both("docker", "compose", checks.COMPOSE, checks.REMOVE_CONTAINERS),
    Group("kubernetes", "kubernetes", {"control plane": pods.control_plane}, "true"),
    *both("kubernetes", "pods", pods.CHECKS, pods.REMOVE),
]
DEFAULT_PARTS = ("systemd", "docker")


def run(guest: Guest, only: str | None) -> None:
    """Run the checks until one fails, since each depends on those before it."""
    for group in GROUPS:
        if group.part not in ([only] if only else DEFAULT_PARTS):
            continue
        cluster = Cluster(guest, group.secure, group.choice)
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
