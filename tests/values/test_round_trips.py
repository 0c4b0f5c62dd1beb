"""What is written is read back equal, or the write is refused."""

from collections import OrderedDict
from collections.abc import Iterable, Reversible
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
from dengine._machines.method import methods_of
from tests.values.strategies import (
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


@dataclass
class Cart:
    prices: list[int]
    total: int = field(init=False)

    def __post_init__(self):
        self.total = sum(self.prices)


@dataclass
class Event:
    at: datetime
    in_utc: datetime


class Noted(pydantic.BaseModel):
    _note: str = ""


def noted(note):
    value = Noted()
    value._note = note
    return value


class Person(pydantic.BaseModel):
    name: str
    born: date | None = None


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Measurement(pydantic.BaseModel):
    value: Any = None
    error: float | None = None


class Draft(pydantic.BaseModel):
    notes: str = pydantic.Field("", exclude=True)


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


@quickly
@given(
    containers=nestings,
    pair=st.sampled_from([(str, b"Rex"), (Any, bytearray(b"1")), (bytes, "MQ==")]),
)
def test_json_never_turns_bytes_into_other_text(store, containers, pair):
    with pytest.raises(errors.ArgumentError, match="would be read as"):
        stored(store, *nest(containers, *pair), "json")


@codecs
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Pet, Pet(1, b"Rex")),
        (set[Pet], {Pet(1, b"Rex")}),
        (list[Private], [Private(5)]),
        (Login, Login(password="secret")),
        (dict, {"login": Login(password="secret")}),
        (Data[Draft], Data(Draft(notes="urgent"))),
        (Measurement, Measurement(value=[nan])),
        (list[Measurement], [Measurement(error=inf)]),
        (Any, [Pet(2)]),
        (Any, Struct(1)),
        (Any, Person(name="a")),
        (Any, [(1, {2})]),
        (dict, {"id": UUID(int=1)}),
        (dict, {"price": Decimal("9.50"), "pair": (1, 2)}),
        (dict, {"at": datetime(2030, 1, 1, 0, 30, tzinfo=ZoneInfo("Europe/Berlin"))}),
        (Pet, Pet(1, Decimal(1))),
        (Pet, Dog(1)),
        (Pet, {"id": 1, "age": 3}),
        (Person, {"name": "a", "age": 3}),
        (Price, Price(1)),
        (Noted, noted("by hand")),
        (set[int], [1, 1]),
        (Iterable[Draft], [Draft(notes="urgent")]),
    ],
)
def test_a_value_that_would_be_destroyed_is_never_stored(store, caplog, codec, kind, value):
    def compute() -> kind:
        return value

    with pytest.raises(errors.ArgumentError, match="use codec='pickle'"):
        stored(store, kind, value, codec)
    with pytest.raises(errors.ArgumentError, match="use codec='pickle'"):
        store.once("v/k", compute, kind, codec=codec)
    memoized = dengine.Cache(store, codec=codec).memoize(key=str)(compute)
    assert memoized() is memoized() is value
    assert caplog.text.count("is not cached") == 1
    assert store.count("v/") == store.count("cache/k/") == 0


@codecs
@pytest.mark.parametrize(
    ("kind", "value", "read"),
    [
        (Any, (1, {"a": [(2, "(")]}), [1, {"a": [[2, "("]]}]),
        (Data, Data((1,)), Data([1])),
        (Struct, {"type": "Struct", "VALUE": 1}, Struct(1)),
        (Pet, {"id": 1}, Pet(1)),
        (dict[date, Color], {"2000-01-02": "blue"}, {date(2000, 1, 2): Color.BLUE}),
        (set[Color], ["blue"], {Color.BLUE}),
        (tuple[float, ...], [1], (1.0,)),
        (Model | None, None, None),
        (Price, {"cents": 1}, Price(1)),
        (Private, Private(), Private()),
        (Draft, Draft(), Draft()),
        (list[Person | Measurement], [Measurement(value=1)], [Measurement(value=1)]),
    ],
)
def test_what_is_no_difference(store, codec, kind, value, read):
    assert stored(store, kind, value, codec) == read


@codecs
def test_a_derived_field_may_be_out_of_date(store, codec):
    cart = Cart([1])
    cart.prices.append(2)
    assert stored(store, Cart, cart, codec).total == 3


