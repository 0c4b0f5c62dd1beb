"""Tokens and the last part of a key stay out of a `repr` and of error messages."""

import pickle
import re

import pytest

import dengine
from dengine._core.http.access import quoted
from dengine._model.names import masked
from dengine._server.etcd.messages import AuthenticateRequest
from dengine._server.http.handler import Request
from dengine._system.reasons import summary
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


def test_errors_have_the_whole_key_as_an_attribute(store):
    store[key := f"sessions/{SECRET}"] = "text"
    with pytest.raises(dengine.errors.DecodeError, match="'sessions/…'") as undecodable:
        store.typed("sessions/", int).get(SECRET)
    with pytest.raises(dengine.errors.ConflictError, match="'sessions/…'") as conflict:
        store.put(key, "other", if_revision=0)
    errors = pickle.loads(pickle.dumps([undecodable.value, conflict.value]))
    assert [each.key for each in errors] == [key, key.encode()]


def check_age(age):
    if age < 0:
        raise ValueError("must not be negative")
    raise TypeError(f"{age} is not an age")


@pytest.mark.parametrize(
    ("age", "expected"),
    [
        (-1, r"ValueError: must not be negative"),
        (4711, r"TypeError in \S+\.check_age, line \d+"),
        (SECRET, r"TypeError: '<' not supported between instances of 'str' and 'int'"),
    ],
)
def test_message_of_the_application_is_kept_if_it_has_no_data(age, expected):
    with pytest.raises((TypeError, ValueError)) as caught:
        check_age(age)
    assert re.fullmatch(expected, summary(caught.value))


@pytest.mark.parametrize("argument", [f"{SECRET}/1", [f"{SECRET}/1"], {f"{SECRET}/1": 1}])
def test_key_of_a_memoized_call(tmp_path, argument):
    def length(of: object) -> int:
        return 1

    with dengine.open(tmp_path, strategy="MemFirst") as db:
        dengine.Cache(db).memoize()(length)(argument)
        [key] = (key for key in db if SECRET.encode() in key)
    assert SECRET not in masked(key.decode()) + quoted(key)
