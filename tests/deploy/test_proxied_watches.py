"""Watches through the shipped proxies: each event comes at once, and a stream has no end."""
import threading
import time
from http.client import HTTPConnection
from pathlib import Path

import pytest

from dengine import Client
from tests.deploy.test_proxies import proxies, running
from tests.support.cluster import Cluster, free_ports
from tests.support.fake_node import Handler, Peer, drop

SHORT = {"nginx": {"6s": "500ms", "10s": "500ms", "15s": "500ms"},
         "haproxy": {"6s": "500ms", "10s": "500ms", "15s": "500ms", "30s": "500ms"}}
LINES = 8


@proxies
def test_a_stream_outlives_all_time_outs(name: str, peer: Peer, tmp_path: Path) -> None:
    """The node says something before each of them, and each line arrives before the next."""
    read = threading.Semaphore(0)

    def lines(handler: Handler) -> bool:
        if handler.path != "/watch":
            return False
        handler.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n"
                            b"X-Accel-Buffering: no\r\nTransfer-Encoding: chunked\r\n\r\n")
        for n in range(LINES):
            handler.wfile.write(b"7\r\nid: %d\n\n\r\n" % n)
            assert read.acquire(timeout=20)
            threading.Event().wait(0.2)
        return drop(handler)

    peer.health = {"role": "leader"}
    peer.fail = lines
    with running(name, [peer.server_port] * 6, tmp_path, SHORT[name]) as (front, _):
        client = HTTPConnection("127.0.0.1", front, timeout=20)
        client.request("GET", "/watch")
        with client.getresponse() as answer:
            for n in range(LINES):
                assert answer.readline() == b"id: %d\n" % n
                assert answer.readline() == b"\n"
                read.release()
        client.close()


@proxies
def test_a_client_watches_through_a_proxy(name: str, tmp_path: Path) -> None:
    with Cluster(tmp_path / "nodes", 1) as cluster:
        node = cluster.nodes[1]
        ports = [node.http, *free_ports(2), node.health, *free_ports(2)]
        with (running(name, ports, tmp_path) as (front, _),
              Client(f"http://127.0.0.1:{front}") as client, client.watch(prefix="a") as watch):
            began = time.monotonic()
            for n in range(20):
                revision = client.put(f"a{n}", "v")
                assert next(watch).revision == revision
            assert time.monotonic() - began < 3, "it holds each event back for 200 ms"
            with pytest.raises(TimeoutError):
                next(client.watch("b", timeout=0))
