"""During a rollout, a new field is noticed wherever it is, and old nodes can decode every call."""

import math

import pytest

from dengine._machines.state import MachineSet
from dengine.errors import RequestError
from tests.campaigns.rollouts.changes import Release
from tests.campaigns.rollouts.nodes import instances, own_modules

KEY = b"seats.place/1"
SOURCE = """
import dataclasses, typing, uuid, attrs, msgspec, pydantic, dengine
from typing_extensions import NotRequired, TypedDict
{line}
    sku: str
{note}
{order}
    note: str
    lines: {lines}

class Seats(dengine.Machine):
    @dengine.command
    def place(self, order: Order) -> None:
        pass
"""
CLASSES = {
    "dataclass": "@dataclasses.dataclass\nclass {}:",
    "attrs": "@attrs.define\nclass {}:",
    "struct": "class {}(msgspec.Struct):",
    "strict struct": "class {}(msgspec.Struct, forbid_unknown_fields=True):",
    "array": "class {}(msgspec.Struct, array_like=True, tag=True):",
    "named tuple": "class {}(typing.NamedTuple):",
    "typed dict": "class {}(TypedDict, total=False):",
    "model": "class {}(pydantic.BaseModel):",
    "strict model": "class {}(pydantic.BaseModel, extra='forbid'):",
}
CONTAINERS = {
    "list[Line]": "[{}]",
    "Line | None": "{}",
    "dict[uuid.UUID, tuple[int, Line]]": "{{uuid.UUID(int=1): (1, {})}}",
}
PAIRS = [
    *((line, "dataclass") for line in CLASSES),
    *((line, "model") for line in ("dataclass", "named tuple", "typed dict", "model")),
    ("dataclass", "strict model"),
    ("typed dict", "typed dict"),
]


class Program:
    """The program of node 1. `Order` has always had a note, and `Line` gains one."""

    def __init__(self, root, line, order, lines="list[Line]", has_note=False, name="Line"):
        note = "    note: str" + " = ''" * (line != "typed dict") if has_note else ""
        source = SOURCE.format(
            line=CLASSES[line].format("Line"),
            note=note,
            order=CLASSES[order].format("Order"),
            lines=lines,
        )
        self.machines = MachineSet(instances(Release(source.replace("Line", name)), root))
        self.method = self.machines.method("seats", "place")
        self.call = f"Order(note='old', lines={CONTAINERS[lines].format(name + '(sku=%r%s)')})"

    def encode(self, announcement, more=""):
        """Encode a call while node 2 has this announcement."""
        versions = self.machines.versions
        self.machines.record(2, announcement)
        versions.agree(1, [1, 2])
        order = eval(self.call % ("tea", more), self.method.function.__globals__)
        return self.method.encode([order], {}, versions.unknown[KEY])

    def announcement(self):
        return self.machines.versions.announcement()


@pytest.fixture(autouse=True)
def modules():
    with own_modules():
        yield


@pytest.mark.parametrize("lines", CONTAINERS)
@pytest.mark.parametrize(("line", "order"), PAIRS)
def test_new_field_with_the_name_of_an_old_one(tmp_path, line, order, lines):
    old = Program(tmp_path, line, order, lines)
    before = old.encode(old.announcement())
    new = Program(tmp_path, line, order, lines, has_note=True)
    assert old.method.decode(new.encode(old.announcement())) == old.method.decode(before)
    with pytest.raises(RequestError, match="not all nodes run a program that has"):
        new.encode(old.announcement(), ", note='new'")
    assert b"new" in new.encode(new.announcement(), ", note='new'")


@pytest.mark.parametrize("line", CLASSES)
def test_new_field_of_a_renamed_class(tmp_path, line):
    old = Program(tmp_path, line, "dataclass")
    before = old.encode(old.announcement())
    new = Program(tmp_path, line, "dataclass", has_note=True, name="Item")
    if line != "array":  # whose tag is the name of its class
        assert old.method.decode(new.encode(old.announcement())) == old.method.decode(before)
    with pytest.raises(RequestError, match="not all nodes run a program that has"):
        new.encode(old.announcement(), ", note='new'")


def test_nan_is_not_taken_for_a_new_value(tmp_path):
    source = SOURCE.format(
        line="class Line:", note="", order=CLASSES["dataclass"].format("Order"), lines="list[float]"
    )
    old = MachineSet(instances(Release(source), tmp_path))
    source = source.replace("list[float]", "list[float]\n    price: float = 0.0")
    new = MachineSet(instances(Release(source), tmp_path))
    new.record(2, old.versions.announcement())
    new.versions.agree(1, [1, 2])
    method, unknown = new.method("seats", "place"), new.versions.unknown[KEY]
    assert method.encode([{"note": "", "lines": [math.nan]}], {}, unknown)
    with pytest.raises(RequestError, match="not all nodes run a program that has"):
        method.encode([{"note": "", "lines": [], "price": math.nan}], {}, unknown)


def test_default_is_logged_if_the_old_release_ignores_it(tmp_path):
    old = Program(tmp_path, "dataclass", "dataclass")
    new = Program(tmp_path, "dataclass", "dataclass", has_note=True)
    assert new.encode(old.announcement()) == new.encode(new.announcement())


@pytest.mark.parametrize("line", CLASSES)
def test_renamed_class_or_a_shape_without_classes_lacks_nothing(tmp_path, monkeypatch, line):
    """Release 0.8 announces no classes, and neither does a very large program."""
    old = Program(tmp_path, line, "dataclass")
    new = Program(tmp_path, line, "dataclass", name="Item")
    with monkeypatch.context() as patch:
        patch.setattr("dengine._machines.versions.MAX_ANNOUNCED_BYTES", 0)
        without_classes = old.announcement()
    assert without_classes[KEY.decode()] == ["0", "lines", "note", "sku"]
    for announcement in (old.announcement(), without_classes):
        assert new.encode(announcement) == new.encode(new.announcement())
