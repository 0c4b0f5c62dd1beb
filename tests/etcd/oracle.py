"""A real etcd of one node on loopback, against which the gateway is compared.

    with etcd() as port:
        request(port, "POST", "/v3/kv/range", b'{"key":"YQ=="}')

It decides how that etcd is configured, started, awaited and ended. Its store is empty at first, and
only its clients compact it. Its files are in memory where the machine allows it: a write then does
not wait for a disk, of which no comparison knows anything.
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
    """Why no etcd can be started here; "" where one can."""
    return "" if shutil.which("etcd") else "etcd is not installed (apt install etcd-server)"


@contextmanager
def etcd() -> Iterator[int]:
    """The port of its clients. Process, ports and files are gone afterwards."""
    place = MEMORY if MEMORY.is_dir() else None
    with tempfile.TemporaryDirectory(prefix="dengine-etcd-", dir=place) as directory:
        port, peer = free_ports(2)
        log = Path(directory) / "log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                ["etcd", "--name", "oracle", "--data-dir", f"{directory}/data",
                 "--listen-peer-urls", f"http://{HOST}:{peer}",
                 "--initial-advertise-peer-urls", f"http://{HOST}:{peer}",
                 "--listen-client-urls", f"http://{HOST}:{port}",
                 "--advertise-client-urls", f"http://{HOST}:{port}",
                 "--initial-cluster", f"oracle=http://{HOST}:{peer}",
                 "--logger", "zap", "--log-outputs", "stderr", "--log-level", "error"],
                stdin=subprocess.DEVNULL, stdout=output, stderr=output)

        def answers() -> bool:
            assert process.poll() is None, f"etcd ended: {log.read_text(errors='replace')}"
            said = request(port, "POST", "/v3/kv/range", b'{"key":"AA=="}')
            return said.status == 200

        try:
            eventually("etcd answers", answers, START_S)
            yield port
        finally:
            process.terminate()
            try:
                process.wait(STOP_S)
            finally:
                process.kill()
                process.wait()
