"""A value whose transfer takes longer than an election timeout causes no election."""

import subprocess
import sys

import pytest

from tests.support.cluster import ROOT
from tests.support.volumes import RUN_S, needs_mounts

# The queue never overflows. With packet loss, TCP can leave a follower silent for a whole timeout.
SLOW_LOOPBACK = (
    "ip link set lo up mtu 1500; tc qdisc add dev lo root tbf rate 32mbit burst 64k limit 16m"
)
PROGRAM = """
import sys
from pathlib import Path
from dengine import Client
from tests.support.cluster import Cluster

settings = {"limits.value_bytes": 16 << 20, "http.request_timeout_ms": 12_000}
with Cluster(Path(sys.argv[1]), settings=settings) as cluster:
    leader = cluster.wait_leader()
    before = {node: cluster.metrics(node)["elections"] for node in cluster.nodes}
    with Client(f"http://127.0.0.1:{cluster.nodes[leader].http}", timeout=15) as client:
        client.put("k", bytes(5 << 20))         # to both followers: 2.6 s
    for node in cluster.nodes:
        cluster.wait_caught_up(node)
        assert cluster.metrics(node)["elections"] == before[node]
        assert cluster.metrics(node)["steps_down"] == 0
        assert cluster.nodes[node].log.read_text().count(f"node {leader} leads") == 1
"""


@needs_mounts
@pytest.mark.long
def test_long_frame_causes_no_election(tmp_path):
    done = subprocess.run(
        [
            "unshare",
            "--net",
            "sh",
            "-ec",
            f'{SLOW_LOOPBACK}; exec "$@"',
            "sh",
            sys.executable,
            "-c",
            PROGRAM,
            tmp_path,
        ],
        cwd=ROOT,
        text=True,
        capture_output=True,
        timeout=RUN_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
