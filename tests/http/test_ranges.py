"""GET /kv: range reads compared with a model, invalid queries, and NDJSON streaming."""

from __future__ import annotations

import itertools
import json
import random
from base64 import b64decode
from typing import Any
from urllib.parse import urlencode

import pytest

from dengine._core.base.interfaces import Status
from dengine._core.calls.pacing import BUFFERED_BYTES
from dengine._model.types import Page
from dengine._server.gate.memory import response_memory
from dengine._server.http import ranges
from tests.http.harness import Client, Response, Server, get, request, serving
from tests.support.range_model import Pairs, after, arguments, content, select

LINES = b"Accept: application/x-ndjson"


def target(query: dict[str, Any]) -> bytes:
    known = {
        name: int(value) if isinstance(value, bool) else value
        for name, value in query.items()
        if value is not None
    }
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


def page_in(response: Response) -> Page:
    assert response.status == 200, response.json
    body = response.json
    assert response.headers["dengine-revision"] == str(body["revision"])
    return Page([pair(item) for item in body["items"]], body["revision"], field(body, "next"))


async def lines(client: Client, path: bytes) -> list[dict[str, Any]]:
    """Read a complete NDJSON stream, which closes the connection."""
    client.send(get(path, LINES, b"Connection: close"))
    head, _, body = (await client.read_to_end()).partition(b"\r\n\r\n")
    assert b"Content-Type: application/x-ndjson" in head
    if len(body) <= BUFFERED_BYTES:
        assert b"\r\nContent-Length: %d\r\n" % len(body) in head
    else:
        assert body.endswith(b"0\r\n\r\n")
        body = dechunk(body)
    return [json.loads(line) for line in body.splitlines()]


def dechunk(body: bytes) -> bytes:
    whole = b""
    while body:
        size, _, body = body.partition(b"\r\n")
        whole += body[: int(size, 16)]
        body = body[int(size, 16) + 2 :]
    return whole


def fill(server: Server, model: dict[bytes, bytes]) -> None:
    server.driver.put(b"a", b"")
    for key, value in model.items():
        server.driver.put(key, value)


# ------------------------------------------------------------------------------- against the model
def test_ranges_match_the_model() -> None:
    async def test(server: Server) -> None:
        rng = random.Random(1)
        model = {b"a": b"", **content(rng)}
        fill(server, model)
        async with server.client() as client:
            for _ in range(400):
                query = arguments(rng)
                expected = select(model, **query)
                response = await client.fetch(get(target(query)))
                if response.code:
                    assert response.code == "bad_query"
                    assert not expected, (query, response.json)
                    continue
                assert page_in(response).items == expected, query
                response = await client.fetch(get(target({**query, "count": 1})))
                assert response.json == {"count": len(expected), "revision": server.driver.revision}
                response = await client.fetch(get(target({**query, "keys": 1})))
                assert [field(item, "key") for item in response.json["items"]] == [
                    key for key, _ in expected
                ]
                assert all(len(item) == 2 for item in response.json["items"])

    serving(test)


def test_pages_add_up_to_the_range() -> None:
    async def test(server: Server) -> None:
        rng = random.Random(2)
        model = {b"a": b"", **content(rng)}
        fill(server, model)
        async with server.client() as client:
            for limit in (1, 7, 20, len(model)):
                for reverse in (False, True):
                    query: dict[str, Any] = {"limit": limit, "reverse": reverse}
                    page = page_in(await client.fetch(get(target(query))))
                    found: Pairs = page.items
                    while page.next is not None:
                        page = page_in(await client.fetch(get(target(after(page.next, query)))))
                        found += page.items
                    assert found == select(model, reverse=reverse)

    serving(test)


