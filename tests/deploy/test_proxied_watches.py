"""Watches through the shipped proxies: events are not buffered and streams do not time out."""

import os
import resource
import signal
import threading
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection, IncompleteRead
from pathlib import Path

import pytest

from dengine import Client
from tests.support.cluster import Cluster, free_ports
from tests.support.fake_node import Handler, Peer, drop
from tests.support.proxies import proxies, proxy_process
from tests.support.requirements import needs_program

SHORT = {
    "nginx": {"5500ms": "500ms", "10s": "500ms", "15s": "500ms"},
    "haproxy": {"5500ms": "500ms", "10s": "500ms", "15s": "500ms", "30s": "500ms"},
}
LINES = 8


@proxies
def test_stream_outlives_all_proxy_timeouts(name: str, peer: Peer, tmp_path: Path) -> None:
    """The node sends a line within each timeout, and only after the previous line has arrived."""
    read = threading.Semaphore(0)

    def lines(handler: Handler) -> bool:
        if handler.path != "/watch":
            return False
        handler.wfile.write(
            b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n"
            b"X-Accel-Buffering: no\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
        for n in range(LINES):
            handler.wfile.write(b"7\r\nid: %d\n\n\r\n" % n)
            assert read.acquire(timeout=20)
            time.sleep(0.2)
        return drop(handler)

    peer.health = {"role": "leader"}
    peer.fail = lines
    with proxy_process(name, [peer.server_port] * 6, tmp_path, SHORT[name]) as (front, _):
        client = HTTPConnection("127.0.0.1", front, timeout=20)
        client.request("GET", "/watch")
        with client.getresponse() as response:
            for n in range(LINES):
                assert response.readline() == b"id: %d\n" % n
                assert response.readline() == b"\n"
                read.release()
        client.close()


@proxies
@pytest.mark.timing
def test_client_watches_through_a_proxy(name: str, tmp_path: Path) -> None:
    with Cluster(tmp_path / "nodes", 1) as cluster:
        node = cluster.nodes[1]
        ports = [node.http, *free_ports(2), node.health, *free_ports(2)]
        with (
            proxy_process(name, ports, tmp_path) as (front, _),
            Client(f"http://127.0.0.1:{front}") as client,
            client.watch(prefix="a") as watch,
        ):
            began = time.monotonic()
            for n in range(20):
                revision = client.put(f"a{n}", "v")
                assert next(watch).revision == revision
            assert time.monotonic() - began < 3, "the proxy delays each event by 200 ms"
            with pytest.raises(TimeoutError):
                next(client.watch("b", timeout=0))


@needs_program("nginx")
def test_nginx_holds_more_watches_than_the_shell_allows_files(tmp_path: Path) -> None:
    """And its old workers end them after a reload, instead of staying for ever."""
    with Cluster(tmp_path / "nodes", 1) as cluster, ExitStack() as stack:
        ports = [cluster.nodes[1].http] * 6
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        few = len(os.listdir("/proc/self/fd")) + 40
        resource.setrlimit(resource.RLIMIT_NOFILE, (few, limits[1]))
        try:
            front, nginx = stack.enter_context(
                proxy_process("nginx", ports, tmp_path, {"auto": "1", "30s": "100ms"})
            )
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for _ in range(few):
            client = stack.enter_context(closing(HTTPConnection("127.0.0.1", front, timeout=10)))
            client.request("GET", "/watch")
            response = stack.enter_context(client.getresponse())
            assert response.status == 200
        nginx.send_signal(signal.SIGHUP)
        with pytest.raises(IncompleteRead):
            response.read(50)  # about 20 s of keep-alives
