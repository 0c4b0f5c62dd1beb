"""The way of a put: where its microseconds go, from the client's await or request to the answer.

Three nodes are under a closed loop while perf samples them. A sample belongs to the innermost
function of the core that LEADER or FOLLOWER names, the steps of docs/internals/architecture.md, "The way of a
put"; the processor time of a process, counted by the kernel, is shared out by its samples. What a
put waits without taking a processor is told apart by the scheduler's events: from a wake-up until
the thread runs, by who woke whom, and how long a thread that syncs is blocked. Of the two followers
the mean is shown: a put needs one of them.

Beside --json lies a flame graph of each run. Without perf (Debian: linux-perf) or the right to use
it this says so and ends. What limits it: perf takes a few percent itself; all nodes share the
machine's cores, so a lone put, which waits for wake-ups, differs from start to start. Steps of the
leader and its followers overlap, so they add up to more than a put lasts.
"""

import re
import shutil
import subprocess
import sys
from argparse import Namespace
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import mean
from typing import Any, TypeVar

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks import client, plot
from benchmarks.client import Load
from benchmarks.cluster import Embedded
from benchmarks.common import Figure, arguments, console, cpu_s, machine, report, scratch, table
from benchmarks.goals import number
from tests.support.cluster import Cluster

T = TypeVar("T")
RUNS = {"embedded": [1, 100], "http": [1, 64]}
HERTZ, STACK_BYTES = 997, 16_384
SETTLE_S, EVENTS_S = 0.5, 0.5
CLIENT, LOOP, LOCK = "the client's tasks", "event loop, sockets", "waiting for the interpreter"
TURN = "the turn around them"
ANSWERED = (r"calls\.engine\.(Task\.done|Post\.flush|resolve|given)|http\.answer\..*"
            r"|store\.sessions\.Results\..*|http\.server\.(Slot\.done|Connection\.(finish|flush))")
# In the order of a put: a step, and the functions of dengine._core whose own work or whose callees'
# it is. `codec`, `wire`, `kernel` and the like serve whoever calls them.
LEADER = {
    "request taken": rf"(?!{ANSWERED})(calls|http)\..*|node\.turn\.Turn\.(submit|schedule)",
    "proposed": r"node\.requests\..*|store\.sessions\.Session\..*",
    "encoded and appended": r"disk\.log\.Log\.(append|place_for)",
    "sent to the followers": r"node\.(peer\.Peer\.send|turn\.Turn\.(flush_links|serve))",
    "written": r"disk\.log\.Log\.(write\w*|publish|ask_sync|submit)",
    "synced, by a thread": r"disk\.(worker\..*|jobs\.(?!write_all).*|segments\..*)",
    "acknowledgements read": r"node\.(peer\.(?!Peer\.send).*|inbound\..*)",
    "committed": r"raft\.(?!wire|members).*",
    "applied": r"store\.(machine|kv|tree)\..*|node\.turn\.Turn\.apply",
    "answered": ANSWERED,
}
FOLLOWER = {
    "received and checked": LEADER["acknowledgements read"],
    "accepted": LEADER["committed"],
    "appended": r"disk\.log\.Log\.(append_record|place_for)",
    "written": LEADER["written"],
    "acknowledged": LEADER["sent to the followers"],
    "synced, by a thread": LEADER["synced, by a thread"],
    "applied": LEADER["applied"],
}
STEPS = {role: {name: re.compile(pattern) for name, pattern in steps.items()}
         for role, steps in (("leader", LEADER), ("follower", FOLLOWER))}
MANGLED = re.compile(r"__pyx_(?:f|pf|pw)_7dengine_5_core_(.+)")
SAMPLE = re.compile(r"^.*?\s(\d+)/(\d+)\s*$")
EVENT = re.compile(r"^.*?\s(\d+)/(\d+)\s+(\d+\.\d+):\s+sched:(\w+):\s(.*)$")
SWITCH = re.compile(r"prev_pid=(\d+) .*prev_state=(\S+) ==> .*next_pid=(\d+)")


# ---------------------------------------------------------------- samples
def function(symbol: str) -> str:
    """__pyx_f_7dengine_5_core_5calls_6engine_4Gate_begin -> calls.engine.Gate.begin; else ""."""
    found = MANGLED.match(symbol)
    if not found:
        return ""
    rest, names = found[1].partition(".")[0], []
    while digits := re.match(r"(\d+)(\w+)", rest):
        size = int(digits[1])
        if len(digits[2]) <= size or digits[2][size] != "_":
            rest = digits[2]            # the number of a method
            break
        names.append(digits[2][:size])
        rest = digits[2][size + 1 :]
    return ".".join([*names, rest])


