"""POST /txn, DELETE /kv, and what the query of a single write may say: answers and refusals."""
from __future__ import annotations

import json
from typing import Any

import pytest

from dengine._core.base.interfaces import Status
from dengine._core.calls import writes
from tests.http.harness import Answer, Client, Server, get, request, serving


def txn(said: Any, *headers: bytes) -> bytes:
    return request(b"POST", b"/txn", *headers,
                   body=said if isinstance(said, bytes) else json.dumps(said).encode())


def test_what_an_answer_looks_like() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            answer = await client.ask(txn({
                "compare": [{"key": "a", "revision": 1}, {"prefix": "b/", "exists": False}],
                "then": [{"put": {"key": "b/1", "value_base64": "/w=="}}, {"get": {"key": "b/1"}},
                         {"add": {"key": "n", "n": -3}}, {"delete": {"key": "a"}},
                         {"keys": {"prefix": "b"}}, {"count": {}}, {"get": {"key": "none"}},
                         {"txn": {"compare": [{"key": "a", "version": {">": 1}}],
                                  "otherwise": [{"delete_range": {"start": "b"}}]}}],
                "otherwise": [{"get": {"key": "a"}}]}))
            assert answer.headers["dengine-revision"] == "2"
            assert answer.headers["content-type"] == "application/json"
            item = {"key": "b/1", "revision": 2, "created": 2, "version": 1}
            assert answer.json == {"succeeded": True, "revision": 2, "number": 2, "results": [
                {"revision": 2}, {**item, "value_base64": "/w=="}, {"value": -3}, {"deleted": True},
                {"items": [item]}, {"count": 2}, None,
                {"succeeded": False, "results": [{"deleted": 2}]}]}
            answer = await client.ask(txn({"compare": [{"key": "a", "revision": 1}]}))
            assert answer.json == {"succeeded": False, "revision": 2, "number": 0, "results": []}

    serving(test)


BAD: dict[bytes, str] = {
    b"": "The body is not valid JSON",
    b"{": "The body is not valid JSON",
    b"[]": "The body must be an object with only compare, then and otherwise",
    b'{"if": []}': "The body must be an object with only compare, then and otherwise",
    b"[" * 5000: "The body is not valid JSON",
    b'{"then": {"put": {}}}': "Then must be a list of dicts, not {'put': {}}",
    b'{"compare": [3]}': "In compare[0]: 3 is not a comparison",
    b'{"compare": [{"key": "a"}]}': "In compare[0]: nothing to compare; add one of value",
    b'{"compare": [{"revision": 1, "key": "a", "version": 1}]}': "In compare[0]: cannot compare both",
    b'{"compare": [{"key": "a", "mod": 1}]}': "In compare[0]: unknown comparison field 'mod'",
    b'{"compare": [{"key": "a", "count": 1}]}': "In compare[0]: count requires a range",
    b'{"compare": [{"key": "a", "revision": "1"}]}': "In compare[0]: revision must be an integer",
    b'{"compare": [{"key": "a", "revision": {">=": 1}}]}': "In compare[0]: invalid revision comparison",
    b'{"compare": [{"key": "a", "revision": -1}]}': "In compare[0]: revision must be an integer",
    b'{"compare": [{"key": "a", "exists": 1}]}': "In compare[0]: exists must be true or false",
    b'{"compare": [{"key": "a", "value": 1}]}': "In compare[0]: ",
    b'{"compare": [{"key": "a", "prefix": "a", "count": 1}]}': "In compare[0]: key cannot be combined",
    b'{"then": [{"set": {"key": "a"}}]}': "In then[0]: unknown operation 'set'; use one of ",
    b'{"then": [{"put": {"key": "a"}}]}': "In then[0]: a put requires a value",
    b'{"then": [{"put": {"value": "a"}}]}': "In then[0]: a key is required",
    b'{"then": [{"put": {"key": "", "value": "a"}}]}': "In then[0]: key must not be empty",
    b'{"then": [{"put": {"key": 1, "value": "a"}}]}': "In then[0]: ",
    b'{"then": [{"put": {"key": "a", "value": "a", "tll": 3}}]}': "In then[0]: put has no field",
    b'{"then": [{"put": {"key": "a", "value": "a", "ttl": 0}}]}': "In then[0]: ttl must be a number",
    b'{"then": [{"get": "a"}]}': "In then[0]: get must be a dict with key, not 'a'",
    b'{"then": [{"get": {"key": "a"}, "delete": {"key": "a"}}]}': "In then[0]: ",
    b'{"then": [{"add": {"key": "a", "n": 1.5}}]}': "In then[0]: n must be an integer",
    b'{"then": [{"delete_range": {}}]}': "In then[0]: a range without bounds would delete all keys",
    b'{"then": [{"items": {"start": "b", "end": "a"}}]}': "In then[0]: the range ends before",
    b'{"then": [{"items": {"limit": 0}}]}': "In then[0]: limit must be an integer",
    b'{"then": [{"put": {"key_base64": "=", "value": "a"}}]}': "Key_base64 is not valid base64",
    b'{"otherwise": [{}, {}]}': "In otherwise[0]: {} is not an operation",
    b'{"then": [{"txn": {"then": [{"txn": {}}]}}]}': "In then[0].then[0]: transactions can be nested",
    b'{"then": [{"txn": {"compare": [{}]}}]}': "In then[0].compare[0]: nothing to compare",
}


