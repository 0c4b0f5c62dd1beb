"""Raw HTTP inputs and the response that each must get under LIMITS."""
from tests.http.harness import HOST, get, request

LIMITS = {
    "max_line_bytes": 300, "max_header_bytes": 1000, "max_headers": 10, "max_body_bytes": 500,
    "max_key_bytes": 40, "max_value_bytes": 200,
}
JSON = b'{"key":"k","value":"v"}'
CHUNKED = b"Transfer-Encoding: chunked"
UPGRADE = b"Connection: Upgrade, HTTP2-Settings", b"Upgrade: h2c"   # Java always sends these


def post(body: bytes, *headers: bytes) -> bytes:
    return request(b"POST", b"/kv", *headers, body=body)


# name: (input, status, problem code, whether the connection stays open)
VECTORS = {
    # valid requests
    "get": (get(b"/kv/a"), 200, None, True),
    "get absolute form": (get(b"http://x/kv/a"), 200, None, True),
    "get escaped": (get(b"/kv/%61"), 200, None, True),
    "get lease": (get(b"/kv/a?consistency=lease"), 200, None, True),
    "get linearizable": (get(b"/kv/a?consistency=linearizable"), 200, None, True),
    "get missing": (get(b"/kv/none"), 404, "key_not_found", True),
    "get with a body": (request(b"GET", b"/kv/a", body=b"x" * 400), 200, None, True),
    "post": (post(JSON), 200, None, True),
    "post chunked": (
        request(b"POST", b"/kv", CHUNKED) + b"%x\r\n%s\r\n0\r\n\r\n" % (len(JSON), JSON),
        200, None, True),
    "put": (request(b"PUT", b"/kv/k", body=b"\xff"), 200, None, True),
    "put empty": (request(b"PUT", b"/kv/k", body=b""), 200, None, True),
    "put without a length": (request(b"PUT", b"/kv/k"), 200, None, True),
    "delete": (request(b"DELETE", b"/kv/a"), 200, None, True),
    "leading empty lines": (b"\r\n\r\n" + get(b"/kv/a"), 200, None, True),
    "HTTP/1.0": (b"GET /kv/a HTTP/1.0\r\n\r\n", 200, None, False),
    "HTTP/1.0 keep-alive": (
        b"GET /kv/a HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", 200, None, True),
    "HTTP/1.0 keep-alive of old proxies": (
        b"GET /kv/a HTTP/1.0\r\nProxy-Connection: keep-alive\r\n\r\n", 200, None, True),
    "close": (get(b"/kv/a", b"Connection: close"), 200, None, False),
    # upgrade requests, which are ignored
    "upgrade": (get(b"/kv/a", *UPGRADE), 200, None, True),
    "upgrade and a body": (request(b"PUT", b"/kv/k", *UPGRADE, body=b"v"), 200, None, True),
    "upgrade and chunks": (
        request(b"POST", b"/kv", CHUNKED, *UPGRADE) + b"%x\r\n%s\r\n0\r\n\r\n" % (len(JSON), JSON),
        200, None, True),
    "upgrade and close": (
        get(b"/kv/a", b"Connection: Upgrade, close", b"Upgrade: h2c"), 200, None, False),
    "upgrade and a body too large": (
        request(b"PUT", b"/kv/k", b"Content-Length: 9999999", *UPGRADE), 413, "body_too_large",
        False),
    # invalid or ambiguous framing
    "no host": (b"GET /kv/a HTTP/1.1\r\n\r\n", 400, "bad_host", False),
    "two hosts": (get(b"/kv/a", b"Host: y"), 400, "bad_host", False),
    "host with a space": (b"GET /kv/a HTTP/1.1\r\nHost: a b\r\n\r\n", 400, "bad_host", False),
    "host with a path": (b"GET /kv/a HTTP/1.1\r\nHost: a/b\r\n\r\n", 400, "bad_host", False),
    "host with a user": (b"GET /kv/a HTTP/1.1\r\nHost: u@a\r\n\r\n", 400, "bad_host", False),
    "host with an odd port": (
        b"GET /kv/a HTTP/1.1\r\nHost: a:b\r\n\r\n", 400, "bad_host", False),
    "host with two ports": (
        b"GET /kv/a HTTP/1.1\r\nHost: a:1:2\r\n\r\n", 400, "bad_host", False),
    "host in odd brackets": (
        b"GET /kv/a HTTP/1.1\r\nHost: [::1\r\n\r\n", 400, "bad_host", False),
    "host with a bad escape": (b"GET /kv/a HTTP/1.1\r\nHost: a%zz\r\n\r\n", 400, "bad_host", False),
    "host with a cut escape": (b"GET /kv/a HTTP/1.1\r\nHost: a%4\r\n\r\n", 400, "bad_host", False),
    "host with an escape": (b"GET /kv/a HTTP/1.1\r\nHost: a%4f\r\n\r\n", 200, None, True),
    "host empty": (b"GET /kv/a HTTP/1.1\r\nHost:\r\n\r\n", 200, None, True),
    "host and port": (b"GET /kv/a HTTP/1.1\r\nHost: a-1.b_c:8081\r\n\r\n", 200, None, True),
    "host IPv6": (b"GET /kv/a HTTP/1.1\r\nHost: [fe80::1]:80\r\n\r\n", 200, None, True),
    "two hosts HTTP/1.0": (
        b"GET /kv/a HTTP/1.0\r\n" + HOST + HOST + b"\r\n", 400, "bad_host", False),
    "length and chunked": (
        request(b"POST", b"/kv", b"Content-Length: 3", CHUNKED) + b"0\r\n\r\n",
        400, "bad_request", False),
    "chunked and length": (
        request(b"POST", b"/kv", CHUNKED, b"Content-Length: 3") + b"0\r\n\r\n",
        400, "bad_request", False),
    "two lengths": (
        request(b"POST", b"/kv", b"Content-Length: 3", b"Content-Length: 3") + b"abc",
        400, "bad_request", False),
    "length list": (
        request(b"POST", b"/kv", b"Content-Length: 3, 3") + b"abc", 400, "bad_request", False),
    "length sign": (
        request(b"POST", b"/kv", b"Content-Length: +3") + b"abc", 400, "bad_request", False),
    "length overflow": (
        request(b"POST", b"/kv", b"Content-Length: 99999999999999999999"),
        400, "bad_request", False),
    "length huge": (
        request(b"POST", b"/kv", b"Content-Length: 9999999999999999999"),
        413, "body_too_large", False),
    "coding unknown": (
        request(b"POST", b"/kv", b"Transfer-Encoding: gzip, chunked") + b"0\r\n\r\n",
        400, "bad_framing", False),
    "coding twice": (
        request(b"POST", b"/kv", CHUNKED, CHUNKED) + b"0\r\n\r\n", 400, "bad_request", False),
    "coding not chunked": (
        request(b"POST", b"/kv", b"Transfer-Encoding: gzip") + b"x", 400, "bad_framing", False),
    "chunked HTTP/1.0": (
        b"POST /kv HTTP/1.0\r\n" + CHUNKED + b"\r\n\r\n0\r\n\r\n", 400, "bad_framing", False),
    "chunk size": (
        request(b"POST", b"/kv", CHUNKED) + b"zz\r\n", 400, "bad_request", False),
    "HTTP/2.0": (b"GET /kv/a HTTP/2.0\r\n" + HOST + b"\r\n", 400, "bad_version", False),
    "HTTP/0.9": (b"GET /kv/a\r\n\r\n", 400, "bad_version", False),
    "HTTP/2 preface": (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400, "bad_request", False),
    "connect": (b"CONNECT x:1 HTTP/1.1\r\n" + HOST + b"\r\n", 400, "no_upgrade", False),
    "NUL in a header": (get(b"/kv/a", b"A: b\0"), 400, "bad_request", False),
    "NUL in the target": (get(b"/kv/\0"), 400, "bad_request", False),
    "bare LF": (b"GET /kv/a HTTP/1.1\nHost: x\n\n", 400, "bad_request", False),
    "folded header": (get(b"/kv/a", b"A: b\r\n c"), 400, "bad_request", False),
    "space before colon": (get(b"/kv/a", b"A : b"), 400, "bad_request", False),
    "raw byte in the target": (get(b"/kv/\xff"), 400, "bad_request", False),
    "unknown method": (request(b"BREW", b"/kv/a"), 400, "bad_request", False),
    "garbage": (b"\x16\x03\x01\x02\x00", 400, "bad_request", False),
    # limits
    "line": (get(b"/kv/" + b"a" * 297), 414, "target_too_long", False),
    "header bytes": (get(b"/kv/a", b"A: " + b"b" * 1000), 431, "headers_too_large", False),
    "header bytes in sum": (
        get(b"/kv/a", *[b"A: " + b"b" * 250] * 4), 431, "headers_too_large", False),
    "header count": (get(b"/kv/a", *[b"A: b"] * 10), 431, "headers_too_large", False),
    "header name": (get(b"/kv/a", b"b" * 6000 + b": c"), 431, "headers_too_large", False),
    "body": (post(b"x" * 501), 413, "body_too_large", False),
    "body chunked": (
        request(b"POST", b"/kv", CHUNKED) + b"1f4\r\n" + b"x" * 500 + b"\r\n1\r\nx\r\n",
        413, "body_too_large", False),
    "chunk extension": (
        request(b"POST", b"/kv", CHUNKED) + b"1;" + b"x" * 6000, 400, "bad_request", False),
    "trailer": (
        request(b"POST", b"/kv", CHUNKED) + b"0\r\nA: " + b"b" * 6000, 400, "bad_request", False),
    "trailer count": (
        request(b"POST", b"/kv", CHUNKED) + b"0\r\n" + b"A: b\r\n" * 20 + b"\r\n",
        431, "headers_too_large", False),
    "empty lines": (b"\r\n" * 5000, 431, "headers_too_large", False),
    "key in the target": (get(b"/kv/" + b"a" * 41), 413, "key_too_large", True),
    "key of a put": (
        request(b"PUT", b"/kv/" + b"a" * 41, body=b""), 413, "key_too_large", True),
    "key in JSON": (
        post(b'{"key":"%s","value":""}' % (b"a" * 41)), 413, "key_too_large", True),
    "value": (request(b"PUT", b"/kv/k", body=b"x" * 201), 413, "value_too_large", True),
    "value in JSON": (
        post(b'{"key":"k","value":"%s"}' % (b"x" * 201)), 413, "value_too_large", True),
    # invalid targets, queries and bodies
    "not found": (get(b"/x"), 404, "not_found", True),
    "not found /kvx": (get(b"/kvx"), 404, "not_found", True),
    "star": (request(b"OPTIONS", b"*"), 404, "not_found", True),
    "range": (get(b"/kv"), 200, None, True),
    "empty key": (get(b"/kv/"), 400, "empty_key", True),
    "empty key in JSON": (post(b'{"key":"","value":"v"}'), 400, "empty_key", True),
    "method on /kv": (request(b"PUT", b"/kv", body=b""), 405, "method_not_allowed", True),
    "method on a key": (request(b"POST", b"/kv/a", body=b""), 405, "method_not_allowed", True),
    "escape cut": (get(b"/kv/a%4"), 400, "bad_target", True),
    "escape bad": (get(b"/kv/a%zz"), 400, "bad_target", True),
    "fragment": (get(b"/kv/a#b"), 400, "bad_target", True),
    "query unknown": (get(b"/kv/a?x=1"), 400, "bad_query", True),
    "query value": (get(b"/kv/a?consistency=strong"), 400, "bad_query", True),
    "query twice": (
        get(b"/kv/a?consistency=lease&consistency=lease"), 400, "bad_query", True),
    "query on a write": (request(b"DELETE", b"/kv/a?x=1"), 400, "bad_query", True),
    "not JSON": (post(b"hello"), 400, "bad_json", True),
    "JSON empty": (post(b""), 400, "bad_json", True),
    "JSON type": (post(b'{"key":1,"value":"v"}'), 400, "bad_json", True),
    "JSON missing": (post(b'{"key":"k"}'), 400, "bad_json", True),
    "JSON unknown": (post(b'{"key":"k","value":"v","x":1}'), 400, "bad_json", True),
    "JSON surrogate": (post(b'{"key":"\\ud800","value":"v"}'), 400, "bad_json", True),
    "JSON not UTF-8": (post(b'{"key":"\xff","value":"v"}'), 400, "bad_json", True),
    "JSON deep": (
        post(b'{"key":"k","value":"v","ttl":' + b"[" * 400), 400, "bad_json", True),
    "ttl": (post(b'{"key":"k","value":"v","ttl":3}'), 200, None, True),
    "ttl in quotation marks": (
        post(b'{"key":"k","value":"v","ttl":"3"}'), 400, "bad_json", True),
    "ttl of zero": (post(b'{"key":"k","value":"v","ttl":0}'), 400, "bad_json", True),
    "idempotency key": (post(JSON, b"Idempotency-Key: k"), 200, None, True),
    "idempotency key and space": (post(JSON, b"Idempotency-Key: k \t"), 200, None, True),
    "idempotency key of a read": (get(b"/kv/a", b"Idempotency-Key: k"), 200, None, True),
    "idempotency key empty": (
        post(JSON, b"Idempotency-Key: "), 400, "bad_idempotency_key", True),
    "idempotency key long": (
        post(JSON, b"Idempotency-Key: " + b"k" * 256), 400, "bad_idempotency_key", True),
    "idempotency key with a space": (
        post(JSON, b"Idempotency-Key: a b"), 400, "bad_idempotency_key", True),
    "idempotency key with bytes": (
        post(JSON, b"Idempotency-Key: k\xff"), 400, "bad_idempotency_key", True),
    "idempotency key twice": (
        post(JSON, b"Idempotency-Key: a\r\nIdempotency-Key: b"), 400, "bad_idempotency_key",
        True),
    # requests whose body is not the plain, complete value
    "part of a value": (
        request(b"PUT", b"/kv/a", b"Content-Range: bytes 4-9/10", body=b"456789"),
        400, "part_of_value", True),
    "part in a post": (post(JSON, b"Content-Range: bytes 0-9/*"), 400, "part_of_value", True),
    "part before its body": (
        request(b"PUT", b"/kv/a", b"Content-Range: bytes 4-9/10", b"Expect: 100-continue",
                b"Content-Length: 6"), 400, "part_of_value", False),
    "compressed": (
        request(b"PUT", b"/kv/a", b"Content-Encoding: gzip", body=b"x"),
        415, "unsupported_content_encoding", True),
    "compressed post": (
        post(JSON, b"Content-Encoding: identity, br"), 415, "unsupported_content_encoding", True),
    "not compressed": (post(JSON, b"Content-Encoding: Identity"), 200, None, True),
    "content headers of a read": (
        get(b"/kv/a", b"Content-Encoding: gzip", b"Content-Range: bytes 0-1/2"), 200, None, True),
    "continue": (
        request(b"PUT", b"/kv/a?x=1", b"Expect: 100-continue", b"Content-Length: 5"), 400,
        "bad_query", False),                    # rejected before the body is sent
    "expectation": (post(JSON, b"Expect: tea"), 417, "unknown_expectation", False),
    "expectation and a bad condition": (
        post(JSON, b"Expect: tea", b"If-Match: 1"), 417, "unknown_expectation", False),
    "if-match missing": (
        request(b"PUT", b"/kv/none", b"If-Match: *", body=b""), 412, "conflict", True),
    "if-match stale": (
        request(b"DELETE", b"/kv/a", b'If-Match: "99"'), 412, "conflict", True),
    "if-none-match present": (
        post(b'{"key":"a","value":"v"}', b"If-None-Match: *"), 412, "conflict", True),
    "if-match bad": (
        request(b"DELETE", b"/kv/a", b"If-Match: 1"), 400, "bad_condition", True),
    "if-match weak": (
        request(b"DELETE", b"/kv/a", b'If-Match: W/"1"'), 400, "bad_condition", True),
    "if-match list": (
        request(b"DELETE", b"/kv/a", b'If-Match: "1", "2"'), 400, "bad_condition", True),
    "if-none-match tag": (
        request(b"DELETE", b"/kv/a", b'If-None-Match: "1"'), 400, "bad_condition", True),
    "both conditions": (
        request(b"DELETE", b"/kv/a", b"If-Match: *", b"If-None-Match: *"),
        400, "bad_condition", True),
}
