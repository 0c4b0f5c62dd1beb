"""The status page, served at `/` on the health port, and its live updates.

The content comes from view.py and the layout from page.html and page.css. With no viewers, the
only work is sampling the counters.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cache
from inspect import isawaitable
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from dengine._core.http.response import Problem
from dengine._server.http.handler import Handler, Request, Response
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
CACHE_S = 0.5
UPDATE = "application/x-dengine-view"  # what page.js accepts
HTML = "text/html; charset=utf-8"
BASIC = 'Basic realm="dengine", charset="UTF-8"'


class Page:
    """A node's status page. `state` returns the node's overview; `stopping` reports a shutdown."""

    def __init__(self, state: Callable[[], AdminStatus], stopping: Callable[[], bool]) -> None:
        self.state = state
        self.stopping = stopping
        self.history = History()
        self.newest = 0.0, b""  # (creation time, update), shared by all viewers

    def view(self) -> View:
        return build_view(self.state(), self.history, stopping=self.stopping())

    def index(self, _: Request) -> Response:
        """Render the page with the current state."""
        page = render(read("page.html").decode(), self.view())
        return Response(page.encode(), HTML, headers=HEADERS)

    def file(self, request: Request) -> Response | Problem:
        """Serve one of the page's static files."""
        name = request.path.rpartition("/")[2]
        if name not in FILES or request.path != f"/page/{name}":
            return Problem.NO_CHECK
        return Response(read(name), f"{FILES[name]}; charset=utf-8", headers=HEADERS)

    def update(self, _: Request) -> Response:
        """Return the current view. The page polls, since a browser allows few streams per host."""
        if time.monotonic() - self.newest[0] > CACHE_S:
            self.newest = time.monotonic(), msgspec.json.encode(self.view())
        return Response(self.newest[1], headers={"Cache-Control": "no-store"})


def with_sign_in(protected: Handler) -> Handler:
    """Turn the refusals of a page's route into what a browser needs.

    A browser prompts for a 401 with Basic, which suits the page but not its updates. A token that
    a node without a leader does not know gets a 401 too, or the browser would send it for ever.
    """

    async def handler(request: Request) -> Response | Problem:
        response = protected(request)
        response = await response if isawaitable(response) else response
        if isinstance(response, Response) and response.status == 200:
            return response
        accepted = request.headers.get("accept", "")
        if request.path == "/" and "text/html" in accepted:
            headers = HEADERS | {"WWW-Authenticate": BASIC}
            return Response(read("sign-in.html"), HTML, 401, "no_token", headers)
        if accepted == UPDATE:
            return Response(status=401, code="no_token", headers={"WWW-Authenticate": "Bearer"})
        return response

    return handler


@cache
def read(name: str) -> bytes:
    """Return the contents of a file in this package."""
    return Path(__file__).with_name(name).read_bytes()


def read_all() -> None:
    for name in ("page.html", "sign-in.html", *FILES):
        read(name)
