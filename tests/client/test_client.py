"""The blocking client, against a small HTTP server in this process."""

import errno
import math
import os
import select
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from dengine import errors
from dengine._core.http.response import Problem, problem
from dengine._core.node.peer import FAULTS
from dengine.client import Client
from dengine.client._connection import RAFT, UNACKNOWLEDGED_MS, Attempts, Connection, TransportError
from dengine.client._retry import RETRY_WINDOW_S
from tests.support.cluster import eventually
from tests.support.fake_node import Handler, drop, serving
from tests.support.processes import in_fork


def test_put_get_delete(peer):
    with Client(peer.url) as client:
        assert client.put("a/b ü%", b"\x00\xff") == 1
        assert client.get("a/b ü%".encode(), consistency="eventual") == b"\x00\xff"
        assert client.entry("a/b ü%") == (b"\x00\xff", 1, 1)
        assert client.get("none") is None
        assert client.delete("a/b ü%") is True
        assert client.delete("a/b ü%") is False
    assert peer.requests[1] == "GET /kv/a%2Fb%20%C3%BC%25?consistency=eventual"


def test_a_key_has_a_name(peer):
    with Client(peer.url) as client, pytest.raises(errors.RequestError, match="key must not be empty"):
        client.put("", "v")
    assert not peer.requests


def test_a_fork_has_a_connection_of_its_own(peer):
    ports = []
    peer.fail = lambda h: ports.append(h.client_address[1])
    with Client(peer.url) as client:
        client.put("k", "v")
        in_fork(lambda: client.get("k"))
        assert client.get("k") == b"v"
    assert ports[0] == ports[2] != ports[1]


def test_conditions(peer):
    with Client(peer.url) as client:
        first = client.put("k", "1", if_none_match=True)
        with pytest.raises(errors.ConflictError, match="the key 'k' already exists, at revision 1") as e:
            client.put("k", "2", if_none_match=True)
        with pytest.raises(errors.ConflictError):
            client.put("k", "2", if_match=0)            # as `if_revision` of the others
        with pytest.raises(TypeError, match="bytes or str, not int"):
            client.put("k", 2)
        assert e.value.revision == first
        second = client.put("k", "2", if_match=first)
        with pytest.raises(errors.ConflictError):
            client.delete("k", if_match=first)
        assert client.delete("k", if_match=second)


def test_one_vocabulary(peer):
    """As Store and Engine have it."""
    with Client(peer.url) as client:
        assert client.get("k", b"none") == b"none"
        assert client.get("k", 7) == 7
        first = client.put("k", "1", if_revision=0)
        with pytest.raises(errors.ConflictError, match="the key 'k' already exists, at revision 1"):
            client.put("k", "2", if_revision=0)
        with pytest.raises(errors.ConflictError, match="is at revision 1, not at 7"):
            client.delete("k", if_revision=7)
        assert client.delete("k", if_revision=first) is True
        assert client.delete("k", if_revision=0) is False
        peer.fail = drop
        begun = time.monotonic()
        for call in (client.get, client.entry, client.delete):
            with pytest.raises(errors.UnavailableError):
                call("k", timeout=0.1)
        assert time.monotonic() - begun < 3
        with pytest.raises(ValueError, match="timeout must be a number of seconds, not nan"):
            client.get("k", timeout=math.nan)


def test_older_names(peer):
    """A policy as the second argument of `get` was a consistency, and is one until 0.3."""
    with Client(peer.url) as client:
        with pytest.warns(DeprecationWarning, match="write consistency='lease'") as warned:
            assert client.get("none", "lease") is None
        assert warned[0].filename == __file__
        assert peer.requests == ["GET /kv/none?consistency=lease"]
        assert client.get("none", "other") == "other"
        for more in ({"if_match": 1}, {"if_match": 1, "if_none_match": True}):
            with pytest.raises(errors.RequestError, match="one valid condition: nothing was changed"):
                client.put("k", "v", if_revision=3, **more)
        assert client.put("k", "v", if_revision=0, if_none_match=True) == 1


