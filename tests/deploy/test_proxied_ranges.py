"""NDJSON range streams through the shipped proxies.

Lines must not be buffered, a slow reader must apply back-pressure to the node, and a truncated
stream must not look complete.
"""

import json
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException, HTTPResponse
from pathlib import Path
from select import POLLRDHUP, poll

import pytest

from dengine import Client
from tests.support.cluster import Cluster, eventually, free_ports, request
from tests.support.fake_node import Handler, Peer
from tests.support.proxies import proxies, proxy_process

NDJSON = {"Accept": "application/x-ndjson"}
SHORT_TIMEOUT = {"5500ms": "1s"}  # shortens the proxies' read timeout
KEYS, VALUE = 600, b"v" * 100_000  # 60 MB, more than all socket buffers on the path hold
MAX_GROWTH_KB = 16_000  # allowed memory growth per process


@contextmanager
def range_response(front: int) -> Iterator[HTTPResponse]:
    """Yield the response to GET /kv, received through a small socket buffer."""
    with socket.socket() as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        connection.settimeout(20)
        connection.connect(("127.0.0.1", front))
        client = HTTPConnection("127.0.0.1", front)
        client.sock = connection
        client.request("GET", "/kv?start=0", headers=NDJSON)
        with client.getresponse() as response:
            assert response.status == 200
            yield response


@contextmanager
def filled_node(folder: Path, **settings: int) -> Iterator[Cluster]:
    """Yield a single-node cluster that holds KEYS keys."""
    with Cluster(
        folder / "nodes", 1, settings={f"http.{name}": value for name, value in settings.items()}
    ) as cluster:
        with Client(f"http://127.0.0.1:{cluster.nodes[1].http}") as client:
            for n in range(KEYS):
                client.put(f"{n:05}", VALUE)
        yield cluster


def ports_of(cluster: Cluster) -> list[int]:
    """Return the ports of the running node, padded with those of two absent nodes."""
    node = cluster.nodes[1]
    return [node.http, *free_ports(2), node.health, *free_ports(2)]


def completed(cluster: Cluster) -> list[bytes]:
    """Return the node's counters of the complete responses that include those to GET /kv."""
    lines = request(cluster.nodes[1].health, "GET", "/metrics").body.splitlines()
    return [line for line in lines if b'route="other",status="200"' in line]


def resident_kb(pid: int) -> int:
    """Return the resident memory of a process and its children, in KiB."""
    total = 0
    for status in Path("/proc").glob("[0-9]*/status"):
        try:
            fields = dict(line.split(":", 1) for line in status.read_text().splitlines())
        except (FileNotFoundError, ProcessLookupError):  # the process just exited
            continue
        if str(pid) in (fields["Pid"].strip(), fields["PPid"].strip()) and "VmRSS" in fields:
            total += int(fields["VmRSS"].split()[0])
    return total


# -------------------------------------------------------------------------------- with a real node
@pytest.mark.long
@proxies
def test_slow_reader_applies_back_pressure_and_gets_everything(name: str, tmp_path: Path) -> None:
    """The reader pauses for longer than the proxy's read timeout."""
    with (
        filled_node(tmp_path) as cluster,
        proxy_process(name, ports_of(cluster), tmp_path, SHORT_TIMEOUT) as (front, process),
    ):
        node = cluster.nodes[1].process
        assert node is not None
        before = [resident_kb(process.pid), resident_kb(node.pid)]
        earlier = completed(cluster)
        with range_response(front) as response:
            assert json.loads(response.readline())["key"] == "00000"
            broken = poll()
            broken.register(response, POLLRDHUP)
            assert not broken.poll(3000)
            assert completed(cluster) == earlier, "the proxy buffered the response"
            after = [resident_kb(process.pid), resident_kb(node.pid)]
            rest = response.read().splitlines()
        eventually("the node completes the response", lambda: completed(cluster) != earlier, 5.0)
    assert max(now - then for then, now in zip(before, after, strict=True)) < MAX_GROWTH_KB
    assert len(rest) == KEYS
    assert json.loads(rest[-1]) == {"revision": KEYS, "next": None}


@pytest.mark.long
@proxies
def test_reader_notices_when_the_node_drops_it(name: str, tmp_path: Path) -> None:
    with (
        filled_node(tmp_path, idle_timeout_ms=1000) as cluster,
        proxy_process(name, ports_of(cluster), tmp_path) as (front, _),
        range_response(front) as response,
    ):
        assert json.loads(response.readline())["key"] == "00000"
        eventually(
            "the node closes the connection",
            lambda: cluster.metrics(1)["http_connections"] == 0,
            10.0,
        )
        with pytest.raises((HTTPException, ConnectionError)):
            response.read()


# -------------------------------------------------------------------------------- with a fake node
def send_lines(handler: Handler, after_line: Callable[[], object]) -> bool:
    """Send two lines as a node would, calling `after_line` after each."""
    if not handler.path.startswith("/kv?"):
        return False
    handler.send_response(200)
    for name, value in (
        ("Content-Type", "application/x-ndjson"),
        ("X-Accel-Buffering", "no"),
        ("Transfer-Encoding", "chunked"),
    ):
        handler.send_header(name, value)
    handler.end_headers()
    for line in (b'{"key":"k","revision":1}\n', b'{"revision":1,"next":null}\n'):
        handler.wfile.write(b"%x\r\n%b\r\n" % (len(line), line))
        after_line()
    handler.wfile.write(b"0\r\n\r\n")
    return True


@proxies
def test_lines_are_not_buffered(name: str, peer: Peer, tmp_path: Path) -> None:
    read = threading.Semaphore(0)
    peer.health = {"role": "leader"}
    peer.fail = lambda h: send_lines(h, lambda: read.acquire(timeout=20))
    with (
        proxy_process(name, [peer.server_port] * 6, tmp_path) as (front, _),
        range_response(front) as response,
    ):
        for key in ("key", "next"):
            assert key in json.loads(response.readline())
            read.release()
        assert response.read() == b""


@proxies
def test_stalled_node_does_not_look_like_a_complete_range(
    name: str, peer: Peer, tmp_path: Path
) -> None:
    finished = threading.Event()
    peer.health = {"role": "leader"}
    peer.fail = lambda h: send_lines(h, lambda: finished.wait(20))
    with proxy_process(name, [peer.server_port] * 6, tmp_path, SHORT_TIMEOUT) as (front, _):
        try:
            with range_response(front) as response, pytest.raises((HTTPException, ConnectionError)):
                response.read()
        finally:
            finished.set()
