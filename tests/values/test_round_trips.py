"""What is read is what was written, or the write is refused with a codec that can store it."""

import re
from collections import OrderedDict, deque
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from math import inf, isnan, nan
from typing import Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

import dengine
from dengine import errors
from tests.values.strategies import (
    SIMILAR,
    Color,
    Data,
    Model,
    Private,
    Struct,
    nest,
    nestings,
    quickly,
    typed_scalars,
)

codecs = pytest.mark.parametrize("codec", ["json", "msgpack"])


@dataclass(frozen=True)
class Pet:
    id: int
    name: str = field(default="", compare=False)


class Dog(Pet):
    pass


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


class Person(pydantic.BaseModel):
    name: str
    born: date | None = None


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class TwoArguments(Exception):
    def __init__(self, first, second):
        super().__init__(first)


class Club(dengine.Machine):
    def __init__(self):
        self.members = []

    @dengine.command
    def join(self, member: Model) -> list[Model]:
        self.members.append(member)
        return self.members


def stored(store, kind, value, codec):
    view = store.typed("v/", kind, codec=codec)
    view["k"] = value
    return view["k"]


@codecs
@quickly
@given(containers=nestings, scalar=typed_scalars)
def test_a_value_of_the_declared_type_comes_back(store, codec, containers, scalar):
    kind, value = nest(containers, *scalar)
    assert repr(stored(store, kind, value, codec)) == repr(value)


@codecs
@quickly
@given(
    containers=nestings,
    kind=st.sampled_from([str, bytes, int, float, float | None]),
    value=st.sampled_from(SIMILAR),
)
@pytest.mark.long
def test_any_value_comes_back_equal_or_names_a_codec(store, codec, containers, kind, value):
    kind, value = nest(containers, kind, value)
    try:
        read = stored(store, kind, value, codec)
    except errors.ArgumentError as error:
        read = stored(store, kind, value, re.search(r"codec='(\w+)'", str(error))[1])
    assert read == value


@codecs
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Pet, Pet(1, b"Rex")),
        (set[Pet], {Pet(1, b"Rex")}),
        (Pet, Dog(1)),
        (Pet, {"id": 1, "age": 3}),
        (Private, Private(5)),
        (Price, Price(1)),
        (Login, Login(password="secret")),
        (Pet, Pet(1, date.min)),
        (Any, {1}),
        (Any, [Decimal(1)]),
        (dict, {"id": UUID(int=1)}),
        (Any, Color.RED),
        (Data, Data(Decimal(1))),
        (Any, Private(5)),
    ],
)
def test_a_value_that_would_change_is_refused_everywhere(store, codec, kind, value):
    def compute() -> kind:
        return value

    for write in (
        lambda: stored(store, kind, value, codec),
        lambda: store.once("v/k", compute, kind, codec=codec),
        dengine.Cache(store, codec=codec).memoize(key=str)(compute),
    ):
        with pytest.raises(errors.ArgumentError, match="use codec='pickle'"):
            write()
    assert store.count("v/") == store.count("cache/k/") == 0


