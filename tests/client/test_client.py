"""The blocking client, against a fake node in this process."""

import errno
import gc
import itertools
import math
import os
import select
import socket
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from dengine import Client, errors
from dengine._core.http.response import Problem
from dengine._core.node.peer import FAULTS
from dengine.client._commands import kv, leases
from dengine.client._connection import RAFT, Connection, Response, TransportError
from dengine.client._deadline import Deadline
from dengine.client._network import UNACKNOWLEDGED_MS
from dengine.client._response import ERRORS, retry_after, row_of
from dengine.client._retry_state import RETRY_WINDOW_S
from tests.client.dns import fake_dns
from tests.sim.problems import problem
from tests.support.cluster import eventually, free_ports
from tests.support.fake_node import Handler, drop, hang, serving
from tests.support.interrupts import runs_handlers
from tests.support.processes import child, finish, in_fork


def test_put_get_delete(kind, peer):
    with kind(peer.url) as client:
        assert client.put("a/b ü%", b"\x00\xff") == 1
        assert client.get("a/b ü%".encode(), consistency="eventual") == b"\x00\xff"
        assert client.entry("a/b ü%") == (b"\x00\xff", 1, 1)
        assert client.get("none") is None
        assert client.delete("a/b ü%") is True
        assert client.delete("a/b ü%") is False
    assert peer.requests[1] == "GET /kv/a%2Fb%20%C3%BC%25?consistency=eventual"


def test_empty_key_is_rejected_without_a_request(kind, peer):
    with kind(peer.url) as client, pytest.raises(errors.RequestError, match="not be empty"):
        client.put("", "v")
    assert not peer.requests


def test_forked_child_uses_its_own_connection(kind, peer):
    ports = []
    peer.fail = lambda h: ports.append(h.client_address[1])
    with kind(peer.url) as client:
        client.put("k", "v")
        in_fork(lambda: client.get("k"))
        assert client.get("k") == b"v"
    assert ports[0] == ports[2] != ports[1]


def test_arguments_shared_with_store_and_engine(kind, peer, client_clock):
    with kind(peer.url) as client:
        assert client.get("k", b"none") == b"none"
        assert client.get("k", 7) == 7
        assert client.get("k", "lease") == "lease"
        with pytest.raises(TypeError, match="bytes or str, not int"):
            client.put("k", 2)
        first = client.put("k", "1", if_revision=0)
        with pytest.raises(errors.ConflictError, match="'…' already exists, at revision 1"):
            client.put("k", "2", if_revision=0)
        with pytest.raises(errors.ConflictError, match="is at revision 1, not at 7"):
            client.delete("k", if_revision=7)
        assert client.delete("k", if_revision=first) is True
        assert client.delete("k", if_revision=0) is False
        peer.fail = drop
        started = client_clock.now
        for call in (client.get, client.entry, client.delete):
            with pytest.raises(errors.UnavailableError):
                call("k", timeout=0.1)
        assert client_clock.now - started == pytest.approx(0.3, abs=0.01)
        with pytest.raises(ValueError, match=r"timeout.*not nan"):
            client.get("k", timeout=math.nan)


def test_invalid_arguments_are_rejected_without_a_request(peer):
    for timeout in ("1", None, float("nan")):
        with pytest.raises(errors.ConfigError, match=r"timeout must be a number"):
            Client(peer.url, timeout=timeout)
    with Client(peer.url) as client:
        for read in (client.get, client.entry, client.items, client.count):
            with pytest.raises(errors.RequestError, match="lease, eventual, not 'strong'"):
                read("k", consistency="strong")
    assert peer.requests == []


def test_refused_connection_fails_over(kind, peer, closed):
    with kind([closed, peer.url]) as client:
        assert client.put("k", "v") == 1
        assert client.get("k") == b"v"
    assert len(peer.requests) == 2


@pytest.mark.usefixtures("client_clock")
def test_not_proposed_fails_over(kind, peer):
    with serving() as other, kind([peer.url, other.url]) as client:
        peer.fail = lambda h: h.problem(503, "not_proposed") or True
        assert client.put("k", "v") == 1
        assert client.put("k", "v") == 2
    assert len(peer.requests) == 1  # the node that responded last is tried first
    assert len(other.requests) == 2


