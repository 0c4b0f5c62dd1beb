"""Programs with an older and a newer version of a class write to the same records."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import field, make_dataclass
from typing import Annotated, NotRequired, TypedDict
from uuid import UUID, uuid4

import attrs
import msgspec
import pydantic
import pytest

from dengine.errors import ArgumentError

pytestmark = pytest.mark.parametrize("codec", ["json", "msgpack"])
MAKERS = {
    "dataclass": lambda name, fields: make_dataclass(name, fields),
    "attrs": lambda name, fields: attrs.make_class(
        name, {key: attrs.field(type=hint, default=default) for key, hint, default in fields}
    ),
    "struct": lambda name, fields: msgspec.defstruct(name, fields, rename="upper", tag=True),
    "array": lambda name, fields: msgspec.defstruct(name, fields, array_like=True),
    "model": lambda name, fields: pydantic.create_model(
        name, **{key: (hint, default) for key, hint, default in fields}
    ),
}


def versions(make):
    """Return the classes Item and User of an old and a new program."""
    for added in [], [("flag", int, 0)]:
        item = make("Item", [("n", int, 0), *added])
        fields = [("logins", int, 0), ("home", item | None, None)]
        fields += [("orders", list[item] | None, None), ("cards", dict[int, item] | None, None)]
        yield item, make("User", fields + added)


@pytest.fixture(params=MAKERS)
def programs(request, store, codec):
    (item, old), (new_item, new) = versions(MAKERS[request.param])
    views = store.typed("u/", old, codec=codec), store.typed("u/", new, codec=codec)
    items = [new_item(n=n, flag=n) for n in range(1, 6)]
    views[1]["k"] = new(flag=9, home=items[0], orders=items[1:4], cards={7: items[4]})
    return *views, item


def changing(function):
    return lambda value: (function(value), value)[1]


def flags(user):
    return user.flag, user.home.flag, [each.flag for each in user.orders], user.cards[7].flag


def test_old_and_new_workers_run_side_by_side(programs):
    old, new, item = programs

    def log_in(user):
        user.logins += 1
        user.home.n += 1
        user.cards[7].n += 1

    def log_in_and_flag(user):
        log_in(user)
        user.flag += 1
        user.home.flag += 1

    with ThreadPoolExecutor(4) as pool:
        calls = [(old, log_in), (new, log_in_and_flag)] * 10
        list(pool.map(lambda call: call[0].modify("k", changing(call[1])), calls))
    old.modify("k", changing(lambda user: user.orders.insert(0, item())))
    old.modify("k", changing(lambda user: user.orders.pop(2)))
    old.modify("k", changing(lambda user: user.orders.reverse()))
    assert (new["k"].logins, new["k"].cards[7].n) == (20, 25)
    assert flags(new["k"]) == (19, 11, [4, 2, 0], 5)


@pytest.mark.parametrize(
    "change",
    [lambda user: setattr(user.orders[1], "n", 0), lambda u: u.cards.update({8: u.cards.pop(7)})],
)
def test_a_field_without_a_clear_place_refuses_the_write(programs, change):
    old, new, _ = programs
    with pytest.raises(ArgumentError, match=r"`Item` lacks.*nothing was changed"):
        old.modify("k", changing(change))
    assert flags(new["k"]) == (9, 1, [2, 3, 4], 5)


def test_a_transaction_keeps_them_only_for_a_key_that_it_has_read(programs):
    old, new, _ = programs
    user = old["k"]
    old.transact(lambda t: [t.put(key, value) for key, value in t.items()])
    old.transact(lambda t: "k" in t and t.put("k", user))
    assert flags(new["k"]) == (9, 1, [2, 3, 4], 5)
    old.transact(lambda t: t.put("k", t.pop("k")))
    assert flags(new["k"]) == (0, 0, [0, 0, 0], 0)


def test_a_field_that_a_validator_or_an_alias_has_consumed_is_dropped(store, codec):
    class User(pydantic.BaseModel):
        full_name: str
        age: int = pydantic.Field(0, validation_alias="years")
        id: UUID = pydantic.Field(default_factory=uuid4)

        @pydantic.model_validator(mode="before")
        @classmethod
        def rename(cls, data):
            return data | {"full_name": data["name"]} if "name" in data else data

    plain, users = store.typed("u/", codec=codec), store.typed("u/", User, codec=codec)
    plain["k"] = {"name": "Ada", "years": 36, "is_blocked": True}
    user = users.modify("k", lambda user: user.model_copy(update={"full_name": "Ada L."}))
    assert plain["k"] == {"full_name": "Ada L.", "age": 36, "id": str(user.id), "is_blocked": True}


def renumbered(lines):
    return [line.model_copy(update={"rank": rank}) for rank, line in enumerate(lines)]


def in_lower_case(lines):
    return [line.model_copy(update={"name": line.name.lower()}) for line in lines]


@pytest.mark.parametrize(
    ("validate", "notes"),
    [
        (lambda lines: sorted(lines, key=lambda line: line.rank), "bca"),
        (lambda lines: in_lower_case(sorted(lines, key=lambda line: line.rank)), "bca"),
        (lambda lines: [line for line in lines if line.rank], "ac"),
        (renumbered, "abc"),
        (lambda lines: renumbered(sorted(lines, key=lambda x: x.name, reverse=True)), "cba"),
        (lambda lines: renumbered([line for line in lines if line.name != "B"]), "ac"),
        (in_lower_case, "abc"),
    ],
)
def test_fields_stay_with_their_items_whatever_a_validator_does(store, codec, validate, notes):
    class Line(pydantic.BaseModel):
        rank: int
        name: str

    class Order(pydantic.BaseModel):
        lines: Annotated[list[Line], pydantic.AfterValidator(validate)]
        is_paid: bool = False

    plain, orders = store.typed("o/", codec=codec), store.typed("o/", Order, codec=codec)
    ranks = {"a": 2, "b": 0, "c": 1}
    plain["k"] = {"lines": [{"rank": n, "name": x.upper(), "note": x} for x, n in ranks.items()]}
    orders.modify("k", lambda order: order.model_copy(update={"is_paid": True}))
    found = [(line["name"].lower(), line["note"]) for line in plain["k"]["lines"]]
    assert found == [(note, note) for note in notes]


def test_entries_that_a_validator_removes_from_a_dict_stay_removed(store, codec):
    class Counts(TypedDict):
        n: int

    class User(pydantic.BaseModel):
        roles: dict[str, bool]

        @pydantic.field_validator("roles")
        @classmethod
        def known(cls, roles):
            return {name: each for name, each in roles.items() if name != "beta"}

    team = make_dataclass("Team", [("users", list[User]), ("counts", Counts)])
    plain = store.typed("u/", codec=codec)
    user, counts = {"roles": {"read": True}, "age": 36}, {"n": 1, "rate": 0.1}
    plain["k"] = {"users": [user | {"roles": {"beta": True, "read": True}}], "counts": counts}
    store.typed("u/", team, codec=codec).modify("k", lambda team: team)
    assert plain["k"] == {"users": [user], "counts": counts}


@pytest.mark.parametrize("key", [str, int])
def test_only_the_typed_dicts_in_a_pruned_dict_keep_their_fields(store, codec, key):
    class Line(TypedDict):
        n: int
        note: NotRequired[str]

    def prune(cart):
        cart.lines = {name: each for name, each in cart.lines.items() if each["n"]}
        for each in cart.lines.values():
            each.pop("note", None)

    fields = [("lines", dict[key, Line] | None)]
    cart = make_dataclass("Cart", fields, namespace={"__post_init__": prune})
    first, second = map(key if codec == "msgpack" else str, (1, 2))
    plain = store.typed("c/", codec=codec)
    plain["k"] = {"lines": {first: {"n": 0}, second: {"n": 1, "note": "", "color": "red"}}}
    store.typed("c/", cart, codec=codec).modify("k", lambda cart: cart)
    assert plain["k"] == {"lines": {second: {"n": 1, "color": "red"}}}


def test_an_extra_field_that_a_validator_removes_stays_removed(store, codec):
    class User(pydantic.BaseModel, extra="allow"):
        @pydantic.model_validator(mode="after")
        def prune(self):
            self.model_extra.pop("beta", None)
            return self

    plain = store.typed("u/", codec=codec)
    plain["k"] = {"beta": True, "age": 36}
    store.typed("u/", User, codec=codec).modify("k", lambda user: user)
    assert plain["k"] == {"age": 36}


def test_a_renamed_field_keeps_both_values(store, codec):
    old = make_dataclass("User", [("name", str, ""), ("logins", int, 0)])
    new = make_dataclass("User", [("title", str, ""), ("id", UUID, field(default_factory=uuid4))])
    old, new = store.typed("u/", old, codec=codec), store.typed("u/", new, codec=codec)
    old["k"] = {"name": "a"}
    id = new.modify("k", changing(lambda user: setattr(user, "title", "b"))).id
    old.modify("k", changing(lambda user: setattr(user, "logins", 1)))
    assert (old["k"].name, old["k"].logins, new["k"].title, new["k"].id) == ("a", 1, "b", id)


def test_a_typed_dict_keeps_them_and_another_class_does_not(store, codec):
    class Counts(TypedDict):
        n: int

    plain = store.typed("u/", codec=codec)
    plain["k"] = {"n": 1, "rate": 0.1}
    store.typed("u/", Counts, codec=codec).modify("k", lambda old: {"n": old["n"] + 1})
    assert plain["k"] == {"n": 2, "rate": 0.1}
    cat, dog = (msgspec.defstruct(name, [], tag=True) for name in ("Cat", "Dog"))
    plain["k"] = {"type": "Cat", "lives": 9}
    store.typed("u/", cat | dog, codec=codec).modify("k", lambda _: dog())
    assert plain["k"] == {"type": "Dog"}
