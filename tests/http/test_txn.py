"""POST /txn, DELETE /kv, and the query parameters of single writes: responses and errors."""

from __future__ import annotations

import json
from typing import Any

import pytest

from dengine._api import deletions
from dengine._core.base.interfaces import Status
from tests.http.harness import Client, Response, Server, get, request, serving


def txn(body: Any, *headers: bytes) -> bytes:
    return request(
        b"POST",
        b"/txn",
        *headers,
        body=body if isinstance(body, bytes) else json.dumps(body).encode(),
    )


def test_response_format() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            response = await client.fetch(
                txn(
                    {
                        "compare": [{"key": "a", "revision": 1}, {"prefix": "b/", "exists": False}],
                        "then": [
                            {"put": {"key": "b/1", "value_base64": "/w=="}},
                            {"get": {"key": "b/1"}},
                            {"add": {"key": "n", "n": -3}},
                            {"delete": {"key": "a"}},
                            {"keys": {"prefix": "b"}},
                            {"count": {}},
                            {"get": {"key": "none"}},
                            {
                                "txn": {
                                    "compare": [{"key": "a", "version": {">": 1}}],
                                    "otherwise": [{"delete_range": {"start": "b"}}],
                                }
                            },
                        ],
                        "otherwise": [{"get": {"key": "a"}}],
                    }
                )
            )
            assert response.headers["dengine-revision"] == "2"
            assert response.headers["content-type"] == "application/json"
            item = {"key": "b/1", "revision": 2, "created": 2, "version": 1}
            assert response.json == {
                "succeeded": True,
                "revision": 2,
                "number": 2,
                "results": [
                    {"revision": 2},
                    {**item, "value_base64": "/w=="},
                    {"value": -3},
                    {"deleted": True},
                    {"items": [item]},
                    {"count": 2},
                    None,
                    {"succeeded": False, "results": [{"deleted": 2}]},
                ],
            }
            response = await client.fetch(txn({"compare": [{"key": "a", "revision": 1}]}))
            assert response.json == {"succeeded": False, "revision": 2, "number": 0, "results": []}

    serving(test)


BAD: dict[bytes, str] = {
    b"": "The body is not valid JSON",
    b"{": "The body is not valid JSON",
    b"[]": "The body must be an object",
    b'{"if": []}': "The body must be an object",
    b"[" * 5000: "The body is not valid JSON",
    b'{"then": {"put": {}}}': "Then must be a list of dicts, not this dict",
    b'{"compare": [3]}': "In compare[0]: 3 is not a comparison",
    b'{"compare": [{"key": "a"}]}': "In compare[0]: nothing to compare; add one of value",
    b'{"compare": [{"revision": 1, "key": "a", "version": 1}]}': "In compare[0]: cannot compare",
    b'{"compare": [{"key": "a", "mod": 1}]}': "In compare[0]: unknown comparison field 'mod'",
    b'{"compare": [{"key": "a", "count": 1}]}': "In compare[0]: count requires a range",
    b'{"compare": [{"key": "a", "revision": "1"}]}': "In compare[0]: revision must be an integer",
    b'{"compare": [{"key": "a", "revision": {">=": 1}}]}': "In compare[0]: invalid revision",
    b'{"compare": [{"key": "a", "revision": -1}]}': "In compare[0]: revision must be an integer",
    b'{"compare": [{"key": "a", "exists": 1}]}': "In compare[0]: exists must be true or false",
    b'{"compare": [{"key": "a", "value": 1}]}': "In compare[0]: ",
    b'{"compare": [{"key": "a", "prefix": "a", "count": 1}]}': "In compare[0]: key cannot be",
    b'{"then": [{"set": {"key": "a"}}]}': "In then[0]: unknown operation 'set'; use one of ",
    b'{"then": [{"put": {"key": "a"}}]}': "In then[0]: a put requires a value",
    b'{"then": [{"put": {"value": "a"}}]}': "In then[0]: a key is required",
    b'{"then": [{"put": {"key": "", "value": "a"}}]}': "In then[0]: key must not be empty",
    b'{"then": [{"put": {"key": 1, "value": "a"}}]}': "In then[0]: ",
    b'{"then": [{"put": {"key": "a", "value": "a", "tll": 3}}]}': "In then[0]: put has no field",
    b'{"then": [{"put": {"key": "a", "value": "a", "ttl": 0}}]}': "In then[0]: ttl must be",
    b'{"then": [{"get": "a"}]}': "In then[0]: get must be a dict with key, not this str",
    b'{"then": [{"get": {"key": "a"}, "delete": {"key": "a"}}]}': "In then[0]: ",
    b'{"then": [{"add": {"key": "a", "n": 1.5}}]}': "In then[0]: n must be an integer",
    b'{"then": [{"delete_range": {}}]}': "In then[0]: a range without bounds would delete all keys",
    b'{"then": [{"items": {"start": "b", "end": "a"}}]}': "In then[0]: the range ends before",
    b'{"then": [{"items": {"limit": 0}}]}': "In then[0]: limit must be an integer",
    b'{"then": [{"put": {"key_base64": "=", "value": "a"}}]}': "Key_base64 is not valid base64",
    b'{"then": [{"txn": {"then": [{"get": {"key": ""}}]}}]}': "In then[0].then[0]: key must not",
    b'{"otherwise": [{}, {}]}': "In otherwise[0]: this dict is not an operation",
    b'{"then": [{"txn": {"then": [{"txn": {}}]}}]}': "In then[0].then[0]: transactions can be",
    b'{"then": [{"txn": {"compare": [{}]}}]}': "In then[0].compare[0]: nothing to compare",
}


