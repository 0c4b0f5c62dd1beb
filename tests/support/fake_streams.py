"""Scripted streaming responses for the fake node: ranges (NDJSON) and watches (SSE)."""

import json
import threading
from collections.abc import Callable

from tests.support.fake_node import Handler, drop

ITEM = {"key": "k", "value": "v", "revision": 1}


def stream(handler: Handler, *lines: object, end: bytes = b"") -> bool:
    """Send the start of a range response, then close the connection."""
    handler.wfile.write(
        b"HTTP/1.1 200 OK\r\nDengine-Revision: 1\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    for line in lines:
        text = json.dumps(line).encode() + b"\n"
        handler.wfile.write(b"%x\r\n%b\r\n" % (len(text), text))
    handler.wfile.write(end)
    return drop(handler)


def change_at(revision: int, key: str = "k", value: object = "v") -> bytes:
    """Return a watch event with one change. A value of None is a deletion."""
    text = "null" if value is None else f'"{value}"'
    return (
        f'id: {revision}\ndata: [{{"key":"{key}","value":{text},"revision":{revision}}}]\n\n'
    ).encode()


def progress(revision: int) -> bytes:
    """Return a watch event that only reports the stream's revision."""
    return b"id: %d\n\n" % revision


def compacted(revision: int) -> bytes:
    return b'event: compacted\ndata: {"revision":%d,"detail":"."}\n\n' % revision


def watch_stream(*chunks: bytes | threading.Event) -> Callable[[Handler], bool]:
    """Return a handler that sends these chunks to a watch and closes. It waits at each Event."""

    def respond(handler: Handler) -> bool:
        if not handler.path.startswith("/watch"):
            return False
        handler.wfile.write(
            b"HTTP/1.1 200 OK\r\nDengine-Revision: 1\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
        for chunk in chunks:
            if isinstance(chunk, threading.Event):
                chunk.wait(20)
            else:
                handler.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
        handler.close_connection = True  # no reset, so the client receives everything
        return True

    return respond
