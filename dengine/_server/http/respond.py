"""Runs a handler and writes its response, with chunking, backpressure and error handling."""
import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
from email.utils import formatdate
from inspect import isawaitable

from dengine._core.http.response import REASONS, Problem
from dengine._core.http.server import Reply
from dengine._server.http.handler import Answer, Handler, Request, refusal

FAULT = refusal("Internal error; see the node's log. The request may or may not have been applied.",
                "internal_error", 500)

logger = logging.getLogger("dengine.http")


async def respond(handler: Handler, request: Request, reply: Reply) -> None:
    """Run the handler and send its response. If it raises, send a 500, or abort the connection if
    the response has already started."""
    try:
        answer = handler(request)
        if isawaitable(answer):
            answer = await answer
        if isinstance(answer, Problem):
            reply.refuse(answer)
        elif isinstance(answer.body, bytes):
            finish(reply, answer)
        else:
            async with aclosing(answer.body) as pieces:
                await stream(reply, answer, pieces)
    except Exception:
        logger.exception("%s %s: the request handler failed", request.method, request.path)
        if reply.begun:
            reply.drop()
        else:
            finish(reply, FAULT)


def finish(reply: Reply, answer: Answer) -> None:
    """Write a complete response."""
    assert isinstance(answer.body, bytes)
    body = b"" if reply.bare else answer.body
    reply.end(head(reply, answer, len(answer.body)) + body, answer.status, answer.code)


async def stream(reply: Reply, answer: Answer, pieces: AsyncGenerator[bytes, None]) -> None:
    """Write a streamed response until it ends or the server stops it."""
    if reply.bare:
        reply.end(head(reply, answer, answer.size), answer.status, answer.code)
        return
    if answer.endless and not reply.lasts():
        reply.refuse(Problem.HAS_STOPPED)
        return
    start = head(reply, answer, answer.size)
    chunked = answer.size is None and not reply.old
    ends_by_close = answer.size is None and reply.old
    if ends_by_close:
        reply.reset_if_lost(True)
    try:
        sent = await pour(reply, start, pieces, chunked)
        if answer.size not in (None, sent):
            raise ValueError(f"the handler produced {sent} bytes instead of {answer.size}")
    except asyncio.CancelledError:
        if not reply.stopping:
            raise
    if ends_by_close:
        reply.reset_if_lost(False)
    last = b"0\r\n\r\n" if chunked else b""
    reply.end(last if reply.begun else start + last, answer.status, answer.code)


async def pour(reply: Reply, start: bytes, pieces: AsyncGenerator[bytes, None],
               chunked: bool) -> int:
    """Write the pieces as the client reads them and return their total size. The head is sent with
    the first piece, so that an earlier failure can still produce an error response."""
    sent = 0
    async for piece in pieces:
        if piece:                       # an empty chunk would end the response
            data = b"%x\r\n%b\r\n" % (len(piece), piece) if chunked else piece
            reply.write(data if reply.begun else start + data)
            sent += len(piece)
        await (reply.room() or asyncio.sleep(0))
    return sent


def head(reply: Reply, answer: Answer, size: int | None) -> bytes:
    """Return the status line and headers. `size` is the body length, or None if unknown."""
    fields = {"Date": formatdate(usegmt=True), "Content-Type": answer.content_type,
              "Cache-Control": "no-store"}
    if size is not None:
        fields["Content-Length"] = str(size)
    elif not reply.old:
        fields["Transfer-Encoding"] = "chunked"
    if reply.closes:
        fields["Connection"] = "close"
    lines = [f"HTTP/1.1 {answer.status} {REASONS[answer.status]}",
             *(f"{name}: {value}" for name, value in {**fields, **answer.headers}.items())]
    return "\r\n".join([*lines, "", ""]).encode("latin-1")
