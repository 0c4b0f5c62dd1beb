"""A value is compared with what it is read as. If they differ, it is refused."""

import base64
import itertools
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import numpy
import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, Field, Json, PlainSerializer, create_model
from typing_extensions import TypedDict

import dengine
from dengine import errors
from dengine._machines.method import methods_of

codecs = pytest.mark.parametrize("codec", ["json", "msgpack"])
Money = Annotated[Decimal, PlainSerializer(lambda amount: f"{amount:.2f}", when_used="json")]
Minutes = Annotated[timedelta, PlainSerializer(lambda duration: duration.total_seconds() / 60)]
Samples = Annotated[
    Any, pydantic.PlainValidator(numpy.array), PlainSerializer(numpy.ndarray.tolist)
]
ticks = itertools.count()


def holding(hint, value, **settings):
    return create_model(f"Holder{next(ticks)}", field=(hint, ...), __config__=settings)(field=value)


def assigned(hint, first, then, **settings):
    """Return a model whose field has not been validated."""
    model = holding(hint, first, **settings)
    model.field = then
    return model


class User(BaseModel):
    id: int = 1
    password_hash: str = Field("", exclude=True)

    def __eq__(self, other):
        return self.id == other.id


@dataclass
class Session:
    token: Annotated[str, Field(exclude=True)] = ""


class Options(TypedDict, total=False):
    token: Annotated[str, Field(exclude=True)]


@dataclass
class Found:
    text: str


@dataclass
class Failed:
    text: str


def stored(store, value, codec):
    view = store.typed("v/", type(value), codec=codec)
    view["k"] = value
    return view["k"]


@codecs
@pytest.mark.parametrize(
    ("value", "message"),
    [
        (holding(list[User], [User(password_hash="x")]), r"field\[0\].password_hash"),
        (holding(Session, Session("x")), "field.token"),
        (holding(Options, {"token": "x"}), "field.token"),
        (holding(Any, [pydantic.SecretStr("x")]), "`SecretStr` would be read as `str`"),
        (holding(bytes, b"abc", ser_json_bytes="base64"), "a different `bytes`"),
        (holding(bytes, b"abc", ser_json_bytes="hex"), "a different `bytes`"),
        (holding(bytes, b"abcd", val_json_bytes="base64"), "a different `bytes`"),
        (holding(pydantic.Base64Bytes, b"WVdKag==", val_json_bytes="base64"), "different `bytes`"),
        (holding(Minutes | None, timedelta(hours=1)), "a different `timedelta`"),
    ],
)
def test_a_loss_is_refused_with_its_place(store, codec, value, message):
    with pytest.raises(errors.ArgumentError, match=message):
        stored(store, value, codec)
    assert store.count("v/") == 0


@codecs
@pytest.mark.skipif(pydantic.VERSION.startswith("2.11"), reason="the setting is new in 2.12")
def test_a_duration_in_milliseconds_is_refused(store, codec):
    value = holding(timedelta, timedelta(seconds=30), ser_json_temporal="milliseconds")
    with pytest.raises(errors.ArgumentError, match="a different `timedelta`"):
        stored(store, value, codec)


@codecs
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Money, "0.0049"),
        (list[Money | None], ["0.0049", "0.0051"]),
        (Json[list[Money]], '["0.0049"]'),
        (date | str, "2000-01-02"),
        (Found | Failed, Failed("no")),
        (Annotated[dict, PlainSerializer(lambda _: {})], {"a": 1}),
        (Annotated[str, AfterValidator(lambda text: "#" + text)], "a"),
        (Annotated[int, AfterValidator(lambda _: next(ticks))], 0),
        (dict[str, Any], {"id": UUID(int=1)}),
        (list[Any], [Found("a")]),
        (Any, {date.min}),
        (Any, {2026: 1}),
        (Any, b"abc"),
        (Any, datetime(2026, 1, 2, tzinfo=UTC)),
    ],
)
def test_a_field_that_would_change_is_refused(store, codec, hint, value):
    with pytest.raises(errors.ArgumentError, match=r"\$\.field.*(pickle|declare)"):
        stored(store, holding(hint, value), codec)


