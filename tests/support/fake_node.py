"""A small HTTP server that imitates a node, with a hook for scripted failures."""

import base64
import json
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import repeat
from typing import Any
from urllib.parse import parse_qsl, unquote_to_bytes

LIMITS = b'{"key_bytes": 4096, "value_bytes": 1048576, "body_bytes": 1572864, "level": 2}'


class Peer(ThreadingHTTPServer):
    """Serves an in-memory store. If `fail` returns True, it has handled or dropped the request."""

    daemon_threads = False
    request_queue_size = 128  # a connection that does not fit is delayed by a second

    def __init__(self, port: int = 0, host: str = "127.0.0.1") -> None:
        super().__init__((host, port), Handler)
        self.url = f"http://{host}:{self.server_port}"
        self.store: dict[bytes, tuple[bytes, int]] = {}
        self.revision = 0
        self.health: dict[str, object] = {}
        self.requests: list[str] = []
        self.keys: list[str | None] = []  # the Idempotency-Key of each request
        self.overview: dict[str, object] = {}  # /admin/status, which older nodes lack
        self.fail: Callable[[Handler], bool] = lambda _: False
        self.page = 2  # items per page
        # For GET /limits, which precedes writes. Only with None does `requests` or `fail` see it.
        self.deadlines: Iterator[str] | None = repeat("41250; max-age=11")

    def handle_error(self, *args: Any) -> None:
        """Ignore clients that disconnect."""
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(*args)


class Handler(BaseHTTPRequestHandler):
    server: Peer
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True  # headers and body are separate writes

    def answer(self, status: int, body: bytes, **headers: str) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def problem(self, status: int, code: str, **more: object) -> None:
        self.answer(status, json.dumps({"code": code, "detail": f"is {code}", **more}).encode())

    def do(self) -> None:
        peer, body = self.server, self.rfile.read(int(self.headers["Content-Length"] or 0))
        if self.path == "/limits" and peer.deadlines is not None:
            self.answer(200, LIMITS, Dengine_Revision="0", Dengine_Deadline=next(peer.deadlines))
            return
        peer.requests.append(f"{self.command} {self.path}")
        peer.keys.append(self.headers["Idempotency-Key"])
        if peer.fail(self):
            return
        if self.path in ("/health", "/admin/status"):
            result = peer.health if self.path == "/health" else peer.overview
            self.answer(200 if result else 404, json.dumps(result).encode())
            return
        path, _, query = self.path.partition("?")
        if path == "/kv" and self.command == "GET":
            self.range(dict(parse_qsl(query, encoding="latin-1")))
            return
        key = unquote_to_bytes(path.removeprefix("/kv/"))
        value, revision = peer.store.get(key, (b"", 0))
        if self.command == "GET":
            headers = {"Dengine_Revision": str(peer.revision), "ETag": f'"{revision}"'}
            self.answer(200 if revision else 404, value, **headers)
            return
        match = self.headers["If-Match"]
        if (match and match != f'"{revision}"') or (self.headers["If-None-Match"] and revision):
            self.problem(412, "conflict", revision=revision)
            return
        peer.revision += 1
        if self.command == "PUT":
            peer.store[key] = body, peer.revision
        else:
            peer.store.pop(key, None)
        outcome = {"revision": peer.revision, "deleted": int(revision > 0)}
        self.answer(200, json.dumps(outcome).encode(), Dengine_Revision=str(peer.revision))

    def range(self, params: dict[str, str]) -> None:
        """Send a page, a count, or one NDJSON chunk per item followed by the revision."""
        peer, bound = self.server, {name: text.encode("latin-1") for name, text in params.items()}
        keys = [
            key
            for key in sorted(peer.store)
            if key.startswith(bound.get("prefix", b""))
            and key >= bound.get("start", b"")
            and (not params.get("end") or key < bound["end"])
        ]
        keys = keys[:: -1 if params.get("reverse") else 1][: int(params.get("limit", len(keys)))]
        items = [
            as_json("key", key)
            | {"revision": peer.store[key][1]}
            | ({} if params.get("keys") else as_json("value", peer.store[key][0]))
            for key in keys
        ]
        result: dict[str, object] = {"revision": peer.revision}
        if self.headers["Accept"] == "application/x-ndjson":
            self.send_response(200)
            self.send_header("Dengine-Revision", str(peer.revision))
            self.send_header("Transfer-Encoding", "chunked")
            self.end_headers()
            for line in [*items, result]:
                text = json.dumps(line).encode() + b"\n"
                self.wfile.write(b"%x\r\n%b\r\n" % (len(text), text))
            self.wfile.write(b"0\r\n\r\n")
            return
        if params.get("count"):
            result["count"] = len(keys)
        else:
            result["items"] = items[: peer.page]
            if left := keys[peer.page :]:
                after = keys[peer.page - 1] if params.get("reverse") else left[0]
                result |= as_json("next", after)
        self.answer(200, json.dumps(result).encode(), Dengine_Revision=str(peer.revision))

    do_GET = do_PUT = do_DELETE = do_POST = do

    def log_message(self, *_: object) -> None:
        pass


def as_json(name: str, text: bytes) -> dict[str, object]:
    try:
        return {name: text.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(text).decode()}


@contextmanager
def serving(port: int = 0, host: str = "127.0.0.1") -> Iterator[Peer]:
    with Peer(port, host) as peer:
        thread = threading.Thread(target=peer.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield peer
        finally:
            peer.shutdown()
            thread.join()


def drop(handler: Handler) -> bool:
    handler.close_connection = True
    return True


def hang(handler: Handler) -> bool:
    """Send no response, until the client gives up."""
    with suppress(OSError):
        handler.rfile.read(1)
    return drop(handler)