@codecs
@pytest.mark.parametrize("fold", [0, 1])
def test_an_aware_datetime_keeps_its_offset(store, codec, fold):
    at = datetime(2025, 10, 26, 2, 30, fold=fold, tzinfo=ZoneInfo("Europe/Berlin"))
    event = Event(at, at.astimezone(UTC))
    [(key, [read])] = stored(store, dict[datetime, list[Event]], {at: [event]}, codec).items()
    assert key.isoformat() == read.at.isoformat() == at.isoformat()
    assert read.in_utc.isoformat() == event.in_utc.isoformat()


def test_a_view_with_msgpack_writes_no_digit_that_json_would_read(store):
    store.typed("v/", int, codec="msgpack")["k"] = 55
    with pytest.raises(errors.DecodeError):
        store.typed("v/", int)["k"]


@codecs
@pytest.mark.parametrize(
    ("kind", "value", "read"),
    [
        (Iterable[UUID], [UUID(int=1)], [UUID(int=1)]),
        (dict[str, Reversible[Iterable[Pet]]], {"a": [[Pet(1)]]}, {"a": [[Pet(1)]]}),
        (Iterable[Person] | None, (Person(name="a"),), [Person(name="a")]),
        (Iterable[UUID], ["not a UUID"], ["not a UUID"]),
        (Iterable[str], "abc", "abc"),
    ],
)
def test_an_iterable_is_read_as_a_list_where_that_succeeds(store, codec, kind, value, read):
    assert stored(store, kind, value, codec) == read
    assert store.once("once", lambda: value, kind, codec=codec) == read


def test_a_command_takes_only_plain_items_for_an_iterable():
    """Logs of earlier releases must replay to the same state."""

    class Guard(dengine.Machine):
        @dengine.command
        def block(self, users: Iterable[UUID]) -> None: ...

    method = methods_of(Guard)["block"]
    assert method.decode(method.encode([[str(UUID(int=1))]], {})) == ([str(UUID(int=1))],)
    with pytest.raises(errors.RequestError, match="`UUID` would be read as `str`"):
        method.encode([[UUID(int=1)]], {})


def test_only_msgpack_has_nan(store):
    with pytest.raises(errors.ArgumentError, match="codec='msgpack' can store it"):
        stored(store, list[float | None], [nan, inf], "json")
    assert isnan(stored(store, float, nan, "msgpack"))


@codecs
def test_an_ordered_dict_keeps_its_order(store, codec):
    recent = OrderedDict(a=1, b=2)
    recent.move_to_end("a")
    assert list(stored(store, Any, recent, codec)) == ["b", "a"]


@codecs
@pytest.mark.parametrize(
    "kind",
    [
        make_dataclass("Order", [("id", UUID, field(default_factory=uuid4))]),
        pytest.param(
            attrs.make_class("Order", {"id": attrs.field(factory=lambda: uuid4().hex)}),
            marks=pytest.mark.skipif(
                msgspec.__version__.startswith(("0.21.", "0.22.")),
                reason="before 0.23, msgspec needs an annotation for every field of attrs",
            ),
        ),
        msgspec.defstruct("Order", [("id", UUID, msgspec.field(default_factory=uuid4))]),
        pydantic.create_model("Order", id=(UUID, pydantic.Field(default_factory=uuid4))),
    ],
)
def test_plain_data_gets_its_defaults_once(store, codec, kind):
    view = store.typed("v/", list[kind], codec=codec)
    view["k"] = [{}]
    assert view["k"][0].id == view["k"][0].id


def test_modify_may_return_a_declared_none_after_changing_its_argument(store):
    view = store.typed("v/", list[int] | None)
    view["k"] = [1, 2]
    assert view.modify("k", lambda jobs: None if jobs.pop() else jobs) is view["k"] is None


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


class Created(pydantic.BaseModel):
    id: int


class Deleted(pydantic.BaseModel):
    id: int


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_model_is_not_stored_as_another_member_of_its_union(store, codec):
    assert stored(store, list[Created | Deleted], [Created(id=1)], codec) == [Created(id=1)]
    with pytest.raises(errors.ArgumentError, match="`Deleted` would be read as `Created`"):
        stored(store, list[Created | Deleted], [Deleted(id=1)], codec)


def test_a_memoized_function_may_declare_the_base_class_of_models(store):
    @dengine.Cache(store).memoize()
    def latest() -> pydantic.BaseModel:
        return Created(id=1)

    assert latest() == Created(id=1)
