"""Runs the benchmarks against the installed peers and prints a summary.

    python -m benchmarks quick      one short round of each, about a minute (make bench-quick)
    python -m benchmarks all        the main job and everyday calls, three minutes (make bench)
    python -m benchmarks peers      every published row, 30 minutes (make bench-peers)

The results are saved as build/bench/MODE.json, or MODE-NAMES.json with --only. The exit status is 1
if a program failed. Losing a row is not a failure. `quick` gives a program a second attempt, since
an overloaded machine can cause an election, which fails the requests in flight.
"""

import argparse
import json
import platform
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

import dengine
from benchmarks.harness import machine
from benchmarks.harness.program import ROOT, comma_separated
from benchmarks.report import tables
from benchmarks.report.figures import Run
from benchmarks.rivals import etcd, nginx, redis

COMMANDS = {"quick": "make bench-quick", "all": "make bench", "peers": "make bench-peers"}
# The arguments of each program for "quick" and "all". "peers" uses PUBLISHED_PARTS or none.
# Those with large stores come last: freeing their memory can stall a virtual machine's fsyncs.
PROGRAMS = {
    "calls": ("--seconds 0.005", "--seconds 0.1"),
    "leader": ("--rounds 1 --seconds 0.2 --tail-seconds 0.2 --keys 1000", "--rounds 3"),
    "events": ("--rounds 1 --seconds 0.3", "--rounds 3"),
    "failover": ("--rounds 1", "--rounds 3"),
    "engines": ("--rounds 1 --seconds 0.2 --keys 1000", "--rounds 3"),
    "threads": ("--rounds 1 --seconds 0.03 --keys 300 --new-keys 10000", "--rounds 3"),
    "tls": ("--rounds 1 --seconds 0.1 --keys 1000", "--rounds 3 --seconds 0.5"),
    "distance": ("--rounds 1 --seconds 0.02", "--rounds 3"),
    "processes": ("--rounds 1 --seconds 0.03 --keys 300", "--rounds 3"),
    "proxied": (
        "--rounds 1 --seconds 0.1 --tail-seconds 0.1 --keys 300",
        "--rounds 5 --seconds 0.4 --tail-seconds 0.7 --keys 3000 --no-tls",
    ),
    "replicated": ("--rounds 1 --seconds 0.2 --tail-seconds 0.2 --keys 1000", "--rounds 3"),
    "startup": ("--rounds 1", "--rounds 5"),
    "everyday": (
        "--rounds 1 --seconds 0.01 --keys 2000",
        "--rounds 7 --seconds 0.04 --keys 100000",
    ),
    "scans": ("--rounds 1 --seconds 0.02 --keys 2000", "--rounds 7 --seconds 0.05 --keys 100000"),
    "tasks": ("--rounds 1 --seconds 0.02 --keys 20", "--rounds 5 --seconds 0.15"),
    "writes": ("--rounds 1 --seconds 0.02 --keys 200", "--rounds 5 --seconds 0.15"),
    "client": ("--rounds 1 --seconds 0.02 --keys 2000", "--rounds 7 --seconds 0.07 --keys 100000"),
    "catalogue": ("--rounds 1 --records 100", "--rounds 3 --records 10000"),
    "memory": ("--rounds 1 --keys 1000", "--rounds 1"),
    "readers": ("--rounds 1 --seconds 0.02 --store-mb 1", "--rounds 3"),
    "opening": ("--rounds 1 --keys 2000", "--rounds 3"),
}
PUBLISHED_PARTS = {"proxied": "--only DiskFirst", "threads": "--strategy DiskFirst"}
# What each mode runs unless --only is given.
DEFAULTS = {
    "quick": set(PROGRAMS),
    "all": {"calls", "proxied", "everyday", "scans", "tasks", "writes", "client"},
    "peers": set(PROGRAMS) - {"calls", "tls"},  # these two have no published row
}
# These have no row in the published table, and run only if --only names them.
DIAGNOSTICS = {
    "idempotency": (
        "--rounds 1 --seconds 0.1 --results 5000 --no-expiry",
        "--rounds 3 --results 3000000",
    ),
}
ALIASES = {"http": ["leader"], "machines": ["engines"], "peers": ["leader", "engines"]}


def select(mode: str, only: Sequence[str]) -> dict[str, list[str]]:
    """Return the arguments of each program to run. Raise ValueError for an unknown name."""
    known = PROGRAMS | DIAGNOSTICS
    names = {name for given in only for name in ALIASES.get(given, [given])}
    names = names or DEFAULTS[mode]
    if unknown := names - set(known):
        raise ValueError(
            f"unknown benchmark {', '.join(sorted(unknown))}; choose from {', '.join(known)}"
        )
    return {
        name: {"quick": quick, "all": normal, "peers": PUBLISHED_PARTS.get(name, "")}[mode].split()
        for name, (quick, normal) in known.items()
        if name in names
    }


def module_of(name: str) -> str:
    """Return the module of a program. Its name is unique among the groups."""
    for group in "local", "cluster":
        if (ROOT / "benchmarks" / group / f"{name}.py").exists():
            return f"benchmarks.{group}.{name}"
    return f"benchmarks.{name}"


def execute(run: Run, programs: dict[str, list[str]], parent: Path | None) -> list[str]:
    """Run each program in a new process, add its results to `run`, and return those that failed."""
    failed = []
    load, before = machine.background_load(), machine.ticks()
    for name, arguments in programs.items():
        with tempfile.NamedTemporaryFile("r", suffix=".json") as output:
            command = [
                sys.executable,
                "-m",
                module_of(name),
                *arguments,
                "--json",
                output.name,
                *(["--dir", str(parent.resolve())] if parent else []),
            ]
            if subprocess.run(command, cwd=ROOT, check=False).returncode:
                failed.append(name)
                continue
            results = json.load(output)
        run.versions |= results["versions"]
        run.measurements |= results["measurements"]
    after = machine.ticks()
    steal = (after.stolen - before.stolen) / (after.total - before.total)
    run.noise = max(load, steal, machine.background_load())
    return failed


def missing_servers() -> list[str]:
    """Return the Debian packages of the servers that the summary needs, if they are missing."""
    found = {
        "nginx-light": nginx.binary(),
        "etcd-server": etcd.newest(),
        "redis-server": redis.version(),
    }
    return [package for package, server in found.items() if not server]


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("mode", choices=COMMANDS)
    parser.add_argument(
        "--only",
        type=comma_separated(str),
        default=[],
        metavar="NAMES",
        help=f"comma-separated: {', '.join(PROGRAMS | DIAGNOSTICS)}",
    )
    parser.add_argument("--dir", type=Path, help="parent of the temporary data directories")
    options = parser.parse_args()
    try:
        programs = select(options.mode, options.only)
    except ValueError as error:
        parser.error(str(error))
    run = Run(
        COMMANDS[options.mode],
        machine.describe(),
        versions={"dengine": dengine.__version__, "Python": platform.python_version()},
    )
    failed = execute(run, programs, options.dir)
    if failed and options.mode == "quick":
        print(f"failed, and run once more: {', '.join(failed)}", file=sys.stderr)
        failed = execute(run, {name: programs[name] for name in failed}, options.dir)
    path = ROOT / "build" / "bench" / f"{'-'.join([options.mode, *options.only])}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(asdict(run), indent=1) + "\n")
    print(*tables.summary(run), sep="\n")
    if missing := missing_servers():
        print(f"For all comparisons, install the servers: apt install {' '.join(missing)}")
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
