"""The initializers and defaults of an application's classes change no state, argument or result."""

import re
from collections import namedtuple
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Generic, TypeVar
from uuid import UUID, uuid4

import attrs
import msgspec
import pydantic
import pytest

import dengine
from dengine._machines.method import ChangedError, builtins, methods_of
from dengine._machines.serialization import dumps, loads
from tests.machines.programs import as_if_killed, declare

T = TypeVar("T")


def reloaded(value):
    return loads(dumps({"a": value}))["a"]


def upgraded(monkeypatch, value, kind):
    """Save the value, and load it in a program that has `kind` in place of its class."""
    saved = dumps({"a": value})
    monkeypatch.setitem(globals(), type(value).__name__, kind)
    return loads(saved)["a"]


class StructCart(msgspec.Struct):
    items: list


class ModelCart(pydantic.BaseModel):
    items: list


TupleCart = namedtuple("TupleCart", "items")


def with_new_field(kind, derive):
    if kind is TupleCart:

        class Tuple(namedtuple("Tuple", "items first", defaults=[None])):
            def __new__(cls, items):
                return super().__new__(cls, items, derive(items))

        return Tuple

    class Cart(kind):
        first: object = None

        def model_post_init(self, _=None):
            self.first = derive(self.items)

        __post_init__ = model_post_init

    return Cart


@pytest.mark.parametrize("kind", [StructCart, ModelCart, TupleCart])
class TestNewField:
    def test_is_derived_from_the_loaded_objects(self, kind, monkeypatch):
        cart = upgraded(monkeypatch, kind(items=[[1]]), with_new_field(kind, min))
        assert cart.first is cart.items[0]

    def test_changes_no_saved_field(self, kind, monkeypatch):
        cart = upgraded(monkeypatch, kind(items=[1]), with_new_field(kind, list.pop))
        assert (cart.items, cart.first) == ([1], 1)

    def test_gets_its_default_if_the_initializer_raises(self, kind, monkeypatch):
        cart = upgraded(monkeypatch, kind(items=[]), with_new_field(kind, list.pop))
        assert (cart.items, cart.first) == ([], None)


class Ticket(pydantic.BaseModel):
    events: list[str]
    _owner: str

    def model_post_init(self, _):
        self.events.append("opened")

    @cached_property
    def notes(self):
        return []


def test_model_with_an_unset_private_attribute_is_loaded_unchanged():
    ticket = Ticket(events=[])
    ticket.notes.append("urgent")
    assert vars(reloaded(ticket)) == {"events": ["opened"], "notes": ["urgent"]}


def test_new_private_attribute_is_derived(monkeypatch):
    class Cart(ModelCart):
        _size: int

        def model_post_init(self, _):
            self._size = len(self.items)

    assert upgraded(monkeypatch, ModelCart(items=[1]), Cart)._size == 1


class Cents:
    def __set__(self, instance, euros):
        vars(instance)["cents"] = euros * 100


@dataclass
class Stock(Generic[T]):
    left: int
    cents: Cents = Cents()

    @property
    def left(self):
        return self._left

    @left.setter
    def left(self, value):
        assert value > 0
        self._left = value


@pytest.mark.parametrize(("kind", "left"), [(Stock, 1), (Stock, 0), (Stock[int], 1)])
def test_dataclass_with_setters_is_loaded_unchanged(kind, left):
    stock = kind(1, 2)
    stock._left = left
    assert vars(reloaded(stock)) == {"_left": left, "cents": 200}


@dataclass
class Order:
    size: int
    left: int = 0
    id: UUID = field(default_factory=uuid4)

    def __post_init__(self):
        self.left = self.size


class StructOrder(msgspec.Struct, rename="upper"):
    size: int
    left: int = 0

    __post_init__ = Order.__post_init__


class ArrayOrder(StructOrder, array_like=True, tag=True):
    pass


class ModelOrder(pydantic.BaseModel):
    size: int
    left: int = 0

    def model_post_init(self, _):
        self.left = self.size


@pytest.mark.parametrize("kind", [Order, StructOrder, ArrayOrder, ModelOrder])
def test_result_has_the_fields_that_were_returned(kind, tmp_path):
    order = kind(size=5)
    order.left = 2

    class Book(dengine.Machine):
        @dengine.query
        def orders(self) -> dict[str, list[kind]]:
            return {"ann": [order]}

    with dengine.open(tmp_path, machines={"book": Book()}) as db:
        assert (found := db.machine("book").orders()) == {"ann": [order]}
    assert methods_of(Book)["orders"].result(builtins(found)) == found  # as in a client


