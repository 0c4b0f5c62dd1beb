"""A single store warns once of each field that it drops, and finds a class that has moved."""

import sys

import pytest

import dengine
from dengine._machines import serialization
from dengine.errors import FormatError
from tests.deployments.changes import ANN, BASE, CHANGES, DATACLASS, FIELD, RECORDS
from tests.deployments.nodes import imported, instances, own_modules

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


def book_twice(root, release, snapshot, **fields):
    with opened(root, release) as store:
        for seat in ("A1", "A2"):
            store.machine("seats").book(seat, sys.modules["app"].Booking(**ANN, **fields))
        if snapshot:
            store.snapshot()


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_dropped_field_gets_one_warning(tmp_path, messages, kind, snapshot):
    book_twice(tmp_path, KINDS[kind].edited(*FIELD), snapshot, paid=90)
    with opened(tmp_path, KINDS[kind]) as store:
        with pytest.raises(dengine.errors.RequestError):
            store.machine("seats").block("unknown")  # the undo loads and replays again
        assert store.machine("seats").all() == {"A1": ANN, "A2": ANN}
    warnings = [each.split(";")[0] for each in messages if "lacks" in each]
    field = "at position 1" if kind == "array" else "paid"
    expected = f"this program lacks the field {field}, and drops it from logged calls of seats.book"
    if snapshot:
        expected = (
            "this program lacks the field Booking.paid, and drops it from the saved state of seats"
        )
    is_kept = snapshot and kind == "dataclass"  # in its __dict__
    assert warnings == ([] if is_kept else [expected])


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_same_or_added_field_gets_no_warning(tmp_path, messages, kind, snapshot):
    book_twice(tmp_path, KINDS[kind], snapshot)
    for release in (KINDS[kind], KINDS[kind].edited(*FIELD)):
        with opened(tmp_path, release) as store:
            assert len(store.machine("seats").all()) == 2
    assert messages == []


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
