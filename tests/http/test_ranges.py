"""GET /kv: ranges over HTTP against a model, bad queries, and lines for readers of every speed."""
from __future__ import annotations

import json
import random
from base64 import b64decode
from typing import Any
from urllib.parse import urlencode

import pytest

from dengine._core.base.interfaces import Status
from dengine._model.types import Page
from dengine._server.http import ranges
from tests.http.harness import Answer, Client, Server, get, request, serving
from tests.support.range_model import Pairs, after, arguments, content, select

LINES = b"Accept: application/x-ndjson"


def target(asked: dict[str, Any]) -> bytes:
    known = {name: int(value) if isinstance(value, bool) else value
             for name, value in asked.items() if value is not None}
    return b"/kv?" + urlencode(known).encode()


def field(of: dict[str, Any], name: str) -> bytes | None:
    if f"{name}_base64" in of:
        return b64decode(of[f"{name}_base64"])
    return None if of[name] is None else str(of[name]).encode()


def pair(item: dict[str, Any]) -> tuple[bytes, bytes]:
    key, value = field(item, "key"), field(item, "value")
    assert key is not None
    assert value is not None
    return key, value


def page_in(answer: Answer) -> Page:
    assert answer.status == 200, answer.json
    said = answer.json
    assert answer.headers["dengine-revision"] == str(said["revision"])
    return Page([pair(item) for item in said["items"]], said["revision"], field(said, "next"))


async def lines(client: Client, path: bytes) -> list[dict[str, Any]]:
    """A whole stream, which ends its connection."""
    client.send(get(path, LINES, b"Connection: close"))
    head, _, body = (await client.rest()).partition(b"\r\n\r\n")
    assert b"Content-Type: application/x-ndjson" in head
    assert body.endswith(b"0\r\n\r\n")
    return [json.loads(line) for line in chunked(body).splitlines()]


def chunked(body: bytes) -> bytes:
    whole = b""
    while body:
        size, _, body = body.partition(b"\r\n")
        whole += body[:int(size, 16)]
        body = body[int(size, 16) + 2:]
    return whole


def filled(server: Server, model: dict[bytes, bytes]) -> None:
    server.driver.put(b"a", b"")
    for key, value in model.items():
        server.driver.put(key, value)


# ------------------------------------------------------------------------------- the model
def test_it_answers_what_the_model_says() -> None:
    async def test(server: Server) -> None:
        rng = random.Random(1)
        model = {b"a": b"", **content(rng)}
        filled(server, model)
        async with server.client() as client:
            for _ in range(400):
                asked = arguments(rng)
                expected = select(model, **asked)
                answer = await client.ask(get(target(asked)))
                if answer.code:
                    assert answer.code == "bad_query"
                    assert not expected, (asked, answer.json)
                    continue
                assert page_in(answer).items == expected, asked
                answer = await client.ask(get(target({**asked, "count": 1})))
                assert answer.json == {"count": len(expected), "revision": server.driver.revision}
                answer = await client.ask(get(target({**asked, "keys": 1})))
                assert [field(item, "key") for item in answer.json["items"]] == [
                    key for key, _ in expected]
                assert all(len(item) == 2 for item in answer.json["items"])

    serving(test)


def test_pages_are_the_range_in_parts() -> None:
    async def test(server: Server) -> None:
        rng = random.Random(2)
        model = {b"a": b"", **content(rng)}
        filled(server, model)
        async with server.client() as client:
            for limit in (1, 7, 20, len(model)):
                for reverse in (False, True):
                    asked: dict[str, Any] = {"limit": limit, "reverse": reverse}
                    page = page_in(await client.ask(get(target(asked))))
                    found: Pairs = page.items
                    while page.next is not None:
                        page = page_in(await client.ask(get(target(after(page.next, asked)))))
                        found += page.items
                    assert found == select(model, reverse=reverse)

    serving(test)


def test_what_an_answer_looks_like() -> None:
    async def test(server: Server) -> None:
        server.driver.put(b"b\"\n", b"\xff")
        server.driver.put(b"\xff", "ü".encode())
        async with server.client() as client:
            answer = await client.ask(get(b"/kv"))
            assert answer.headers["content-type"] == "application/json"
            assert answer.headers["vary"] == "accept"
            assert answer.body == (
                '{"items":[{"key":"a","value":"one","revision":1},'
                '{"key":"b\\"\\n","value_base64":"/w==","revision":2},'
                '{"key_base64":"/w==","value":"ü","revision":3}],'
                '"revision":3,"next":null}').encode()
            assert (await client.ask(get(b"/kv?limit=2"))).json["next_base64"] == "/w=="
            bare = await client.ask(request(b"HEAD", b"/kv"), bare=True)
            assert bare.headers["content-length"] == str(len(answer.body))
            empty = await client.ask(get(b"/kv?prefix=&start=&end=&limit=&reverse=&keys=&count="))
            assert empty.body == answer.body
            assert (await client.ask(get(b"/kv?prefix=none"))).json["items"] == []
            assert (await client.ask(get(b"/kv?count"))).json["count"] == 3     # a flag alone is 1
            back = (await client.ask(get(b"/kv?keys&reverse"))).json["items"]
            assert back[-1] == {"key": "a", "revision": 1}

    serving(test)


