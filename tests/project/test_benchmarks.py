"""What the benchmarks conclude from what they measured, and what their report says of it."""
import argparse
import asyncio
import json
import math
import os
import re
import subprocess
import sys
import time
from itertools import cycle
from pathlib import Path
from typing import Any

import numpy
import pytest

from benchmarks import builds, busy_disk, others, page, way
from benchmarks.__main__ import chosen
from benchmarks.client import Load, drive
from benchmarks.cluster import Embedded
from benchmarks.common import TMPFS, Device, Figure, finite, quantile
from benchmarks.embedded import Trace, open_loop
from benchmarks.goals import GOALS, Goal, judged, rows
from benchmarks.open_loop import goals, undisturbed
from benchmarks.steps import step
from tests.support.cluster import ROOT

FIGURE = {"requests": 200, "errors": 0, "seconds": 2.0, "p50_us": 10.0, "p99_us": None}


# ---------------------------------------------------------------- figures
def test_a_quantile_is_a_value_that_was_measured() -> None:
    ordered = [10, 20, 30, 40]
    assert [quantile(ordered, q) for q in (0.0, 0.25, 0.5, 0.51, 0.99, 1.0)] == [
        10, 10, 20, 30, 40, 40]
    assert math.isnan(quantile([], 0.5))


def test_rounds_are_merged_by_their_median_but_errors_and_maxima_stay() -> None:
    rounds = [Figure(n, n == 1, 1.0, n, n, n) for n in (1, 900, 2)]
    merged = Figure.merged(rounds)
    assert (merged.requests, merged.errors, merged.p50_us, merged.max_us) == (2, 1, 2, 900)


def test_an_open_loop_does_not_hide_a_stall() -> None:
    """One call blocks for 150 of 200 ms. What was due meanwhile waits for it: at least half."""
    calls = 0

    async def called() -> None:
        nonlocal calls
        calls += 1
        if calls == 1:
            until = time.perf_counter() + 0.15
            while time.perf_counter() < until:
                pass
        if calls == 7:
            raise ValueError

    def call(_: bytes) -> asyncio.Future[None]:
        return asyncio.ensure_future(called())

    trace = Trace()
    figure = asyncio.run(open_loop(call, [b"k"], 1000.0, 0.2, trace))
    assert (trace.errors, len(trace.due)) == ({"ValueError()": 1}, 200)
    assert (figure.requests, figure.errors) == (200, 1)
    assert figure.p50_us >= 49_000
    assert figure.max_us >= 150_000


def test_what_is_answered_before_the_count_begins_is_not_counted() -> None:
    async def run() -> tuple[int, Figure]:
        answers = 0

        class Server(asyncio.Protocol):
            def connection_made(self, transport: Any) -> None:
                self.transport = transport

            def data_received(self, data: bytes) -> None:
                nonlocal answers
                answers += 1
                self.transport.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")

        server = await asyncio.get_running_loop().create_server(Server, "127.0.0.1", 0)
        async with server:
            port = server.sockets[0].getsockname()[1]
            requests = cycle(Load("eventual", 2, 1.0, keys=2).requests())
            figure = await drive(port, 2, requests, 0.1, warm=0.1)
        return answers, figure

    answers, figure = asyncio.run(run())
    assert 0 < figure.requests < answers
    assert figure.errors == 0


def test_memory_is_no_device() -> None:
    assert math.isnan(Device(TMPFS).mb_s)


# ---------------------------------------------------------------- disturbances
@pytest.mark.parametrize(("cpuacct", "expected"), [(True, 37), (False, 30)])
def test_neither_descendants_nor_kernel_threads_are_strangers(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cpuacct: bool, expected: int) -> None:
    """10 is the benchmark, whose grandchild 12 ends. Only cpuacct sees a stranger of 7 ns."""
    processes = {pid: others.Process(parent, pid == 3, 0)
                 for pid, parent in {3: 2, 10: 1, 11: 10, 12: 11, 20: 1}.items()}
    spent = dict.fromkeys(processes, 100)
    with monkeypatch.context() as patch:
        patch.setattr(others, "CPUACCT", tmp_path / ("usage" if cpuacct else "none"))
        patch.setattr(others, "process", processes.get)
        patch.setattr(others, "cpu_ns", spent.get)
        patch.setattr(os, "listdir", lambda _: ["self", *map(str, processes)])
        ledger = others.Ledger(10)
        (tmp_path / "usage").write_text("500")
        before = ledger.strangers_ns()
        del processes[12]
        processes[11] = others.Process(10, False, 150)
        spent |= {3: 200, 10: 300, 20: 130}
        (tmp_path / "usage").write_text(str(500 + 50 + 100 + 200 + 30 + 7))
        assert ledger.strangers_ns() - before == expected