@pytest.mark.parametrize("body", BAD)
def test_invalid_transaction_is_explained(body: bytes) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            response = await client.fetch(txn(body))
            assert (response.status, response.code) == (400, "bad_json")
            detail = response.json["detail"]
            assert detail.startswith(BAD[body]), detail
            assert "othing was changed" in detail or "nothing was written" in detail
            assert detail.endswith(".")
            assert server.driver.revision == 1
            assert (await client.fetch(get(b"/kv/a"))).status == 200

    serving(test)


def test_transaction_outcomes() -> None:
    """Covers the outcomes specific to transactions and those common to all writes."""

    async def test(server: Server) -> None:
        async with server.client() as client:
            text = {"then": [{"add": {"key": "a"}}]}
            response = await client.fetch(txn(text))
            assert response.code == "no_number"
            lease = {"then": [{"put": {"key": "a", "value": "", "lease": 7}}]}
            assert (await client.fetch(txn(lease))).code == "lease_gone"
            server.driver.hold = True
            for status, code in (
                ("TOO_MUCH", "transaction_too_large"),
                ("UNKNOWN", "outcome_unknown"),
                ("NOT_PROPOSED", "not_proposed"),
            ):
                client.send(txn(text))
                await server.eventually(lambda: server.driver.submitted == 1)
                server.driver.fail(Status[status])
                assert (await client.response()).code == code

    serving(test)


async def send(
    client: Client, method: bytes, path: bytes, *headers: bytes, body: bytes | None = None
) -> Response:
    return await client.fetch(request(method, path, *headers, body=body))


def test_range_delete() -> None:
    async def test(server: Server) -> None:
        for i in range(9):
            server.driver.put(b"r/%d" % i, b"")
        async with server.client() as client:
            assert (await send(client, b"DELETE", b"/kv?prefix=r/&limit=2")).json == {
                "revision": 11,
                "deleted": 2,
            }
            assert (await send(client, b"DELETE", b"/kv?prefix=r/&limit=0")).json == {
                "revision": 11,
                "deleted": 0,
            }
            assert (await send(client, b"DELETE", b"/kv?start=r/3&end=r/5")).json["deleted"] == 2
            assert (await send(client, b"DELETE", b"/kv?prefix=r/")).json["deleted"] == 5
            for query, expected in {
                b"": "A range without bounds",
                b"?prefix=": "A range without bounds",
                b"?limit=3": "A range without bounds",
                b"?prefx=a": "Unknown parameter",
                b"?prefix=a&limit=x": "The parameter limit=x",
                b"?start=b&end=a": "The range",
                b"?start=a&end=": "End is empty",
            }.items():
                response = await send(client, b"DELETE", b"/kv" + query)
                assert (response.status, response.code) == (400, "bad_query")
                assert response.json["detail"].startswith(expected), response.json["detail"]
            for condition in (b'If-Match: "1"', b"If-None-Match: *"):
                response = await send(client, b"DELETE", b"/kv?prefix=a", condition)
                assert "applies only to a single key" in response.json["detail"]
                response = await client.fetch(txn({}, condition))
                assert "applies only to a single key" in response.json["detail"]
            assert (await client.fetch(get(b"/kv/a"))).status == 200

    serving(test)


