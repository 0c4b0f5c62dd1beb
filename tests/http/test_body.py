"""The JSON body of POST /kv: accepted encodings, and error messages for common mistakes."""

import codecs

import pytest

from tests.http.harness import Server, get, request, serving

GOOD = '{"key": "k", "value": "größer"}'


@pytest.mark.parametrize(
    "body",
    [
        GOOD.encode(),
        codecs.BOM_UTF8 + GOOD.encode(),
        GOOD.encode("utf-16"),
        codecs.BOM_UTF16_BE + GOOD.encode("utf-16-be"),
    ],
    ids=["none", "UTF-8", "UTF-16", "UTF-16 BE"],
)
def test_byte_order_marks_are_accepted(body: bytes) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            assert (await client.fetch(request(b"POST", b"/kv", body=body))).status == 200
            assert (await client.fetch(get(b"/kv/k"))).json == {"value": "größer"}

    serving(test)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (b"", ["empty"]),
        (b"  ", ["empty"]),
        (b'{"key":"k","value":5}', ["value", "a number, not a string", "quotation marks"]),
        (b'{"key":"k","value":null}', ['no "value", or it is null']),
        (b'{"key":"k","value":{"a":1}}', ["an object, not a string"]),
        (b'{"key":true,"value":"v"}', ["key", "a boolean, not a string"]),
        (b'{"key":"k","value":"v"', ["truncated", "22 bytes", "brace"]),
        (b'{"key":"k","value":"v', ["truncated"]),
        (b'{"key":"k"}', ['no "value"']),
        (b'{"value":"k"}', ['no "key"']),
        (b'{"key":"k","value":"v","expires":1}', ['unknown field "expires"']),
        (b'{"key":"k" "value":"v"}', ["line 1, column 12", "expected ','"]),
        (b'{"key":"k",\n"value":"v",}', ["trailing comma", "line 2, column 13"]),
        (b"{'key':'k','value':'v'}", ["double quotation marks"]),
        (b"'{key:", ["double quotation marks", "Windows"]),
        (b"key=k&value=v", ["looks like a form"]),
        (b'["k","v"]', ["a list, not an object"]),
        (b'"v"', ["a string, not an object"]),
        (b'{"key":"k","value":"\xe4"}', ["UTF-8", "PUT /kv/KEY"]),
        (codecs.BOM_UTF8 + b'{"key":"k"}', ['no "value"']),
        (codecs.BOM_UTF16_LE + b"{", ["truncated"]),
        (b'{"key":"k","value":"v","ttl":' + b"[" * 4000, ["ttl in the JSON is a list, not"]),
        (b'{"key":"k","value":"v","ttl":true}', ["a boolean, not a number", "omit the field"]),
        (b'{"key":"k","value":"v","lease":1.5}', ["not an integer"]),
        (b'{"key":"k","value":"v","lease":"3"}', ["lease in the JSON is a string", "without quot"]),
    ],
)
def test_error_explains_the_invalid_body(body: bytes, expected: list[str]) -> None:
    async def test(server: Server) -> None:
        async with server.client() as client:
            response = await client.fetch(request(b"POST", b"/kv", body=body))
            assert (response.status, response.code) == (400, "bad_json")
            for words in [*expected, "Nothing was changed."]:
                assert words in response.json["detail"], response.json["detail"]
            again = await client.fetch(request(b"POST", b"/kv", body=b'{"key":"k"'))
            assert "truncated" in again.json["detail"]

    serving(test)
