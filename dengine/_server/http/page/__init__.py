"""The page of a node, for people: `/` on its health port, and how the page stays up to date.

It decides what is served where, and how many may look at once. What the page says is decided in
`shown`, how it looks in page.html and page.css. While nobody looks only samples are kept.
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
# The page loads nothing from elsewhere and runs nothing that stands in it, whatever it shows.
HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
                               "img-src 'self'; connect-src 'self'; base-uri 'none'; "
                               "form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff", "Referrer-Policy": "no-referrer"}
MOST = 16                   # pages that are kept up to date at once; the checks have the other
                            # connections
PERIOD_S = 1.0              # between two states
RARELY_S = 5                # the same for a page beyond MOST, which asks anew each time


class Page:
    """Of one node, of which `state` gives all that it knows; `stopping`: whether it ends soon."""

    def __init__(self, state: Callable[[], State], stopping: Callable[[], bool]) -> None:
        self.state = state
        self.stopping = stopping
        self.past = Past()
        self.open = 0                           # streams
        self.newest = 0.0, b""                  # when it was made, and the event: all get the same

    def shown(self) -> Shown:
        return shown(self.state(), self.past, stopping=self.stopping())

    def show(self, _: Request) -> Answer:
        """The page, with the state of now."""
        page = filled(read("page.html").decode(), self.shown())
        return Answer(page.encode(), "text/html; charset=utf-8", headers=HEADERS)

    def file(self, request: Request) -> Answer | Problem:
        """What the page is made of."""
        name = request.path.rpartition("/")[2]
        if name not in FILES or request.path != f"/page/{name}":
            return Problem.NO_CHECK
        return Answer(read(name), f"{FILES[name]}; charset=utf-8", headers=HEADERS)

    def follow(self, _: Request) -> Answer:
        """The state of each second, as server-sent events. Where too many look already it is one
        event, and the browser asks again a bit later."""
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
        """One state is enough for all who look within the same half of a second."""
        made, event = self.newest
        if time.monotonic() - made > PERIOD_S / 2:
            event = b"data: %b\n\n" % msgspec.json.encode(self.shown())
            self.newest = time.monotonic(), event
        return event


def pace(seconds: float) -> bytes:
    """Tells the browser when to ask again, and the page when it may call a silence one."""
    return b"retry: %d\nevent: pace\ndata: %d\n\n" % (seconds * 1000, seconds)


@cache
def read(name: str) -> bytes:
    """A file that lies beside this one."""
    return Path(__file__).with_name(name).read_bytes()
