"""`memoize` neither changes a function's result nor makes its call fail."""

import asyncio
import gc
import logging
import sys
import typing
import weakref
from collections.abc import Iterable
from dataclasses import dataclass
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated, Any, Generic, TypeVar
from uuid import UUID

import numpy
import pytest
from pydantic import AfterValidator, BaseModel, Field, PlainSerializer, PlainValidator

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


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


class Tile(BaseModel):
    pixels: Annotated[
        numpy.ndarray, PlainValidator(numpy.asarray), PlainSerializer(numpy.ndarray.tolist)
    ]


class Report(BaseModel):
    data: Any = None


class Stream(BaseModel):
    numbers: Iterable[int]


Place = TypeVar("Place", bound=Found)


@dataclass
class Page(Generic[Place]):
    places: list[Place]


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
        (Marked, Marked(city="Bonn")),
        (list[Price], [Price(1)]),
        (Tile, Tile(pixels=numpy.array([1, 2], "uint8"))),
        (Tile, Tile(pixels=numpy.array([1], "uint8"))),
        (Report, Report(data={2026: 1})),
        (Report, {"data": {2026: 1}}),
        (Report, Report(data=b"abc")),
        (Iterable[UUID], [UUID(int=7)]),
        (list[Place], [Found("Bonn")]),
        (Page, Page([Labeled("Bonn")])),
        (list[Found], [Labeled("Bonn")]),
        (Report, Report(data=UUID(int=7))),
        (dict, {"price": Decimal("9.50")}),
        (dict, {"user": Shown()}),
        (Any, Found("Bonn")),
    ],
)
def test_the_caller_gets_its_own_result_with_one_warning(store, caplog, kind, result):
    function = dengine.Cache(store).memoize(key=str)(declared(kind, result))
    assert function() is function() is result
    assert len(caplog.messages) == caplog.text.count("is not cached") == 1
    assert store.count("cache/k/") == 0


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize(
    ("kind", "result", "read"),
    [
        (Price, Price(0), Price(0)),
        (Price, {"cents": 1}, Price(1)),
        (Marked, {"city": "Bonn"}, Marked(city="Bonn")),
        (list[Found], (Found("Bonn"),), [Found("Bonn")]),
        (Page[Labeled], Page([Labeled("Bonn")]), Page([Labeled("Bonn")])),
        (Report, Report(data=(7,)), Report(data=[7])),
    ],
)
def test_what_is_equal_or_converted_is_cached(store, caplog, codec, kind, result, read):
    function = dengine.Cache(store, codec=codec).memoize(key=str)(declared(kind, result))
    assert function() == function() == read
    assert (store.count("cache/k/"), caplog.messages) == (1, [])


def test_nan_is_cached(store):
    kind, result = tuple[Shown, float], (Shown(), float("nan"))
    function = dengine.Cache(store).memoize(key=str)(declared(kind, result))
    assert repr(function()) == repr(function()) == repr(result)
    assert store.count("cache/k/") == 1


def test_an_entry_of_release_0_6_is_no_hit_for_an_annotation_that_cannot_be_used(store):
    (cache := dengine.Cache(store)).set("k", [{"city": "Bonn"}])
    for kind in (Iterable[Labeled], list[Place]):
        function = cache.memoize(key=lambda: "k")(declared(kind, [Labeled("Bonn")]))
        assert function() == [Labeled("Bonn")]


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_hit_has_the_defaults_that_the_function_made(store, codec):
    clock, queue = [1], []

    class Quote(BaseModel):
        at: int = Field(default_factory=lambda: clock[0])
        waiting: list[int] = Field(default_factory=lambda: [*queue])
        seen: Annotated[int, AfterValidator(lambda n: n or clock[0])] = Field(
            0, validate_default=True
        )
        currency: str = "EUR"
        tags: list[str] = Field(default_factory=list)
        notes: dict[str, str] = Field(default_factory=lambda: {})

    function = dengine.Cache(store, codec=codec).memoize(key=str)(
        declared(list[Quote], result := [Quote()])
    )
    miss = function()
    clock[0] = 2
    queue.append(1)
    assert miss == function() == result
    assert function()[0].model_fields_set == miss[0].model_fields_set == set()


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_an_iterator_in_a_model_is_not_used_up(store, codec):
    memoize = dengine.Cache(store, codec=codec).memoize(key=str)
    assert [*memoize(declared(Stream, Stream(numbers=[1])))().numbers] == [1]
    assert [*memoize(declared(Report, Report(data=(n for n in [1]))))().data] == [1]


def test_a_result_that_is_not_cached_is_freed_without_a_collection(store, monkeypatch):
    # pytest would keep the records.
    monkeypatch.setattr(logging.getLogger("dengine.cache"), "disabled", True)

    @dengine.Cache(store).memoize(key=str)
    def rate() -> Rate:
        return Rate(value="0.001")

    gc.disable()
    try:
        result = weakref.ref(rate())
        assert result() is None
    finally:
        gc.enable()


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


@pytest.mark.skipif(sys.version_info < (3, 12), reason="needs the `type` statement")
def test_a_generic_alias_is_cached_if_it_has_arguments(store):
    places = typing.TypeAliasType("places", list[Place], type_params=(Place,))
    result = [Labeled("Bonn")]
    for kind, entries in ((places, 0), (places[Place], 0), (places[Labeled], 1)):
        function = dengine.Cache(store).memoize(key=str)(declared(kind, result))
        assert function() == function() == result
        assert store.count("cache/k/") == entries
