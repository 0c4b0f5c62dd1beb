"""Request headers: content negotiation, conditional requests, and cross-site protection."""

import pytest

from dengine._core.http.access import is_cross_site
from tests.http.harness import Server, get, request, serving

RAW, JSON = "application/octet-stream", "application/json"


@pytest.mark.parametrize(
    ("accept", "kind"),
    [
        ([], JSON),
        (["*/*"], JSON),
        ([""], JSON),
        (["text/html"], JSON),
        ([RAW], RAW),
        (["Application/Octet-Stream"], RAW),
        ([f" {RAW} ; x=1 "], RAW),
        ([f"{RAW};q=0, {JSON}"], JSON),
        ([f"{RAW};q=0"], JSON),
        ([f"{RAW};q=0.0, */*"], JSON),
        ([f"{JSON};q=0.5, {RAW};q=0.6"], RAW),
        ([f"{RAW};q=0.5,{JSON};q=0.6"], JSON),
        ([f"{JSON}, {RAW}"], JSON),
        ([f"{RAW}, {JSON}"], RAW),
        ([f"{RAW}, */*"], RAW),
        ([f"*/*, {RAW}"], RAW),
        ([f"{RAW}, */*;q=0.8"], RAW),
        ([f"{JSON};q=0, */*"], RAW),
        (["application/*"], JSON),
        ([f"application/*;q=0.2,{RAW}"], RAW),
        (["text/html", RAW], RAW),
        ([f"{JSON};q=0.1", f"{RAW};Q=0.2"], RAW),
        (["text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8"], JSON),
        (["," * 5000 + RAW], JSON),
    ],
)
def test_accept(accept: list[str], kind: str) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            lines = [f"Accept: {a}".encode() for a in accept]
            response = await client.fetch(get(b"/kv/a", *lines))
            assert response.headers["content-type"] == kind
            assert response.body == (b"one" if kind == RAW else b'{"value":"one"}')

    serving(test)


@pytest.mark.parametrize(
    ("header", "as_json", "as_bytes"),
    [
        ('If-None-Match: "1"', 304, 200),
        ('If-None-Match: "01"', 200, 304),
        ("If-None-Match: *", 304, 304),
        ('If-None-Match: W/"1"', 304, 200),
        ('If-None-Match: "x", W/"1" ,"01"', 304, 304),
        ('If-None-Match: "2"', 200, 200),
        ('If-None-Match: "a, \\"1"', 200, 200),
        ("If-None-Match: 01", 200, 200),
        ('If-None-Match: "2"\r\nIf-None-Match: "1"', 304, 200),
        ('If-Match: "01"', 200, 200),
        ('If-Match: "1"', 200, 200),
        ("If-Match: *", 200, 200),
        ('If-Match: "2"', 412, 412),
        ('If-Match: "2", "1"', 200, 200),
        ('If-Match: W/"01"', 200, 200),
        ('If-Match: W/"2"', 412, 412),
        ('If-Match: "2"\r\nIf-None-Match: "1"', 412, 412),
        ('If-Match: "01"\r\nIf-None-Match: "1"', 304, 200),
        ("If-Match: 1", 200, 200),
        ("If-Modified-Since: Sun, 06 Nov 1994 08:49:37 GMT", 200, 200),
    ],
)
@pytest.mark.parametrize("policy", [0, 2])
def test_conditional_read(header: str, as_json: int, as_bytes: int, policy: int) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            for method in (b"GET", b"HEAD"):
                for accept, status in ((JSON, as_json), (RAW, as_bytes)):
                    data = request(method, b"/kv/a", f"Accept: {accept}\r\n{header}".encode())
                    response = await client.fetch(data, no_body=method == b"HEAD" or status == 304)
                    assert response.status == status
                    if status != 412:
                        assert response.headers["etag"] == ('"1"' if accept == JSON else '"01"')
                        assert response.headers["vary"] == "accept"
            missing = await client.fetch(get(b"/kv/none", header.encode()))
            assert missing.status == 404

    serving(test, default_policy=policy)