@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize("fail", [
    drop,
    lambda h: h.problem(504, "outcome_unknown") or True,
    lambda h: h.answer(503, b"a proxy's own") or True,
    lambda h: h.answer(500, b'["no object"]') or True,
])  # fmt: skip
def test_unknown_outcome_is_retried_with_the_same_idempotency_key(peer, fail):
    peer.fail = fail
    with serving() as other:
        for write in (lambda client: client.put("k", "v"), lambda client: client.delete("k")):
            with Client([peer.url, other.url]) as client:
                write(client)
            assert peer.keys[-1] == other.keys[-1]
        assert len(set(peer.keys)) == len(peer.keys) == 2
        other.fail = fail
        with (
            Client([peer.url, other.url], timeout=0.2) as client,
            pytest.raises(errors.OutcomeUnknownError, match="may or may not be applied"),
        ):
            client.put("k", "v")


@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize(("status", "code"), [(507, "no_space"), (413, "value_too_large")])
def test_rejection_after_an_unknown_outcome_is_still_unknown(peer, status, code):
    with serving() as other, Client([peer.url, other.url]) as client:
        peer.fail = drop
        other.fail = lambda h: h.problem(status, code) or True
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v")


@pytest.mark.usefixtures("client_clock")
def test_outcome_is_unknown_if_a_proxy_may_have_retried(kind, peer):
    """The Idempotency-Key in the response shows that an earlier attempt may have been applied."""
    peer.fail = lambda h: h.answer(503, b'{"code":"not_proposed"}', Idempotency_Key="k") or True
    with kind(peer.url, timeout=0.2) as client, pytest.raises(errors.OutcomeUnknownError):
        client.put("k", "v")


@pytest.mark.usefixtures("client_clock")
def test_write_is_not_retried_after_the_retry_window(kind, peer, monkeypatch):
    monkeypatch.setattr("dengine.client._retry_state.DEADLINE_WINDOW_S", 0.0)
    with serving() as other, kind([peer.url, other.url]) as client:
        peer.fail = drop
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v")
        assert not other.requests


def test_write_without_a_response_has_an_unknown_outcome(kind, peer, client_clock):
    peer.fail = hang
    client_clock.silent = lambda _: True
    with kind(peer.url, timeout=0.05) as client, pytest.raises(errors.OutcomeUnknownError):
        client.put("k", "v")
    with kind(peer.url, timeout=0.05) as client, pytest.raises(errors.UnavailableError):
        client.get("k")


def test_connection_closed_while_idle_is_not_an_unknown_outcome(kind, peer):
    def close_after(handler: Handler) -> bool:
        handler.close_connection = True
        return False

    peer.fail = close_after
    with kind(peer.url, timeout=60) as client:
        for n in range(1, 4):
            assert client.put("k", "v") == n
            for connection in client._endpoints[0].addresses[0].idle:
                select.select([connection.sock], [], [])  # wait for EOF
    assert len(peer.keys) == 3


def test_interrupted_response_is_not_mistaken_for_the_next(kind, peer, monkeypatch):
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with kind(peer.url) as client:
        client.put("a", "1")
        with monkeypatch.context() as patch:
            patch.setattr(Connection, "read", interrupt)
            with pytest.raises(KeyboardInterrupt):
                client.get("a")
        (target,) = client._endpoints[0].addresses
        assert not target.idle
        assert not target.busy
        assert client.get("none") is None


@pytest.mark.usefixtures("client_clock")
def test_infinite_timeout(kind, peer, closed, monkeypatch):
    """It applies to the wait for a response. Unreachable nodes are not retried forever."""
    monkeypatch.setattr("dengine.client._retry_state.UNLIMITED_RETRY_S", 0.2)
    with kind([closed, peer.url], timeout=math.inf) as client:
        assert client.put("k", "v") == 1
    with kind(closed, timeout=math.inf) as client, pytest.raises(errors.NotProposedError):
        client.put("k", "v")


