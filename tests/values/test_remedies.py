"""Paths and defaults are stored, and a refusal names the field and a remedy that works."""

import re
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime, timedelta, timezone
from enum import Enum
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Annotated, Any, TypedDict

import msgspec
import pydantic
import pytest

import dengine
from dengine._model.outcomes import OUTCOMES
from dengine.errors import ArgumentError, DecodeError, RequestError

codecs = pytest.mark.parametrize("codec", ["json", "msgpack"])
PATH = Path("/data/é.csv")
NOON = datetime(2020, 1, 1, 12, tzinfo=timezone(timedelta(hours=2)))


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Job(pydantic.BaseModel):
    source: Path
    tries: int = 0


class Named(TypedDict):
    path: Path


@dataclass
class Run:
    log: Path
    at: datetime
    job: Job


def box(hint):
    return make_dataclass("Box", [("field", hint)])


@codecs
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Path, PATH),
        (Path | None, PATH),
        (PurePosixPath, PurePosixPath("a/b")),
        (PureWindowsPath, PureWindowsPath("C:/a")),
        (set[Path], {PATH, Path("b")}),
        (dict[Path, list[Path]], {PATH: [PATH]}),
        (Named, {"path": PATH}),
        (Run, Run(PATH, NOON, Job(source=PATH))),
    ],
)
def test_declared_paths_in_views_and_results(store, codec, hint, value):
    for kind, written in ((hint, value), (outer := box(hint), outer(value))):
        view = store.typed("v/", kind, codec=codec)
        view["k"] = written
        assert view["k"] == view.modify("k", lambda each: each) == written

    def compute():
        return results.pop()

    results, compute.__annotations__ = [value], {"return": hint}
    memoized = dengine.Cache(store, codec=codec).memoize(key=lambda: "k")(compute)
    assert [memoized(), memoized()] == [value, value]


def test_a_stored_path_must_be_text(store):
    store["v/k"] = '{"field": 7}'
    with pytest.raises(DecodeError, match=r"\$\.field"):
        store.typed("v/", box(Path))["k"]


def test_a_command_still_takes_no_path_and_says_what_it_takes(tmp_path):
    class Files(dengine.Machine):
        @dengine.command
        def add(self, path: Path) -> None: ...

    with dengine.open(tmp_path, strategy="MemFirst", machines={"files": Files()}) as db:
        for path, where in ((PATH, r"\$\[0\]"), ("text", "")):
            with pytest.raises(RequestError, match=f"{where}.*declare a str"):
                db.machine("files", Files).add(path)


@codecs
def test_what_a_model_makes_of_its_defaults_is_no_difference(store, codec):
    class Car(pydantic.BaseModel, use_enum_values=True):
        color: Color = Color.RED
        stripes: list[Color] = [Color.BLUE]
        name: Annotated[str, pydantic.AfterValidator(str.lower)] = "Unnamed"
        tags: list[Annotated[str, pydantic.AfterValidator(str.lower)]] = ["New"]

    cars = store.typed("cars/", list[Car], codec=codec)
    cars["k"] = [Car(), Car().model_copy(update={"color": Color.BLUE})]
    expected = Car(color="red", stripes=["blue"], name="unnamed", tags=["new"])
    assert cars["k"] == [expected, expected.model_copy(update={"color": "blue"})]
    renamed, tagged = Car(), Car()
    renamed.name = "Herbie"
    tagged.tags.append("Used")
    for car in (renamed, tagged):
        with pytest.raises(ArgumentError, match="would be read as"):
            cars["k"] = [car]


@codecs
@pytest.mark.parametrize(
    ("hint", "default"),
    [(pydantic.SecretStr, pydantic.SecretStr("a")), (Any, date(2020, 1, 1)), (Any, Color.RED)],
)
def test_a_default_that_the_encoding_changes_is_refused(store, codec, hint, default):
    config = {"use_enum_values": True}
    model = pydantic.create_model("Model", field=(hint, default), __config__=config)
    with pytest.raises(ArgumentError, match=r"\$\.field"):
        store.typed("v/", model, codec=codec)["k"] = model()


@codecs
@pytest.mark.parametrize(
    ("hint", "value", "should_declare"),
    [
        (Any, PATH, True),
        (str, PATH, True),
        (Any, date(2020, 1, 1), True),
        (Any, Color.RED, True),
        (Path, Path("\udcff"), False),
        (complex, 1j, False),
        (Any, 1j, False),
    ],
)
def test_a_refusal_names_the_field_and_remedies_that_work(
    store, codec, hint, value, should_declare
):
    kind = box(hint)
    with pytest.raises(ArgumentError, match=r"at `\$\.field`") as refused:
        store.typed("v/", kind, codec=codec)["k"] = kind(value)
    assert (f"declare `{type(value).__name__}`" in str(refused.value)) == should_declare
    if should_declare:
        kind = box(type(value))
        store.typed("v/", kind, codec=codec)["k"] = kind(value)


@dataclass
class Sample:
    value: Any


@codecs
@pytest.mark.parametrize("value", [Sample(1), [PATH], {"a": 1j}, {"a": {1}}, b"", float("inf")])
def test_a_cache_advises_another_cache_and_no_type(store, codec, value):
    try:
        dengine.Cache(store, codec=codec).set("k", value)
    except ArgumentError as error:
        message = str(error)
        [codec] = re.findall("a cache with codec='(.*?)'", message)
        assert "declare" not in message
    (cache := dengine.Cache(store, codec=codec)).set("k", value)
    assert cache.get("k") == value


@pytest.mark.long
def test_an_array_in_a_record(store):
    np = pytest.importorskip("numpy")
    with pytest.raises(
        ArgumentError, match=r"`\$\.value`; use a list there, or use codec='pickle'"
    ):
        store.typed("v/", Sample)["k"] = Sample(np.arange(3))
    kind = box(np.ndarray)
    with pytest.raises(ArgumentError, match=r"`\$\.field`; use a list there"):
        store.typed("v/", kind)["k"] = kind(np.arange(3))


def test_a_type_that_has_no_decoder_names_its_field(store):
    inner = msgspec.defstruct("Inner", [("size", int), ("place", Path | int)])
    with pytest.raises(TypeError, match=r"`Inner\.place`; codec='pickle'"):
        store.typed("v/", box(list[inner]))


def test_an_outcome_that_many_calls_share_advises_no_option_of_some():
    """The exceptions are the client's own option, and the help for a malformed request."""
    naming = {
        name
        for name, row in OUTCOMES.items()
        if re.search(r"\w=|if_revision|consistency", f"{row.advice} {row.python_advice}")
    }
    assert naming == {"NO_TOKEN", "BAD_QUERY"}
