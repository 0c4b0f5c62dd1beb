"""What headers ask for: which representation, on which condition, and whether a web page may."""
import pytest

from dengine._core.http.access import is_cross_site
from tests.http.harness import Server, get, request, serving

RAW, JSON = "application/octet-stream", "application/json"


@pytest.mark.parametrize(("accept", "kind"), [
    ([], JSON), (["*/*"], JSON), ([""], JSON), (["text/html"], JSON),
    ([RAW], RAW), (["Application/Octet-Stream"], RAW), ([f" {RAW} ; x=1 "], RAW),
    ([f"{RAW};q=0, {JSON}"], JSON), ([f"{RAW};q=0"], JSON), ([f"{RAW};q=0.0, */*"], JSON),
    ([f"{JSON};q=0.5, {RAW};q=0.6"], RAW), ([f"{RAW};q=0.5,{JSON};q=0.6"], JSON),
    ([f"{JSON}, {RAW}"], JSON), ([f"{RAW}, {JSON}"], RAW),
    ([f"{RAW}, */*"], RAW), ([f"*/*, {RAW}"], RAW), ([f"{RAW}, */*;q=0.8"], RAW),
    ([f"{JSON};q=0, */*"], RAW), (["application/*"], JSON), ([f"application/*;q=0.2,{RAW}"], RAW),
    (["text/html", RAW], RAW), ([f"{JSON};q=0.1", f"{RAW};Q=0.2"], RAW),
    (["text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8"], JSON),
    (["," * 5000 + RAW], JSON)])
def test_accept(accept: list[str], kind: str) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            lines = [f"Accept: {a}".encode() for a in accept]
            answer = await client.ask(get(b"/kv/a", *lines))
            assert answer.headers["content-type"] == kind
            assert answer.body == (b"one" if kind == RAW else b'{"value":"one"}')

    serving(test)


@pytest.mark.parametrize(("header", "as_json", "as_bytes"), [
    ('If-None-Match: "1"', 304, 200), ('If-None-Match: "01"', 200, 304),
    ("If-None-Match: *", 304, 304), ('If-None-Match: W/"1"', 304, 200),
    ('If-None-Match: "x", W/"1" ,"01"', 304, 304), ('If-None-Match: "2"', 200, 200),
    ('If-None-Match: "a, \\"1"', 200, 200), ("If-None-Match: 01", 200, 200),
    ('If-None-Match: "2"\r\nIf-None-Match: "1"', 304, 200),
    ('If-Match: "01"', 200, 200), ('If-Match: "1"', 200, 200), ("If-Match: *", 200, 200),
    ('If-Match: "2"', 412, 412), ('If-Match: "2", "1"', 200, 200), ('If-Match: W/"01"', 412, 412),
    ('If-Match: "2"\r\nIf-None-Match: "1"', 412, 412),
    ('If-Match: "01"\r\nIf-None-Match: "1"', 304, 200), ("If-Match: 1", 200, 200),
    ("If-Modified-Since: Sun, 06 Nov 1994 08:49:37 GMT", 200, 200)])
@pytest.mark.parametrize("policy", [0, 2])
def test_a_read_on_a_condition(header: str, as_json: int, as_bytes: int, policy: int) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            for method in (b"GET", b"HEAD"):
                for accept, status in ((JSON, as_json), (RAW, as_bytes)):
                    data = request(method, b"/kv/a", f"Accept: {accept}\r\n{header}".encode())
                    answer = await client.ask(data, bare=method == b"HEAD" or status == 304)
                    assert answer.status == status
                    if status != 412:
                        assert answer.headers["etag"] == ('"1"' if accept == JSON else '"01"')
                        assert answer.headers["vary"] == "accept"
            missing = await client.ask(get(b"/kv/none", header.encode()))
            assert missing.status == 404

    serving(test, default_policy=policy)


@pytest.mark.parametrize("accept", [JSON, RAW])
def test_a_write_takes_every_tag_that_a_read_gave(accept: str) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            for i in range(3):
                read = await client.ask(get(b"/kv/a", f"Accept: {accept}".encode()))
                tag = read.headers["etag"].encode()
                assert int(tag.strip(b'"')) == i + 1
                for status in (200, 412):
                    answer = await client.ask(
                        request(b"PUT", b"/kv/a", b"If-Match: " + tag, body=b"%d" % i))
                    assert answer.status == status
            both = request(b"PUT", b"/kv/a", b'If-Match: "4", "04"', body=b"")
            assert (await client.ask(both)).status == 200

    serving(test)


OWN = frozenset({"kv1.example.com"})
PAGES = {   # Host, Origin, Sec-Fetch-Site: may it ask?
    "of another site": ((b"127.0.0.1:8081", b"http://evil.com", None), False),
    "of nowhere": ((b"127.0.0.1:8081", b"null", None), False),
    "of another port": ((b"localhost:8081", b"http://localhost:3000", None), False),
    "of this address": ((b"10.0.0.1:8080", b"http://10.0.0.1:8080", None), True),
    "of this address, by https": ((b"10.0.0.1", b"https://10.0.0.1:443", None), True),
    "of IPv6": ((b"[::1]:8081", b"http://[::1]:8081", None), True),
    "told to be another": ((b"localhost:1", b"http://x", b"cross-site"), False),
    "told to be near": ((b"a.b.com", b"https://c.b.com", b"same-site"), False),
    "told to be the same": ((b"nodes", b"https://a.com", b"same-origin"), True),
    "typed": ((b"localhost:1", None, b"none"), True),
    "typed, without https": ((b"node1:8081", None, None), True),
    "under a local name": ((b"kv.lan:1", b"http://kv.lan:1", None), True),
    "under a name of ours": (
        (b"KV1.example.com:1", b"http://kv1.example.com:1", None), True),
    "rebound, and reads": ((b"evil.com:8081", None, None), False),
    "rebound": ((b"evil.com:8081", b"http://evil.com:8081", None), False),
}


@pytest.mark.parametrize("name", PAGES)
def test_web_pages(name: str) -> None:
    (host, origin, site), may_ask = PAGES[name]
    assert is_cross_site(host, origin, site, OWN) is not may_ask


def test_the_port_refuses_web_pages() -> None:
    page = b"Origin: http://evil.com"

    async def test(server: Server) -> None:
        async with server.client() as client:
            for data in (request(b"PUT", b"/kv/a", page, body=b"x"), get(b"/kv/a", page),
                         request(b"DELETE", b"/kv/a", b"Sec-Fetch-Site: same-site"),
                         request(b"POST", b"/kv", b"Origin: null", body=b'{"key":"a","value":""}')):
                answer = await client.ask(data)
                assert (answer.status, answer.code) == (403, "bad_origin")
                assert "Nothing was changed" in answer.json["detail"]
            link = get(b"/kv/a", b"Sec-Fetch-Site: cross-site", b"Sec-Fetch-Mode: navigate")
            assert (await client.ask(link)).json == {"value": "one"}
            assert "access-control-allow-origin" not in (await client.ask(get(b"/kv/a"))).headers
            by_name = b"GET /kv/a HTTP/1.1\r\nHost: a.com\r\nAccept-Language: *\r\n\r\n"
            assert (await client.ask(by_name)).status == 200, "programs ask so too"
            rebound = by_name.replace(b"Accept-Language: *", b"User-Agent: Mozilla/5.0 (X11)")
            assert (await client.ask(rebound)).code == "bad_origin"
            own = request(b"PUT", b"/kv/a", b"Origin: http://x", body=b"y")      # Host: x
            assert (await client.ask(own)).status == 200

    serving(test)
