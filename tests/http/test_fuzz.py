"""Arbitrary bytes, split arbitrarily, never cause an exception or a 5xx response."""

import asyncio
import re
import socket
from contextlib import suppress

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dengine._server.http.handler import Request, Response
from tests.http.harness import TIMEOUT_S, Server, serving
from tests.http.vectors import LIMITS, VECTORS

STATUS = re.compile(rb"HTTP/1\.1 (\d{3}) ")
LONG = re.compile(rb"[^\r\n]{%d}" % LIMITS["max_header_bytes"])
ASKS_TO_CLOSE = re.compile(rb"(?i)connection:[^\r]*close|HTTP/1\.0")
PIECES = st.one_of(
    st.sampled_from([data for data, *_ in VECTORS.values()]),
    st.binary(max_size=40),
    st.sampled_from(
        [
            b"\r\n",
            b"GET ",
            b"POST ",
            b"/kv/a",
            b"/echo",
            b" HTTP/1.1\r\n",
            b"Host: x\r\n",
            b"0\r\n\r\n",
            b"Content-Length: 5\r\n",
            b"Transfer-Encoding: chunked\r\n",
            b"5\r\nhello\r\n",
            b"Connection: close\r\n",
            b"Connection: upgrade\r\nUpgrade: x\r\n",
            b"Expect: 100-continue\r\n",
            b"%",
            b"\x00",
            b":",
        ]
    ),
)


async def echo(received: Request) -> Response:
    return Response(received.body, "text/plain")


def feed(whole: bytes, cuts: list[int]) -> bytes:
    """Use a plain socket, since a stream discards what it has received if a reset follows."""
    received = bytearray()
    # Only a client that goes on sending after it asked to close may be reset.
    allowed = [ConnectionError] if ASKS_TO_CLOSE.search(whole) else []

    async def test(server: Server) -> None:
        server.table["/echo"] = {"GET": echo, "POST": echo}
        loop = asyncio.get_running_loop()
        accepted, client = socket.socketpair()
        client.setblocking(False)
        server.transports.append((await loop.connect_accepted_socket(server.http, accepted))[0])
        with client, suppress(*allowed):
            async with asyncio.timeout(TIMEOUT_S):
                with suppress(*allowed):
                    for start, end in zip([0, *cuts], [*cuts, len(whole)], strict=True):
                        await loop.sock_sendall(client, whole[start:end])
                        await asyncio.sleep(0)
                    client.shutdown(socket.SHUT_WR)
                while part := await loop.sock_recv(client, 65536):
                    received.extend(part)

    serving(test, **LIMITS)
    return bytes(received)


def test_input_after_connection_close_keeps_the_response() -> None:
    whole = b"GET /kv/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\nGET "
    for cut in range(len(whole)):
        for cuts in ([cut], [cut, cut]):
            assert STATUS.findall(feed(whole, cuts)) == [b"200"], cuts


@settings(max_examples=300, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(PIECES, max_size=12), st.data())
@pytest.mark.long
def test_arbitrary_input_is_handled_however_it_is_split(
    pieces: list[bytes], data: st.DataObject
) -> None:
    whole = b"".join(pieces)
    cuts = data.draw(st.lists(st.integers(0, len(whole)), max_size=6).map(sorted))
    responses = [feed(whole, []), feed(whole, cuts)]
    assert all(int(status) < 500 for response in responses for status in STATUS.findall(response))
    if LONG.search(whole):  # detecting an overlong line depends on the split
        return
    # A line that is both malformed and too long may get either status.
    one, other = [STATUS.findall(a.replace(b" 431 ", b" 400 ")) for a in responses]
    assert one == other
