"""Writes whose first copy comes when its path heals, after another copy was applied and forgotten.

    unshare --net --mount --propagation private python -m tests.http.cut DIRECTORY

Three real nodes, each in a network namespace, with all times a tenth of the shipped ones. Node 1
is as shipped; node 2 has no defence, and shows that the copies do come. Three writes go to each:
through Nginx, over a connection that it kept; through HAProxy; and over a new connection of which
the node hears the beginning only. All succeed through node 3, and newer values follow. Prints, as
JSON, what each key holds after the path to nodes 1 and 2 has healed.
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

from tests.chaos.net import HOST, Network
from tests.support.cluster import ROOT, START_S, eventually, shipped_with

HTTP, HEALTH, RAFT, FRONT, BALANCER = 8081, 10001, 9081, 8080, 8090
RETENTION_MS = 5000             # a tenth, below what a configuration may say
GUARDED, BARE, WAY = 1, 2, 3    # the nodes
# Nothing but the first packet of a connection passes.
CUT = "tcp flags & (syn | ack) != syn drop"
NODE = f"""
import sys
from msgspec.structs import replace
from dengine import config
from dengine._server import service as server
from dengine._server.http.idempotency import Timeouts
if sys.argv[2] == "bare":
    server.safe_timeouts = lambda *_: Timeouts(75_000, 75_000)
    server.HANDSHAKES = 5