@codecs
@pytest.mark.parametrize(
    ("kind", "value", "read"),
    [
        (Any, (1, Pet(2), date(2000, 1, 2)), [1, {"id": 2, "name": ""}, "2000-01-02"]),
        (Any, Struct(1), {"type": "Struct", "VALUE": 1}),
        (Data, Data((1,)), Data([1])),
        (Any, Person(name="a"), {"name": "a", "born": None}),
        (Struct, {"type": "Struct", "VALUE": 1}, Struct(1)),
        (Pet, {"id": 1}, Pet(1)),
        (dict[date, Color], {"2000-01-02": "blue"}, {date(2000, 1, 2): Color.BLUE}),
        (set[Color], ["blue"], {Color.BLUE}),
        (tuple[float, ...], [1], (1.0,)),
        (Model | None, None, None),
        (
            datetime,
            datetime(2025, 10, 26, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
            datetime(2025, 10, 26, 1, 30, tzinfo=UTC),
        ),
    ],
)
def test_the_documented_conversions(store, codec, kind, value, read):
    assert stored(store, kind, value, codec) == read


def test_only_untyped_json_turns_nan_into_none(store):
    assert stored(store, Any, [nan, inf], "json") == [None, None]
    assert isnan(stored(store, float, nan, "msgpack"))
    with pytest.raises(errors.ArgumentError, match=r"`\$\.a\[0\]`; codec='msgpack' can"):
        stored(store, dict[str, list[float | None]], {"a": [nan]}, "json")


class Measurement(pydantic.BaseModel):
    value: Any


@pytest.mark.parametrize("kind", [Measurement, Any])
def test_msgpack_refuses_a_model_that_would_lose_nan(store, kind):
    with pytest.raises(errors.ArgumentError, match=r"`\$\.value`; .*use codec='pickle'"):
        stored(store, kind, Measurement(value=nan), "msgpack")


@codecs
@pytest.mark.parametrize(
    ("kind", "refused", "accepted"),
    [
        (Any, nan, 1.5),
        (Decimal | str, "007", "seven"),
        (list[date | str], ["2000-01-02"], [date.min, "soon"]),
        (dict | Pet, Pet(1), {"a": 1}),
        (deque[int], deque([1], 2), deque([1])),
    ],
)
def test_a_model_whose_field_would_change_is_refused(store, codec, kind, refused, accepted):
    model = pydantic.create_model("Box", value=(kind, ...))
    assert stored(store, model, model(value=accepted), codec).value == accepted
    with pytest.raises(errors.ArgumentError, match=r"at `\$\.value"):
        stored(store, model, model(value=refused), codec)


@codecs
def test_an_ordered_dict_keeps_its_order_or_is_refused(store, codec):
    recent = OrderedDict(a=1, b=2)
    assert stored(store, Data, Data(recent), codec) == Data(recent)
    recent.move_to_end("a")
    assert list(stored(store, Any, recent, codec)) == ["b", "a"]
    with pytest.raises(errors.ArgumentError, match="another order"):
        stored(store, Data, Data(recent), codec)
    for nested in ([recent], {"a": [1, {"b": recent}]}):
        with pytest.raises(errors.ArgumentError, match="another order"):
            stored(store, Any, nested, codec)
    assert list(stored(store, Any, [OrderedDict(recent)], codec)[0]) == ["b", "a"]


@codecs
@pytest.mark.parametrize(
    "kind",
    [
        make_dataclass("Order", [("id", UUID, field(default_factory=uuid4))]),
        attrs.make_class("Order", {"id": attrs.field(factory=lambda: uuid4().hex)}),
        msgspec.defstruct("Order", [("id", UUID, msgspec.field(default_factory=uuid4))]),
        pydantic.create_model("Order", id=(UUID, pydantic.Field(default_factory=uuid4))),
    ],
)
def test_plain_data_gets_its_defaults_once(store, codec, kind):
    view = store.typed("v/", list[kind], codec=codec)
    view["k"] = [{}]
    assert view["k"][0].id == view["k"][0].id


@codecs
def test_a_model_with_aliases_must_be_declared(store, codec):
    ada = Model(userName="Ada", born=date(1815, 12, 10))
    assert stored(store, Model, ada, codec) == ada
    with pytest.raises(errors.ArgumentError, match="`Model` would be read as `dict`"):
        stored(store, Any, ada, codec)


def test_a_pickle_that_cannot_be_loaded_is_refused(store):
    with pytest.raises(errors.ArgumentError, match="second"):
        stored(store, Any, TwoArguments(1, 2), "pickle")


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.long
def test_a_machine_takes_keeps_and_returns_pydantic_models(tmp_path, shared):
    ada = Model(userName="Ada", born=date(1815, 12, 10))
    with dengine.open(
        tmp_path, shared=shared, machines={"club": Club if shared else Club()}
    ) as store:
        assert store.machine("club", Club).join(ada) == [ada]
    club, restored = Club(), Club()
    club.join(ada)
    restored.load(club.save())
    assert restored.members == [ada]
