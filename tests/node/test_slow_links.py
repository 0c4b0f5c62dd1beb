"""Slow links cause no election, and do not keep nodes from connecting."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

from dengine._node.datadir import has_node
from dengine._security.ca import CertSpec, write_certificates
from tests.support.cluster import ROOT, SLOW_ELECTIONS, Cluster, eventually
from tests.support.volumes import RUN_S, needs_mounts

# The queue never overflows. With packet loss, TCP can leave a follower silent for a whole timeout.
SLOW_LOOPBACK = (
    "ip link set lo up mtu 1500; tc qdisc add dev lo root tbf rate 32mbit burst 64k limit 16m"
)
DELAY_S = 0.6  # each way; TLS and the handshake of peers then take 2.4 s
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


async def delay(reader, writer):
    later = partial(asyncio.get_running_loop().call_later, DELAY_S)
    while data := await reader.read(1 << 16):
        later(writer.write, data)


async def relay(port, near_reader, near):
    with closing(near), suppress(OSError):
        far_reader, far = await asyncio.open_connection("127.0.0.2", port)
        with closing(far):
            await asyncio.gather(delay(near_reader, far), delay(far_reader, near))


@pytest.mark.long
def test_nodes_connect_and_join_with_tls_over_long_round_trips(tmp_path):
    write_certificates(tmp_path, [CertSpec(f"n{i}", ("127.0.0.1",)) for i in (1, 2, 3)], 1)
    cluster = Cluster(tmp_path, n=2, settings=SLOW_ELECTIONS)
    cluster.join(3)
    cluster.encrypt(tmp_path)
    for node in cluster.nodes.values():  # its relay takes its own address
        listen = 'listen_address = "127.0.0.'
        node.config.write_text(node.config.read_text().replace(f"{listen}1", f"{listen}2"))

    def wait():
        with ExitStack() as stack:
            stack.callback(cluster.stop)
            cluster.start(1, 2, 3)
            eventually(
                "a link", lambda: "connected to node 2" in cluster.nodes[1].log.read_text(), 15
            )
            eventually("node 3 has the cluster's ID", lambda: has_node(cluster.nodes[3].data), 15)

    async def main():
        with ExitStack() as stack:
            for node in cluster.nodes.values():
                server = await asyncio.start_server(
                    partial(relay, node.raft), "127.0.0.1", node.raft
                )
                stack.callback(server.close)
            await asyncio.to_thread(wait)

    asyncio.run(main())
