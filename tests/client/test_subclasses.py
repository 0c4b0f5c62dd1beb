"""Subclasses that take their dict operations from a mixin, as they had to before release 0.6."""

import pickle
from collections.abc import MutableMapping
from typing import Protocol

import pytest

from dengine import AsyncClient, Client
from tests.support.engines import run


class Operators:
    """The five methods of a mapping, for the keys under one prefix."""

    def __getitem__(self, name):
        if (value := self.get(f"sessions/{name}")) is None:
            raise KeyError(name)
        return value

    def __setitem__(self, name, value):
        self.put(f"sessions/{name}", value)

    def __delitem__(self, name):
        self.delete(f"sessions/{name}")

    def __iter__(self):
        return iter([key.decode().removeprefix("sessions/") for key in self.keys("sessions/")])

    def __len__(self):
        return self.count("sessions/")

    __hash__ = object.__hash__


class Plain(Client, MutableMapping):
    __hash__ = object.__hash__


class Before(Operators, Client, MutableMapping):
    pass


class After(Client, Operators, MutableMapping):
    pass


class Derived(Operators, Plain):
    pass


class WithSuper(Operators, Client, MutableMapping):
    def clear(self):
        super().clear()


@pytest.fixture
def client(url):
    with Client(url) as client:
        client.put("ada", "another key")
        yield client
        client.delete_range("sessions/")
        client.delete("ada")


@pytest.mark.parametrize("kind", [Before, After, Derived, WithSuper])
def test_mixin_supplies_the_dict_operations(url, client, kind):
    with pickle.loads(pickle.dumps(kind(url))) as sessions:
        assert not sessions
        assert "ada" not in sessions
        assert sessions.setdefault("ada", b"1") == b"1"
        sessions.update(bob="2", eve="3")
        assert sessions
        assert "bob" in sessions
        assert (sessions.pop("ada"), sessions.popitem()) == (b"1", ("bob", b"2"))
        assert [*client.keys("sessions/")] == [b"sessions/eve"]
        sessions.clear()
    assert (client.count("sessions/"), client["ada"]) == (0, b"another key")


def test_class_without_its_own_operators_keeps_those_of_the_client():
    for name in ("clear", "pop", "popitem", "setdefault", "update", "__contains__", "__bool__"):
        assert getattr(Plain, name) is getattr(Client, name)


def test_mixin_of_an_async_client(url, client):
    class Observer:
        def update(self, event):
            return f"saw {event}"

    class Observing(AsyncClient, Observer):
        pass

    async def main():
        async with Observing(url) as observing:
            assert observing.update("it") == "saw it"
            assert await observing.pop("ada") == b"another key"

    run(main())


def test_stubs_of_a_protocol_do_not_replace_the_operations(url, client):
    class Storage(Protocol):
        def __setitem__(self, key, value): ...
        def pop(self, key): ...

    class Remote(Client, Storage):
        pass

    with Remote(url) as remote:
        remote["ada"] = "1"
        assert remote.pop("ada") == b"1"


def test_lock_keeps_the_version_attribute_of_a_subclass(url):
    class Versioned(Client):
        _version = "v2"

    with Versioned(url) as versioned, versioned.lock("versioned"):
        assert versioned._version == "v2"
