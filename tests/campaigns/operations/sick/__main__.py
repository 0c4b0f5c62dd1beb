"""Makes one of three nodes sick under load, and checks that callers notice only a short delay.

    python -m tests.campaigns.operations.sick [--only "frozen,disk full leader"] [--strategy NAME]
    python -m tests.campaigns.operations.sick --short  three cells, without the goals of speed
    python -m tests.campaigns.operations.sick --etcd   the etcd client against a frozen etcd node

Each cell is one fault on the leader or a follower of a new cluster. Its goal: no failed request, no
lost lock or lease, no missed event, a linearizable history, no request longer than 4 s (4.5 s for
calls other than get and put), and from 10 s after the fault at most 1 % slower than 100 ms. Further
scenarios are overload, the loss of the majority and those of slow.py. Logs of cells that miss their
goal or are void are kept under logs/sick. The exit status is 1 if a cell missed its goal, and
otherwise 2 if one was void.

All cells take about 12 minutes. Each starts three nodes behind the shipped Nginx and HAProxy files,
and makes one sick for 15 s. The node is killed, frozen, cut off from its peers in one or both
directions, unreachable, out of disk space or memory, or its fsyncs hang. Or it loses its directory
while running, restarts empty, or restarts with 200,000 keys. In one more cell, a follower is killed
while the history holds little more than a second. Network faults and the full disk have the same
requirements as the chaos campaign, and are skipped otherwise.

Meanwhile 500 reads and writes a second arrive on a fixed schedule: from plain HTTP without retries
through each proxy, and from Client and AsyncClient, directly and through each proxy. Times count
from when a call was due. Half of the clients' calls are `get_many`, ranges, `add` and `transact`,
of which no read may be stale and no increment lost or repeated. Other callers hold locks, watch
busy and quiet keys, and renew 100 leases over gRPC. Like etcd's own client, the gRPC client changes
nodes only after an error, so its losses on a frozen or unreachable node are reported but allowed.

These cells have other goals:

- "only leader left", "only follower left": two nodes are down for 12 s. Every caller must get a
  node's error within 7 s and never a 502. All resume within 3 s of the return, including `lead`.
- "overload": at twice the peak rate of writes, over 70 % of the peak succeeds, and none gets a 502.

A cell is void, and runs once more, if its fault did not take effect. The times need an idle
machine, and a note says when the load generator itself was late. To add a fault, list it in
`FAULTS` in faults.py.
"""

from __future__ import annotations

import argparse
import gc
import logging
import resource
import shutil
import sys
import time
import traceback
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from tests.campaigns.chaos.ground import enter_namespaces, missing, obey_signals, scratch
from tests.campaigns.operations.sick import overload
from tests.campaigns.operations.sick.cells import Result, majority_lost, sick_node
from tests.campaigns.operations.sick.deployment import Deployment, deploy
from tests.campaigns.operations.sick.etcd_client import on_frozen_etcd
from tests.campaigns.operations.sick.faults import FAULTS
from tests.campaigns.operations.sick.slow import SLOW, slow_cluster, slow_election
from tests.support.cluster import ROOT
from tests.support.results import print_result

KEPT = ROOT / "logs" / "sick"
ROLES = ("leader", "follower")
SHORT = "frozen leader,cut off leader,disk full follower"
SHORT_HISTORY: dict[str, object] = {"watch.history_bytes": 32 << 10}  # about 1.3 s of the traffic
COLUMNS = {
    "requests": ">8",
    "failures": ">8",
    "longest s": ">9",
    "by": "<19",
    "slow %": ">6",
    "locks lost": ">10",
    "leases lost": ">11",
    "events missed": ">13",
    "verdict": "",
}


class Cell(NamedTuple):
    run: Callable[[Deployment], Result]
    strategy: str
    needs_root: bool = False
    settings: dict[str, object] | None = None


