"""The manual's recipe for registering a service, under uvicorn and through an outage."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from dengine import Client
from tests.support.cluster import ROOT, Cluster, eventually, free_ports, request
from tests.support.manual import DOCS, blocks

pytestmark = pytest.mark.long

WAIT_S = 40.0


def test_service_registers_again_after_an_outage(tmp_path: Path) -> None:
    (code,) = (
        block.code
        for block in blocks(DOCS / "frameworks.md")
        if block.code.startswith("# service.py")
    )
    (tmp_path / "service.py").write_text(code.replace("ttl=10", "ttl=3"))
    (port,), log = free_ports(1), tmp_path / "log"
    with Cluster(tmp_path) as cluster, log.open("wb") as output:
        nodes = ",".join(f"http://127.0.0.1:{node.http}" for node in cluster.nodes.values())
        server = subprocess.Popen(
            [sys.executable, "-m", "uvicorn", "service:app", "--port", str(port)],
            cwd=tmp_path,
            env=os.environ | {"NODES": nodes, "ADDRESS": "web1", "PYTHONPATH": str(ROOT)},
            stdout=output,
            stderr=output,
        )
        try:
            with Client(nodes, timeout=15) as client:
                (first,) = eventually("it registers", lambda: [*client.keys("services/")], WAIT_S)
                cluster.kill(1, 2)
                eventually(
                    "it loses the lease, and then fails to get another",
                    lambda: log.read_text().count("not registered") > 1,
                    WAIT_S,
                )
                assert request(port, "GET", "/openapi.json").status == 200
                cluster.start(1, 2)
                eventually(
                    "only a new registration is left",
                    lambda: (
                        [(key == first, value) for key, value in client.items("services/")]
                        == [(False, b"web1")]
                    ),
                    WAIT_S,
                )
                server.terminate()
                server.wait(WAIT_S)
                assert client.count("services/") == 0
        finally:
            server.kill()
            server.wait()
    assert "Traceback" not in log.read_text()
