"""Delay write attempts in a network partition until a retry has been applied and forgotten.

    unshare --net --mount --propagation private python -m tests.http.cut DIRECTORY

Three real nodes run in separate network namespaces, with timeouts a tenth of the defaults. Node 1
is unmodified. Node 2 has the protection disabled, to show that the delayed attempts do arrive. Each
receives three writes: through Nginx on a pooled connection, through HAProxy, and on a new
connection of which only the SYN gets through. All are retried successfully through node 3 and then
overwritten. The program prints, as JSON, the value of each key after the partition heals.
"""

import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.campaigns.chaos.net import HOST, Network
from tests.support.cluster import ROOT, START_S, eventually, shipped_with

HTTP, HEALTH, RAFT, FRONT, BALANCER = 8081, 10001, 9081, 8080, 8090
RETENTION_MS = 5000  # a tenth of the default; below the configurable minimum
GUARDED, UNGUARDED, REACHABLE = 1, 2, 3  # node IDs
# Drop everything except the SYN of a connection.
CUT = "tcp flags & (syn | ack) != syn drop"
NODE = """
import sys
from msgspec.structs import replace
from dengine import config
from dengine._server import application, service as server
from dengine._server.http.idempotency import Timeouts
if sys.argv[2] == "bare":
    application.safe_timeouts = lambda *_: Timeouts(75_000, 75_000)
    server.HANDSHAKES = 5
c = config.load(sys.argv[1])
server.run(replace(c, http=replace(c.http, idempotency_retention_ms=int(sys.argv[3]))), "info")
"""


@contextlib.contextmanager
def running(command: list[str], log: Path) -> Iterator[int]:
    with log.open("ab") as file:
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", *command],
            stdout=file,
            stderr=file,
            stdin=subprocess.DEVNULL,
            cwd=ROOT,
            start_new_session=True,
        )
    try:
        yield process.pid
    finally:
        os.killpg(process.pid, signal.SIGKILL)  # includes the Nginx workers
        process.wait()


def node(network: Network, root: Path, i: int, retention_ms: int = RETENTION_MS) -> list[str]:
    path = root / f"n{i}.toml"
    path.write_text(
        shipped_with(
            {
                "cluster.node_id": i,
                "cluster.listen_address": f"{network.address(i)}:{RAFT}",
                "cluster.initial_cluster": [
                    {"id": n, "address": f"{network.address(n)}:{RAFT}"} for n in (1, 2, 3)
                ],
                "cluster.db_root_dir": str(root / f"db{i}"),
                "access.trusted_network": True,
                "http.host": "0.0.0.0",
                "http.port": HTTP,
                "http.health_port": HEALTH,
                "http.request_timeout_ms": 500,
            }
        )
    )
    return [
        *network.enter(i),
        sys.executable,
        "-c",
        NODE,
        str(path),
        "bare" if i == UNGUARDED else "shipped",
        str(retention_ms),
    ]


def nginx(network: Network, root: Path, i: int) -> list[str]:
    """Return an Nginx command line, configured to try node i first and then node 3."""
    text = (ROOT / "config" / "nginx.conf").read_text()
    for name, seconds in (
        ("proxy_send_timeout", 0.6),
        ("proxy_read_timeout", 0.6),
        ("proxy_next_upstream_timeout", 1.3),
    ):
        text = re.sub(rf"\b{name} [\d.]+s;", f"{name} {int(seconds * 1000)}ms;", text)
    text = re.sub(r" *server .* backup .*\n", "", text)
    text = re.sub(r"server 127.0.0.1:8081 ", f"server {network.address(i)}:{HTTP} ", text)
    text = re.sub(
        r"server 127.0.0.1:8082 ", f"server {network.address(REACHABLE)}:{HTTP} backup ", text
    )
    text = re.sub(r" *server 127.0.0.1:8083 .*\n", "", text).replace("8080", str(FRONT + i))
    folder = root / f"nginx{i}"
    (folder / "logs").mkdir(parents=True)
    (folder / "nginx.conf").write_text(text)
    binary = shutil.which("nginx", path="/usr/sbin:/usr/bin:/usr/local/sbin")
    assert binary is not None
    return [binary, "-p", str(folder), "-c", str(folder / "nginx.conf"), "-e", "stderr"]


def haproxy(network: Network, root: Path, i: int) -> list[str]:
    """Return an HAProxy command line, configured to treat node i as the leader."""
    text = re.sub(
        r"timeout server 5500ms",
        "timeout server 600ms",
        (ROOT / "config" / "haproxy.cfg").read_text(),
    )
    text = text.replace("GET /primary", "GET /health").replace("8090", str(BALANCER + i))
    for port, node in ((8081, i), (8082, REACHABLE), (8083, REACHABLE)):
        text = text.replace(f"127.0.0.1:{port}", f"{network.address(node)}:{HTTP}")
    text = re.sub(r"check port \d+", f"check port {HEALTH}", text)
    file = root / f"haproxy{i}.cfg"
    file.write_text(text)
    binary = shutil.which("haproxy", path="/usr/sbin:/usr/bin:/usr/local/sbin")
    assert binary is not None
    return [binary, "-f", str(file)]


