"""Counts what a process holds, with the cycle collector off.

The counts cover the whole process, so a test takes them in a new one. See `alone`.
"""

import gc
import os
import subprocess
import sys
from collections import Counter, deque
from collections.abc import Callable
from types import FrameType, FunctionType, MethodType
from typing import Any

import dengine
from tests.support.cluster import ROOT

MACHINES = {"probe": "tests.leaks.census:Probe"}
PACKAGE = os.path.dirname(dengine.__file__)
# A client's addresses, which are small and have no connections once it is closed.
HARMLESS = {
    "Endpoint -> list -> Address",
    "list -> Address -> Endpoint",
    "Address -> Endpoint -> list",
}


def alone(function: Callable[..., None], *arguments: object) -> None:
    """Call a function in a new process, with its arguments as strings. It must print nothing."""
    program = (
        f"import gc, logging, sys; from {function.__module__} import {function.__name__} as main; "
        "logging.getLogger('dengine').addHandler(logging.NullHandler()); "
        "gc.disable(); main(*sys.argv[1:])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, *map(str, arguments)],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    if done.returncode or done.stdout:
        raise AssertionError(f"exit status {done.returncode}\n{done.stdout}")


def forget() -> None:
    """Leave everything that exists now out of later counts."""
    gc.disable()
    gc.collect()
    gc.freeze()


def name_of(each: object) -> str:
    if isinstance(each, FrameType):
        return f"frame of {each.f_code.co_qualname}"
    if isinstance(each, FunctionType | MethodType):
        return f"function {each.__qualname__}"
    return type(each).__qualname__


def is_ours(each: object) -> bool:
    if isinstance(each, FrameType):
        return each.f_code.co_filename.startswith(PACKAGE)
    owner = each if isinstance(each, FunctionType | MethodType) else type(each)
    return str(owner.__module__).startswith("dengine")


def is_untracked(each: object) -> bool:
    """Return whether this is one of the core's objects that the collector does not list."""
    return not gc.is_tracked(each) and is_ours(each)


def garbage() -> list[str]:
    """Collect the garbage, and describe its cycles if it holds any object or frame of dengine."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    found = {id(each): each for each in gc.garbage}
    gc.garbage.clear()
    cycles = set()
    if any(map(is_ours, found.values())) or any(
        map(is_untracked, gc.get_referents(*found.values()))
    ):
        seen: set[int] = set()
        for start in found:
            if start not in seen and (cycle := shortest_cycle(start, found)):
                seen.update(cycle)
                cycles.add(" -> ".join(dict.fromkeys(name_of(found[each]) for each in cycle)))
    del found
    gc.collect()
    return sorted(cycles - HARMLESS, key=len)[:3]


def shortest_cycle(start: int, objects: dict[int, object]) -> list[int]:
    paths, seen = deque([[start]]), set()
    while paths:
        path = paths.popleft()
        for each in map(id, gc.get_referents(objects[path[-1]])):
            if each == start:
                return path
            if each in objects and each not in seen:
                seen.add(each)
                paths.append([*path, each])
    return []


def holdings() -> dict[str, int]:
    """Count the descriptors, the threads, and by type the objects created since `forget`."""
    tracked = gc.get_objects()
    held = {id(each): type(each) for each in tracked}
    held |= {id(each): type(each) for each in gc.get_referents(*tracked) if is_untracked(each)}
    return {
        **Counter(kind.__qualname__ for kind in held.values()),
        "descriptors": len(os.listdir("/proc/self/fd")),
        "threads": len(os.listdir("/proc/self/task")),
    }


class Probe(dengine.Machine):
    """Fails on request, and reports on the process that runs it."""

    def __init__(self):
        self.length = 0

    @dengine.command
    def note(self, text: str) -> None:
        self.length = len(text)

    @dengine.command
    def refuse(self, text: str) -> None:
        raise dengine.Refused("as asked")

    @dengine.command
    def fail(self, text: str) -> None:
        raise ValueError("as asked")

    @dengine.query
    def fail_to_read(self, text: str) -> None:
        raise ValueError("as asked")

    @dengine.query
    def forget(self) -> None:
        forget()

    @dengine.query
    def report(self) -> dict[str, Any]:
        return {"garbage": garbage(), "holdings": holdings()}
