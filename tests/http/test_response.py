"""Pins the complete response to a write, so that any added or removed header or field fails."""

import pytest

from tests.http.harness import Server, request, serving


@pytest.mark.parametrize(
    ("sent", "tag", "body"),
    [
        (request(b"PUT", b"/kv/a", body=b"two"), {"etag": '"2"'}, b'{"revision":2}'),
        (
            request(b"POST", b"/kv", body=b'{"key":"a","value":""}'),
            {"etag": '"2"'},
            b'{"revision":2}',
        ),
        (request(b"DELETE", b"/kv/a"), {}, b'{"revision":2,"deleted":1}'),
    ],
    ids=["put", "post", "delete"],
)
def test_write_response(sent: bytes, tag: dict[str, str], body: bytes) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            last = request(b"GET", b"/kv/a", b"Connection: close")
            response = await client.fetch(sent + last)
            assert (response.status, response.body) == (200, body)
            assert response.headers.pop("date")
            assert response.headers == {
                **tag,
                "dengine-revision": "2",
                "content-type": "application/json",
                "content-length": str(len(body)),
            }
            rest = await client.read_to_end()
            assert rest.startswith(b"HTTP/1.1 "), "the body exceeds Content-Length"

    serving(test)