QUERIES: dict[bytes, str] = {
    b"ttl=": "Ttl must be",
    b"ttl=x": "Ttl must be",
    b"ttl=0": "Ttl must be",
    b"ttl=-1": "Ttl must be",
    b"ttl=nan": "Ttl must be",
    b"ttl=inf": "Ttl must be",
    b"ttl=1&ttl=2": "Invalid parameter ttl=2",
    b"lease=x": "Lease must be",
    b"lease=0": "Lease must be",
    b"ttl=1&lease=2": "Ttl and lease",
    b"lock=a": "Lock and token",
    b"token=3": "Lock and token",
    b"lock=a&token=x": "Token must be",
    b"lock=a&token=-1": "Token must be an integer",
    b"lock=%zz&token=1": "Invalid parameter lock=%zz",
    b"tll=3": "Invalid parameter tll=3",
    b"consistency=lease": "Invalid parameter consistency=lease",
}


@pytest.mark.parametrize("query", QUERIES)
def test_invalid_write_query_is_explained(query: bytes) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            response = await send(client, b"PUT", b"/kv/a?" + query, body=b"v")
            assert (response.status, response.code) == (400, "bad_query")
            assert response.json["detail"].startswith(QUERIES[query]), response.json["detail"]
            assert server.driver.revision == 1

    serving(test)


@pytest.mark.parametrize("query", [b"", b"&", b"&ttl=500&"])
def test_empty_parameters_of_a_write_are_ignored(query):
    async def test(server):
        async with server.client() as client:
            response = await send(client, b"PUT", b"/kv/a?" + query, body=b"v")
            assert response.json == {"revision": 2}

    serving(test)


def test_writes_under_a_lock() -> None:
    """The waiter with the lowest create revision holds the lock."""

    async def test(server: Server) -> None:
        server.driver.put(b"x/lock@1", b"")
        server.driver.put(b"x/lock@0", b"")
        async with server.client() as client:
            held = b"lock=x&token=2"
            assert (await send(client, b"PUT", b"/kv/k?" + held, body=b"v")).json == {"revision": 4}
            lost = b"lock=x&token=3"
            for method in (b"PUT", b"DELETE"):
                response = await send(client, method, b"/kv/k?" + lost)
                assert (response.status, response.code) == (409, "lease_gone")
                response = await send(client, method, b"/kv/k?" + held, b'If-Match: "9"')
                assert (response.code, response.json["revision"]) == ("conflict", 4)
            response = await send(client, b"DELETE", b"/kv/k?" + held, b"If-Match: *")
            assert response.json == {"revision": 5, "deleted": 1}
            response = await send(client, b"DELETE", b"/kv/k?" + held)
            assert response.json == {"revision": 5, "deleted": 0}
            response = await send(client, b"PUT", b"/kv/k?" + held, b"If-None-Match: *", body=b"v")
            assert response.json == {"revision": 6}

    serving(test)


@pytest.mark.parametrize(
    ("status", "problem"),
    [
        (Status.NOT_PROPOSED, {"status": 504, "code": "outcome_unknown"}),
        (
            Status.NO_SPACE,
            {"status": 500, "code": "partial_write", "cause": "no_space", "count": 2},
        ),
    ],
)
def test_partially_deleted_range_is_reported_as_such(
    monkeypatch: pytest.MonkeyPatch, status: Status, problem: dict[str, object]
) -> None:
    """A rejected chunk does not undo the chunks that were already deleted."""
    monkeypatch.setattr(deletions, "DELETE_CHUNK", 2)

    async def test(server: Server) -> None:
        for i in range(5):
            server.driver.put(b"r/%d" % i, b"")
        server.driver.hold = True
        async with server.client() as client:
            client.send(request(b"DELETE", b"/kv?prefix=r/"))
            await client.run_loop()
            server.driver.release()
            await client.run_loop()
            server.driver.fail(status)
            response = await client.response()
            assert problem.items() <= response.json.items()
            assert "2 keys were deleted" in response.json["detail"]
            client.send(request(b"DELETE", b"/kv?prefix=r/"))
            await client.run_loop()
            server.driver.fail(Status.NOT_PROPOSED)
            assert (await client.response()).code == "not_proposed"

    serving(test)
