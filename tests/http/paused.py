"""Pause a node with its clocks, while requests to it wait in the sender's kernel.

    unshare --net --mount --propagation private python -m tests.http.paused DIRECTORY

The writes are retried through another node and overwritten. Their first attempts arrive several
seconds after the node has resumed, on connections that are young by its own clock. The program
prints, as JSON, the status of each first attempt and the final value of its key.
"""

import contextlib
import json
import os
import signal
import struct
import sys
import time
from http.client import HTTPConnection
from pathlib import Path

from tests.campaigns.chaos.net import HOST, Network
from tests.http.cut import HTTP, node, running, send
from tests.support.cluster import START_S, eventually
from tests.support.preload import build_library

RETENTION_MS = 40_000  # idle connections stay open for 11 s
DELAY_S = 5.0
PAUSED, OTHER = 1, 3
GROUPED = {"key_base64": "Z3JvdXA=", "value_base64": "b2xk", "idempotency_key": "group"}
WRITES = {  # a compiled route and Python handlers
    "put": ("PUT", "/kv/put", "old"),
    "txn": ("POST", "/txn", '{"then": [{"put": {"key": "txn", "value": "old"}}]}'),
    "group": ("POST", "/puts", json.dumps({"puts": [GROUPED]})),
}


def connect(host: str) -> HTTPConnection:
    connection = HTTPConnection(host, HTTP, timeout=120)
    connection.request("GET", "/limits")
    connection.getresponse().read()
    return connection


def run_scenario(network: Network, pid: int, paused_ns: Path) -> dict[str, tuple[int, str]]:
    paused, other = network.address(PAUSED), network.address(OTHER)

    def write(host: str, key: str) -> tuple[int, str]:
        return send(host, HTTP, "PUT", "x", "x", idempotency_key=key)

    eventually("the node serves", lambda: write(paused, "first")[0] == 200, START_S)
    waiting = {key: connect(paused) for key in WRITES}
    os.kill(pid, signal.SIGSTOP)
    os.waitpid(pid, os.WUNTRACED)
    began_ns = time.monotonic_ns()
    network.begin(1, [(HOST, PAUSED)], "tcp flags & psh == psh drop")  # keep-alives still pass
    eventually("the others serve", lambda: write(other, "second")[0] == 200, START_S)
    for key, request in WRITES.items():
        with contextlib.closing(connect(other)) as retry:
            for connection in (waiting[key], retry):
                connection.request(*request, {} if key == "group" else {"Idempotency-Key": key})
            assert retry.getresponse().status == 200
        assert send(other, HTTP, "PUT", key, "newer")[0] == 200
    result = write(other, "last")
    eventually("the results expire", lambda: write(other, "last") != result, RETENTION_MS / 500)
    with paused_ns.open("r+b") as file:
        file.write(struct.pack("q", time.monotonic_ns() - began_ns))
    os.kill(pid, signal.SIGCONT)
    time.sleep(DELAY_S)
    assert network.end(1) > 0
    eventually("the node accepts new writes", lambda: write(paused, "fresh")[0] == 200, START_S)
    return {
        key: (connection.getresponse().status, send(other, HTTP, "GET", key)[1])
        for key, connection in waiting.items()
    }


def main(root: Path) -> None:
    library = build_library(Path(__file__).with_name("stopped_clock.c"), root)
    paused_ns = root / "paused_ns"
    paused_ns.write_bytes(bytes(8))
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network(1, 3)))
        Path("/proc/sys/net/ipv4/tcp_rto_max_ms").write_text("1000")
        Path("/proc/sys/net/ipv4/tcp_retries2").write_text("200")
        pids = {}
        for i in (1, 2, 3):
            command = node(network, root, i, RETENTION_MS)
            if i == PAUSED:
                command = ["env", f"LD_PRELOAD={library}", f"PAUSED_NS={paused_ns}", *command]
            pids[i] = stack.enter_context(running(command, root / f"log{i}"))
        print(json.dumps(run_scenario(network, pids[PAUSED], paused_ns)))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
