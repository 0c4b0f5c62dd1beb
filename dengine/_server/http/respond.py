"""Runs a handler and writes its answer: head, chunks, back-pressure, and what a fault becomes.

It does not know which handler that is, nor when its turn on the connection has come.
"""
import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
from email.utils import formatdate
from inspect import isawaitable

from dengine._core.http.response import REASONS, Problem
from dengine._core.http.server import Reply
from dengine._server.http.handler import Answer, Handler, Request, refusal

FAULT = refusal("The node could not answer because of a fault of its own, which its log names. "
                "Whether something was changed is unknown.", "internal_error", 500)

logger = logging.getLogger("dengine.http")


async def respond(handler: Handler, request: Request, reply: Reply) -> None:
    """Answers the request. After a fault the client gets a problem, or notices that a part of the
    answer is missing."""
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
        logger.exception("%s %s: the handler of this request failed", request.method, request.path)
        if reply.begun:
            reply.drop()
        else:
            finish(reply, FAULT)


def finish(reply: Reply, answer: Answer) -> None:
    """Writes a whole answer."""
    assert isinstance(answer.body, bytes)
    body = b"" if reply.bare else answer.body
    reply.end(head(reply, answer, len(answer.body)) + body, answer.status, answer.code)


async def stream(reply: Reply, answer: Answer, pieces: AsyncGenerator[bytes, None]) -> None:
    """Writes an answer of pieces, to its end or until the server ends it."""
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
            raise ValueError(f"the handler gave {sent} bytes, not {answer.size}")
    except asyncio.CancelledError:
        if not reply.stopping:
            raise
    if ends_by_close:
        reply.reset_if_lost(False)
    last = b"0\r\n\r\n" if chunked else b""
    reply.end(last if reply.begun else start + last, answer.status, answer.code)


async def pour(reply: Reply, start: bytes, pieces: AsyncGenerator[bytes, None],
               chunked: bool) -> int:
    """Writes each piece when the client takes more; returns how many bytes they had. The head goes
    with the first one: until then a fault can still be told."""
    sent = 0
    async for piece in pieces:
        if piece:                       # an empty chunk would end the answer
            data = b"%x\r\n%b\r\n" % (len(piece), piece) if chunked else piece
            reply.write(data if reply.begun else start + data)
            sent += len(piece)
        await (reply.room() or asyncio.sleep(0))
    return sent


def head(reply: Reply, answer: Answer, size: int | None) -> bytes:
    """`size`: of the body; None: it is not known."""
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