@pytest.mark.usefixtures("client_clock")
def test_all_nodes_are_unreachable(kind, closed):
    with kind([closed, closed], timeout=0.2) as client:
        with pytest.raises(errors.NotProposedError, match=r"nothing was changed.*refused.*refused"):
            client.put("k", "v")
        with pytest.raises(errors.UnavailableError, match="refused") as e:
            client.get("k")
        assert type(e.value) is errors.UnavailableError


@pytest.mark.parametrize(("status", "code", "kind"), [
    (413, "too_large", errors.TooLargeError),
    (507, "no_space", errors.NoSpaceError),
    (400, "not_supported_yet", errors.RequestError),
    (404, "no_such_route", errors.RequestError),
    (414, "", errors.TooLargeError),
])  # fmt: skip
def test_error_statuses_map_to_exceptions(peer, status, code, kind):
    peer.fail = lambda h: h.problem(status, code) or True
    with Client(peer.url) as client, pytest.raises(kind) as e:
        client.get("k")
    assert type(e.value) is kind


@pytest.mark.usefixtures("client_clock")
def test_server_that_is_not_dengine(kind, peer):
    """The server may have applied the write, whatever its response was."""
    peer.fail = lambda h: h.answer(200, b"<html>") or True
    with kind(peer.url, timeout=0.2) as client:
        with pytest.raises(errors.UnavailableError, match="not from a node"):
            client.get("k")
        with pytest.raises(errors.OutcomeUnknownError, match="not from a node"):
            client.put("k", "v")


# ------------------------------------------------------------------- unresponsive and absent nodes
@pytest.fixture
def silent() -> Iterator[socket.socket]:
    """A socket that accepts connections but never responds, like that of a paused process."""
    with socket.create_server(("127.0.0.1", 0), backlog=64) as listener:
        yield listener


def url_of(listener: socket.socket) -> str:
    return f"http://127.0.0.1:{listener.getsockname()[1]}"


def with_deadline(client):
    """Make a write the first request. The fetch of a deadline would advance a scripted clock."""
    client._deadlines.current = Deadline("Dengine-Deadline: 1\r\n", *[float("inf")] * 3)
    return client


def test_silent_node_does_not_use_up_the_timeout(kind, peer, silent, client_clock):
    with kind([url_of(silent), peer.url], timeout=60) as client:
        started = client_clock.now
        client_clock.silent = lambda _: client_clock.now == started
        assert with_deadline(client).put("k", "v") == 1
        assert client.get("k") == b"v"
        assert client_clock.now - started < 0.5
    kept, _ = silent.accept()
    with kept:
        request = kept.recv(4096)
        assert f"Idempotency-Key: {peer.keys[0]}".encode() in request
        with pytest.raises(ConnectionResetError):  # reset, so nothing can arrive late
            kept.recv(1)
    silent.settimeout(0)
    with pytest.raises(BlockingIOError):  # the read went to the node that responded
        silent.accept()


@pytest.mark.timing
@pytest.mark.long
def test_timeouts_and_hedging_in_real_time(kind, peer, silent):
    """The simulated clock of the other tests would hide a wait that lasts too long."""
    started = time.monotonic()
    with kind(url_of(silent), timeout=0.5) as client, pytest.raises(errors.UnavailableError):
        client.get("k")
    assert time.monotonic() - started < 1.5

    with kind([url_of(silent), peer.url], timeout=60) as client:
        assert client.put("k", "v") == 1
    assert time.monotonic() - started < 5

    peer.fail, started = drop, time.monotonic()
    with kind(peer.url) as client:
        for call in (client.get, client.entry, client.delete):
            with pytest.raises(errors.UnavailableError):
                call("k", timeout=0.1)
    assert time.monotonic() - started < 3


def test_late_response_is_still_used(kind, peer, silent, monkeypatch):
    """A hedged request to another node does not cancel the first attempt."""
    monkeypatch.setattr("dengine.client._retry_state.HEDGE_DELAY_S", 0.01)
    # wait for the hedged request
    peer.fail = lambda _: select.select([silent], [], [], 10) and False
    with kind([peer.url, url_of(silent)], timeout=60) as client:
        assert client.put("k", "v") == 1


