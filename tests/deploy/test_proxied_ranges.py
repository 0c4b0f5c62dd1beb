"""A range as lines through the shipped proxies: each line comes at once, a slow reader holds up the
node, and nobody takes a part of the range for all of it."""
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
from tests.deploy.test_proxies import proxies, running
from tests.support.cluster import Cluster, eventually, free_ports, request
from tests.support.fake_node import Handler, Peer

NDJSON = {"Accept": "application/x-ndjson"}
SILENCE = {"6s": "1s"}          # what the proxies allow a node, shortened
KEYS, VALUE = 600, b"v" * 100_000   # 60 MB: more than all sockets on the way hold
ROOM_KB = 16_000                # by which a process may grow meanwhile


@contextmanager
def asked(front: int) -> Iterator[HTTPResponse]:
    """The answer to GET /kv, of which little waits in the kernel of who does not read it."""
    with socket.socket() as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        connection.settimeout(20)
        connection.connect(("127.0.0.1", front))
        client = HTTPConnection("127.0.0.1", front)
        client.sock = connection
        client.request("GET", "/kv?start=0", headers=NDJSON)
        with client.getresponse() as answer:
            assert answer.status == 200
            yield answer


@contextmanager
def filled(folder: Path, **settings: int) -> Iterator[Cluster]:
    """One node with KEYS."""
    with Cluster(folder / "nodes", 1, settings={
            f"http.{name}": value for name, value in settings.items()}) as cluster:
        with Client(f"http://127.0.0.1:{cluster.nodes[1].http}") as client:
            for n in range(KEYS):
                client.put(f"{n:05}", VALUE)
        yield cluster


def ports_of(cluster: Cluster) -> list[int]:
    """Of one node that runs, and of two that do not."""
    node = cluster.nodes[1]
    return [node.http, *free_ports(2), node.health, *free_ports(2)]


def has_sent_all(cluster: Cluster) -> bool:
    """Whether the node has ended an answer to GET /kv."""
    return b'route="other",status="200"' in request(cluster.nodes[1].health, "GET", "/metrics").body


def memory(pid: int) -> int:
    """What this process and its children have, in KiB."""
    total = 0
    for status in Path("/proc").glob("[0-9]*/status"):
        try:
            fields = dict(line.split(":", 1) for line in status.read_text().splitlines())
        except (FileNotFoundError, ProcessLookupError):     # it has just ended
            continue
        if str(pid) in (fields["Pid"].strip(), fields["PPid"].strip()) and "VmRSS" in fields:
            total += int(fields["VmRSS"].split()[0])
    return total


# ---------------------------------------------------------------------------- before a real node
@pytest.mark.long
@proxies
def test_a_slow_reader_holds_up_the_node_and_gets_all(name: str, tmp_path: Path) -> None:
    """Also one that reads nothing for longer than the proxy waits for a node."""
    with (filled(tmp_path) as cluster,
          running(name, ports_of(cluster), tmp_path, SILENCE) as (front, process)):
        node = cluster.nodes[1].process
        assert node is not None
        before = [memory(process.pid), memory(node.pid)]
        with asked(front) as answer:
            assert json.loads(answer.readline())["key"] == "00000"
            broken = poll()
            broken.register(answer, POLLRDHUP)
            assert not broken.poll(3000)
            assert not has_sent_all(cluster), "else a proxy has it, in memory or in a file"
            after = [memory(process.pid), memory(node.pid)]
            rest = answer.read().splitlines()
        eventually("the node knows that all is sent", lambda: has_sent_all(cluster), 5.0)
    assert max(now - then for then, now in zip(before, after, strict=True)) < ROOM_KB
    assert len(rest) == KEYS
    assert json.loads(rest[-1]) == {"revision": KEYS, "next": None}


@pytest.mark.long
@proxies
def test_a_reader_that_the_node_gave_up_notices(name: str, tmp_path: Path) -> None:
    with (filled(tmp_path, idle_timeout_ms=1000) as cluster,
          running(name, ports_of(cluster), tmp_path) as (front, _), asked(front) as answer):
        assert json.loads(answer.readline())["key"] == "00000"
        eventually("the node closes the connection",
                   lambda: cluster.metrics(1)["http_connections"] == 0, 10.0)
        with pytest.raises((HTTPException, ConnectionError)):
            answer.read()


# ---------------------------------------------------------------------------- before a fake node
def lines(handler: Handler, told: Callable[[], object]) -> bool:
    """Two lines as a node sends them, and what happens after each."""
    if not handler.path.startswith("/kv?"):
        return False
    handler.send_response(200)
    for name, value in (("Content-Type", "application/x-ndjson"), ("X-Accel-Buffering", "no"),
                        ("Transfer-Encoding", "chunked")):
        handler.send_header(name, value)
    handler.end_headers()
    for line in (b'{"key":"k","revision":1}\n', b'{"revision":1,"next":null}\n'):
        handler.wfile.write(b"%x\r\n%b\r\n" % (len(line), line))
        told()
    handler.wfile.write(b"0\r\n\r\n")
    return True


@proxies
def test_a_line_arrives_before_the_next_is_sent(name: str, peer: Peer, tmp_path: Path) -> None:
    read = threading.Semaphore(0)
    peer.health = {"role": "leader"}
    peer.fail = lambda h: lines(h, lambda: read.acquire(timeout=20))
    with running(name, [peer.server_port] * 6, tmp_path) as (front, _), asked(front) as answer:
        for key in ("key", "next"):
            assert key in json.loads(answer.readline())
            read.release()
        assert answer.read() == b""


@proxies
def test_a_node_that_falls_silent_has_not_sent_all(name: str, peer: Peer, tmp_path: Path) -> None:
    heard = threading.Event()
    peer.health = {"role": "leader"}
    peer.fail = lambda h: lines(h, lambda: heard.wait(20))
    with running(name, [peer.server_port] * 6, tmp_path, SILENCE) as (front, _):
        try:
            with asked(front) as answer, pytest.raises((HTTPException, ConnectionError)):
                answer.read()
        finally:
            heard.set()