def send(
    host: str, port: int, method: str, key: str, value: str | None = None, idempotency_key: str = ""
) -> tuple[int, str]:
    """Return the status (0 if there was no response) and the body."""
    connection = http.client.HTTPConnection(host, port, timeout=5)
    try:
        connection.request(
            method,
            f"/kv/{key}",
            value,
            {"Accept": "application/octet-stream"}
            | ({"Idempotency-Key": idempotency_key} if idempotency_key else {}),
        )
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException):
        return 0, ""
    finally:
        connection.close()


def send_and_close(host: str, key: str) -> None:
    """Send a write and close immediately. The kernel keeps retransmitting it."""
    with socket.create_connection((host, HTTP), 5) as half:
        half.sendall(
            f"PUT /kv/{key} HTTP/1.1\r\nHost: x\r\nIdempotency-Key: {key}\r\n"
            "Content-Length: 3\r\n\r\nold".encode()
        )


def unsent() -> int:
    """Count the closed connections to client ports that still have unacknowledged data.

    They are in FIN-WAIT-1, or in LAST-ACK or CLOSING if the node closed them as idle meanwhile.
    """
    rows = [line.split() for line in Path("/proc/self/net/tcp").read_text().splitlines()[1:]]
    return sum(
        remote.endswith(f":{HTTP:04X}")
        and state in ("04", "09", "0B")
        and int(queues.partition(":")[0], 16) > 1  # the FIN counts as one byte
        for _, _, remote, state, queues, *_ in rows
    )


def run_scenario(network: Network) -> dict[str, str]:
    reachable = network.address(REACHABLE)
    for port in (FRONT, BALANCER):  # Nginx keeps the connection
        for i in (GUARDED, UNGUARDED):
            eventually(
                "a write through a proxy",
                lambda at=port + i: send("127.0.0.1", at, "PUT", "x", "x")[0] == 200,
                START_S,
            )
    network.begin(1, [(HOST, GUARDED), (HOST, UNGUARDED)], CUT)
    with ThreadPoolExecutor() as pool:  # in parallel, before HAProxy notices the partition
        sent = [
            pool.submit(send, "127.0.0.1", port + i, "PUT", f"{name}{i}", "old")
            for port, name in ((FRONT, "nginx"), (BALANCER, "haproxy"))
            for i in (GUARDED, UNGUARDED)
        ]
    assert {future.result()[0] for future in sent} == {200}, "retries through node 3 must succeed"
    for i in (GUARDED, UNGUARDED):
        send_and_close(network.address(i), f"new{i}")
        assert send(reachable, HTTP, "PUT", f"new{i}", "old", idempotency_key=f"new{i}")[0] == 200
    keys = [f"{kind}{i}" for i in (GUARDED, UNGUARDED) for kind in ("nginx", "haproxy", "new")]
    for key in keys:
        assert send(reachable, HTTP, "PUT", key, "newer")[0] == 200
    first = send(reachable, HTTP, "PUT", "y", "y", idempotency_key="y")
    assert first[0] == 200
    eventually(
        "the idempotency results expire",
        lambda: send(reachable, HTTP, "PUT", "y", "y", idempotency_key="y") != first,
        30.0,
    )
    assert unsent() >= 4, "all attempts except HAProxy's, which it resets, must be in flight"
    assert network.end(1) > 0
    eventually("all delayed attempts arrive", lambda: not unsent(), 60.0)
    # Once this write is acknowledged, the delayed ones have been applied.
    probe = send(network.address(UNGUARDED), HTTP, "PUT", "z", "z")
    assert probe[0] == 200
    return {key: send(reachable, HTTP, "GET", key)[1] for key in keys}


def main(root: Path) -> None:
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network(1, 3)))
        max_rto = Path("/proc/sys/net/ipv4/tcp_rto_max_ms")
        if max_rto.exists():  # otherwise TCP backs off for as long as the partition lasted
            max_rto.write_text("1000")
            Path("/proc/sys/net/ipv4/tcp_orphan_retries").write_text("60")
        for i in (1, 2, 3):
            stack.enter_context(running(node(network, root, i), root / f"log{i}"))
        for i in (GUARDED, UNGUARDED):
            eventually(
                f"node {i} serves, so that Nginx does not skip it",
                lambda i=i: send(network.address(i), HTTP, "PUT", "x", "x")[0] == 200,
                START_S,
            )
            stack.enter_context(running(nginx(network, root, i), root / f"nginx{i}.log"))
            stack.enter_context(running(haproxy(network, root, i), root / f"haproxy{i}.log"))
        print(json.dumps(run_scenario(network)))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