# ----------------------------------------------------------------------------------- errors
BAD = {
    "none=1": "Unknown parameter none; this route accepts prefix, start, end, limit,",
    "prefix=a&prefix=b": "The parameter prefix is given 2 times",
    "prefix=%zz": "Invalid escape %zz in the query",
    "start=b&end=a": "End is below start; end is the exclusive upper bound, even with reverse=1",
    "prefix=b&end=a": "End is below prefix",
    "prefix=a&start=b": "Start is above all keys that begin with prefix",
    "limit=-1": "The parameter limit=-1 must be a number from 0 to 10000",
    "limit=10001": "The parameter limit=10001 must be a number from 0 to 10000; read",
    "limit=1e3": "The parameter limit=1e3 must be a number",
    "reverse=yes": "The parameter reverse=yes must be 1 or 0",
    "keys=1&count=1": "Keys=1 and count=1 cannot be combined",
    "consistency=some": "The parameter consistency=some must be linearizable",
    "keys=%ff": "The parameter keys=\ufffd must be",
}


@pytest.mark.parametrize("query", BAD)
def test_a_bad_query_is_explained(query: str) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            for headers in ((), (LINES,)):
                if headers and query == "limit=10001":
                    continue
                answer = await client.ask(get(f"/kv?{query}".encode(), *headers))
                assert (answer.status, answer.code) == (400, "bad_query")
                if not headers:
                    assert answer.json["detail"].startswith(BAD[query])
                assert answer.json["detail"].endswith(".")
            assert (await client.ask(get(b"/kv/a"))).status == 200

    serving(test)


def test_other_methods() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            for method in (b"PUT", b"PATCH"):
                answer = await client.ask(request(method, b"/kv", body=b""))
                assert (answer.status, answer.code) == (405, "method_not_allowed")
                assert answer.headers["allow"] == "delete, get, head, post"

    serving(test)


def test_it_waits_as_a_read_of_its_policy() -> None:
    async def test(server: Server) -> None:
        server.driver.hold = True
        async with server.client() as client:
            for policy in (b"linearizable", b"lease"):
                client.send(get(b"/kv?consistency=" + policy))
                await server.eventually(lambda: server.driver.submitted == 1)
                server.driver.put(policy, b"written meanwhile")
                server.driver.release()
                assert policy.decode() in [
                    item["key"] for item in (await client.answer()).json["items"]]
            for status, code in (("UNAVAILABLE", "unavailable"), ("OVERLOADED", "overloaded"),
                                 ("STOPPED", "stopped")):
                client.send(get(b"/kv?consistency=lease"))
                await server.eventually(lambda: server.driver.submitted == 1)
                server.driver.fail(Status[status])
                assert (await client.answer()).code == code
            assert (await client.ask(get(b"/kv"))).status == 200
            server.gate.disable()
            assert (await client.ask(get(b"/kv"))).code == "stopped"

    serving(test)


# ------------------------------------------------------------------------------------ lines
def test_lines_have_all_of_it() -> None:
    async def test(server: Server) -> None:
        rng = random.Random(3)
        model = {b"a": b"", **content(rng)}
        filled(server, model)
        for _ in range(40):
            asked = {**arguments(rng), "prefix": b"", "end": b""}
            async with server.client() as client:
                *found, last = await lines(client, target(asked))
            expected = select(model, **asked)
            assert [pair(item) for item in found] == expected
            rest = select(model, **{**asked, "limit": None})[len(expected):]
            assert last.pop("revision") == server.driver.revision
            assert (field(last, "next") is None) == (not rest)

    serving(test)


def test_a_slow_reader_gets_one_state() -> None:
    async def test(server: Server) -> None:
        for i in range(3000):
            server.driver.put(b"%05d" % i, b"old" * 300)
        revision = server.driver.revision
        async with server.client() as client:
            client.send(get(b"/kv?end=9", LINES, b"Connection: close"))
            first = await client.reader.readexactly(1000)
            for i in range(3001):
                server.driver.put(b"%05d" % i, b"new")
            body = (first + await client.rest()).partition(b"\r\n\r\n")[2]
        *found, last = map(json.loads, chunked(body).splitlines())
        assert {item["value"] for item in found} == {"old" * 300}
        assert len(found) == 3000
        assert last == {"revision": revision, "next": None}

    serving(test)


def test_one_state_is_not_kept_for_ever() -> None:
    """A slow reader is told where to read on, and misses nothing."""
    async def test(server: Server) -> None:
        keys = [b"%05d" % i for i in range(3000)]
        for key in keys:
            server.driver.put(key, b"v" * 100)
        server.table["/kv"] = {"GET": ranges.Ranges(server.gate, pin_s=0)}
        found, parts, start = [], 0, "0"
        while start:
            async with server.client() as client:
                *items, last = await lines(client, f"/kv?end=9&start={start}".encode())
            found += [item["key"].encode() for item in items]
            parts += 1
            start = last["next"]
            assert last.get("code") == ("too_slow" if start else None)
        assert found == keys
        assert parts > 3

    serving(test)


def test_a_reader_who_takes_nothing_keeps_nothing() -> None:
    async def test(server: Server) -> None:
        scan = (await server.gate.pin()).scan()
        kept = ranges.PinnedScan(scan, 0)
        await server.eventually(lambda: kept.released)
        assert (kept.timed_out, kept.rest) == (True, b"a")
        await server.eventually(lambda: scan.ended)

    serving(test)