@pytest.mark.parametrize("body", BAD)
def test_what_is_wrong_is_said(body: bytes) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            answer = await client.ask(txn(body))
            assert (answer.status, answer.code) == (400, "bad_json")
            said = answer.json["detail"]
            assert said.startswith(BAD[body]), said
            assert "othing was changed" in said or "nothing was written" in said
            assert said.endswith(".")
            assert server.driver.revision == 1
            assert (await client.ask(get(b"/kv/a"))).status == 200

    serving(test)


def test_what_a_transaction_comes_to() -> None:
    """Those outcomes that only it has, and those that all writes have."""
    async def test(server: Server) -> None:
        async with server.client() as client:
            text = {"then": [{"add": {"key": "a"}}]}
            answer = await client.ask(txn(text))
            assert answer.code == "no_number"
            lease = {"then": [{"put": {"key": "a", "value": "", "lease": 7}}]}
            assert (await client.ask(txn(lease))).code == "lease_gone"
            server.driver.hold = True
            for status, code in (("TOO_MUCH", "transaction_too_large"), ("UNKNOWN",
                                 "outcome_unknown"), ("NOT_PROPOSED", "not_proposed")):
                client.send(txn(text))
                await server.eventually(lambda: server.driver.submitted == 1)
                server.driver.fail(Status[status])
                assert (await client.answer()).code == code

    serving(test)


async def ask(client: Client, method: bytes, path: bytes, *headers: bytes,
              body: bytes | None = None) -> Answer:
    return await client.ask(request(method, path, *headers, body=body))


def test_a_range_is_deleted() -> None:
    async def test(server: Server) -> None:
        for i in range(9):
            server.driver.put(b"r/%d" % i, b"")
        async with server.client() as client:
            assert (await ask(client, b"DELETE", b"/kv?prefix=r/&limit=2")).json == {
                "revision": 11, "deleted": 2}
            assert (await ask(client, b"DELETE", b"/kv?prefix=r/&limit=0")).json == {
                "revision": 11, "deleted": 0}
            assert (await ask(client, b"DELETE", b"/kv?start=r/3&end=r/5")).json["deleted"] == 2
            assert (await ask(client, b"DELETE", b"/kv?prefix=r/")).json["deleted"] == 5
            for query, said in {
                    b"": "A range without bounds", b"?prefix=": "A range without bounds",
                    b"?limit=3": "A range without bounds", b"?prefx=a": "Unknown parameter",
                    b"?prefix=a&limit=x": "The parameter limit=x", b"?start=b&end=a": "The range",
            }.items():
                answer = await ask(client, b"DELETE", b"/kv" + query)
                assert (answer.status, answer.code) == (400, "bad_query")
                assert answer.json["detail"].startswith(said), answer.json["detail"]
            for condition in (b'If-Match: "1"', b"If-None-Match: *"):
                answer = await ask(client, b"DELETE", b"/kv?prefix=a", condition)
                assert "applies only to a single key" in answer.json["detail"]
                answer = await client.ask(txn({}, condition))
                assert "applies only to a single key" in answer.json["detail"]
            assert (await client.ask(get(b"/kv/a"))).status == 200

    serving(test)


