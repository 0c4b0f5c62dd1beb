"""Stores, engines, clients and typed views can be mocked, but not subclassed."""

from collections.abc import MutableMapping
from types import new_class
from unittest.mock import Mock, create_autospec

import pytest

import dengine
from tests.contract.blocking import unwrapped

BLOCKING = ["Database", "Store", "Client", "Typed"]
ASYNC = ["AsyncDatabase", "Engine", "AsyncClient", "AsyncTyped"]


@pytest.mark.parametrize("name", BLOCKING + ASYNC)
def test_subclass_is_refused(name):
    kind = getattr(dengine, name)
    message = f"Mine cannot subclass dengine.{name}; wrap it instead"
    with pytest.raises(TypeError, match=message):

        class Mine(kind):
            pass

    for bases in (kind, MutableMapping), (type("Mixin", (), {}), kind):
        with pytest.raises(TypeError, match=message):
            type("Mine", bases, {})


@pytest.mark.parametrize("kind", [dengine.Typed[int], dengine.AsyncTyped[int]])
def test_subclass_of_a_view_with_its_type_is_refused(kind):
    with pytest.raises(TypeError, match="wrap it"):
        new_class("Mine", (kind,))


def test_subclass_of_the_actual_class_is_refused(db):
    with pytest.raises(TypeError, match="wrap it"):
        type("Mine", (type(unwrapped(db)),), {})


@pytest.mark.parametrize("name", BLOCKING + ASYNC)
def test_mock_stands_in(name):
    kind = getattr(dengine, name)
    for mock in Mock(spec=kind), create_autospec(kind, instance=True):
        assert isinstance(mock, kind)
        assert callable(mock.put)
        assert not hasattr(mock, "no_such_method")