def test_response_format() -> None:
    async def test(server: Server) -> None:
        server.driver.put(b'b"\n', b"\xff")
        server.driver.put(b"\xff", "ü".encode())
        async with server.client() as client:
            response = await client.fetch(get(b"/kv"))
            assert response.headers["content-type"] == "application/json"
            assert response.headers["vary"] == "accept"
            assert (
                response.body
                == (
                    '{"items":[{"key":"a","value":"one","revision":1},'
                    '{"key":"b\\"\\n","value_base64":"/w==","revision":2},'
                    '{"key_base64":"/w==","value":"ü","revision":3}],'
                    '"revision":3,"next":null}'
                ).encode()
            )
            assert (await client.fetch(get(b"/kv?limit=2"))).json["next_base64"] == "/w=="
            head = await client.fetch(request(b"HEAD", b"/kv"), no_body=True)
            assert head.headers["content-length"] == str(len(response.body))
            empty = await client.fetch(get(b"/kv?prefix=&start=&end=&limit=&reverse=&keys=&count="))
            assert empty.body == response.body
            assert (await client.fetch(get(b"/kv?prefix=none"))).json["items"] == []
            assert (await client.fetch(get(b"/kv?count"))).json["count"] == 3  # a bare flag means 1
            back = (await client.fetch(get(b"/kv?keys&reverse"))).json["items"]
            assert back[-1] == {"key": "a", "revision": 1}

    serving(test)


# ----------------------------------------------------------------------------------- errors
BAD = {
    "none=1": "Unknown parameter none; this route accepts prefix",
    "prefix=a&prefix=b": "The parameter prefix is given 2 times",
    "prefix=%zz": "Invalid escape %zz in the query",
    "start=b&end=a": "End is below start",
    "prefix=b&end=a": "End is below prefix",
    "prefix=a&start=b": "Start is above all keys that begin with prefix",
    "limit=-1": "The parameter limit=-1 must be a number from 0 to 10000",
    "limit=10001": "The parameter limit=10001 must be a number from 0 to 10000; read",
    "limit=1e3": "The parameter limit=1e3 must be a number",
    "reverse=yes": "The parameter reverse=yes must be 1 or 0",
    "keys=1&count=1": "Keys=1 and count=1 cannot be combined",
    "export=1&keys=1": "Export=1 needs Accept: application/x-ndjson, and neither keys=1",
    "consistency=some": "The parameter consistency=some must be linearizable",
    "keys=%ff": "The parameter keys=\ufffd must be",
}


@pytest.mark.parametrize("query", BAD)
def test_invalid_query_is_explained(query: str) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            for headers in ((), (LINES,)):
                if headers and query == "limit=10001":
                    continue
                response = await client.fetch(get(f"/kv?{query}".encode(), *headers))
                assert (response.status, response.code) == (400, "bad_query")
                if not headers:
                    assert response.json["detail"].startswith(BAD[query])
                assert response.json["detail"].endswith(".")
            assert (await client.fetch(get(b"/kv/a"))).status == 200

    serving(test)


def test_other_methods() -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            for method in (b"PUT", b"PATCH"):
                response = await client.fetch(request(method, b"/kv", body=b""))
                assert (response.status, response.code) == (405, "method_not_allowed")
                assert response.headers["allow"] == "delete, get, head, post"

    serving(test)


def test_range_read_honors_its_consistency() -> None:
    async def test(server: Server) -> None:
        server.driver.hold = True
        async with server.client() as client:
            for policy in (b"linearizable", b"lease"):
                client.send(get(b"/kv?consistency=" + policy))
                await server.eventually(lambda: server.driver.submitted == 1)
                server.driver.put(policy, b"written meanwhile")
                server.driver.release()
                assert policy.decode() in [
                    item["key"] for item in (await client.response()).json["items"]
                ]
            for status, code in (
                ("UNAVAILABLE", "unavailable"),
                ("OVERLOADED", "overloaded"),
                ("STOPPED", "stopped"),
            ):
                client.send(get(b"/kv?consistency=lease"))
                await server.eventually(lambda: server.driver.submitted == 1)
                server.driver.fail(Status[status])
                assert (await client.response()).code == code
            assert (await client.fetch(get(b"/kv"))).status == 200
            server.gate._disable()
            assert (await client.fetch(get(b"/kv"))).code == "stopped"

    serving(test)


