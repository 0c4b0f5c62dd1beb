"""Endpoint parsing: the accepted spellings, and the corrections that errors suggest."""

import pytest

from dengine import errors
from dengine.client import Client
from dengine.client._auth import Credentials
from dengine.client._endpoint import Endpoint
from dengine.client._network import Network


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("127.0.0.1:8081", "http://127.0.0.1:8081"),
        (" HTTP://LocalHost:8081/ ", "http://localhost:8081"),
        ("//n1:8081", "http://n1:8081"),
        ("http://n1", "http://n1:80"),
        ("http:8081", "http://http:8081"),
        ("unix:8081", "http://unix:8081"),
        ("unix:/run/a b/socket", "unix:/run/a b/socket"),
        (" UNIX:///run/me@1/socket ", "unix:/run/me@1/socket"),
        ("HTTPS://n1", "https://n1:443"),
        ("[::1]:8081", "http://[::1]:8081"),
        ("http://[fe80::1%lo]:8081//", "http://[fe80::1%lo]:8081"),
        ("http://bücher.example:1", "http://xn--bcher-kva.example:1"),
    ],
)
def test_valid_endpoints(text: str, url: str) -> None:
    assert Endpoint(text, Credentials(), Network()).url == url


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("https://x:1/kv", "use https://x:1$"),
        ("http://x:1/kv", "use http://x:1$"),
        ("x:1?a=b", r"'x:1\?…': must not contain a query"),
        ("::1:8081", r"in brackets; use http://\[ADDRESS\]:PORT"),
        ("http://2001:db8::1/", "in brackets"),
        ("http://[::1:8081", "in brackets"),
        ("http://u:secret@x:1", "'http://…@x:1': must not contain a password"),
        (":8081", "use http://127.0.0.1:8081"),
        ("8081", "use http://127.0.0.1:8081"),
        ("http://", "has no host"),
        ("", "has no host"),
        ("x:y", "port must be from 1 to 65535"),
        ("x:99999", "port must be from 1 to 65535"),
        ("x:0", "HOST:PORT"),
        ("a:1 b:2", "separate several with commas"),
        ("unix:", "use unix:/ABSOLUTE/PATH"),
        ("unix://run/socket", "use unix:/ABSOLUTE/PATH"),
        ("unix:/run/", "is not the path of a socket"),
        ("unix:/a\0b", "is not the path of a socket"),
        ("/run/socket", "unix:PATH"),
        ("tcp://x:1", "use http://HOST:PORT"),
        ("http//x:1", "use http://HOST:PORT"),
        ("http:/x:1", "use http://HOST:PORT"),
    ],
)
def test_invalid_endpoints_suggest_a_correction(text: str, message: str) -> None:
    with pytest.raises(errors.ConfigError, match=message):
        Endpoint(text, Credentials(), Network())


def test_the_path_of_a_socket_may_contain_commas() -> None:
    with Client("unix:1,a:2, unix:/b,c/socket, http://d:3,unix:/e,unix:/f,") as client:
        assert [endpoint.url for endpoint in client._endpoints] == [
            "http://unix:1",
            "http://a:2",
            "unix:/b,c/socket",
            "http://d:3",
            "unix:/e",
            "unix:/f",
        ]


def test_several_endpoints_in_a_string_or_a_list() -> None:
    for several in ("a:1, b:2,", ["a:1", "b:2"], ("a:1, b:2",)):
        with Client(several) as client:
            assert [endpoint.name for endpoint in client._endpoints] == ["a:1", "b:2"]
    for none in ("", " , ", [], [""]):
        with pytest.raises(errors.ConfigError, match="endpoint"):
            Client(none)
