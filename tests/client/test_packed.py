"""A client sends MessagePack, and the same write in JSON to a node that cannot read it."""

import http.client
import json
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import dengine
from dengine._model.names import MSGPACK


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