# ------------------------------------------------------------------------------------------ NDJSON
def test_stream_matches_the_model() -> None:
    async def test(server: Server) -> None:
        rng = random.Random(3)
        model = {b"a": b"", **content(rng)}
        fill(server, model)
        for _ in range(40):
            query = {**arguments(rng), "prefix": b"", "end": b""}
            async with server.client() as client:
                *found, last = await lines(client, target(query))
            expected = select(model, **query)
            assert [pair(item) for item in found] == expected
            rest = select(model, **{**query, "limit": None})[len(expected) :]
            assert last.pop("revision") == server.driver.revision
            assert (field(last, "next") is None) == (not rest)

    serving(test)


def test_every_byte_survives_at_every_position_of_a_word() -> None:
    async def test(server: Server) -> None:
        values = [b"x" * at + bytes([byte]) + b"x" * 16 for at in range(9) for byte in range(256)]
        fill(server, {value: value for value in [b"a", *values]})
        async with server.client() as client:
            *found, _ = await lines(client, b"/kv")
        assert dict(map(pair, found)) == {value: value for value in [b"a", *values]}

    serving(test)


def test_slow_reader_sees_a_single_revision() -> None:
    async def test(server: Server) -> None:
        for i in range(3000):
            server.driver.put(b"%05d" % i, b"old" * 300)
        revision = server.driver.revision
        async with server.client() as client:
            client.send(get(b"/kv?end=9", LINES, b"Connection: close"))
            first = await client.reader.readexactly(1000)
            for i in range(3001):
                server.driver.put(b"%05d" % i, b"new")
            body = (first + await client.read_to_end()).partition(b"\r\n\r\n")[2]
        *found, last = map(json.loads, dechunk(body).splitlines())
        assert {item["value"] for item in found} == {"old" * 300}
        assert len(found) == 3000
        assert last == {"revision": revision, "next": None}

    serving(test)


def report_deletes(*, memory_full: bool, each_time: int) -> None:
    """Make the node's status show `each_time` bytes less data whenever it is read."""
    sizes = itertools.count(1 << 50, -each_time)
    response_memory().pins.status = lambda: {
        "memory_full": memory_full,
        "data_bytes": next(sizes),
        "counters": {"log_bytes_written": 0},
    }


@pytest.mark.parametrize(("memory_full", "deleted"), [(False, 1 << 30), (True, 0)])
def test_stream_has_no_time_limit(
    memory_full: bool, deleted: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ranges, "PIN_S", 0)

    async def test(server: Server) -> None:
        for i in range(3000):
            server.driver.put(b"%05d" % i, b"v" * 100)
        report_deletes(memory_full=memory_full, each_time=deleted)
        async with server.client() as client:
            *items, last = await lines(client, b"/kv?end=9")
        assert (len(items), last) == (3000, {"revision": server.driver.revision, "next": None})

    serving(test)


def test_stream_releases_old_values_if_memory_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow reader gets the key to resume from, and misses nothing."""
    monkeypatch.setattr(ranges, "PIN_S", 0)

    async def test(server: Server) -> None:
        keys = [b"%05d" % i for i in range(6000)]
        for key in keys:
            server.driver.put(key, b"v" * 100)
        report_deletes(memory_full=True, each_time=1 << 30)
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


def test_stalled_reader_releases_old_values_if_memory_is_full() -> None:
    async def test(server: Server) -> None:
        report_deletes(memory_full=True, each_time=1000)  # too little for the first checks
        scan = (await server.gate._pin()).scan()
        pinned = ranges.PinnedScan(scan, 0)
        await server.eventually(lambda: pinned.released)
        assert (pinned.ended_early, pinned.rest) == (True, b"a")
        await server.eventually(lambda: scan.ended)

    serving(test)
