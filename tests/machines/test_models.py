"""pydantic models as the arguments and results of commands."""

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import reduce
from typing import Any
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field, FutureDatetime, SecretStr

import dengine
from dengine import errors
from dengine._machines.method import ENCODER, methods_of
from dengine._machines.serialization import can_save
from tests.support.cluster import Cluster


class Name(BaseModel):
    name: str | None = None


class Contact(BaseModel):
    name: str | None = None
    email: str | None = None


class Changes(BaseModel):
    contacts: list[Contact] = []
    owner: Name | Contact | None = None
    start: FutureDatetime | None = None


class Settings(BaseModel):
    is_public: bool = True
    tags: list[str] = []
    id: UUID = Field(default_factory=uuid4)


class Login(BaseModel):
    password: SecretStr


class Profile(dengine.Machine):
    @dengine.command
    def change(self, changes: Changes) -> str:
        self.last = changes
        return f"{type(changes.owner).__name__} {changes.model_dump(exclude_unset=True)}"

    @dengine.command
    def configure(self, all: dict[int, list[Settings]]) -> list[list[str]]:
        self.last = all
        return [sorted(each.model_fields_set) for each in all[7]]

    @dengine.command
    def keep(self, document: Any) -> None:
        self.last = document

    @dengine.command
    def login(self) -> Login:
        return Login(password="4711")

    @dengine.command
    def logins(self):
        return [Login(password="4711")]

    @dengine.command
    def rank(self, bids: dict) -> None: ...

    @dengine.command
    def book(self, when: datetime, contact: Contact) -> str:
        return f"{when.isoformat()} {contact.model_fields_set}"


@pytest.fixture(
    params=["embedded", *(pytest.param(way, marks=pytest.mark.long) for way in ("shared", "http"))]
)
def db(request, tmp_path):
    if request.param == "http":
        machines = {"machines": {"m": f"{__name__}:Profile"}}
        with (
            Cluster(tmp_path, 1, settings=machines) as cluster,
            dengine.Client(f"127.0.0.1:{cluster.nodes[1].http}") as client,
        ):
            yield client
    else:
        shared = request.param == "shared"
        machines = {"m": Profile if shared else Profile()}
        with dengine.open(tmp_path, shared=shared, machines=machines) as store:
            yield store


@pytest.mark.parametrize("kind", [Profile, None])
def test_a_partial_update_erases_nothing(db, kind):
    given = {"contacts": [{"name": "Eve"}, {"email": None}]}
    for changes in (Changes(**given), given):
        assert db.machine("m", kind).change(changes) == f"NoneType {given}"


@pytest.mark.parametrize("kind", [Profile, None])
def test_a_field_with_any_default_stays_unset(db, kind):
    given = [{"is_public": True}, {"tags": []}]
    assert db.machine("m", kind).configure({7: given}) == [["is_public"], ["tags"]]
    models = [Settings(**each, id=uuid4()) for each in given]
    assert db.machine("m", kind).configure({7: models}) == [["id", "is_public"], ["id", "tags"]]


def test_the_log_has_the_values_of_unset_fields():
    method, given = methods_of(Profile)["configure"], {7: [Settings()]}
    [found] = method.decode(data := method.encode([given], {}))
    assert (found[7][0].id, found[7][0].model_fields_set) == (given[7][0].id, set())
    assert b"is_public\xc3" in data


@pytest.mark.parametrize("depth", [100, 400, 480, 600])
def test_a_deep_argument_is_refused_or_can_be_saved(db, depth):
    document = reduce(lambda inner, _: {"a": inner}, range(depth), 1)
    try:
        db.machine("m").keep(document)
    except errors.RequestError as error:
        assert depth > 100 and "too deeply" in str(error)  # noqa: PT017, PT018
    else:
        assert can_save([[document]])


@pytest.mark.parametrize("kind", [Profile, None])
def test_an_aware_datetime_keeps_its_offset(db, kind):
    when = datetime.fromisoformat(text := "2030-01-01T00:30:00+02:00")
    assert db.machine("m", kind).book(when, Contact(name="a")) == f"{text} {{'name'}}"


def test_unset_fields_stay_if_a_union_needs_them(db):
    assert db.machine("m", Profile).change(Changes(owner=Contact(name="a"))).startswith("Contact")


def test_a_secret_in_a_result_is_not_masked(db):
    with pytest.raises(errors.ResultError, match=r"command was done.*\$\.password"):
        db.machine("m", Profile).login()


def test_a_private_attribute_of_a_result_is_not_reset():
    class Cart(BaseModel):
        owner: str
        _total: int = 0

    def cart(self) -> Cart: ...

    (method := dengine.query(cart)).prepare()
    value = Cart(owner="ann")
    assert method.result(value) == value
    value._total = 5
    with pytest.raises(ValueError, match=r"\$\._total"):
        method.result(value)


def test_a_time_is_checked_only_before_it_is_logged():
    method, past = methods_of(Profile)["change"], datetime.now(UTC) - timedelta(1)
    with pytest.raises(errors.RequestError, match="future"):
        method.encode([{"start": past}], {})
    [changes] = method.decode(ENCODER.encode([{"start": past, "owner": {"name": "a"}}]))
    assert changes == Changes.model_construct(start=past, owner=Name(name="a"))
    saved, loaded = Profile(), Profile()
    saved.change(changes)
    loaded.load(saved.save())
    assert (loaded.last, loaded.save()[:8]) == (changes, saved.save()[:8])


def test_an_undeclared_argument_that_would_change_its_type_is_refused():
    rank = methods_of(Profile)["rank"]
    assert rank.decode(rank.encode([{"ann": (1, "a")}], {})) == ({"ann": [1, "a"]},)
    with pytest.raises(errors.RequestError, match=r"`Decimal` would be read as `str`.*\.ann"):
        rank.encode([{"ann": Decimal(1)}], {})


def test_a_secret_in_an_undeclared_result_is_not_masked(db):
    with pytest.raises(errors.ResultError, match=r"command was done.*\$\[0\]\.password"):
        db.machine("m", Profile).logins()


def test_an_annotation_that_cannot_be_resolved_is_named():
    class Broken(dengine.Machine):
        @dengine.command
        def add(self, entry: "Undefined") -> None: ...  # noqa: F821

    with pytest.raises(errors.ConfigError, match=r"Broken\.add.*Undefined"):
        methods_of(Broken)