def test_no_hedged_requests_to_a_cluster_that_is_usually_slow(
    kind, peer, monkeypatch, client_clock
):
    def tick(attempts: int) -> None:
        assert attempts == 1
        client_clock.now = started + 0.05

    monkeypatch.setattr("dengine.client._retry_state.HEDGE_DELAY_S", 0.0)
    with serving() as other, kind([peer.url, other.url], timeout=60) as client:
        client._latency.seconds = 10.0
        started = client_clock.now
        client_clock.silent = tick
        peer.fail = lambda _: not eventually("time passes", lambda: client_clock.now > started, 20)
        with_deadline(client).put("k", "v")
    assert not other.requests


def test_write_without_a_leader_is_known_to_have_failed(kind, peer, monkeypatch, client_clock):
    """Nodes report this at their deadline. No attempt starts whose response would be too late."""
    monkeypatch.setattr("dengine.client._retry_state.HEDGE_DELAY_S", 0.05)
    started, both_asked = client_clock.now, threading.Barrier(2)
    client_clock.silent = lambda _: client_clock.now == started

    def no_leader(handler: Handler) -> bool:
        if handler.command == "PUT":  # and not a probe
            both_asked.wait(20)
            client_clock.now = started + 0.6
        handler.problem(503, "not_proposed")
        return True

    with serving() as second, serving() as third:
        nodes = [peer, second, third]
        for node in nodes:
            node.fail = no_leader
        with (
            kind([node.url for node in nodes], timeout=1.0) as client,
            pytest.raises(errors.NotProposedError, match="nothing was changed"),
        ):
            with_deadline(client).put("k", "v")
        assert sum(node.requests.count("PUT /kv/k") for node in nodes) == 2


def test_threads_do_not_wait_for_each_other(silent, client_clock):
    """No call times out until all eight are waiting for the node."""
    waiting = set()
    client_clock.silent = lambda _: waiting.add(threading.get_ident()) or len(waiting) == 8
    with Client(url_of(silent), timeout=0.5) as client, ThreadPoolExecutor(8) as threads:
        for call in [threads.submit(client.get, "k") for _ in range(8)]:
            with pytest.raises(errors.UnavailableError, match="no response"):
                call.result()


def test_threads_use_separate_connections_and_reuse_them(peer):
    together = threading.Barrier(4)
    ports = []
    peer.fail = lambda h: ports.append(h.client_address[1]) or (together.wait(10) and False)
    with Client(peer.url) as client, ThreadPoolExecutor(4) as threads:
        for _ in range(3):
            list(threads.map(lambda _: client.get("k"), range(4)))
    assert len(set(ports)) == 4


def test_client_waits_for_a_node_to_start():
    """Neither a refused connection nor a restart ends a call before its timeout."""
    [port] = free_ports(1)
    with Client(f"127.0.0.1:{port}", timeout=60) as client, ThreadPoolExecutor(1) as thread:
        target = client._endpoints[0].addresses[0]
        for _ in range(2):
            writing = thread.submit(client.put, "k", "v")
            eventually("the connection is refused", lambda: target.failed, 10)
            with serving(port):
                assert writing.result(10) == 1
                client.close()


@pytest.mark.parametrize("window", ["RETRY_WINDOW_S", "DEADLINE_WINDOW_S"])
def test_no_retry_is_sent_after_the_retry_window(peer, monkeypatch, client_clock, window):
    """This holds however much of the timeout is left."""
    monkeypatch.setattr(f"dengine.client._retry_state.{window}", 0.3)
    request = kv.put("k", "v", None) if window == "DEADLINE_WINDOW_S" else leases.revoke(1)
    times = []
    peer.fail = lambda h: times.append(client_clock.now) or drop(h)
    with Client(peer.url, timeout=60) as client, pytest.raises(errors.OutcomeUnknownError):
        client._request(request, None)
    assert len(times) > 2
    assert times[-1] - times[0] <= 0.3


