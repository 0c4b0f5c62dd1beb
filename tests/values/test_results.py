"""`memoize` neither changes a function's result nor makes its call fail."""

import asyncio
import sys
from dataclasses import dataclass
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated

import pytest
from pydantic import AfterValidator, BaseModel, PlainSerializer

import dengine


@dataclass
class Found:
    city: str


@dataclass
class Unknown:
    reason: str


class Rate(BaseModel):
    value: Annotated[Decimal, PlainSerializer(lambda amount: f"{amount:.2f}")] | None = None


class Shown(BaseModel):
    city: str = ""
    label: str = ""


class Marked(BaseModel):
    city: Annotated[str, AfterValidator(lambda text: "#" + text)]


class Labeled(Found):
    @property
    def label(self):
        return self.city.upper()


class Response:
    city = "Bonn"

    def __call__(self, scope, receive, send): ...


def declared(kind, result):
    def function():
        return result

    function.__annotations__["return"] = kind
    return function


@pytest.mark.parametrize(
    ("kind", "result"),
    [
        (Rate, Rate(value="0.001")),
        (Found | Unknown, Unknown("no such code")),
        ("Undefined", [1]),
        ("not a type", [1]),
        ("sys.undefined", [1]),
        (Shown, Response()),
        (Shown, KeyError()),
        (Marked, SimpleNamespace(city="Bonn")),
    ],
)
def test_the_caller_gets_its_own_result_with_one_warning(store, caplog, kind, result):
    function = dengine.Cache(store).memoize(key=str)(declared(kind, result))
    assert function() is function() is result
    assert len(caplog.messages) == caplog.text.count("is not cached") == 1
    assert store.count("cache/k/") == 0


def test_an_async_function_may_have_an_annotation_that_cannot_be_used(tmp_path, caplog):
    async def locate() -> Found | Unknown:
        return Found("Bonn")

    async def main():
        async with dengine.Engine.open(tmp_path, strategy="MemFirst") as engine:
            function = dengine.AsyncCache(engine).memoize()(locate)
            return [await function(), await function()]

    assert asyncio.run(main()) == [Found("Bonn")] * 2
    assert caplog.text.count("is not cached") == 1


@pytest.mark.parametrize("result", [Labeled("Bonn"), SimpleNamespace(city="Bonn", label="BONN")])
def test_another_class_is_converted_from_its_attributes(store, result):
    function = dengine.Cache(store).memoize(key=str)(declared(dict[str, Shown], {"a": result}))
    assert function() == function() == {"a": Shown(city="Bonn", label="BONN")}
    assert store.count("cache/k/") == 1


def test_an_iterator_is_not_used_up(store):
    cities = iter([Found("Bonn")])
    function = dengine.Cache(store).memoize(key=str)(declared(list[Marked], cities))
    assert list(function()) == [Found("Bonn")]


def test_the_annotations_of_arguments_need_not_be_resolvable(store):
    hint = "Undefined" if sys.version_info >= (3, 14) else "'Undefined'"  # since then they are lazy
    names = {"Found": Found, "__name__": __name__}
    exec(f"def locate(code: {hint}) -> Found: return dict(city=code)", names)
    assert dengine.Cache(store).memoize()(names["locate"])("Bonn") == Found("Bonn")
