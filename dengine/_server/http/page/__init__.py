"""The status page, served at `/` on the health port, and its live updates.

The content comes from view.py and the layout from page.html and page.css. With no viewers, the
only work is sampling the counters.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from dengine._core.http.response import Problem
from dengine._server.http.handler import Request, Response
from dengine._server.http.page.template import View, render
from dengine._server.http.page.view import History, build_view

if TYPE_CHECKING:
    from dengine._model.node_status import AdminStatus

FILES = {"page.css": "text/css", "page.js": "text/javascript", "icon.svg": "image/svg+xml"}
# The page loads nothing from other origins and runs no inline code, whatever data it displays.
HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
}
MAX_STREAMS = 16  # live pages at once; the other connections are left for health checks
PERIOD_S = 1.0  # between updates
POLL_S = 5  # polling interval for pages beyond MAX_STREAMS


class Page:
    """A node's status page. `state` returns the node's overview; `stopping` reports a shutdown."""

    def __init__(self, state: Callable[[], AdminStatus], stopping: Callable[[], bool]) -> None:
        self.state = state
        self.stopping = stopping
        self.history = History()
        self.open = 0  # number of open streams
        self.newest = 0.0, b""  # (creation time, event), shared by all streams

    def view(self) -> View:
        return build_view(self.state(), self.history, stopping=self.stopping())

    def index(self, _: Request) -> Response:
        """Render the page with the current state."""
        page = render(read("page.html").decode(), self.view())
        return Response(page.encode(), "text/html; charset=utf-8", headers=HEADERS)

    def file(self, request: Request) -> Response | Problem:
        """Serve one of the page's static files."""
        name = request.path.rpartition("/")[2]
        if name not in FILES or request.path != f"/page/{name}":
            return Problem.NO_CHECK
        return Response(read(name), f"{FILES[name]}; charset=utf-8", headers=HEADERS)

    def stream(self, _: Request) -> Response:
        """Stream the state every second as server-sent events. With too many viewers, send a single
        event and let the browser reconnect later."""
        if self.open >= MAX_STREAMS:
            return Response(pace(POLL_S) + self.event(), "text/event-stream")
        return Response(
            self.events(), "text/event-stream", endless=True, headers={"X-Accel-Buffering": "no"}
        )

    async def events(self) -> AsyncGenerator[bytes, None]:
        self.open += 1
        try:
            yield pace(PERIOD_S)
            while True:
                yield self.event()
                await asyncio.sleep(PERIOD_S)
        finally:
            self.open -= 1

    def event(self) -> bytes:
        """Return the current state as an event, cached for half a period."""
        created, event = self.newest
        if time.monotonic() - created > PERIOD_S / 2:
            event = b"data: %b\n\n" % msgspec.json.encode(self.view())
            self.newest = time.monotonic(), event
        return event


def pace(seconds: float) -> bytes:
    """Tell the browser its reconnect delay, and the page how often to expect updates."""
    return b"retry: %d\nevent: pace\ndata: %d\n\n" % (seconds * 1000, seconds)


@cache
def read(name: str) -> bytes:
    """Return the contents of a file in this package."""
    return Path(__file__).with_name(name).read_bytes()
