"""pydantic models whose fields could get lost behind their aliases, or among unset ones."""

from typing import Annotated

import pytest
from pydantic import BaseModel, Field, WrapValidator

import dengine
from dengine.errors import ArgumentError


class Limit(BaseModel):
    credit_limit: int = Field(0, alias="creditLimit")


class WithInit(Limit):
    def __init__(self, **data):
        super().__init__(**data)


class AroundAlias(BaseModel):
    inner: Limit

    def __init__(self, **data):
        super().__init__(**data)


class Wrapped(BaseModel):
    inner: Annotated[Limit, WrapValidator(lambda value, handler: handler(value))]


class Shifted(BaseModel):
    id: str = Field(alias="_id")
    external_id: str = Field(alias="id")


class Profile(BaseModel):
    name: str | None = None
    age: int = 0
    tags: list[str] = Field(default=[], repr=False)


@pytest.fixture
def store(tmp_path):
    with dengine.open(tmp_path, strategy="MemFirst") as opened:
        yield opened


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize(
    ("value", "must_work"),
    [
        (Limit(creditLimit=5), True),
        (WithInit(), True),
        (WithInit(creditLimit=5), False),
        (AroundAlias(inner=Limit(creditLimit=5)), False),
        (Wrapped(inner=Limit(creditLimit=5)), False),
        (Shifted(_id="a", id="a"), True),
        (Shifted(_id="a", id="b"), False),
    ],
)
def test_model_is_read_back_or_refused(store, codec, value, must_work):
    def compute():
        return value

    compute.__annotations__["return"] = type(value)
    memoized = dengine.Cache(store).memoize()(compute)
    assert memoized().model_dump() == memoized().model_dump() == value.model_dump()
    view = store.typed("v/", type(value), codec=codec)
    try:
        view["k"] = value
    except ArgumentError:
        assert not must_work
    else:
        assert view["k"].model_dump() == value.model_dump()


def test_memoized_result_keeps_its_unset_fields(store):
    @dengine.Cache(store).memoize()
    def profiles(tagged: bool) -> list[Profile]:
        profile = Profile(age=1)
        profile.tags.extend(["new"] * tagged)  # which does not count as setting it
        return [profile]

    for _ in range(2):
        assert profiles(False)[0].model_dump(exclude_unset=True) == {"age": 1}
        assert profiles(True)[0].tags == ["new"]