def named(symbol: str) -> str:
    """As a flame graph shows it."""
    name = function(symbol)
    return f"{plot.CORE}{name}" if name else re.split(r"[.@]", symbol)[0]


def step(role: str, stack: Sequence[str], *, tasks: bool = False) -> str:
    """Of symbols, the innermost first. `tasks`: what Python does in this thread is the client's."""
    inside = [name for symbol in stack if (name := function(symbol))]
    for name in inside:
        for found, pattern in STEPS[role].items():
            if pattern.fullmatch(name):
                return found
    if inside:
        return TURN
    if "take_gil" in stack:
        return LOCK
    python = any(s.startswith(("task_step", "_PyEval_EvalFrame")) for s in stack)
    return CLIENT if tasks and python else LOOP


def samples(said: str) -> Iterator[tuple[int, int, list[str]]]:
    """(process, thread, symbols from the innermost on) of what `perf script` prints."""
    for block in said.split("\n\n"):
        head, *frames = block.strip("\n").split("\n")
        if found := SAMPLE.match(head):
            yield int(found[1]), int(found[2]), [line.split()[1] for line in frames
                                                if len(line.split()) > 1]


# ---------------------------------------------------------------- waits
def waits(said: str, leader: int, followers: set[int]) -> dict[str, float]:
    """Mean ns of each kind, of the scheduler's events."""
    process: dict[int, int] = {}                # thread -> process
    woken: dict[int, tuple[float, int]] = {}    # thread -> when, by which process
    blocked: dict[int, float] = {}
    found: dict[str, list[float]] = {}
    lines = [m.groups() for m in map(EVENT.match, said.split("\n")) if m]
    for pid, tid, *_ in lines:
        process[int(tid)] = int(pid)
    for pid, _, at, event, what in lines:
        now = float(at) * 1e9
        if event == "sched_waking":
            target = int(what.partition(" pid=")[2].split()[0])
            woken.setdefault(target, (now, int(pid)))
            if target in blocked:
                found.setdefault(DISK, []).append(now - blocked.pop(target))
        elif switch := SWITCH.search(what):
            before, state, after = int(switch[1]), switch[2], int(switch[3])
            if state.startswith("D") and process.get(before) == leader:
                blocked[before] = now
            if after in woken:
                began, by = woken.pop(after)
                if kind := wait(by, process.get(after, 0), leader, followers):
                    found.setdefault(kind, []).append(now - began)
    return {kind: sum(ns) / len(ns) for kind, ns in sorted(found.items())}


DISK = "waits: the disk, for a sync"


def wait(by: int, woken: int, leader: int, followers: set[int]) -> str:
    if by == woken == leader:
        return "waits: hand-over between threads"
    if by == leader and woken in followers:
        return "waits: wake-up of a follower"
    if by in followers and woken == leader:
        return "waits: wake-up of the leader"
    return ""


# ---------------------------------------------------------------- a run
@dataclass
class Nodes:
    """Three nodes of which one is under load."""

    leader: int                         # process ids
    followers: set[int]
    measure: Callable[[Load], Figure]


@contextmanager
def nodes(mode: str, directory: Path, options: Namespace) -> Iterator[Nodes]:
    if mode == "embedded":
        with Embedded(directory, strategy=options.strategy, loop=options.loop) as cluster:
            pids = {i: child.pid for i, child in cluster.children.items()}
            leader = pids.pop(cluster.leader)
            yield Nodes(leader, set(pids.values()), cluster.measure)
    else:
        with Cluster(directory, 3, options.strategy) as cluster:
            one = cluster.wait_leader()
            port = cluster.nodes[one].http
            pids = {i: n.process.pid for i, n in cluster.nodes.items() if n.process}
            leader = pids.pop(one)
            yield Nodes(leader, set(pids.values()), lambda load: client.measure(port, load))


def perf(directory: Path, work: Callable[[], T], record: Sequence[str],
         script: Sequence[str]) -> tuple[T, str]:
    """Does the work while perf records the machine, and returns its result and perf's text."""
    data = directory / "perf.data"
    # perf starts `cat` when it is ready, and ends with it. So it sees just the time of the work.
    with subprocess.Popen(["perf", "record", "-a", "-N", "-B", "-o", data, *record, "cat"],
                          stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                          text=True) as recorder:
        assert recorder.stdout
        print(file=recorder.stdin, flush=True)
        recorder.stdout.readline()
        result = work()
        _, words = recorder.communicate()
    done = subprocess.run(["perf", "script", "-i", data, "--no-inline", *script],
                          capture_output=True, text=True, check=False)
    if recorder.returncode or done.returncode:
        raise RuntimeError(f"perf failed: {words[-500:]}{done.stderr[-500:]}")
    return result, done.stdout