@pytest.mark.long
def test_kernel_drops_data_that_is_never_acknowledged(silent, monkeypatch):
    """Otherwise the kernel would keep sending after the client has given up or exited."""
    assert RETRY_WINDOW_S + UNACKNOWLEDGED_MS / 1000 < 30  # how long nodes retain idempotency keys
    monkeypatch.setattr("dengine.client._network.UNACKNOWLEDGED_MS", 300)
    connection = Client(url_of(silent))._endpoints[0].addresses[0].connect()
    connection.start(kv.put("k", bytes(50 << 20), None), 0.0)

    def send() -> None:
        while select.select([connection.sock], [connection.sock], [], 10):
            connection.advance()

    with pytest.raises(TransportError, match=os.strerror(errno.ETIMEDOUT)) as lost:
        send()
    assert not lost.value.sent
    connection.abort()


def test_trickling_response_does_not_outlast_the_timeout(kind, silent, client_clock):
    def drip(_: int) -> None:
        if not accepted:
            accepted.append(silent.accept()[0])
            accepted[0].sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        accepted[0].sendall(b"x")
        client_clock.now += 0.05
        assert client_clock.now < started + 0.4

    accepted, started, client_clock.silent = [], client_clock.now, drip
    with kind(url_of(silent), timeout=0.3) as client, pytest.raises(errors.UnavailableError):
        client.get("k")
    accepted[0].close()


def test_early_rejection_is_read_while_still_sending(kind, silent):
    """Nodes and proxies respond to an oversized request at once and close the connection."""

    def refuse() -> None:
        connection, _ = silent.accept()
        with connection:
            connection.recv(100)
            connection.sendall(b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")

    with ThreadPoolExecutor(1) as thread, kind(url_of(silent), timeout=60) as client:
        thread.submit(refuse)
        with pytest.raises(errors.TooLargeError):
            with_deadline(client).put("k", bytes(50 << 20))


def test_ipv6():
    try:
        listener = socket.create_server(("::1", 0), family=socket.AF_INET6)
    except OSError:
        pytest.skip("this machine has no IPv6")

    def respond() -> None:
        connection, _ = listener.accept()
        with connection:
            assert b"Host: [::1]:" in connection.recv(4096)
            connection.sendall(
                b"HTTP/1.1 404 Not Found\r\nDengine-Revision: 1\r\nContent-Length: 0\r\n\r\n"
            )

    with (
        listener,
        ThreadPoolExecutor(1) as thread,
        Client(f"[::1]:{listener.getsockname()[1]}", timeout=60) as client,
    ):
        responded = thread.submit(respond)
        assert client.get("k") is None
        responded.result()


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\n{}\r\n",  # the body ends at EOF
        b"HTTP/1.1 200 OK\r\n{}Transfer-Encoding: chunked\r\n\r\n3\r\na b\r\n1\r\nc\r\n0\r\n\r\n",
        b"HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\nHTTP/1.1 200 OK\r\n{}Content-Length: "
        b"4\r\n\r\n",
        b"HTTP/1.0 200 OK\r\n{}content-length: 4\r\n\r\n",
    ],
    ids=["until the end", "chunks", "hints first", "HTTP 1.0"],
)
def test_response_framings(silent, answer):
    """Proxies produce all of these."""

    def respond() -> None:
        connection, _ = silent.accept()
        with connection:
            connection.recv(4096)
            for byte in answer.replace(b"{}", b'ETag: W/"7"\r\nDengine-Revision: 9\r\n'):
                connection.sendall(bytes([byte]))
            if b"chunked" not in answer:
                connection.sendall(b"a bc")

    with ThreadPoolExecutor(1) as thread, Client(url_of(silent), timeout=60) as client:
        thread.submit(respond)
        assert client.entry("k") == (b"a bc", 7, 9)


