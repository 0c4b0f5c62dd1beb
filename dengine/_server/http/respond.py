"""Runs a handler and writes its response, with chunking, backpressure and error handling."""

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
from inspect import isawaitable
from types import CoroutineType

from dengine._core.calls.engine import write_expires_ms
from dengine._core.calls.pacing import BUFFERED_BYTES
from dengine._core.http.response import Problem, head_of, title
from dengine._core.http.server import ResponseWriter
from dengine._server import gate
from dengine._server.gate import incidents
from dengine._server.gate.memory import Hold, NoRoom, response_memory
from dengine._server.http.handler import (
    PUTS_PATH,
    AbortResponse,
    Handler,
    Request,
    Response,
    error_response,
    problem_response,
)
from dengine.errors import OverloadedError

INTERNAL_ERROR = problem_response(
    "Internal error; see the node's log. The request may or may not have been applied.",
    "internal_error",
    500,
)
WRITE_BYTES = 2 * BUFFERED_BYTES  # bytes written at once; more than a stream's usual piece
WAIT_S = 1.0  # how long a request waits for memory before the client is told to retry

logger = logging.getLogger("dengine.http")


async def respond(handler: Handler, request: Request, writer: ResponseWriter) -> None:
    """Run the handler and send its response. If it raises, send a 500, or abort the connection if
    the response has already started."""
    work = gate.begin(request, request.path)
    try:
        writes = request.method not in ("GET", "HEAD")
        if is_keyed := writes and (
            "idempotency-key" in request.headers or request.path == PUTS_PATH
        ):
            write_expires_ms.set(writer.expires_ms)
        # The turn comes first, so that the deadlines are checked after the wait.
        if (turn := work.turn(size := len(request.body))) is not None:
            await turn
            if writer.refuse_if_expired():
                return None
        if size > incidents.COSTLY_BYTES:
            incidents.note_size(size)
        # This loop inlines `Hold.run`, which would add two coroutines to every request.
        while True:
            if is_keyed and writer.is_late:
                return writer.send_problem(Problem.PROPOSED_NOTHING)  # see idempotency.py
            try:
                response = handler(request)
                # The test of the type is a faster way to recognize the usual case.
                if type(response) is CoroutineType or isawaitable(response):
                    response = await response
                if not isinstance(response, Response):
                    incidents.note_refusal(title(response)[1])
                    return writer.send_problem(response)
                if response.calls or response.status >= 400:
                    count(writer, response)
                if isinstance(response.body, bytes):
                    if len(response.body) <= BUFFERED_BYTES:
                        return writer.finish(response)
                    work.is_final = writes
                    work.reserve(len(response.body))
                break
            except NoRoom as error:
                size = error.size
                # Replacing the response frees its body during the wait.
                response = Problem.TOO_BUSY
            await work.wait(size, WAIT_S)
        work.is_stream = True
        await send_long(writer, response)
    except AbortResponse:
        writer.abort()
    except Exception as error:
        if isinstance(error, OverloadedError) and not writer.started:
            incidents.note_refusal("overloaded")
            return writer.finish(error_response(error, "overloaded"))
        path = incidents.quoted_target(request.path)
        logger.exception("%s %s: the request handler failed", request.method, path)
        if writer.started:
            writer.abort()
        else:
            writer.finish(INTERNAL_ERROR)
    finally:
        if work.size:
            work.release()


def count(writer: ResponseWriter, response: Response) -> None:
    """Count the calls that were combined in a request, and log those that have met a limit."""
    if response.calls:
        writer.count(response.calls)
    for code in (response.code, *(code for _, status, code in response.calls if status >= 400)):
        incidents.note_refusal(code)


