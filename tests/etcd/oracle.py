"""Runs a real single-node etcd on loopback, as the reference for the gateway.

    with etcd() as port:
        request(port, "POST", "/v3/kv/range", b'{"key":"YQ=="}')

The store starts empty and has automatic compaction disabled. Its files are kept in /dev/shm if
possible, so that writes do not wait for a disk.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster import eventually, free_ports, request

HOST = "127.0.0.1"
START_S = 20.0
STOP_S = 10.0
MEMORY = Path("/dev/shm")


def missing() -> str:
    """Return why etcd cannot be started here, or "" if it can."""
    return "" if shutil.which("etcd") else "etcd is not installed (apt install etcd-server)"


@contextmanager
def etcd() -> Iterator[int]:
    """Start etcd and yield its client port. The process and its files are removed on exit."""
    parent = MEMORY if MEMORY.is_dir() else None
    with tempfile.TemporaryDirectory(prefix="dengine-etcd-", dir=parent) as directory:
        port, peer = free_ports(2)
        log = Path(directory) / "log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                [
                    "etcd",
                    "--name",
                    "oracle",
                    "--data-dir",
                    f"{directory}/data",
                    "--listen-peer-urls",
                    f"http://{HOST}:{peer}",
                    "--initial-advertise-peer-urls",
                    f"http://{HOST}:{peer}",
                    "--listen-client-urls",
                    f"http://{HOST}:{port}",
                    "--advertise-client-urls",
                    f"http://{HOST}:{port}",
                    "--initial-cluster",
                    f"oracle=http://{HOST}:{peer}",
                    "--logger",
                    "zap",
                    "--log-outputs",
                    "stderr",
                    "--log-level",
                    "error",
                ],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

        def responds() -> bool:
            assert process.poll() is None, f"etcd exited: {log.read_text(errors='replace')}"
            response = request(port, "POST", "/v3/kv/range", b'{"key":"AA=="}')
            return response.status == 200

        try:
            eventually("etcd responds", responds, START_S)
            yield port
        finally:
            process.terminate()
            try:
                process.wait(STOP_S)
            finally:
                process.kill()
                process.wait()
