"""unix: endpoints, through a socket that forwards to a real node."""

import os
import select
import socket
import socketserver
import threading
from contextlib import ExitStack, chdir, contextmanager, suppress

import pytest

from dengine import Client, errors


@contextmanager
def forwarding(directory, port):
    """Forward the connections to `directory`/socket."""

    def forward(near, *_):
        with socket.create_connection(("127.0.0.1", port)) as far, suppress(ConnectionError):
            while data := (source := select.select([near, far], [], [])[0][0]).recv(1 << 16):
                (far if source is near else near).sendall(data)

    directory.mkdir(parents=True, exist_ok=True)
    with chdir(directory):
        server = socketserver.ThreadingUnixStreamServer("socket", forward)
    with server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize("name", ["a", "ü, b", "/".join(["long" * 50] * 3)], ids=len)
def test_requests_and_ranges(tmp_path, node_port, kind, name):
    with (
        forwarding(tmp_path / name, node_port),
        kind(f"unix://{tmp_path / name}/socket", 60) as client,
    ):
        value = os.urandom(500_000)  # more than the socket's buffer holds
        client.put("unix/k", "v")
        client.put("unix/k", value)
        assert client.get("unix/k") == value
        assert list(client.items("unix/")) == [(b"unix/k", value)]
        assert client.delete("unix/k")


def test_relative_path_survives_a_change_of_directory(tmp_path, node_port):
    with chdir(tmp_path):
        client = Client("unix:data/socket", 60)
    with forwarding(tmp_path / "data", node_port), client, client.watch("unix") as watch:
        assert client.put("unix", "v") == next(watch).revision


@pytest.mark.usefixtures("client_clock")
@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("missing", "No such file"),
        ("long" * 50 + "/missing", "No such file"),
        ("stale", "Connection refused"),
        ("full", "too many connections"),
        ("x" * 200, "too long"),
    ],
    ids=["missing", "missing directory", "stale", "full", "long name"],
)
def test_socket_that_does_not_accept(tmp_path, peer, kind, name, reason):
    with ExitStack() as stack, chdir(tmp_path):
        stale, full, waiting = (
            stack.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(3)
        )
        stale.bind("stale")
        full.bind("full")
        full.listen(0)
        waiting.connect("full")
        with (
            kind(f"unix:{name}", 0.2) as client,
            pytest.raises(errors.NotProposedError, match=f"unix:{tmp_path}/{name}: .*{reason}"),
        ):
            client.put("k", "v")
        with kind([f"unix:{name}", peer.url], 60) as client:
            assert client.put("k", "v") == 1