def test_host_name_with_several_addresses(kind, peer, monkeypatch):
    """Only one address works, as when localhost includes ::1 but the server listens on IPv4."""
    lookups = fake_dns(monkeypatch, "::1", "127.0.0.2", "127.0.0.1")
    with kind(f"node.example:{peer.server_port}", timeout=60) as client:
        for n in range(1, 4):
            assert client.put("k", "v") == n
    assert lookups == ["node.example"]


@pytest.mark.usefixtures("client_clock")
def test_host_name_is_resolved_again_when_the_node_has_moved(kind, peer, monkeypatch):
    fake_dns(monkeypatch, "127.0.0.2")
    with kind(f"node.example:{peer.server_port}", timeout=0.2) as client:
        with pytest.raises(errors.NotProposedError, match=r"\(127\.0\.0\.2\): Connection refused"):
            client.put("k", "v")
        fake_dns(monkeypatch, "127.0.0.1")
        assert client.put("k", "v", timeout=60) == 1


def test_host_name_is_resolved_again_when_its_address_is_silent(
    kind, peer, monkeypatch, client_clock
):
    monkeypatch.setattr("dengine.client._retry_state.SILENCE_S", 0.05)
    fake_dns(monkeypatch, "127.0.0.2")
    with (
        serving(peer.server_port, "127.0.0.2") as old,
        kind(f"node.example:{peer.server_port}", timeout=20) as client,
    ):
        assert client.put("k", "old") == 1
        started = client_clock.now
        client_clock.silent = lambda attempts: attempts == 1 and client_clock.now < started + 1
        old.fail = hang
        fake_dns(monkeypatch, "127.0.0.1")
        assert client.put("k", "new") == 1
    assert peer.store[b"k"] == (b"new", 1)


def test_silent_proxy_is_asked_again(kind, peer, client_clock):
    """The proxy has sent the first two attempts to a frozen node."""
    hanging = []
    client_clock.silent = lambda attempts: attempts == len(hanging)
    peer.fail = lambda h: len(hanging) < 2 and (hanging.append(h) or hang(h))
    with kind(peer.url, timeout=20) as client:
        assert client.put("k", "v") == 1
    assert len(peer.keys) == 3
    assert len({*peer.keys}) == 1


def test_silent_address_gets_at_most_three_attempts(kind, peer, monkeypatch, client_clock):
    monkeypatch.setattr("dengine.client._retry_state.SILENCE_S", 0.01)
    peer.fail = hang
    client_clock.silent = lambda attempts: attempts == len(peer.requests)
    with kind(peer.url, timeout=1.5) as client, pytest.raises(errors.OutcomeUnknownError):
        client.put("k", "v")
    assert len(peer.requests) == 3


@pytest.mark.parametrize(
    ("header", "date", "seconds"),
    [
        ("7", "", 7),
        ("Sun, 06 Nov 1994 08:50:07 GMT", "Sun, 06 Nov 1994 08:49:37 GMT", 30),
        ("Sunday, 06-Nov-94 08:50:07 GMT", "Sun, 06 Nov 1994 08:49:37 GMT", 30),
        ("Sun Nov  6 08:50:07 1994", "Sun, 06 Nov 1994 08:49:37 GMT", 30),
        ("Sun, 06 Nov 1994 08:50:07 GMT", "", 0),
        ("Sun, 06 Nov 99999 08:50:07 GMT", "", 0),
        ("soon", "", 0),
        ("-1", "", 0),
        ("", "", 0),
    ],
)
def test_retry_after(header, date, seconds):
    response = Response(503, {b"Retry-After": header.encode(), b"Date": date.encode()})
    assert retry_after(response) == seconds


@pytest.mark.parametrize("key", ["../../a", "a\0b"])
def test_error_names_a_key_that_a_proxy_refuses(peer, key):
    peer.fail = lambda h: h.answer(400, b"<html>") or True
    with Client(peer.url) as client, pytest.raises(errors.RequestError, match="refused the key"):
        client.put(key, "v")