class Orders(dengine.Machine):
    def __init__(self):
        self.all = []

    @dengine.command
    def place(self, order: Order) -> None:
        self.all.append(order)

    @dengine.command
    def fail(self) -> None:
        raise ValueError


def test_default_of_an_omitted_field_is_chosen_once(tmp_path):
    with dengine.open(tmp_path, machines={"m": (orders := Orders())}) as db:
        db.machine("m").place({"size": 1})
        first = orders.all[0].id
        with pytest.raises(dengine.errors.RequestError):
            db.machine("m").fail()  # replays the earlier command
        assert orders.all[0].id == first


def test_replayed_calls_do_not_share_the_default_of_a_new_argument(tmp_path):
    class Tagged(Orders):
        @dengine.command
        def place(self, order: Order, tags: list[int] = []) -> None:  # noqa: B006
            tags.append(order.size)
            self.all.append(tags)

    declare(Tagged.place, Orders.place)
    with as_if_killed(), dengine.open(tmp_path, machines={"m": Orders()}) as db:
        db.machine("m").place(Order(1))
        db.machine("m").place(Order(2))
    with dengine.open(tmp_path, machines={"m": (orders := Tagged())}):
        assert orders.all == [[1], [2]]


class Offer(Orders):
    @dengine.command
    def withdraw(self) -> None:
        del self.all


def test_deleted_attribute_stays_deleted_and_a_new_one_is_initialized(tmp_path):
    with dengine.open(tmp_path, machines={"m": Offer()}) as db:
        db.machine("m").withdraw()
        db.snapshot()
    offer = Offer()
    offer.new = 1
    with dengine.open(tmp_path, machines={"m": offer}):
        assert vars(offer) == {"new": 1}


class Draft(pydantic.BaseModel):
    text: str = ""
    _token: int = 1


@pytest.mark.parametrize(
    ("value", "name"),
    [(Order(1), "id"), (StructCart([]), "items"), (Draft(), "text"), (Draft(), "_token")],
)
def test_deleted_field_stays_deleted(value, name):
    delattr(value, name)
    assert not hasattr(loaded := reloaded(value), name)
    assert dumps({"a": loaded})[:8] == dumps({"a": value})[:8]


@dataclass(frozen=True)
class Doubled(Generic[T]):
    value: T

    def __post_init__(self):
        object.__setattr__(self, "value", self.value * 2)


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        (set[Doubled[int]], {Doubled(1)}, [{"value": 2}]),
        (Doubled[list[int]], Doubled([1]), {"value": [1, 1]}),
        (tuple[Doubled[int], set[Doubled[int]]], kept := (Doubled(1), {Doubled(0)}), kept),
    ],
)
def test_result_that_cannot_be_rebuilt_is_only_plain_data(kind, value, expected):
    class Book(dengine.Machine):
        @dengine.query
        def read(self) -> kind: ...

    try:
        assert methods_of(Book)["read"].result(value) == value == expected
    except ChangedError as error:
        assert msgspec.msgpack.decode(error.plain) == expected  # noqa: PT017


@pytest.mark.parametrize(
    ("hint", "given"),
    [
        (pydantic.HttpUrl, "https://example.org/a?b"),
        (pydantic.PostgresDsn, "postgres://a:1,b:2/db"),
        (pydantic.IPvAnyAddress, "2001:db8::1"),
        (pydantic.IPvAnyInterface, "192.0.2.1/24"),
        (pydantic.IPvAnyNetwork, "192.0.2.0/24"),
        (pydantic.ByteSize, "1 KiB"),
        (pydantic.SecretStr, "4711"),
        (Path, "/a/b"),
        (re.Pattern, re.compile("a", re.IGNORECASE)),
    ],
)
def test_the_types_that_a_model_may_hold_are_saved(hint, given):
    value = pydantic.TypeAdapter(hint).validate_python(given)
    assert (type(reloaded(value)), reloaded(value)) == (type(value), value)


@attrs.frozen
class AttrsCart:
    _items: list


@pydantic.dataclasses.dataclass
class CheckedCart:
    items: list


def test_an_attrs_class_is_saved_and_gets_new_defaults(monkeypatch):
    @attrs.frozen
    class Cart:
        _items: list
        note: str = "none"
        count: int = attrs.Factory(lambda self: len(self._items), takes_self=True)

    assert upgraded(monkeypatch, AttrsCart([7]), Cart) == Cart([7], "none", 1)


def test_a_pydantic_dataclass_gets_new_defaults(monkeypatch):
    @pydantic.dataclasses.dataclass
    class Cart:
        items: list
        notes: list = pydantic.Field(default_factory=list)

    assert upgraded(monkeypatch, CheckedCart([7]), Cart) == Cart([7], [])
