"""Model-check the specification with TLC, both complete and with single rules removed.

    python -m tests.campaigns.spec [--only NAME,NAME]

The complete specification must hold, and each variant without a rule ("Variant" in the modules)
must produce a violation. The exit status is 1 otherwise, and 2 if Java is missing.

With the traces, `make spec` takes up to two hours on two cores. The variants are listed in
`CHECKS`.

dengine.tla covers elections, replication, recovering nodes and membership over an unreliable
network. lease.tla covers the leader lease, restarts and leadership transfer. TLC explores all
states within small bounds, and 100,000 random walks for four nodes. No committed entry may be lost
and no read may be stale.

machines.tla covers the outcomes of state machine commands, with programs that disagree, crashes,
and records that leader changes lose or delay. What a caller saw or a node saved must match the log.
"""

from __future__ import annotations

import argparse
import re
import shutil
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.campaigns.spec.tlc import HERE, tlc


@dataclass(frozen=True)
class Check:
    """One TLC run. `bounds` override the constants in the module's .cfg file."""

    module: str
    variant: str = "ok"
    bounds: dict[str, object] = field(default_factory=dict)
    walks: int = 0  # random walks, if there are too many states to explore


# The bounds on terms and log length include the first election. Variants can use wider bounds,
# since TLC finds a violation long before it has visited all states.
CLOCK: dict[str, object] = {"MaxNow": 2, "MaxTerm": 2, "MaxRestart": 1}
TWO_AND_ONE: dict[str, object] = {"Nodes": "{n1, n2, n3}", "First": "{n1, n2}"}
POWER: dict[str, object] = {"Nodes": "{n1, n2, n3}", "Changes": 0, "MaxPower": 1}
WIDE: dict[str, object] = {"MaxTerm": 4, "MaxLen": 6, "Changes": 2}
WIDE_POWER: dict[str, object] = {**WIDE, "MaxPower": 2, "MaxKill": 1}
WALKS = 100_000
CHECKS = {
    "membership": Check("dengine", "ok", TWO_AND_ONE),
    "loss of power": Check("dengine", "ok", POWER),
    "four nodes": Check("dengine", "ok", WIDE, WALKS),
    "four nodes and loss of power": Check("dengine", "ok", WIDE_POWER, WALKS),
    "marked votes count": Check("dengine", "marked_votes_count", POWER),
    "not marked": Check("dengine", "power_loss_unmarked", POWER),
    "one half is enough": Check("dengine", "one_half_is_enough"),
    "not joint": Check("dengine", "not_joint"),
    "any log wins": Check("dengine", "any_log_wins"),
    "two changes at once": Check("dengine", "two_changes_at_once", WIDE, WALKS),
    "transfer": Check("lease"),
    "late TimeoutNow": Check("lease", "late_timeoutnow"),
    "lease": Check("lease", "ok", CLOCK),
    "no start rule": Check("lease", "no_start_rule", CLOCK),
    "lease resumes after a transfer": Check("lease", "lease_resumes_after_transfer", CLOCK),
    "lease from the reply": Check("lease", "lease_from_reply", CLOCK),
    "read before the no-op": Check("lease", "read_before_noop", CLOCK),
    "machines": Check("machines"),
    "three commands": Check("machines", "ok", {"Commands": 3, "MaxSent": 1}),
    "early result": Check("machines", "early_result"),
    "early query": Check("machines", "early_query"),
    "last outcome wins": Check("machines", "last_outcome_wins"),
    "stale record counts": Check("machines", "stale_record_counts"),
    "no rollback": Check("machines", "no_rollback"),
    "skips a success": Check("machines", "skips_a_success"),
    "saves while stuck": Check("machines", "saves_while_stuck"),
}


def configuration(check: Check) -> str:
    text = (HERE / f"{check.module}.cfg").read_text()
    for name, value in check.bounds.items():
        text = re.sub(rf"\b{name} = .*", f"{name} = {value}", text)
    return text.replace('"ok"', f'"{check.variant}"')


def run(check: Check, workers: int) -> dict[str, Any]:
    """Run TLC, and return the number of states and the violated invariant."""
    begun = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="dengine-spec-") as directory:
        config = Path(directory) / "check.cfg"
        config.write_text(configuration(check))
        output = tlc(
            config, f"{check.module}.tla", Path(directory), workers=workers, walks=check.walks
        )
    counts = re.findall(r"([\d,]+) (?:distinct states found|states checked)", output)
    violated = re.findall(r"Invariant (\w+) is violated", output)
    whole = "No error has been found" in output or (check.walks and "Finished in" in output)
    if not (violated or whole):
        raise SystemExit(f"TLC gave no verdict:\n{output}")
    return {
        "module": check.module,
        "variant": check.variant,
        "bounds": check.bounds,
        **({"walks": check.walks} if check.walks else {}),
        "states": int(counts[-1].replace(",", "")) if counts else 0,
        "violated": violated[0] if violated else "",
        "seconds": round(time.monotonic() - begun),
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.spec", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--only", help="comma-separated names of checks")
    parser.add_argument("--workers", type=int, default=2)
    a = parser.parse_args()
    if shutil.which("java") is None:
        print("java is not installed (apt install default-jre-headless)")
        return 2
    chosen = a.only.split(",") if a.only else list(CHECKS)
    wrong = 0
    for name in chosen:
        result = run(CHECKS[name], a.workers)
        good = bool(result["violated"]) == (CHECKS[name].variant != "ok")
        wrong += not good
        verdict = f"violates {result['violated']}" if result["violated"] else "holds"
        kind = "in walks" if CHECKS[name].walks else "distinct"
        print(
            f"{name:32} {result['states']:>12,} states {kind}  {result['seconds']:>5} s  "
            f"{verdict}{'' if good else '   WRONG'}",
            flush=True,
        )
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
