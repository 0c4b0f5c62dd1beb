"""Helpers that run `dengine init` and start nodes from the files that it generates."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from click.testing import Result

from tests.cli.invoke import dengine as cli
from tests.support.cluster import ROOT, eventually, free_ports, request

WAIT_S = 20.0


def init(*arguments: object) -> Result:
    return cli("init", *arguments)


def run_init(folder: Path, *arguments: object) -> str:
    """Run `dengine init`, assert that it succeeds, and return its standard output."""
    return cli("init", folder, *arguments, status=0).stdout


def printed_commands(output: str) -> list[str]:
    return [line.strip() for line in output.splitlines() if line.startswith("    ")]


def three_ports() -> list[object]:
    """Return port flags for a three-node cluster whose ports are all free.

    The probe uses an invalid directory, which `init` reports only after it has checked the ports.
    """
    while True:
        http, health, raft = free_ports(3)
        flags = ["--port", http, "--health-port", health, "--raft-port", raft]
        if "/dev/null" in init("/dev/null/x", *flags).stderr:
            return flags


@contextmanager
def running_node(
    command: str | list[str], folder: Path, health: int, environment: Mapping[str, str] = {}
) -> Iterator[subprocess.Popen[bytes]]:
    """Start a node, wait for its health port, and stop it with SIGTERM on exit."""
    kept = {k: v for k, v in os.environ.items() if not k.startswith("DENGINE")}
    with (folder / "log").open("ab") as log:
        process = subprocess.Popen(
            command,
            shell=isinstance(command, str),
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            env={**kept, "PYTHONPATH": str(ROOT), **environment},
        )
    try:
        eventually(
            "the health port responds",
            lambda: process.poll() is not None or request(health, "GET", "/health").status,
            WAIT_S,
        )
        assert process.poll() is None, (folder / "log").read_text()
        yield process
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGTERM)
        try:
            process.wait(WAIT_S)
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()


def loopback_overrides(settings: str, folder: Path, ports: list[list[int]]) -> list[dict[str, str]]:
    """Write node.toml and return, per container, overrides for loopback ports and a data path."""
    (folder / "node.toml").write_text(settings)
    members = [{"id": i, "address": f"127.0.0.1:{raft}"} for i, (_, _, raft) in enumerate(ports, 1)]
    return [
        {
            "DENGINE__HTTP__HOST": "127.0.0.1",
            "DENGINE__HTTP__PORT": str(http),
            "DENGINE__HTTP__HEALTH_PORT": str(health),
            "DENGINE__CLUSTER__LISTEN_ADDRESS": f"127.0.0.1:{raft}",
            "DENGINE__CLUSTER__INITIAL_CLUSTER": json.dumps(members),
            "DENGINE__CLUSTER__DB_ROOT_DIR": f"{folder}/{http}",
        }
        for http, health, raft in ports
    ]
