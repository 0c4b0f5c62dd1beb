"""Tokens and the last part of a key stay out of a `repr` and of error messages."""

import pytest

import dengine
from dengine._core.http.access import quoted
from dengine._model.names import masked
from dengine._server.etcd.messages import AuthenticateRequest
from dengine._server.http.handler import Request
from dengine.client._auth import Credentials

SECRET = "s3cret"


@pytest.mark.parametrize(
    "holder",
    [
        Credentials(SECRET),
        Request("GET", f"/kv/sessions/{SECRET}", "", {"authorization": SECRET}, b""),
        AuthenticateRequest("web", SECRET),
    ],
    ids=lambda holder: type(holder).__name__,
)
def test_repr(holder):
    assert SECRET not in repr(holder)


def test_invalid_url_with_a_password():
    with pytest.raises(dengine.errors.ConfigError, match="…@localhost") as caught:
        dengine.connect(f"http://web:{SECRET}@localhost\n")
    assert SECRET not in str(caught.value)


@pytest.mark.parametrize("argument", [f"{SECRET}/1", [f"{SECRET}/1"], {f"{SECRET}/1": 1}])
def test_key_of_a_memoized_call(tmp_path, argument):
    def length(of: object) -> int:
        return 1

    with dengine.open(tmp_path, strategy="MemFirst") as db:
        dengine.Cache(db).memoize()(length)(argument)
        [key] = (key for key in db if SECRET.encode() in key)
    assert SECRET not in masked(key.decode()) + quoted(key)