c = config.load(sys.argv[1])
server.run(replace(c, http=replace(c.http, idempotency_retention_ms={RETENTION_MS})), "info")
"""


@contextlib.contextmanager
def running(command: list[str], log: Path) -> Iterator[None]:
    with log.open("ab") as file:
        process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=file,
                                   stderr=file, stdin=subprocess.DEVNULL, cwd=ROOT,
                                   start_new_session=True)
    try:
        yield
    finally:
        os.killpg(process.pid, signal.SIGKILL)      # Nginx has workers
        process.wait()


def node(network: Network, root: Path, i: int) -> list[str]:
    path = root / f"n{i}.toml"
    path.write_text(shipped_with({
        "cluster.node_id": i, "cluster.listen_address": f"{network.address(i)}:{RAFT}",
        "cluster.initial_cluster": [
            {"id": n, "address": f"{network.address(n)}:{RAFT}"} for n in (1, 2, 3)],
        "cluster.db_root_dir": str(root / f"db{i}"), "http.host": "0.0.0.0", "http.port": HTTP,
        "http.health_port": HEALTH, "http.request_timeout_ms": 500}))
    return [*network.enter(i), sys.executable, "-c", NODE, str(path),
            "bare" if i == BARE else "shipped"]


def nginx(network: Network, root: Path, i: int) -> list[str]:
    """The shipped configuration; node i is asked first, then node 3."""
    text = (ROOT / "config" / "nginx.conf").read_text()
    for name, seconds in (("proxy_send_timeout", 0.6), ("proxy_read_timeout", 0.6),
                          ("proxy_next_upstream_timeout", 1.3)):
        text = re.sub(rf"\b{name} [\d.]+s;", f"{name} {int(seconds * 1000)}ms;", text)
    text = re.sub(r"server 127.0.0.1:8081 ", f"server {network.address(i)}:{HTTP} ", text)
    text = re.sub(r"server 127.0.0.1:8082 ", f"server {network.address(WAY)}:{HTTP} backup ", text)
    text = re.sub(r" *server 127.0.0.1:8083 .*\n", "", text).replace("8080", str(FRONT + i))
    folder = root / f"nginx{i}"
    (folder / "logs").mkdir(parents=True)
    (folder / "nginx.conf").write_text(text)
    binary = shutil.which("nginx", path="/usr/sbin:/usr/bin:/usr/local/sbin")
    assert binary is not None
    return [binary, "-p", str(folder), "-c", str(folder / "nginx.conf"), "-e", "stderr"]


def haproxy(network: Network, root: Path, i: int) -> list[str]:
    """Likewise: it takes node i for the one that leads."""
    text = (ROOT / "config" / "haproxy.cfg").read_text().replace("timeout server 6s",
                                                                 "timeout server 600ms")
    text = text.replace("GET /primary", "GET /health").replace("8090", str(BALANCER + i))
    for port, node in ((8081, i), (8082, WAY), (8083, WAY)):
        text = text.replace(f"127.0.0.1:{port}", f"{network.address(node)}:{HTTP}")
    text = re.sub(r"check port \d+", f"check port {HEALTH}", text)
    file = root / f"haproxy{i}.cfg"
    file.write_text(text)
    binary = shutil.which("haproxy", path="/usr/sbin:/usr/bin:/usr/local/sbin")
    assert binary is not None
    return [binary, "-f", str(file)]


def ask(host: str, port: int, method: str, key: str, value: str | None = None,
        copy_of: str = "") -> tuple[int, str]:
    """Its status, 0: no answer; and its text."""
    connection = http.client.HTTPConnection(host, port, timeout=5)
    try:
        connection.request(method, f"/kv/{key}", value,
                           {"Accept": "application/octet-stream"}
                           | ({"Idempotency-Key": copy_of} if copy_of else {}))
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    except (OSError, http.client.HTTPException):
        return 0, ""
    finally:
        connection.close()


def send_over_half_a_connection(host: str, key: str) -> None:
    """A client that gives up at once: its kernel goes on."""
    with socket.create_connection((host, HTTP), 5) as half:
        half.sendall(f"PUT /kv/{key} HTTP/1.1\r\nHost: x\r\nIdempotency-Key: {key}\r\n"
                     "Content-Length: 3\r\n\r\nold".encode())


def unsent() -> int:
    """Connections of this namespace that are closed, with bytes that the other side lacks."""
    lines = Path("/proc/self/net/tcp").read_text().splitlines()[1:]
    return sum(line.split()[3] in ("04", "0B") for line in lines)   # FIN-WAIT-1, CLOSING


def story(network: Network) -> dict[str, str]:
    way = network.address(WAY)
    for port in (FRONT, BALANCER):      # Nginx keeps the connection
        for i in (GUARDED, BARE):
            eventually("a write through a proxy", lambda at=port + i: ask(
                "127.0.0.1", at, "PUT", "x", "x")[0] == 200, START_S)
    network.begin(1, [(HOST, GUARDED), (HOST, BARE)], CUT)
    with ThreadPoolExecutor() as pool:  # at once: HAProxy soon knows that the path is cut
        sent = [pool.submit(ask, "127.0.0.1", port + i, "PUT", f"{name}{i}", "old")
                for port, name in ((FRONT, "nginx"), (BALANCER, "haproxy"))
                for i in (GUARDED, BARE)]
    assert {future.result()[0] for future in sent} == {200}, "through node 3"
    for i in (GUARDED, BARE):
        send_over_half_a_connection(network.address(i), f"new{i}")
        assert ask(way, HTTP, "PUT", f"new{i}", "old", copy_of=f"new{i}")[0] == 200
    keys = [f"{kind}{i}" for i in (GUARDED, BARE) for kind in ("nginx", "haproxy", "new")]
    for key in keys:
        assert ask(way, HTTP, "PUT", key, "newer")[0] == 200
    first = ask(way, HTTP, "PUT", "y", "y", copy_of="y")
    assert first[0] == 200
    eventually("results are forgotten",
               lambda: ask(way, HTTP, "PUT", "y", "y", copy_of="y") != first, 30.0)
    assert unsent() >= 4, "HAProxy resets what it gives up, the other copies are on their way"
    assert network.end(1) > 0
    eventually("all copies have come", lambda: not unsent(), 60.0)
    probe = ask(network.address(BARE), HTTP, "PUT", "z", "z")       # what came before is applied
    assert probe[0] == 200
    return {key: ask(way, HTTP, "GET", key)[1] for key in keys}


def main(root: Path) -> None:
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(contextlib.closing(Network(1, 3)))
        slowest = Path("/proc/sys/net/ipv4/tcp_rto_max_ms")
        if slowest.exists():            # else TCP waits for as long again as the path was cut
            slowest.write_text("1000")
            Path("/proc/sys/net/ipv4/tcp_orphan_retries").write_text("60")
        for i in (1, 2, 3):
            stack.enter_context(running(node(network, root, i), root / f"log{i}"))
        for i in (GUARDED, BARE):
            stack.enter_context(running(nginx(network, root, i), root / f"nginx{i}.log"))
            stack.enter_context(running(haproxy(network, root, i), root / f"haproxy{i}.log"))
        print(json.dumps(story(network)))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
