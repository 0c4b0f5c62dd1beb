"""Arbitrary bytes, split arbitrarily, never cause an exception or a 5xx response."""

import asyncio
import re

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dengine._server.http.handler import Request, Response
from tests.http.harness import Server, serving
from tests.http.vectors import LIMITS, VECTORS

STATUS = re.compile(rb"HTTP/1\.1 (\d{3}) ")
LONG = re.compile(rb"[^\r\n]{%d}" % LIMITS["max_header_bytes"])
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


@settings(max_examples=300, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(PIECES, max_size=12), st.data())
def test_arbitrary_input_is_handled_however_it_is_split(
    pieces: list[bytes], data: st.DataObject
) -> None:
    whole = b"".join(pieces)
    cuts = data.draw(st.lists(st.integers(0, len(whole)), max_size=6).map(sorted))
    responses = []

    def feed(bounds: list[int]) -> None:
        async def test(server: Server) -> None:
            server.table["/echo"] = {"GET": echo, "POST": echo}
            async with server.client() as client:
                for start, end in zip([0, *bounds], [*bounds, len(whole)], strict=True):
                    client.send(whole[start:end])
                    await asyncio.sleep(0)
                client.writer.write_eof()
                responses.append(re.sub(rb"Date: [^\r]*", b"", await client.read_to_end()))

        serving(test, **LIMITS)

    feed([])
    feed(cuts)
    assert all(int(status) < 500 for response in responses for status in STATUS.findall(response))
    if LONG.search(whole):  # detecting an overlong line depends on the split
        return
    # A line that is both malformed and too long may get either status.
    one, other = [STATUS.findall(a.replace(b" 431 ", b" 400 ")) for a in responses]
    assert one == other