def all_cells(strategy: str, seconds: float) -> dict[str, Cell]:
    cells = {
        f"{name} {role}": Cell(
            partial(sick_node, fault=fault, role=role, seconds=seconds), strategy, fault.needs_root
        )
        for name, fault in FAULTS.items()
        for role in ROLES
    }
    cells["killed, short history"] = cells["killed follower"]._replace(settings=SHORT_HISTORY)
    cells |= {
        f"only {role} left": Cell(partial(majority_lost, role=role), strategy) for role in ROLES
    }
    cells |= {
        name: Cell(partial(slow_cluster, fault=fault, seconds=seconds), strategy, fault.needs_root)
        for name, fault in SLOW.items()
    }
    cells["election, all disks 0.8 s"] = Cell(partial(slow_election, ms=800), strategy)
    cells["overload"] = Cell(overload.overload, overload.STRATEGY, settings=overload.SETTINGS)
    return cells


def run(name: str, cell: Cell, namespaces: bool, timed: bool) -> dict[str, Any]:
    """Run a cell, print its row, and return its figures."""
    kept = KEPT / name.replace(" ", "-")
    shutil.rmtree(kept, ignore_errors=True)
    gc.collect()
    with scratch("dengine-sick-") as root:
        (root / "callers").mkdir()
        logging.basicConfig(
            filename=root / "callers" / "log", format="%(asctime)s %(message)s", force=True
        )
        try:
            with deploy(root, cell.strategy, namespaces, cell.settings) as cluster:
                result = cell.run(cluster)
        except Exception:  # the other cells can still run
            result = Result(void=traceback.format_exc().splitlines())
        if (verdict := result.verdict(timed)) != "ok":
            kept.mkdir(parents=True)
            for log in root.glob("*/log"):
                shutil.copy(log, kept / f"{log.parent.name}.log")
    figures = result.figures | {"verdict": verdict}
    print_row(name, figures)
    details = [*result.wrong, *result.late, *result.void, *result.notes]
    if verdict != "ok":
        details.append(f"logs: {kept.relative_to(ROOT)}; {result.subject}")
        (kept / "result").write_text("\n".join([str(figures), *details, ""]))
    for line in details:
        print(f"    {line}", flush=True)
    return figures


def print_row(name: str, figures: dict[str, Any]) -> None:
    print(
        f"{name:26}",
        *(f"{figures.get(column, '-'):{layout}}" for column, layout in COLUMNS.items()),
        sep="  ",
        flush=True,
    )


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.operations.sick", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--only", help="cells whose names contain one of these, with commas")
    parser.add_argument("--strategy", choices=["MemFirst", "DiskFirst"], default="MemFirst")
    parser.add_argument("--seconds", type=float, default=15.0, help="how long a fault lasts")
    parser.add_argument("--short", action="store_true", help="three cells, and speed is not judged")
    parser.add_argument("--etcd", action="store_true", help="freeze a node of etcd instead")
    a = parser.parse_args()
    cells = all_cells(a.strategy, a.seconds)
    parts = [part.strip() for part in (a.only or (SHORT if a.short else "")).split(",")]
    if unknown := [part for part in parts if not any(part in name for name in cells)]:
        parser.error(f"no cell matches {unknown[0]!r}; the cells are: {', '.join(cells)}")
    obey_signals()
    if a.etcd:
        return compare_with_etcd(a.seconds)
    if not (why_not := missing()):
        enter_namespaces("tests.campaigns.operations.sick")
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    gc.disable()  # a full collection would show as slow requests
    begun, rows = time.monotonic(), {}
    print_row("cell", {column: column for column in COLUMNS})
    for name, cell in cells.items():
        if not any(part in name for part in parts):
            continue
        if cell.needs_root and why_not:
            print(f"SKIPPED {name}: needs namespaces: {why_not}")
            continue
        rows[name] = run(name, cell, not why_not, timed=not a.short)
        if rows[name]["verdict"] == "VOID":  # perhaps by chance, such as an early election
            rows[name] = run(name, cell, not why_not, timed=not a.short)
    missed, void = (
        [name for name, row in rows.items() if row["verdict"] == verdict]
        for verdict in ("MISS", "VOID")
    )
    seconds = round(time.monotonic() - begun)
    print_result(
        {"sick nodes with": a.strategy, "seconds": seconds, "void": void, "violations": missed}
    )
    return 1 if missed else 2 if void or not rows else 0


def compare_with_etcd(seconds: float) -> int:
    for role in ROLES:
        with scratch("dengine-sick-") as root:
            print_result(on_frozen_etcd(root, role, seconds))
    return 0


if __name__ == "__main__":
    sys.exit(main())
