"""Runs a handler and writes its response, with chunking, backpressure and error handling."""
import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
from email.utils import formatdate
from inspect import isawaitable

from dengine._core.http.response import REASONS, Problem
from dengine._core.http.server import ResponseWriter
from dengine._server.http.handler import Handler, Request, Response, problem_response

INTERNAL_ERROR = problem_response("Internal error; see the node's log. The request may or may not "
                                  "have been applied.", "internal_error", 500)

logger = logging.getLogger("dengine.http")


async def respond(handler: Handler, request: Request, writer: ResponseWriter) -> None:
    """Run the handler and send its response. If it raises, send a 500, or abort the connection if
    the response has already started."""
    try:
        response = handler(request)
        if isawaitable(response):
            response = await response
        if isinstance(response, Problem):
            writer.send_problem(response)
        elif isinstance(response.body, bytes):
            finish(writer, response)
        else:
            async with aclosing(response.body) as pieces:
                await stream(writer, response, pieces)
    except Exception:
        logger.exception("%s %s: the request handler failed", request.method, request.path)
        if writer.started:
            writer.abort()
        else:
            finish(writer, INTERNAL_ERROR)


def finish(writer: ResponseWriter, response: Response) -> None:
    """Write a complete response."""
    assert isinstance(response.body, bytes)
    body = b"" if writer.head_only else response.body
    writer.end(head(writer, response, len(response.body)) + body, response.status, response.code)


async def stream(writer: ResponseWriter, response: Response,
                 pieces: AsyncGenerator[bytes, None]) -> None:
    """Write a streamed response until it ends or the server stops it."""
    if writer.head_only:
        writer.end(head(writer, response, response.size), response.status, response.code)
        return
    if response.endless and not writer.mark_endless():
        writer.send_problem(Problem.HAS_STOPPED)
        return
    start = head(writer, response, response.size)
    chunked = response.size is None and not writer.is_http10
    ends_by_close = response.size is None and writer.is_http10
    if ends_by_close:
        writer.reset_on_close(True)
    if response.head_first:
        writer.write(start)
    try:
        sent = await write_pieces(writer, start, pieces, chunked)
        if response.size not in (None, sent):
            raise ValueError(f"the handler produced {sent} bytes instead of {response.size}")
    except asyncio.CancelledError:
        if not writer.stopping:
            raise
    if ends_by_close:
        writer.reset_on_close(False)
    last = b"0\r\n\r\n" if chunked else b""
    writer.end(last if writer.started else start + last, response.status, response.code)


async def write_pieces(writer: ResponseWriter, start: bytes, pieces: AsyncGenerator[bytes, None],
                       chunked: bool) -> int:
    """Write the pieces as the client reads them and return their total size. The head is sent with
    the first piece, so that an earlier failure can still produce an error response."""
    sent = 0
    async for piece in pieces:
        if piece:                       # an empty chunk would end the response
            data = b"%x\r\n%b\r\n" % (len(piece), piece) if chunked else piece
            writer.write(data if writer.started else start + data)
            sent += len(piece)
        await (writer.writable() or asyncio.sleep(0))
    return sent


def head(writer: ResponseWriter, response: Response, size: int | None) -> bytes:
    """Return the status line and headers. `size` is the body length, or None if unknown."""
    fields = {"Date": formatdate(usegmt=True), "Content-Type": response.content_type,
              "Cache-Control": "no-store"}
    if size is not None:
        fields["Content-Length"] = str(size)
    elif not writer.is_http10:
        fields["Transfer-Encoding"] = "chunked"
    if writer.closes:
        fields["Connection"] = "close"
    lines = [f"HTTP/1.1 {response.status} {REASONS[response.status]}",
             *(f"{name}: {value}" for name, value in {**fields, **response.headers}.items())]
    return "\r\n".join([*lines, "", ""]).encode("latin-1")
