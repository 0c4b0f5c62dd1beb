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
    b"": "The body is no JSON",
    b"{": "The body is no JSON",
    b"[]": "The body is no object with compare, then and otherwise",
    b'{"if": []}': "The body is no object with compare, then and otherwise",
    b"[" * 5000: "The body is no JSON",
    b'{"then": {"put": {}}}': "Then is {'put': {}}: nothing was changed; give a list",
    b'{"compare": [3]}': "In compare[0]: 3 is no comparison",
    b'{"compare": [{"key": "a"}]}': "In compare[0]: nothing is compared: add one of value",
    b'{"compare": [{"revision": 1, "key": "a", "version": 1}]}': "In compare[0]: revision and",
    b'{"compare": [{"key": "a", "mod": 1}]}': "In compare[0]: 'mod' cannot be compared",
    b'{"compare": [{"key": "a", "count": 1}]}': "In compare[0]: count belongs to a range",
    b'{"compare": [{"key": "a", "revision": "1"}]}': "In compare[0]: revision is '1'",
    b'{"compare": [{"key": "a", "revision": {">=": 1}}]}': "In compare[0]: revision is {'>=': 1}",
    b'{"compare": [{"key": "a", "revision": -1}]}': "In compare[0]: revision is -1",
    b'{"compare": [{"key": "a", "exists": 1}]}': "In compare[0]: exists is 1: use true or false",
    b'{"compare": [{"key": "a", "value": 1}]}': "In compare[0]: ",
    b'{"compare": [{"key": "a", "prefix": "a", "count": 1}]}': "In compare[0]: a key has no prefix",
    b'{"then": [{"set": {"key": "a"}}]}': "In then[0]: 'set' is no step: use one of ",
    b'{"then": [{"put": {"key": "a"}}]}': "In then[0]: there is no value",
    b'{"then": [{"put": {"value": "a"}}]}': "In then[0]: there is no key",
    b'{"then": [{"put": {"key": "", "value": "a"}}]}': "In then[0]: the key is empty",
    b'{"then": [{"put": {"key": 1, "value": "a"}}]}': "In then[0]: ",
    b'{"then": [{"put": {"key": "a", "value": "a", "tll": 3}}]}': "In then[0]: put has no field",
    b'{"then": [{"put": {"key": "a", "value": "a", "ttl": 0}}]}': "In then[0]: ttl is 0",
    b'{"then": [{"get": "a"}]}': "In then[0]: get is 'a': give a dict with key",
    b'{"then": [{"get": {"key": "a"}, "delete": {"key": "a"}}]}': "In then[0]: ",
    b'{"then": [{"add": {"key": "a", "n": 1.5}}]}': "In then[0]: n is 1.5",
    b'{"then": [{"delete_range": {}}]}': "In then[0]: a range without bounds has all keys",
    b'{"then": [{"items": {"start": "b", "end": "a"}}]}': "In then[0]: the range ends before",
    b'{"then": [{"items": {"limit": 0}}]}': "In then[0]: limit is 0",
    b'{"then": [{"put": {"key_base64": "=", "value": "a"}}]}': "Key_base64 is not in base64",
    b'{"otherwise": [{}, {}]}': "In otherwise[0]: {} is no step",
    b'{"then": [{"txn": {"then": [{"txn": {}}]}}]}': "In then[0].then[0]: a transaction within one",
    b'{"then": [{"txn": {"compare": [{}]}}]}': "In then[0].compare[0]: nothing is compared",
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
                    b"?limit=3": "A range without bounds", b"?prefx=a": "There is no parameter",
                    b"?prefix=a&limit=x": "The parameter limit=x", b"?start=b&end=a": "The range",
            }.items():
                answer = await ask(client, b"DELETE", b"/kv" + query)
                assert (answer.status, answer.code) == (400, "bad_query")
                assert answer.json["detail"].startswith(said), answer.json["detail"]
            for condition in (b'If-Match: "1"', b"If-None-Match: *"):
                answer = await ask(client, b"DELETE", b"/kv?prefix=a", condition)
                assert "is a condition of a single key" in answer.json["detail"]
                answer = await client.ask(txn({}, condition))
                assert "is a condition of a single key" in answer.json["detail"]
            assert (await client.ask(get(b"/kv/a"))).status == 200

    serving(test)


QUERIES: dict[bytes, str] = {
    b"ttl=": "Ttl is ''", b"ttl=x": "Ttl is 'x'", b"ttl=0": "Ttl is 0.0", b"ttl=-1": "Ttl is -1.0",
    b"ttl=nan": "Ttl is nan", b"ttl=inf": "Ttl is inf", b"ttl=1&ttl=2": "Ttl=2 is no part",
    b"lease=x": "Lease is 'x'", b"lease=0": "Lease is 0", b"ttl=1&lease=2": "Ttl and lease both",
    b"lock=a": "Lock and token belong together", b"token=3": "Lock and token belong together",
    b"lock=a&token=x": "Token is 'x'", b"lock=a&token=-1": "Token is -1",
    b"lock=%zz&token=1": "Lock=%zz is no part", b"tll=3": "Tll=3 is no part of this write",
    b"consistency=lease": "Consistency=lease is no part of this write",
}


@pytest.mark.parametrize("query", QUERIES)
def test_a_bad_query_of_a_write_is_explained(query: bytes) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            answer = await ask(client, b"PUT", b"/kv/a?" + query, body=b"v")
            assert (answer.status, answer.code) == (400, "bad_query")
            assert answer.json["detail"].startswith(QUERIES[query]), answer.json["detail"]
            assert "othing was " in answer.json["detail"]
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
    monkeypatch.setattr(writes, "PART", 2)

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