@pytest.mark.parametrize("accept", [JSON, RAW])
def test_write_accepts_every_etag_that_a_read_returns(accept: str) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            for i in range(3):
                read = await client.fetch(get(b"/kv/a", f"Accept: {accept}".encode()))
                tag = read.headers["etag"].encode()
                assert int(tag.strip(b'"')) == i + 1
                for status in (200, 412):
                    response = await client.fetch(
                        request(b"PUT", b"/kv/a", b"If-Match: " + tag, body=b"%d" % i)
                    )
                    assert response.status == status
            both = request(b"PUT", b"/kv/a", b'If-Match: "4", "04"', body=b"")
            assert (await client.fetch(both)).status == 200

    serving(test)


OWN_NAMES = frozenset({"kv1.example.com"})
PAGES = {  # name: ((Host, Origin, Sec-Fetch-Site), allowed)
    "another site": ((b"127.0.0.1:8081", b"http://evil.com", None), False),
    "null origin": ((b"127.0.0.1:8081", b"null", None), False),
    "another port": ((b"localhost:8081", b"http://localhost:3000", None), False),
    "same address": ((b"10.0.0.1:8080", b"http://10.0.0.1:8080", None), True),
    "same address over https": ((b"10.0.0.1", b"https://10.0.0.1:443", None), True),
    "same IPv6 address": ((b"[::1]:8081", b"http://[::1]:8081", None), True),
    "cross-site fetch": ((b"localhost:1", b"http://x", b"cross-site"), False),
    "same-site fetch": ((b"a.b.com", b"https://c.b.com", b"same-site"), False),
    "same-origin fetch": ((b"nodes", b"https://a.com", b"same-origin"), True),
    "typed URL": ((b"localhost:1", None, b"none"), True),
    "typed URL without https": ((b"node1:8081", None, None), True),
    "local name": ((b"kv.lan:1", b"http://kv.lan:1", None), True),
    "configured name": ((b"KV1.example.com:1", b"http://kv1.example.com:1", None), True),
    "DNS rebinding, read": ((b"evil.com:8081", None, None), False),
    "DNS rebinding": ((b"evil.com:8081", b"http://evil.com:8081", None), False),
}


@pytest.mark.parametrize("name", PAGES)
def test_cross_site_detection(name: str) -> None:
    (host, origin, site), allowed = PAGES[name]
    assert is_cross_site(host, origin, site, OWN_NAMES) is not allowed


def test_server_rejects_cross_site_requests() -> None:
    page = b"Origin: http://evil.com"

    async def test(server: Server) -> None:
        async with server.client() as client:
            for data in (
                request(b"PUT", b"/kv/a", page, body=b"x"),
                get(b"/kv/a", page),
                request(b"DELETE", b"/kv/a", b"Sec-Fetch-Site: same-site"),
                request(b"POST", b"/kv", b"Origin: null", body=b'{"key":"a","value":""}'),
            ):
                response = await client.fetch(data)
                assert (response.status, response.code) == (403, "bad_origin")
                assert "Nothing was changed" in response.json["detail"]
            link = get(b"/kv/a", b"Sec-Fetch-Site: cross-site", b"Sec-Fetch-Mode: navigate")
            assert (await client.fetch(link)).json == {"value": "one"}
            assert "access-control-allow-origin" not in (await client.fetch(get(b"/kv/a"))).headers
            by_name = b"GET /kv/a HTTP/1.1\r\nHost: a.com\r\nAccept-Language: *\r\n\r\n"
            assert (await client.fetch(by_name)).status == 200, "non-browser clients send this too"
            rebound = by_name.replace(b"Accept-Language: *", b"User-Agent: Mozilla/5.0 (X11)")
            assert (await client.fetch(rebound)).code == "bad_origin"
            own = request(b"PUT", b"/kv/a", b"Origin: http://x", body=b"y")  # Host: x
            assert (await client.fetch(own)).status == 200

    serving(test)
