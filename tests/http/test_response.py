"""The whole answer to a write: a header or field that is added or lost fails here."""
import pytest

from tests.http.harness import Server, request, serving


@pytest.mark.parametrize(("asked", "tag", "body"), [
    (request(b"PUT", b"/kv/a", body=b"two"), {"etag": '"2"'}, b'{"revision":2}'),
    (request(b"POST", b"/kv", body=b'{"key":"a","value":""}'), {"etag": '"2"'}, b'{"revision":2}'),
    (request(b"DELETE", b"/kv/a"), {}, b'{"revision":2,"deleted":1}'),
], ids=["put", "post", "delete"])
def test_the_answer_to_a_write(asked: bytes, tag: dict[str, str], body: bytes) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            last = request(b"GET", b"/kv/a", b"Connection: close")
            answer = await client.ask(asked + last)
            assert (answer.status, answer.body) == (200, body)
            assert answer.headers.pop("date")
            assert answer.headers == {**tag, "dengine-revision": "2",
                                      "content-type": "application/json",
                                      "content-length": str(len(body))}
            assert (await client.rest()).startswith(b"HTTP/1.1 "), "the body is longer than it says"

    serving(test)