async def send_long(writer: ResponseWriter, response: Response) -> None:
    if not isinstance(response.body, bytes):
        async with aclosing(response.body) as pieces:
            await stream(writer, response, pieces)
    elif writer.head_only:
        writer.finish(response)
    else:
        try:
            await write_large(writer, response.body, head_of(writer, response, len(response.body)))
            writer.end(b"", response.status, response.code)
        finally:
            # The size is logged last, so that the client does not wait for the logging.
            incidents.note_size(len(response.body))


async def write_large(writer: ResponseWriter, data: bytes, head: bytes = b"") -> None:
    """Write as the client reads, since what the transport buffers is not counted."""
    view = memoryview(data)
    for at in range(0, len(data), WRITE_BYTES):
        # The transport gets a copy, because a view would keep all of `data` in memory.
        writer.write(head + view[at : at + WRITE_BYTES])
        head = b""
        if (writable := writer.writable()) is not None:
            await writable
            # Sending counts as small work, since it frees memory that others may be waiting for.
            await gate.admit(gate.SMALL)


async def stream(
    writer: ResponseWriter, response: Response, pieces: AsyncGenerator[bytes, None]
) -> None:
    """Write a streamed response until it ends or the server stops it."""
    if writer.head_only:
        writer.end(head_of(writer, response, response.size), response.status, response.code)
        return
    if response.endless and not writer.mark_endless():
        writer.send_problem(Problem.HAS_STOPPED)
        return
    start = head_of(writer, response, response.size)
    chunked = response.size is None and not writer.is_http10
    ends_by_close = response.size is None and writer.is_http10
    if ends_by_close:
        writer.reset_on_close(True)
    if response.head_first:
        writer.write(start)
    try:
        sent = await write_pieces(writer, start, pieces, chunked, response)
        if response.size not in (None, sent):
            raise ValueError(f"the handler produced {sent} bytes instead of {response.size}")
    except asyncio.CancelledError:
        if not writer.stopping:
            raise
    if ends_by_close:
        writer.reset_on_close(False)
    last = b"0\r\n\r\n" if chunked else b""
    writer.end(last if writer.started else start + last, response.status, response.code)


async def write_pieces(
    writer: ResponseWriter,
    start: bytes,
    pieces: AsyncGenerator[bytes, None],
    chunked: bool,
    response: Response,
) -> int:
    """Write the pieces as the client reads them and return their total size. The head is sent with
    the first piece, so that an earlier failure can still produce an error response."""
    sent = 0
    memory = response_memory()
    work = gate.current()
    # A watch waits behind large requests only to encode a large event, and a backup never does.
    is_urgent = response.endless or response.size is not None
    keeps_turn = True
    async for piece in pieces:
        size = len(piece)
        if piece:  # an empty chunk would end the response
            sent += size
            if chunked:
                piece = b"%x\r\n%b\r\n" % (len(piece), piece)
            if not writer.started:
                piece = start + piece
            if len(piece) <= WRITE_BYTES:
                writer.write(piece)
            else:
                await write_counted(writer, piece)
            del piece
        # A range sends two pieces in each turn, which makes up for the cost of taking turns.
        keeps_turn = not (keeps_turn or is_urgent or size > WRITE_BYTES or memory.is_full())
        if (writable := writer.writable()) is None and keeps_turn:
            continue
        if writable is not None:
            await writable
        # Two kinds of response do not wait for room here. An endless stream does so itself, and the
        # results of a final request are freed only by sending them.
        if not (response.endless or work.is_final):
            await memory.room(work.size)
        await gate.step(min(size, gate.SMALL) if is_urgent else size)
    if not is_urgent:
        incidents.note_size(sent)
    return sent


async def write_counted(writer: ResponseWriter, piece: bytes) -> None:
    hold = Hold()
    hold.set(len(piece))
    try:
        # Wait for a turn, because many streams can get their pieces in the same iteration.
        await gate.admit(gate.SMALL)
        await write_large(writer, piece)
    except asyncio.CancelledError:  # the stream cannot end in the middle of a chunk
        writer.abort()
        raise
    finally:
        hold.release()
