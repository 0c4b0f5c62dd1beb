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

import msgspec

from dengine._core.http.response import Problem
from dengine._server.http.handler import Answer, Request
from dengine._server.http.page.template import filled
from dengine._server.http.page.view import Past, Shown, State, shown

FILES = {"page.css": "text/css", "page.js": "text/javascript", "icon.svg": "image/svg+xml"}
# The page loads nothing from other origins and runs no inline code, whatever data it displays.
HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
                               "img-src 'self'; connect-src 'self'; base-uri 'none'; "
                               "form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff", "Referrer-Policy": "no-referrer"}
MOST = 16                   # live pages at once; the other connections are left for health checks
PERIOD_S = 1.0              # between updates
RARELY_S = 5                # polling interval for pages beyond MAX_STREAMS


class Page:
    """A node's status page. `state` returns the node's overview; `stopping` reports a shutdown."""

    def __init__(self, state: Callable[[], State], stopping: Callable[[], bool]) -> None:
        self.state = state
        self.stopping = stopping
        self.past = Past()
        self.open = 0                           # number of open streams
        self.newest = 0.0, b""                  # (creation time, event), shared by all streams

    def shown(self) -> Shown:
        return shown(self.state(), self.past, stopping=self.stopping())

    def show(self, _: Request) -> Answer:
        """Render the page with the current state."""
        page = filled(read("page.html").decode(), self.shown())
        return Answer(page.encode(), "text/html; charset=utf-8", headers=HEADERS)

    def file(self, request: Request) -> Answer | Problem:
        """Serve one of the page's static files."""
        name = request.path.rpartition("/")[2]
        if name not in FILES or request.path != f"/page/{name}":
            return Problem.NO_CHECK
        return Answer(read(name), f"{FILES[name]}; charset=utf-8", headers=HEADERS)

    def follow(self, _: Request) -> Answer:
        """Stream the state every second as server-sent events. With too many viewers, send a single
        event and let the browser reconnect later."""
        if self.open >= MOST:
            return Answer(pace(RARELY_S) + self.event(), "text/event-stream")
        return Answer(self.events(), "text/event-stream", endless=True,
                      headers={"X-Accel-Buffering": "no"})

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
        made, event = self.newest
        if time.monotonic() - made > PERIOD_S / 2:
            event = b"data: %b\n\n" % msgspec.json.encode(self.shown())
            self.newest = time.monotonic(), event
        return event


def pace(seconds: float) -> bytes:
    """Tell the browser its reconnect delay, and the page how often to expect updates."""
    return b"retry: %d\nevent: pace\ndata: %d\n\n" % (seconds * 1000, seconds)


@cache
def read(name: str) -> bytes:
    """Return the contents of a file in this package."""
    return Path(__file__).with_name(name).read_bytes()