def test_the_windows_reach_until_now() -> None:
    watching = others.Others()
    now = time.monotonic_ns()
    windows = watching.windows()
    watching.close()
    assert windows[0].began <= now <= windows[-1].ended


def test_a_disturbed_window_is_left_out_with_its_margins() -> None:
    ms = 1_000_000
    windows = [others.Window(*(n * ms for n in window))
               for window in ((0, 100, 1, 0), (100, 200, 30, 0), (400, 500, -8, 10))]
    due = numpy.array([50, 95, 150, 290, 310, 450, 610]) * ms
    assert list(due[undisturbed(due, windows)] // ms) == [50, 310, 610]
    assert undisturbed(due, []).all()


def test_the_tail_is_judged_only_with_enough_undisturbed_time_and_no_errors() -> None:
    run = {"snapshots": 1, "errors": {}, "changed": False, "longest_turn_us": 1, "share": 0.5,
           "quiet": {"p50_us": 2, "p999_us": 12}}
    assert goals([run, run | {"share": 0.01}])["open loop"] == [6]
    assert "open loop" not in goals([run | {"share": 0.01}])
    assert not GOALS["open loop"].met(goals([run, run | {"changed": True}])["open loop"])


def test_refused_puts_are_explained(tmp_path: Path) -> None:
    with Embedded(tmp_path, 1) as nodes, pytest.raises(
            RuntimeError, match=r"(?s)calls got \w+Error.*steps_down 0.*longest_sync_us.*INFO"):
        nodes.measure(Load("put", 1, 0.01, keys=1, value_bytes=32 << 20))


# ---------------------------------------------------------------- other trees
def test_a_program_runs_with_the_package_of_the_other_tree(tmp_path: Path) -> None:
    (tmp_path / "dengine").mkdir()
    (tmp_path / "dengine" / "__init__.py").write_text("print('the other')")
    assert subprocess.check_output(builds.command(tmp_path, "goals"), cwd=ROOT) == b"the other\n"
    with pytest.raises(argparse.ArgumentTypeError, match="build it first"):
        builds.built(str(tmp_path))


def test_each_round_begins_with_another_side() -> None:
    assert "".join(builds.in_turns("abc", 3)) == "abcbcacab"


@pytest.mark.parametrize("rate", [0.0, 10_000.0])
def test_a_run_beside_a_writer_has_its_counters(tmp_path: Path, rate: float) -> None:
    run = busy_disk.one_run(str(tmp_path), busy_disk.HOUR_MS, 0.001, rate)
    assert run["figure"]["requests"] >= busy_disk.CALLS
    run["counters"].pop("turns_blocked", None)
    assert [name for name, cell in busy_disk.cells([run]) if cell == "-"] == ["turns_blocked"]


def test_a_step_is_the_module_of_the_innermost_function() -> None:
    turn = "__pyx_f_7dengine_5_core_4node_4turn_4Turn_ready"
    write = "__pyx_f_7dengine_5_core_5flush_write_all"
    assert step(["memcpy", turn, "_PyEval_EvalFrameDefault"]) == "node.turn"
    assert step([turn], functions=True) == "node.turn.Turn.ready"
    assert step(["do_syscall_64", "pwritev", write, turn]) == "flush, system calls"
    assert step(["malloc", "task_step", "uv_run"]) == "tasks of asyncio"


# ---------------------------------------------------------------- goals
@pytest.mark.parametrize(("end", "measured", "met"), [
    ("at least", [1.0, 2.0, 9.0], True), ("at least", [1.0, 1.9, 9.0], False),
    ("at most", [1.0, 2.0, 9.0], True), ("at most", [1.0, 2.1, 2.2], False),
    ("at least", [9.0, None, 9.0], False), ("at most", [1.0, math.nan, 1.0], False),
    ("at least", [], False),
])
def test_the_median_is_judged_and_a_round_with_errors_misses(end: Any, measured: list[float | None],
                                                             met: bool) -> None:
    assert Goal("", end, 2.0, "x").met(measured) == met


def test_each_goal_has_one_row() -> None:
    found = list(rows({"put 100": [200_000.0], "keys": [3.0, 2.6, 2.7], "nodes": [None]}))
    assert len(found) == len(GOALS) == len({(work, goal) for work, goal, *_ in found})
    said = {work: (figure, verdict) for work, _, figure, _, verdict in found if figure}
    assert said == {
        GOALS["put 100"].work: ("200,000/s", "met"), GOALS["nodes"].work: ("errors", "missed"),
        GOALS["keys"].work: ("2.7x (2.6–3)", "missed")}
    assert judged("keys", [2.0]).startswith("met: ")


def test_what_is_no_ratio_is_judged_at_the_published_speed() -> None:
    """On a machine that is half as fast: a rate doubles, a time halves, a ratio stays."""
    found = rows({"speed": [0.4, 0.5, 0.6], "put 100": [100_000.0], "store get": [200.0],
                  "keys": [3.0], "longest turn": [30.0]})
    said = {work: rest for work, _, *rest in found if rest[0]}
    assert said == {
        GOALS["put 100"].work: ["100,000/s", "200,000/s", "met"],
        GOALS["store get"].work: ["200 ns", "100 ns", "met"],
        GOALS["keys"].work: ["3x", "", "missed"],
        GOALS["longest turn"].work: ["30 ms", "", "missed"]}


# ---------------------------------------------------------------- the report
def content(**other: Any) -> dict[str, Any]:
    row = {"peer": "etcd", "work": "put", "clients": 1, "ours": [FIGURE], "theirs": [FIGURE],
           "mb_s": None}
    return {"benchmark": "peers", "machine": "a <machine>", "when": "2026-01-01 10:00",
            "arguments": {"rounds": "1"}, "goals": {"put 100": [1.0]},
            "figures": [row | {"place": place} for place in ("disk", "tmpfs")]} | other


def written(directory: Path, **contents: object) -> list[Path]:
    files = []
    for name, what in contents.items():
        files.append(directory / f"{name}.json")
        files[-1].write_text(what if isinstance(what, str) else json.dumps(finite(what)))
    return files


def test_files_that_cannot_be_read_are_named_and_the_others_shown(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = written(tmp_path, good=content(), cut='{"benchmark": "pee',
                    old=content(figures=[{"peer": "etcd"}]),
                    other=content(benchmark="new one", figures=[{"<a>": math.nan, "b": [1]}]))
    out = tmp_path / "index.html"
    monkeypatch.setattr(sys, "argv", ["page", *map(str, files), str(tmp_path / "none.json"),
                                      "--out", str(out)])
    assert page.main() == 1
    said = out.read_text()
    for name in ("cut.json", "old.json", "none.json"):
        assert f"{name} is left out" in said
    assert "good.json" not in said
    assert "etcd: put, 1" in said
    assert "a &lt;machine&gt;" in said
    assert "&lt;a&gt;" in said


def test_one_plan_has_every_table_of_the_document() -> None:
    marks = page.TABLE.findall((ROOT / "docs" / "performance.md").read_text())
    assert {name for _, name, _ in marks} <= {"machine", "goals", *chosen("peers", [], ROOT)}


def test_a_page_needs_nothing_but_itself(tmp_path: Path) -> None:
    contents, wrong = page.read(written(tmp_path, good=content()))
    assert not wrong
    assert not re.search(r"<script|<link|@import|src=|https?://", "".join(page.page(contents)))


def test_the_newest_measurement_of_a_goal_counts(tmp_path: Path) -> None:
    newer = content(when="2026-01-02 10:00", goals={"put 100": [2.0]})
    contents, _ = page.read(written(tmp_path, a=newer, b=content()))
    assert page.measured(contents) == {"put 100": [2.0]}


def test_tables_of_a_document_are_replaced_and_nothing_else(tmp_path: Path) -> None:
    contents, _ = page.read(written(tmp_path, good=content()))
    text = ("before\n<!-- table: good -->\nold\n<!-- end -->\nbetween\n"
            "<!-- table: unknown -->\nkept\n<!-- end -->\nafter\n")
    made = page.filled(text, contents)
    assert "old" not in made
    assert "| etcd | put | 1 | 100 | 100 | 1 |" in made
    assert made.startswith("before\n<!-- table: good -->\n| peer |")
    assert made.endswith("<!-- end -->\nbetween\n<!-- table: unknown -->\nkept\n<!-- end -->\n"
                         "after\n")
    assert page.filled(made, contents) == made


def test_a_goal_that_was_not_measured_keeps_its_figure(tmp_path: Path) -> None:
    first, _ = page.read(written(tmp_path, a=content(goals={
        "put 100": [200_000.0], "store get lmdb": [12.0], "store get": [80.0]})))   # of one work
    later, _ = page.read(written(tmp_path, a=content(goals={"lease get": [100.0]})))
    text = "<!-- table: goals -->\n<!-- end -->\n<!-- table: machine -->\nold\n<!-- end -->\n"
    made = page.filled(page.filled(text, first), later)
    assert "200,000/s" in made
    assert made.count("| 12x |") == made.count("| 80 ns |") == 1
    assert "100 ns" in made
    assert "\nold\n" in made


# ---------------------------------------------------------------- the way of a put
def test_a_sample_belongs_to_the_innermost_step() -> None:
    write = "__pyx_f_7dengine_5_core_4disk_4jobs_write_all"
    turn = "__pyx_f_7dengine_5_core_4node_4turn_4Turn_ready"
    log = "__pyx_f_7dengine_5_core_4disk_3log_3Log_write_inline.part.0"
    thread = "__pyx_f_7dengine_5_core_4disk_4jobs_run"
    assert way.function(log) == "disk.log.Log.write_inline"
    gate = "__pyx_pw_7dengine_5_core_5calls_6engine_4Gate_9put"
    assert way.function(gate) == "calls.engine.Gate.put"
    assert way.step("leader", ["pwritev", write, log, turn]) == "written"
    assert way.step("leader", ["pwritev", write, thread]) == "synced, by a thread"
    assert way.step("leader", ["memcpy", turn]) == way.TURN
    assert way.step("leader", ["futex", "take_gil", "uv_run"]) == way.LOCK
    assert way.step("leader", ["_PyEval_EvalFrameDefault"], tasks=True) == way.CLIENT
    assert way.step("leader", ["_PyEval_EvalFrameDefault"]) == way.LOOP


def test_each_step_names_functions_that_are_there() -> None:
    there = set()
    for file in (ROOT / "dengine" / "_core").rglob("*.pyx"):
        owner = ""
        for line in file.read_text().splitlines():
            if found := re.match(r"(?:cdef )?class (\w+)", line):
                owner = f"{found[1]}."
            elif found := re.match(r"(\s*)(?:cdef|cpdef|def)\s.*?(\w+)\(", line):
                there.add(f"{file.parent.name}.{file.stem}.{owner if found[1] else ''}{found[2]}")
    for role, steps in way.STEPS.items():
        for name, pattern in steps.items():
            assert any(map(pattern.fullmatch, there)), f"{role}: {name}"


def waking(us: int, process: int, thread: int, woken: int) -> str:
    return (f"a {process}/{thread} 1.{us:06}: sched:sched_waking: comm=b pid={woken} prio=120 "
            "target_cpu=000\n")


def switch(us: int, process: int, before: int, state: str, after: int) -> str:
    return (f"a {process}/{before} 1.{us:06}: sched:sched_switch: prev_comm=a prev_pid={before} "
            f"prev_prio=1 prev_state={state} ==> next_comm=b next_pid={after} next_prio=1\n")


def test_waits_are_told_apart_by_who_woke_whom() -> None:
    """10 is the leader with the threads 10 and 11, 20 a follower, 99 somebody else."""
    said = "".join([
        waking(10, 10, 10, 11), switch(11, 99, 99, "S", 11),
        waking(20, 10, 11, 20), switch(50, 99, 99, "S", 20),
        waking(60, 20, 20, 11), switch(65, 99, 99, "S", 11),
        switch(100, 10, 11, "D", 99), waking(300, 99, 99, 11), switch(301, 99, 99, "S", 11)])
    assert {kind: round(ns) for kind, ns in way.waits(said, 10, {20}).items()} == {
        "waits: hand-over between threads": 1000, "waits: wake-up of a follower": 30_000,
        "waits: wake-up of the leader": 5000, way.DISK: 200_000}