def sampled(directory: Path, work: Callable[[], T], pids: Iterable[int]) -> tuple[T, str]:
    """The result of the work, and the stacks of these processes as `samples` reads them."""
    return perf(directory, work,
                ["-F", str(HERTZ), "-e", "cpu-clock:I", "--call-graph", f"dwarf,{STACK_BYTES}"],
                ["-F", "comm,pid,tid,ip,sym", "--pid", ",".join(map(str, pids))])


def measured(n: Nodes, load: Load, directory: Path, flames: Path | None, *, embedded: bool,
             synced: bool) -> dict[str, Any]:
    """ns of each put, by step."""
    every = {n.leader, *n.followers}
    n.measure(Load("put", load.clients, SETTLE_S))

    def work() -> tuple[Figure, dict[int, float]]:
        before = {pid: cpu_s(pid) for pid in every}
        return n.measure(load), {pid: cpu_s(pid) - before[pid] for pid in every}

    (figure, spent), said = sampled(directory, work, every)
    _, events = perf(directory, lambda: n.measure(Load("put", load.clients, EVENTS_S)),
                     ["-e", "sched:sched_waking,sched:sched_switch"],
                     ["-F", "comm,pid,tid,time,event,trace"])
    seen: Counter[tuple[str, str]] = Counter()
    stacks: Counter[tuple[str, ...]] = Counter()
    for pid, tid, symbols in samples(said):
        role = "leader" if pid == n.leader else "follower"
        seen[role, step(role, symbols, tasks=embedded and pid == tid == n.leader)] += 1
        stacks[role, *map(named, reversed(symbols))] += 1
    ns = {}
    for role, pids in (("leader", {n.leader}), ("follower", n.followers)):
        total = sum(count for (who, _), count in seen.items() if who == role)
        each = 1e9 * sum(spent[pid] for pid in pids) / len(pids) / figure.requests
        for name in (CLIENT, *STEPS[role], TURN, LOOP, LOCK):
            if count := seen[role, name]:
                ns[f"{role}: {name}"] = each * count / total
    if flames:
        flames.write_text(plot.flames(stacks))
    waited = waits(events, n.leader, n.followers)
    if not synced:                              # a sync is nobody's wait
        waited.pop(DISK, None)
    return {"clients": load.clients, "rate": figure.rate, "p50_us": figure.p50_us,
            "ns": ns | waited, "flames": flames and flames.name}


def merged(rounds: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """The mean of the rounds, so that the steps still add up. The flame graph is the last one's."""
    names = dict.fromkeys(name for run in rounds for name in run["ns"])
    ns = {name: mean(run["ns"].get(name, 0.0) for run in rounds) for name in names}
    return rounds[-1] | {k: mean(run[k] for run in rounds) for k in ("rate", "p50_us")} | {"ns": ns}


def unable() -> str:
    """Why perf cannot be used; "" if it can."""
    if not shutil.which("perf"):
        return "perf is not installed (Debian: linux-perf)"
    tried = subprocess.run(["perf", "record", "-q", "-o", "/dev/null", "-a", "-e",
                            "sched:sched_waking", "true"], capture_output=True, text=True,
                           check=False)
    return tried.stderr.strip().split("\n")[0] if tried.returncode else ""


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each run")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--strategy", choices=["MemFirst", "DiskFirst"], default="MemFirst")
    parser.add_argument("--loop", choices=["own", "current"], default="own")
    options = parser.parse_args()
    if why := unable():
        console.print(f"skipped: {why}")
        return
    runs: list[dict[str, Any]] = []
    with scratch(options) as directory:
        for mode, counts in RUNS.items():
            with nodes(mode, directory / mode, options) as running:
                for clients in counts:
                    flames = options.json and options.json.with_name(f"flames-{mode}-{clients}.svg")
                    with console.status(f"{mode}, {clients} clients"):
                        runs.append({"mode": mode} | merged([measured(
                            running, Load("put", clients, options.seconds), directory, flames,
                            embedded=mode == "embedded", synced=options.strategy == "DiskFirst")
                            for _ in range(options.rounds)]))
    shown = table(f"The way of a put, {options.strategy}: ns of each", "-step",
                  *(f"{run['mode']}, {run['clients']}" for run in runs))
    for name in dict.fromkeys(name for run in runs for name in run["ns"]):
        shown.add_row(name, *(number(run["ns"].get(name, 0.0)) for run in runs))
    shown.add_section()
    shown.add_row("p50", *(number(1000 * run["p50_us"]) for run in runs))
    shown.add_row("puts a second", *(number(run["rate"]) for run in runs))
    console.print(shown, machine(), sep="\n")
    report(options, runs)


if __name__ == "__main__":
    main()