QUERIES: dict[bytes, str] = {
    b"ttl=": "Ttl must be", b"ttl=x": "Ttl must be", b"ttl=0": "Ttl must be", b"ttl=-1": "Ttl must be",
    b"ttl=nan": "Ttl must be", b"ttl=inf": "Ttl must be", b"ttl=1&ttl=2": "Invalid parameter ttl=2",
    b"lease=x": "Lease must be", b"lease=0": "Lease must be", b"ttl=1&lease=2": "Ttl and lease are mutually exclusive",
    b"lock=a": "Lock and token must be given together", b"token=3": "Lock and token must be given together",
    b"lock=a&token=x": "Token must be", b"lock=a&token=-1": "Token must be an integer",
    b"lock=%zz&token=1": "Invalid parameter lock=%zz", b"tll=3": "Invalid parameter tll=3: this write",
    b"consistency=lease": "Invalid parameter consistency=lease: this write",
}


@pytest.mark.parametrize("query", QUERIES)
def test_a_bad_query_of_a_write_is_explained(query: bytes) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            answer = await ask(client, b"PUT", b"/kv/a?" + query, body=b"v")
            assert (answer.status, answer.code) == (400, "bad_query")
            assert answer.json["detail"].startswith(QUERIES[query]), answer.json["detail"]
            assert server.driver.revision == 1

    serving(test)


def test_writes_under_a_lock() -> None:
    """The waiter with the lowest create revision holds it."""
    async def test(server: Server) -> None:
        server.driver.put(b"x/lock@1", b"")
        server.driver.put(b"x/lock@0", b"")
        async with server.client() as client:
            held = b"lock=x&token=2"
            assert (await ask(client, b"PUT", b"/kv/k?" + held, body=b"v")).json == {"revision": 4}
            lost = b"lock=x&token=3"
            for method in (b"PUT", b"DELETE"):
                answer = await ask(client, method, b"/kv/k?" + lost)
                assert (answer.status, answer.code) == (409, "lease_gone")
                answer = await ask(client, method, b"/kv/k?" + held, b'If-Match: "9"')
                assert (answer.code, answer.json["revision"]) == ("conflict", 4)
            answer = await ask(client, b"DELETE", b"/kv/k?" + held, b"If-Match: *")
            assert answer.json == {"revision": 5, "deleted": 1}
            answer = await ask(client, b"DELETE", b"/kv/k?" + held)
            assert answer.json == {"revision": 5, "deleted": 0}
            answer = await ask(client, b"PUT", b"/kv/k?" + held, b"If-None-Match: *", body=b"v")
            assert answer.json == {"revision": 6}

    serving(test)


def test_a_range_that_was_deleted_in_part(monkeypatch: pytest.MonkeyPatch) -> None:
    """A later step that was refused does not take back what the first ones did."""
    monkeypatch.setattr(writes, "DELETE_CHUNK", 2)

    async def test(server: Server) -> None:
        for i in range(5):
            server.driver.put(b"r/%d" % i, b"")
        server.driver.hold = True
        async with server.client() as client:
            client.send(request(b"DELETE", b"/kv?prefix=r/"))
            await client.turns()
            server.driver.release()
            await client.turns()
            server.driver.fail(Status.NOT_PROPOSED)
            answer = await client.answer()
            assert (answer.status, answer.code) == (504, "outcome_unknown")
            assert "2 keys of the range were deleted" in answer.json["detail"]
            client.send(request(b"DELETE", b"/kv?prefix=r/"))
            await client.turns()
            server.driver.fail(Status.NOT_PROPOSED)
            assert (await client.answer()).code == "not_proposed"

    serving(test)
