"""What one node needs of memory, empty and with keys: dengine, and etcd and Redis where they are.

Resident memory, from /proc, of servers that keep a log: etcd as Debian configures it, Redis with an
append-only file. What limits it: allocators keep what they were given, so the order of work counts.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

if not __package__:
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
from benchmarks import etcd
from benchmarks.common import arguments, console, machine, report, scratch, table
from benchmarks.idle import resident_mib
from dengine import Client
from tests.support.cluster import Cluster, eventually, free_ports, request

START_S = 20.0
SETTLE_S = 2.0          # after the start, and after the last write
VALUE = bytes(range(256))
Keys = list[bytes]


@contextmanager
def dengine_node(directory: Path) -> Iterator[int]:
    with Cluster(directory, 1, "DiskFirst") as cluster:
        cluster.wait_leader()
        yield cluster.nodes[1].http


def dengine_put(port: int, keys: Keys) -> None:
    with Client([f"http://127.0.0.1:{port}"]) as client, client.batch() as batch:
        for key in keys:
            batch[key] = VALUE


def etcd_put(port: int, keys: Keys) -> None:
    value = b64encode(VALUE).decode()
    for i in range(0, len(keys), 100):          # as many as one transaction of etcd takes
        puts = [{"requestPut": {"key": b64encode(key).decode(), "value": value}}
                for key in keys[i:i + 100]]
        assert request(port, "POST", "/v3/kv/txn", json.dumps({"success": puts}).encode()).json


@contextmanager
def redis_node(directory: Path) -> Iterator[int]:
    port = free_ports(1)[0]
    process = subprocess.Popen(
        ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory),
         "--appendonly", "yes"], stdout=subprocess.DEVNULL)
    try:
        eventually("redis answers", lambda: reachable(port), START_S)
        yield port
    finally:
        process.kill()
        process.wait()


def reachable(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def redis_put(port: int, keys: Keys) -> None:
    with socket.create_connection(("127.0.0.1", port)) as connection, \
            connection.makefile("rb") as answers:
        connection.sendall(b"".join(b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n"
                                    % (len(key), key, len(VALUE), VALUE) for key in keys))
        for _ in keys:
            assert answers.readline() == b"+OK\r\n"


Start = Callable[[Path], AbstractContextManager[int]]
NODES: dict[str, tuple[str, Start, Callable[[int, Keys], None]]] = {
    "dengine": ("", dengine_node, dengine_put),
    "etcd": ("etcd", lambda directory: etcd.etcd(directory, 1), etcd_put),
    "Redis": ("redis-server", redis_node, redis_put),
}


def children_mib() -> float:
    """All servers that this process has started, of which there is one."""
    time.sleep(SETTLE_S)
    pid = os.getpid()
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return sum(resident_mib(int(child)) for child in children)


def main() -> None:
    parser = arguments(__doc__ or "")
    parser.add_argument("--keys", type=int, default=100_000)
    options = parser.parse_args()
    keys = [b"%08d" % i for i in range(options.keys)]
    shown = table("one node, resident MiB", "-store", "empty",
                  f"{options.keys:,} keys of {len(VALUE)} bytes")
    figures = []
    for name, (program, start, put) in NODES.items():
        if program and not shutil.which(program):
            console.print(f"{name} is left out: {program} is not installed")
            continue
        with scratch(options) as directory, start(directory) as port:
            empty = children_mib()
            for i in range(0, len(keys), 1000):
                put(port, keys[i:i + 1000])
            full = children_mib()
        figures.append({"store": name, "empty_mib": empty, "full_mib": full})
        shown.add_row(name, f"{empty:.0f}", f"{full:.0f}")
    console.print(shown, machine(), sep="\n")
    report(options, figures, shown=shown)


if __name__ == "__main__":
    main()