def test_what_cannot_be_asked_is_refused_by_name(peer):
    for timeout in ("1", None, float("nan")):
        with pytest.raises(errors.ConfigError, match=r"timeout must be a number"):
            Client(peer.url, timeout=timeout)
    with Client(peer.url) as client:
        for read in (client.get, client.entry, client.items, client.count):
            with pytest.raises(errors.RequestError, match="lease, eventual, not 'strong'"):
                read("k", consistency="strong")
    assert peer.requests == []


def test_refused_connection_goes_to_the_next(peer, closed):
    with Client([closed, peer.url]) as client:
        assert client.put("k", "v") == 1
        assert client.get("k") == b"v"
    assert len(peer.requests) == 2


def test_not_proposed_goes_to_the_next(peer):
    with serving() as other, Client([peer.url, other.url]) as client:
        peer.fail = lambda h: h.problem(503, "not_proposed") or True
        assert client.put("k", "v") == 1
        assert client.put("k", "v") == 2
    assert len(peer.requests) == 1  # the one that answered is asked first
    assert len(other.requests) == 2


@pytest.mark.parametrize("fail", [
    drop,
    lambda h: h.problem(504, "outcome_unknown") or True,
    lambda h: h.answer(503, b"a proxy's own") or True,
    lambda h: h.answer(500, b'["no object"]') or True,
])  # fmt: skip
def test_an_unknown_outcome_is_repeated_under_the_same_key(peer, fail):
    peer.fail = fail
    with serving() as other:
        for write in (lambda client: client.put("k", "v"), lambda client: client.delete("k")):
            with Client([peer.url, other.url]) as client:
                write(client)
            assert peer.keys[-1] == other.keys[-1]
        assert len(set(peer.keys)) == len(peer.keys) == 2
        other.fail = fail
        with Client([peer.url, other.url], timeout=0.2) as client, pytest.raises(
                errors.OutcomeUnknownError, match="may or may not be applied"):
            client.put("k", "v")


@pytest.mark.parametrize(("status", "code"), [(507, "no_space"), (413, "value_too_large")])
def test_a_refusal_after_an_unknown_outcome_leaves_it_unknown(peer, status, code):
    with serving() as other, Client([peer.url, other.url]) as client:
        peer.fail = drop
        other.fail = lambda h: h.problem(status, code) or True
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v")


def test_a_proxy_may_have_sent_it_before(peer):
    """It says under which key: then an attempt before the last may be applied."""
    peer.fail = lambda h: h.answer(503, b'{"code":"not_proposed"}', Idempotency_Key="k") or True
    with Client(peer.url, timeout=0.2) as client, pytest.raises(errors.OutcomeUnknownError):
        client.put("k", "v")


def test_a_write_is_not_repeated_once_its_result_may_be_forgotten(peer, monkeypatch):
    monkeypatch.setattr("dengine.client._retry.RETRY_WINDOW_S", 0.0)
    with serving() as other, Client([peer.url, other.url]) as client:
        peer.fail = drop
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("k", "v")
        assert not other.requests


def test_silence_is_unknown_for_a_write(peer):
    released = threading.Event()
    peer.fail = lambda _: released.wait(10)
    with Client(peer.url, timeout=0.05) as client, pytest.raises(errors.OutcomeUnknownError):
        client.put("k", "v")
    with Client(peer.url, timeout=0.05) as client, pytest.raises(errors.UnavailableError):
        client.get("k")
    released.set()


def test_connection_closed_while_idle_is_no_unknown_outcome(peer):
    def close_after(handler: Handler) -> bool:
        handler.close_connection = True
        return False

    peer.fail = close_after
    with Client(peer.url, timeout=60) as client:
        for n in range(1, 4):
            assert client.put("k", "v") == n
            for connection in client._endpoints[0].addresses[0].idle:
                select.select([connection.sock], [], [])        # the end of the stream has come
    assert len(peer.keys) == 3


def test_an_interrupted_answer_is_not_taken_for_the_next(peer, monkeypatch):
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with Client(peer.url) as client:
        client.put("a", "1")
        with monkeypatch.context() as patch:
            patch.setattr(Connection, "receive", interrupt)
            with pytest.raises(KeyboardInterrupt):
                client.get("a")
        place, = client._endpoints[0].addresses
        assert not place.idle
        assert not place.busy
        assert client.get("none") is None