@pytest.mark.timing
@pytest.mark.long
def test_hanging_dns_lookup_does_not_outlast_the_timeout(kind, peer, monkeypatch):
    released = threading.Event()
    lookup = socket.getaddrinfo
    monkeypatch.setattr(
        socket,
        "getaddrinfo",
        lambda host, *rest, **more: (
            lookup(host, *rest, **more) if more.get("flags") else released.wait(20) and []
        ),
    )
    with (
        kind("node.example:1", timeout=0.2) as client,
        pytest.raises(errors.NotProposedError, match=r"timed out resolving node\.example"),
    ):
        client.put("k", "v")
    with kind(["node.example:1", peer.url], timeout=60) as client:
        assert client.put("k", "v") == 1
    released.set()


def test_last_address_is_used_while_the_interpreter_exits(peer):
    """No thread can start then, so there is no lookup."""
    program = """if True:
        import sys, dengine

        class Registration:
            client = dengine.Client(sys.argv[1])

            def __del__(self):
                self.client.delete("worker")

        registration = Registration()
        registration.client.put("worker", "up")
        registration.client.close()
        dengine.client._retry.CURRENT_S = dengine.client._retry.BURST_S = 0  # as after a pause
    """
    assert finish(child(program, f"localhost:{peer.server_port}")) == (0, "", "")
    assert peer.requests == ["PUT /kv/worker", "DELETE /kv/worker"]


@pytest.mark.usefixtures("client_clock")
def test_unresolvable_host_name(kind):
    with (
        kind("no..name:1", timeout=0.2) as client,
        pytest.raises(errors.UnavailableError, match=r"cannot resolve no\.\.name"),
    ):
        client.get("k")


# -------------------------------------------------------------------------------- wrong ports
def test_error_identifies_the_health_port(kind, peer):
    peer.fail = lambda h: h.wfile.write(problem(Problem.NO_CHECK)) and drop(h)
    with kind(peer.url) as client:
        for call in (lambda: client.get("k"), lambda: client.put("k", "v")):
            with pytest.raises(errors.RequestError, match=r"health port.*use its HTTP port"):
                call()


def test_key_in_an_error_is_not_mistaken_for_the_health_port(peer):
    detail = "Permission denied on 'db/primary'."
    peer.fail = lambda h: h.problem(403, "forbidden", detail=detail) or True
    with Client(peer.url) as client, pytest.raises(errors.AccessError, match="db/primary"):
        client.get("db/primary")


def test_cause_selects_among_the_rows_of_a_code():
    for row in ERRORS:
        found = row_of(row.code, row.cause)
        assert found._replace(what=row.what, advice=row.advice, headers=row.headers) == row
        assert found is row or row.code == "method_not_allowed"  # whose detail is shown as it is
        assert row_of(row.code, "another_release").action is row.action


def test_error_identifies_the_raft_port(kind, peer):
    assert any(RAFT.decode() in words for words in FAULTS.values())
    peer.fail = lambda h: h.wfile.write(b"\x50\0\0\0\1" + RAFT) and drop(h)
    with (
        kind(peer.url) as client,
        pytest.raises(errors.RequestError, match=r"Raft port.*HTTP port"),
    ):
        client.put("k", "v")


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("method", ["get", "keys"])
def test_interrupt_reaches_a_caller_that_is_handling_another_exception(url, method):
    def interrupt(frame, event, _):
        is_parsing = frame.f_code.co_filename.endswith("client/_connection.py")
        if is_parsing and runs_handlers(frame, event) and next(points) == at:
            raise KeyboardInterrupt

    def call():
        try:
            raise KeyError("a cache miss")
        except KeyError:
            sys.setprofile(interrupt)
            try:
                return list(getattr(client, method)("interrupted"))
            finally:
                sys.setprofile(None)

    gc.collect()  # the finalizer of an earlier test's stream would swallow the interrupt
    with Client(url, 60) as client:
        for at in itertools.count():  # noqa: B007 - `interrupt` reads it
            client.put("interrupted", "v")  # opens a connection
            points = itertools.count()
            with suppress(KeyboardInterrupt):
                assert call()
                break
        assert 10 < next(points) <= at
        client.delete("interrupted")
        client._after_fork()  # closes what a misplaced interrupt left busy
    gc.collect()
