"""A client sends MessagePack, and the same write in JSON to a node that cannot read it."""

import http.client
import json
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import dengine
from dengine._model.names import MSGPACK
from dengine.client._commands import txn
from dengine.client._commands.batch import DEFAULTS, Changes
from tests.support.cluster import request


@contextmanager
def older_node(port, *, says_so, loses_first=False):
    """Yield the address of a proxy that hides the node's MessagePack, and the types of its writes.

    With `loses_first`, the first write reaches the node as it is, and its response is lost.
    """
    types = []

    class Proxy(BaseHTTPRequestHandler):
        def forward(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if is_write := "Idempotency-Key" in self.headers:
                types.append(self.headers.get("Content-Type", "json"))
            is_lost = is_write and loses_first and len(types) == 1
            headers = {k: v for k, v in self.headers.items() if is_lost or v != MSGPACK}
            with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=20)) as node:
                node.request(self.command, self.path, body, headers)
                response = node.getresponse()
                data = response.read()
            if self.path == "/limits" and says_so:
                data = json.dumps({**json.loads(data), "packed": None}).encode()
            if not is_lost:
                self.send_response(response.status)
                for name, value in response.getheaders():
                    if name not in ("Content-Length", "Transfer-Encoding"):
                        self.send_header(name, value)
                self.send_header("Content-Length", str(len(data)))
                self.send_header("Connection", "close")
                self.end_headers()
                self.wfile.write(data)

        do_GET = do_POST = forward

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.01])
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}", types
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize("says_so", [False, True])
def test_writes_fall_back_to_json(node_port, says_so):
    # As JSON, such a value would have too many elements, which is another error than bad syntax.
    rows = {b"older/\xff": b"\xff", b"older/commas": b"," * 300_000}
    with (
        older_node(node_port, says_so=says_so) as (address, types),
        dengine.Client(address, timeout=20) as db,
    ):
        db.update(rows)
        assert db.get_many(rows) == [*rows.values()]
        db.transact(lambda t: t.put("older/copy", t.get_many(rows)[0], ttl=600))
        assert db.get("older/copy") == b"\xff"
        with pytest.raises(dengine.errors.ConflictError, match="older"):  # noqa: SIM117
            with db.batch(if_revisions={"older/copy": 0}) as batch:
                del batch["older/copy"]
    both = [MSGPACK, "json"]
    assert types == ([*both, "json", "json"] if says_so else both * 3)


def test_write_whose_response_was_lost_is_applied_once(node_port):
    with (
        older_node(node_port, says_so=False, loses_first=True) as (address, types),
        dengine.Client(address, timeout=20) as db,
    ):
        db.transact(lambda t: t.add("older/once"))
        assert db.get("older/once") == b"1"
    assert types == [MSGPACK, MSGPACK, "json"]


def test_write_whose_json_is_too_large_is_never_sent_packed(node_port):
    """A node could apply it, and the refusal of its repeat would say that nothing was changed."""
    with (
        older_node(node_port, says_so=False) as (address, types),
        dengine.Client(address, timeout=20) as db,
    ):
        body_bytes = request(node_port, "GET", "/limits").json["body_bytes"]
        rows = {f"older/large/{n}": b"\xff" * (body_bytes // 5) for n in range(4)}
        with pytest.raises(dengine.errors.TooLargeError):
            db.transact(lambda t: t.update(rows))
    assert types == ["json"]


def test_json_loses_its_label_whatever_headers_follow():
    write = txn.packed((), [(b"a", b"1")], ())
    write.headers += "traceparent: 00-1\r\n"  # as tracing adds it
    write.use_json()
    assert MSGPACK.encode() not in write.encode("host")
    assert json.loads(write.body)["then"] == [{"put": {"key": "a", "value": "1"}}]


@pytest.mark.parametrize(("count", "size"), [(10_000, 0), (10_000, 70), (5000, 256), (20, 70_000)])
def test_full_batches_of_update_stay_packed(count, size):
    batch = Changes(None, None, None, None, None)
    changes = [(b"\xff%d" % n, b"\xff" * size) for n in range(count)]
    write = txn.packed((), changes[: batch._add_quickly(changes)], ())
    assert len(write.json_body()) <= write.json_bytes <= DEFAULTS.body_bytes