def test_a_timeout_without_end(peer, closed, monkeypatch):
    """Is one for the answer: who is not there is not asked for ever."""
    monkeypatch.setattr("dengine.client._retry.UNLIMITED_RETRY_S", 0.2)
    with Client([closed, peer.url], timeout=math.inf) as client:
        assert client.put("k", "v") == 1
    with Client(closed, timeout=math.inf) as client, pytest.raises(errors.NotProposedError):
        client.put("k", "v")


def test_nobody_answers(closed):
    with Client([closed, closed], timeout=0.2) as client:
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
def test_refusals(peer, status, code, kind):
    peer.fail = lambda h: h.problem(status, code) or True
    with Client(peer.url) as client, pytest.raises(kind) as e:
        client.get("k")
    assert type(e.value) is kind


def test_another_server(peer):
    """It may be one that writes, whatever it answers."""
    peer.fail = lambda h: h.answer(200, b"<html>") or True
    with Client(peer.url, timeout=0.2) as client:
        with pytest.raises(errors.UnavailableError, match="not from a node"):
            client.get("k")
        with pytest.raises(errors.OutcomeUnknownError, match="not from a node"):
            client.put("k", "v")


# ------------------------------------------------------------------- nodes that are silent or away
@pytest.fixture
def silent() -> Iterator[socket.socket]:
    """It takes connections and says nothing, as a frozen process does: its kernel takes them."""
    with socket.create_server(("127.0.0.1", 0), backlog=64) as listener:
        yield listener


def url_of(listener: socket.socket) -> str:
    return f"http://127.0.0.1:{listener.getsockname()[1]}"


def test_a_silent_node_does_not_eat_the_time_of_the_others(peer, silent):
    with Client([url_of(silent), peer.url], timeout=60) as client:
        begun = time.monotonic()
        assert client.put("k", "v") == 1
        assert client.get("k") == b"v"
        assert time.monotonic() - begun < 5
    kept, _ = silent.accept()
    with kept:
        request = kept.recv(4096)
        assert f"Idempotency-Key: {peer.keys[0]}".encode() in request
        with pytest.raises(ConnectionResetError):       # at once: nothing more can arrive
            kept.recv(1)
    silent.settimeout(0)
    with pytest.raises(BlockingIOError):                # the read asked the one who had answered
        silent.accept()


def test_an_answer_that_is_late_still_counts(peer, silent, monkeypatch):
    """Who is silent for a moment is not given up when another is asked."""
    monkeypatch.setattr("dengine.client._retry.HEDGE_DELAY_S", 0.01)
    peer.fail = lambda _: select.select([silent], [], [], 10) and False  # until that one is asked
    with Client([peer.url, url_of(silent)], timeout=60) as client:
        assert client.put("k", "v") == 1


def test_a_cluster_that_is_usually_slow_gets_no_copies(peer, monkeypatch):
    monkeypatch.setattr("dengine.client._retry.HEDGE_DELAY_S", 0.0)
    with serving() as other, Client([peer.url, other.url], timeout=60) as client:
        client._latency.seconds = 10.0
        peer.fail = lambda _: threading.Event().wait(0.05)
        client.put("k", "v")
        assert not other.requests


def test_without_a_leader_it_is_known_that_nothing_was_changed(peer, monkeypatch):
    """All say so at their deadline, and nobody is asked whose answer would come too late."""
    monkeypatch.setattr("dengine.client._retry.HEDGE_DELAY_S", 0.05)

    def no_leader(handler: Handler) -> bool:
        threading.Event().wait(0.6)
        handler.problem(503, "not_proposed")
        return True

    with serving() as second, serving() as third:
        nodes = [peer, second, third]
        for node in nodes:
            node.fail = no_leader
        with Client([node.url for node in nodes], timeout=1.0) as client, pytest.raises(
                errors.NotProposedError, match="nothing was changed"):
            client.put("k", "v")
        assert sum(len(node.requests) for node in nodes) == 2


def test_threads_do_not_wait_for_each_other(silent):
    with Client(url_of(silent), timeout=0.5) as client, ThreadPoolExecutor(8) as threads:
        def seconds(_: int) -> float:
            begun = time.monotonic()
            with pytest.raises(errors.UnavailableError, match="no response"):
                client.get("k")
            return time.monotonic() - begun

        assert max(threads.map(seconds, range(8))) < 1.5