@codecs
@pytest.mark.parametrize(
    ("value", "read"),
    [
        (holding(Money, "0.50"), Decimal("0.5")),
        (holding(list[User], [User()]), [User()]),
        (holding(dict[str, Any], {"pair": (1, 2)}), {"pair": [1, 2]}),
        (holding(Annotated[str, AfterValidator(str.strip)], " a "), "a"),
        (holding(pydantic.Base64Bytes, base64.b64encode(b"abcd")), b"abcd"),
        (assigned(UUID, UUID(int=0), str(UUID(int=1))), UUID(int=1)),
        (assigned(int, 0, "5"), 5),
    ],
)
def test_what_is_equal_or_stands_for_the_declared_type_is_stored(store, codec, value, read):
    assert stored(store, value, codec).field == read


@codecs
@pytest.mark.parametrize("samples", [[1], [1, 2]])
def test_an_array_in_a_field_must_keep_its_items_and_their_type(store, codec, samples):
    hint = Annotated[numpy.ndarray, *Samples.__metadata__]
    assert stored(store, holding(hint, samples), codec).field.tolist() == samples
    with pytest.raises(errors.ArgumentError, match="a different `ndarray`"):
        stored(store, holding(hint, numpy.array(samples, "uint8")), codec)


def test_a_view_may_be_made_before_its_forward_references_are_resolved(store, monkeypatch):
    inner = create_model("Inner", owner=("Later", ...), __module__=__name__)
    outer = create_model("Outer", inner=(inner, ...))
    view = store.typed("v/", outer)
    monkeypatch.setitem(globals(), "Later", User)
    with pytest.raises(errors.ArgumentError, match=r"inner\.owner\.password_hash"):
        view["k"] = outer(inner={"owner": {"password_hash": "x"}})


def test_a_machine_refuses_arguments_and_results_that_would_change():
    given, returned = holding(Money, "0.001"), holding(Money, "0.001")

    class Till(dengine.Machine):
        @dengine.command
        def take(self, price: type(given), notes: dict) -> type(returned): ...

    method = methods_of(Till)["take"]
    with pytest.raises(errors.RequestError, match=r"\[0\]\.field"):
        method.encode([given, {}], {})
    with pytest.raises(errors.RequestError, match="`Decimal` would be read as `str`"):
        method.encode([{"field": "1"}, {"tip": Decimal(1)}], {})
    with pytest.raises(ValueError, match="a different `Decimal`"):
        method.result(returned)


@codecs
@pytest.mark.parametrize("slots", [False, True])
def test_a_pydantic_dataclass_gets_the_defaults_of_new_fields(store, codec, slots):
    @pydantic.dataclasses.dataclass(slots=slots)
    class Member:
        photo: bytes = Field(min_length=1)
        roles: list[str] = Field(default_factory=list)
        is_admin: bool = False

        def __post_init__(self):
            self.is_admin = bool(self.roles)

    old, new = store.typed("v/", codec=codec), store.typed("v/", list[Member], codec=codec)
    old.update(ada=[{"photo": "/w==" if codec == "json" else b"\xff"}], bob=[{}])
    assert new["ada"] == [Member(b"\xff")]
    with pytest.raises(errors.DecodeError, match="photo"):
        new["bob"]


@codecs
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (str, b"Ada"),
        (Any, [b"Ada"]),
        (float | None, float("-inf")),
        (User, User(password_hash="x")),
    ],
)
def test_a_dict_in_the_place_of_a_model_loses_nothing_either(store, codec, hint, value):
    view = store.typed("v/", create_model("Holder", field=(hint, ...)), codec=codec)
    with pytest.raises(errors.ArgumentError, match=r"\$\.field"):
        view["k"] = {"field": value}


def test_excluded_array_of_one_element_is_refused_only_if_it_differs(tmp_path):
    class Layer(BaseModel):
        bias: Annotated[numpy.ndarray, pydantic.PlainValidator(numpy.array)] = Field(
            default_factory=lambda: numpy.zeros(1), exclude=True
        )

    with dengine.open(tmp_path / "s", strategy="MemFirst") as store:
        view = store.typed("v/", Layer)
        view["a"] = Layer()
        with pytest.raises(errors.ArgumentError, match="bias"):
            view["a"] = Layer(bias=[1])
        assert view["a"].bias.tolist() == [0]
