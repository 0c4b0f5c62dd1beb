"""A single store drops a value only on request, and finds a class that has moved."""

import re
import sys
from contextlib import nullcontext

import pytest

import dengine
from dengine._machines import serialization
from dengine.errors import FormatError
from tests.campaigns.rollouts.changes import ANN, BASE, CHANGES, DATACLASS, FIELD, RECORDS
from tests.campaigns.rollouts.nodes import imported, instances, own_modules
from tests.machines.programs import as_if_killed

KINDS = RECORDS | {
    "slots": BASE.edited(("dataclass\nclass", "dataclass(slots=True)\nclass")),
    "array": BASE.edited((DATACLASS, "class Booking(msgspec.Struct, array_like=True):")),
}


@pytest.fixture
def messages():
    with own_modules() as found:
        yield found


def opened(root, release):
    return dengine.open(root / "data", strategy="MemFirst", machines=instances(release, root))


def book_twice(root, release, is_saved, **fields):
    with nullcontext() if is_saved else as_if_killed(), opened(root, release) as store:
        store.machine("seats").book("A1", sys.modules["app"].Booking(**ANN))
        store.machine("seats").book("A2", sys.modules["app"].Booking(**ANN, **fields))


def seats_in(root, release):
    with opened(root, release) as store:
        with pytest.raises(dengine.errors.RequestError):
            store.machine("seats").block("unknown")  # the undo loads and replays again
        return store.machine("seats").all()


@pytest.mark.parametrize("place", ["class", "environment"])
@pytest.mark.parametrize("is_saved", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_value_is_dropped_only_on_request(tmp_path, messages, monkeypatch, kind, is_saved, place):
    old, new = KINDS[kind], KINDS[kind].edited(*FIELD)
    book_twice(tmp_path, new, is_saved, paid=90)
    field = "1" if kind == "array" and not is_saved else "paid"
    with pytest.raises(FormatError, match=rf"lacks the field Booking\.{field}.*intact") as raised:
        opened(tmp_path, old)
    with as_if_killed():
        assert seats_in(tmp_path, new)["A2"]["paid"] == 90
    [(line, name, value)] = re.findall(
        r"(REMOVED_FIELDS = .*), or set (\w+)=(.*)", str(raised.value)
    )
    if place == "class":
        old = old.edited(("    def __init__", f"    {line}\n    def __init__"))
    else:
        monkeypatch.setenv(name, value)
    assert seats_in(tmp_path, old) == {"A1": ANN, "A2": ANN}


def test_declaration_is_needed_only_until_the_store_has_closed(tmp_path, messages, monkeypatch):
    book_twice(tmp_path, BASE.edited(*FIELD), is_saved=True, paid=90)
    with monkeypatch.context() as patch:
        patch.setenv("DENGINE_REMOVED_FIELDS", "paid")
        opened(tmp_path, BASE).close()
    assert seats_in(tmp_path, BASE) == {"A1": ANN, "A2": ANN}


def test_attribute_of_a_model_that_is_no_field_is_kept(tmp_path, messages):
    release = KINDS["model"].edited(
        ("self.taken[seat] = booking", "self.taken[seat] = booking; vars(booking)['mark'] = 1")
    )
    book_twice(tmp_path, release, is_saved=True)
    with opened(tmp_path, release) as store:
        assert store._runner.runner.machines["seats"].taken["A1"].mark == 1


@pytest.mark.parametrize("is_saved", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_same_or_added_field_needs_no_declaration(tmp_path, messages, kind, is_saved):
    book_twice(tmp_path, KINDS[kind], is_saved)
    for release in (KINDS[kind], KINDS[kind].edited(*FIELD)):
        assert len(seats_in(tmp_path, release)) == 2


@pytest.mark.parametrize("kind", KINDS)
def test_new_field_attribute_and_class_that_were_not_used_can_go_back(tmp_path, messages, kind):
    new = KINDS[kind].edited(
        (
            "import dataclasses,",
            "import enum\nClass = enum.Enum('Class', 'FIRST SECOND')\nimport dataclasses,",
        ),
        ("    who: str\n", "    who: str\n    travels: Class = Class.SECOND\n"),
        ("self.taken = {}", "self.taken, self.best = {}, Class.FIRST"),
        ("type(booking).__annotations__", "['who']"),  # a plain dict cannot return the enum
    )
    book_twice(tmp_path, new, is_saved=True)
    with opened(tmp_path, KINDS[kind]) as store:
        assert store.machine("seats").all() == {"A1": ANN, "A2": ANN}
        assert [*vars(store._runner.runner.machines["seats"])] == ["taken"]


def test_field_that_a_validator_renames_is_not_lost(tmp_path, messages):
    validator = """    name: str
    @pydantic.model_validator(mode="before")
    def rename(cls, data):
        return {"name": data.get("name") or data.get("who", "")}
"""
    book_twice(tmp_path, KINDS["model"], is_saved=False)
    new = KINDS["model"].edited(("    who: str\n", validator), ("booking.who}", "booking.name}"))
    with pytest.raises(FormatError, match="in Booking, which it uses") as raised:
        opened(tmp_path, new)
    [declaration] = re.findall(r'same_effect="[^"]*"', str(raised.value))
    new = new.edited(("command\n    def book", f"command({declaration})\n    def book"))
    assert seats_in(tmp_path, new) == {"A1": ANN, "A2": ANN}


@pytest.mark.parametrize("script", serialization.SCRIPTS)
def test_class_of_a_script_is_found_in_the_module_of_the_machine(
    tmp_path, messages, monkeypatch, script
):
    seats = (module := imported(BASE, tmp_path)).Seats()
    module.Booking.__module__ = script
    seats.book("A1", module.Booking("ann"))
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, script, module)
        saved = seats.save()
    (seats := imported(BASE, tmp_path).Seats()).load(saved)
    assert type(seats.taken["A1"]) is sys.modules["app"].Booking
    sys.modules["app"].Booking = print
    with pytest.raises(TypeError, match=f"needs the class {script}.Booking"):
        seats.load(saved)


def test_machine_can_be_removed_once_it_is_back_in_its_initial_state(tmp_path, messages):
    both = CHANGES["add machine"].new.edited(("        pass\n", "        self.taken.clear()\n"))
    with opened(tmp_path, both) as store:
        store.machine("standing").book("A1", ANN)
        store.snapshot()
    with pytest.raises(FormatError, match=r"requires \['standing'\]"):
        opened(tmp_path, BASE)
    with opened(tmp_path, both) as store:
        store.machine("standing").pad("")
        store.snapshot()
    with opened(tmp_path, BASE) as store:
        assert store.machine("seats").all() == {}


def test_unused_machine_with_its_own_save_can_go_back(tmp_path, messages):
    own = "    save = lambda self: b''\n    load = lambda self, data: None\n"
    both = CHANGES["add machine"].new.edited(("Seats):\n    pass\n", f"Seats):\n{own}"))
    book_twice(tmp_path, both, is_saved=True)
    assert len(seats_in(tmp_path, BASE)) == 2