def test_threads_have_connections_of_their_own_and_keep_them(peer):
    together = threading.Barrier(4)
    ports = []
    peer.fail = lambda h: ports.append(h.client_address[1]) or (together.wait(10) and False)
    with Client(peer.url) as client, ThreadPoolExecutor(4) as threads:
        for _ in range(3):
            list(threads.map(lambda _: client.get("k"), range(4)))
    assert len(set(ports)) == 4


def test_a_node_that_is_not_there_yet_is_waited_for():
    """Refused connections do not end a call before its time; nor does a restart."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    with Client(f"127.0.0.1:{port}", timeout=60) as client, ThreadPoolExecutor(1) as thread:
        place = client._endpoints[0].addresses[0]
        for _ in range(2):
            writing = thread.submit(client.put, "k", "v")
            eventually("it is refused", lambda: place.failed, 10)
            with serving(port):
                assert writing.result(10) == 1
                client.close()


def test_no_copy_is_sent_late(peer, monkeypatch):
    """However much time is left, and also where a connection takes its time."""
    monkeypatch.setattr("dengine.client._retry.RETRY_WINDOW_S", 0.3)
    times = []
    peer.fail = lambda h: times.append(time.monotonic()) or drop(h)
    with Client(peer.url, timeout=60) as client, pytest.raises(errors.OutcomeUnknownError):
        client.put("k", "v")
    assert len(times) > 2
    assert times[-1] - times[0] < 0.4
    copies = Attempts(0.3)
    copies.begin(time.monotonic() - 0.4)
    connection = Connection(socket.AF_INET, ("127.0.0.1", peer.server_port), [])
    connection.start(b"PUT /kv/late HTTP/1.1\r\n\r\n", copies)
    with pytest.raises(TransportError, match="in time"):
        connection.advance()
    connection.abort()


def test_the_kernel_does_not_keep_what_never_arrives(silent, monkeypatch):
    """Else it would go on sending after the client, and its process, have given up."""
    assert RETRY_WINDOW_S + UNACKNOWLEDGED_MS / 1000 < 30         # for so long nodes know the key
    monkeypatch.setattr("dengine.client._connection.UNACKNOWLEDGED_MS", 300)
    connection = Connection(socket.AF_INET, silent.getsockname(), [])
    connection.start(bytes(50 << 20), Attempts(None))

    def send() -> None:
        while select.select([connection.sock], [connection.sock], [], 10):
            connection.advance()

    with pytest.raises(TransportError, match=os.strerror(errno.ETIMEDOUT)) as lost:
        send()
    assert not lost.value.sent
    connection.abort()


def test_an_answer_in_drops_does_not_outlast_the_timeout(peer):
    def drip(handler: Handler) -> bool:
        handler.send_response(200)
        handler.end_headers()
        with suppress(OSError):
            for _ in range(100):
                handler.wfile.write(b"x")
                threading.Event().wait(0.05)
        return True

    peer.fail = drip
    begun = time.monotonic()
    with Client(peer.url, timeout=0.3) as client, pytest.raises(errors.UnavailableError):
        client.get("k")
    assert time.monotonic() - begun < 2


def test_a_refusal_before_all_was_sent_is_read(silent):
    """As nodes and proxies do with what is too large: they answer, and close."""
    def refuse() -> None:
        connection, _ = silent.accept()
        with connection:
            connection.recv(100)
            connection.sendall(b'HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n')

    with ThreadPoolExecutor(1) as thread, Client(url_of(silent), timeout=60) as client:
        thread.submit(refuse)
        with pytest.raises(errors.TooLargeError):
            client.put("k", bytes(50 << 20))


def test_ipv6():
    try:
        listener = socket.create_server(("::1", 0), family=socket.AF_INET6)
    except OSError:
        pytest.skip("this machine has no IPv6")

    def say() -> None:
        connection, _ = listener.accept()
        with connection:
            assert b"Host: [::1]:" in connection.recv(4096)
            connection.sendall(b"HTTP/1.1 404 Not Found\r\nDengine-Revision: 1\r\n"
                               b"Content-Length: 0\r\n\r\n")

    with listener, ThreadPoolExecutor(1) as thread, Client(
            f"[::1]:{listener.getsockname()[1]}", timeout=60) as client:
        said = thread.submit(say)
        assert client.get("k") is None
        said.result()


@pytest.mark.parametrize("answer", [
    b"HTTP/1.1 200 OK\r\n{}\r\n",                                     # its end: the connection's
    b"HTTP/1.1 200 OK\r\n{}Transfer-Encoding: chunked\r\n\r\n3\r\na b\r\n1\r\nc\r\n0\r\n\r\n",
    b"HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\nHTTP/1.1 200 OK\r\n{}Content-Length: 4\r\n\r\n",
    b"HTTP/1.0 200 OK\r\n{}content-length: 4\r\n\r\n",
], ids=["until the end", "chunks", "hints first", "HTTP 1.0"])
def test_forms_of_an_answer(silent, answer):
    """As proxies make them."""
    def say() -> None:
        connection, _ = silent.accept()
        with connection:
            connection.recv(4096)
            for byte in answer.replace(b"{}", b'ETag: W/"7"\r\nDengine-Revision: 9\r\n'):
                connection.sendall(bytes([byte]))
            if b"chunked" not in answer:
                connection.sendall(b"a bc")

    with ThreadPoolExecutor(1) as thread, Client(url_of(silent), timeout=60) as client:
        thread.submit(say)
        assert client.entry("k") == (b"a bc", 7, 9)


# -------------------------------------------------------------------------------------- names
def names(monkeypatch: pytest.MonkeyPatch, *found: str) -> list[str]:
    """`node.example` has these addresses from now on. What was asked."""
    asked: list[str] = []
    lookup = socket.getaddrinfo

    def answer(host: bytes, port: int, **more: int) -> list[object]:
        if host != b"node.example" or more.get("flags"):
            return lookup(host, port, **more)
        asked.append("node.example")
        return [entry for address in found for entry in lookup(address, port, **more)]

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    return asked


def test_a_name_with_several_addresses(peer, monkeypatch):
    """Of which only one answers, as localhost has ::1 where the server listens on IPv4 only."""
    asked = names(monkeypatch, "::1", "127.0.0.2", "127.0.0.1")
    with Client(f"node.example:{peer.server_port}", timeout=60) as client:
        for n in range(1, 4):
            assert client.put("k", "v") == n
    assert asked == ["node.example"]


def test_a_name_is_looked_up_again_when_its_node_has_moved(peer, monkeypatch):
    names(monkeypatch, "127.0.0.2")
    with Client(f"node.example:{peer.server_port}", timeout=0.2) as client:
        with pytest.raises(errors.NotProposedError, match=r"\(127\.0\.0\.2\): Connection refused"):
            client.put("k", "v")
        names(monkeypatch, "127.0.0.1")
        client._timeout = 60
        assert client.put("k", "v") == 1


def test_a_name_server_that_is_silent_does_not_outlast_the_timeout(peer, monkeypatch):
    released = threading.Event()
    lookup = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *rest, **more: lookup(
        host, *rest, **more) if more.get("flags") else released.wait(20) and [])
    with Client("node.example:1", timeout=0.2) as client, pytest.raises(
            errors.NotProposedError, match=r"timed out resolving node\.example"):
        client.put("k", "v")
    with Client(["node.example:1", peer.url], timeout=60) as client:
        assert client.put("k", "v") == 1
    released.set()


def test_a_name_that_does_not_exist():
    with Client("no..name:1", timeout=0.2) as client, pytest.raises(
            errors.UnavailableError, match=r"cannot resolve no\.\.name"):
        client.get("k")


# -------------------------------------------------------------------------------- wrong ports
def test_the_health_port_is_named(peer):
    peer.fail = lambda h: h.wfile.write(problem(Problem.NO_CHECK)) and drop(h)
    with Client(peer.url) as client:
        for call in (lambda: client.get("k"), lambda: client.put("k", "v")):
            with pytest.raises(errors.RequestError, match=r"health port.*use its HTTP port"):
                call()


def test_the_port_of_the_other_nodes_is_named(peer):
    assert any(RAFT.decode() in words for words in FAULTS.values())
    peer.fail = lambda h: h.wfile.write(b"\x50\0\0\0\1" + RAFT) and drop(h)
    with Client(peer.url) as client, pytest.raises(errors.RequestError, match=r"Raft.*HTTP port"):
        client.put("k", "v")
