"""The cost of each step of a linearizable read and of a lone put of a Store, also in other trees.

The work is that of trees.py, and perf samples the process that calls, as in way.py. A sample
belongs to the module of the innermost function of the core, so no list of functions has to be kept.
What that function has the interpreter do is its own, and its system calls have a row beside it. A
function that the compiler inlined counts for its caller. The processor time of a call is shared out
by the samples, and the mean of the rounds is shown. perf itself makes a call somewhat dearer.
"""

import re
import sys
from argparse import Namespace
from collections import Counter
from collections.abc import Sequence
from itertools import product
from pathlib import Path

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks import builds, trees, way
from benchmarks.common import arguments, console, cpu_s, machine, report, scratch, table
from benchmarks.goals import number

CALLER, BESIDE = "the caller's thread", "other threads"


def step(stack: Sequence[str], *, functions: bool = False) -> str:
    """Names the step of a stack of symbols, of which the first is the innermost."""
    if "take_gil" in stack:
        return way.LOCK
    if name := next(filter(None, map(way.function, stack)), ""):
        name = name if functions else re.sub(r"(\._?[A-Z]\w*)?\.\w+$", "", name)
    else:
        name = next(filter(None, map(outside, stack)), "the rest")
    return f"{name}, system calls" if {"do_syscall_64", "el0_svc"} & {*stack} else name


def outside(symbol: str) -> str:
    """Says whose a function outside of the core is, or "" if it serves whoever calls it."""
    if symbol.startswith("_PyEval_EvalFrame"):
        return "Python code"
    if symbol.startswith(("task_", "Task", "future_", "Future", "_asyncio")):
        return "tasks of asyncio"
    return "event loop" if symbol.startswith("uv_") or "uvloop" in symbol else ""


def measured(options: Namespace, work: str, tree: Path) -> dict[str, float]:
    """The ns of processor time that each step takes of a call."""
    chosen = trees.WORKS[work]
    with scratch(options) as directory, trees.children(chosen, directory, tree) as processes:
        processes.measure(chosen.load(trees.WARM_S))
        pid = processes.children[processes.leader].pid

        def processor_ns() -> float:
            before = cpu_s(pid)
            calls = processes.measure(chosen.load(options.seconds)).requests
            return 1e9 * (cpu_s(pid) - before) / calls

        spent, said = way.sampled(directory, processor_ns, [pid])
    seen = Counter(f"{CALLER if pid == tid else BESIDE}: {step(stack, functions=options.functions)}"
                   for pid, tid, stack in way.samples(said))
    if not seen:
        sys.exit("perf took no sample while the load ran: give it more --seconds.")
    return {name: spent * count / seen.total() for name, count in seen.items()}


def main() -> None:
    parser = arguments(__doc__)
    builds.add_option(parser)
    parser.add_argument("--only", choices=[
        key for key, work in trees.WORKS.items() if work.through != "http"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--functions", action="store_true", help="rows are functions, not modules")
    parser.add_argument("--least", type=float, default=0.01, help="part of a call that gets a row")
    options = parser.parse_args()
    if why := way.unable():
        console.print(f"skipped: {why}")
        return
    named = builds.named(options.before)
    found: dict[tuple[str, str], dict[str, float]] = {
        side: {} for side in product([options.only] if options.only else ["reads", "put"], named)}
    for work, tree in builds.in_turns(found, options.rounds):
        with console.status(f"{work}, {tree}"):
            for name, ns in measured(options, work, named[tree]).items():
                found[work, tree][name] = found[work, tree].get(name, 0.0) + ns / options.rounds
    columns = found.values()
    large = {name for ns in columns for name in ns if ns[name] >= options.least * sum(ns.values())}
    shown = table("Processor time of a call, ns", "-step", *map(", ".join, found))
    for name in sorted(large, key=lambda name: (name.startswith(BESIDE), name)):
        shown.add_row(name, *(number(ns[name]) if name in ns else "" for ns in columns))
    shown.add_row("smaller steps",
                  *(number(sum(ns[name] for name in ns.keys() - large)) for ns in columns))
    shown.add_row("all steps", *(number(sum(ns.values())) for ns in columns))
    console.print(shown, machine(), sep="\n")
    report(options, [{"work": work, "tree": tree, "ns": ns} for (work, tree), ns in found.items()],
           shown=shown)


if __name__ == "__main__":
    main()
