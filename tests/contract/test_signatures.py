"""All six classes have the methods of Database, with the same arguments and with docstrings."""

import inspect
from typing import Any

import pytest

import dengine
from dengine import AsyncClient, AsyncDatabase, Client, Database, Engine, Store
from dengine.engine._shared import SharedEngine
from dengine.store._shared import SharedStore
from tests.contract.signatures import SIGNATURES

BLOCKING, ASYNC = [Store, SharedStore, Client], [Engine, SharedEngine, AsyncClient]
EXPORTED = [each for name in dengine.__all__ if inspect.isclass(each := getattr(dengine, name))]
BLOCKING_ONLY = {"clear", "popitem"}


def public(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_")}


def parameters(kind: type, name: str) -> dict[str, Any]:
    """Return the default of each parameter, in order."""
    found = list(inspect.signature(getattr(kind, name)).parameters.values())[1:]
    return {"*" * (p.kind is p.KEYWORD_ONLY) + p.name: p.default for p in found}


@pytest.mark.parametrize("kind", BLOCKING + ASYNC)
def test_methods_have_the_common_signatures(kind: type) -> None:
    assert public(Database) - BLOCKING_ONLY == public(AsyncDatabase) == {*SIGNATURES}
    assert issubclass(kind, Database) is (kind in BLOCKING)
    assert issubclass(kind, AsyncDatabase) is (kind in ASYNC)
    for name, expected in SIGNATURES.items():
        assert [*parameters(kind, name)] == expected.split(), name
        found = inspect.signature(getattr(kind, name)).parameters
        for parameter, default in parameters(Database, name).items():
            assert found[parameter.lstrip("*")].default == default, (name, parameter)


@pytest.mark.parametrize(
    ("kind", "twin"),
    [
        (Store, SharedStore),
        (Engine, SharedEngine),
        (dengine.Typed, dengine.AsyncTyped),
        (dengine.TypedTransaction, dengine.AsyncTypedTransaction),
        (dengine.Transaction, dengine.AsyncTransaction),
        (dengine.Cache, dengine.AsyncCache),
    ],
)
def test_twins_have_the_same_members(kind: type, twin: type) -> None:
    assert public(kind) - {"open"} == public(twin)
    for name in public(twin):
        if callable(getattr(twin, name)):
            assert [*parameters(kind, name).items()] == [*parameters(twin, name).items()], name


def test_no_internals_look_public() -> None:
    def own(kind: type) -> str:
        return " ".join(sorted(public(kind) - {*SIGNATURES}))

    assert (own(Client), own(AsyncClient)) == ("clear popitem", "")
    assert own(Store) == "check clear popitem revision snapshot"
    assert own(Engine) == (
        "change_members get_eventual is_leader is_open leader leadership members open start status "
        "transfer wait_leader"
    )


@pytest.mark.parametrize("kind", [*EXPORTED, SharedStore, SharedEngine])
def test_public_members_have_docstrings(kind: type) -> None:
    for name in public(kind):
        member = getattr(kind, name)
        if callable(member) or inspect.isdatadescriptor(member):
            text = (member.__doc__ or "").strip()
            is_only_signature = f".{name}(self" in text and "\n" not in text  # added by Cython
            assert (text and not is_only_signature) or hasattr(Exception, name), name


def test_the_requests_of_an_async_client_are_coroutine_functions() -> None:
    """Mocks and task runners decide by this whether to await a call."""
    plain = sorted(
        name for name in SIGNATURES if not inspect.iscoroutinefunction(getattr(AsyncClient, name))
    )
    assert " ".join(plain) == "batch items keys lease lock machine mirror typed values watch"
