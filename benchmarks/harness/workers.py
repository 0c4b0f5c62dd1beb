"""Runs a cluster whose nodes are embedded in worker processes, with the load inside the leader.

Workers exchange lines of JSON on stdin and stdout. A worker prints {"leader": id} when it is ready,
responds to each Load with {"leader": id, "sample": {...}} or {"leader": id, "error": "..."}, and
exits at the end of its input.
"""

import json
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from threading import Timer
from typing import Any, Self

from benchmarks.harness.load import Load
from benchmarks.harness.program import ROOT
from benchmarks.harness.sample import Sample
from tests.support.cluster import Cluster

RESPONSE_S = 45.0  # in addition to the duration of the load
STOP_S = 10.0
ATTEMPTS = 5


class Workers:
    """One process per node, running `python -m MODULE ARGUMENTS`."""

    def __init__(self, module: str, arguments: Mapping[int, Sequence[str]]) -> None:
        self.module = module
        self.arguments = arguments
        self.processes: dict[int, subprocess.Popen[str]] = {}

    def __enter__(self) -> Self:
        try:
            for node, arguments in self.arguments.items():
                self.processes[node] = subprocess.Popen(
                    [sys.executable, "-m", self.module, *arguments],
                    cwd=ROOT,
                    text=True,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                )
            self.leader = max(self._read(node, RESPONSE_S)["leader"] for node in self.processes)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes.values():
            assert process.stdin
            with suppress(BrokenPipeError):
                process.stdin.close()
        for process in self.processes.values():
            with process:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(STOP_S)
                process.kill()

    def measure(self, load: Load) -> Sample:
        """Run one round in the leader's process. Repeat it if the leader changed meanwhile."""
        for _ in range(ATTEMPTS):
            print(json.dumps(asdict(load)), file=self.processes[self.leader].stdin, flush=True)
            response = self._read(self.leader, load.seconds + RESPONSE_S)
            if response["leader"] != self.leader:
                print(f"{self.module}: the leader changed; repeating the round", file=sys.stderr)
                self.leader = response["leader"]
            elif "error" in response:
                raise RuntimeError(f"{self.module}: {response['error']}")
            else:
                return Sample(**response["sample"])
        raise RuntimeError(f"{self.module}: the leader changed in all {ATTEMPTS} attempts")

    def _read(self, node: int, seconds: float) -> dict[str, Any]:
        process = self.processes[node]
        assert process.stdout
        watchdog = Timer(seconds, process.kill)
        watchdog.start()
        try:
            line = process.stdout.readline()
        finally:
            watchdog.cancel()
        if not line:
            raise RuntimeError(f"node {node} exited with status {process.wait()} before responding")
        return dict(json.loads(line))


def engines(directory: Path, strategy: str) -> Workers:
    """Return three workers that each embed a dengine Engine."""
    configured = Cluster(directory, 3, strategy).nodes
    return Workers(
        "benchmarks.harness.engine_node",
        {i: [str(node.config)] for i, node in configured.items()},
    )
