"""The four classes return instances of the types that `dengine` exports."""

import inspect

import pytest

import dengine
from tests.contract.blocking import Blocking, run, unwrapped

CLASSES = [name for name in dengine.__all__ if inspect.isclass(getattr(dengine, name))]


@pytest.mark.long
def test_every_returned_object_has_an_exported_type(db):
    is_async = isinstance(db, Blocking)

    def check(value, name):
        kind = getattr(dengine, f"Async{name}" if is_async and f"Async{name}" in CLASSES else name)
        assert [
            each for each in CLASSES if isinstance(unwrapped(value), getattr(dengine, each))
        ] == [kind.__name__]

    revision = db.put("k", "v")
    check(db.entry("k"), "Entry")
    check(db.item("k"), "Item")
    check(db.scan(), "Page")
    check(db.txn(then=[{"get": {"key": "k"}}]), "Outcome")
    check(db.machine("bank"), "MachineProxy")
    db.transact(lambda t: check(t, "Transaction"))
    for name, value in {
        "Batch": db.batch(),
        "Lease": db.lease(),
        "Lock": db.lock("exports"),
        "Mirror": db.mirror("k"),
    }.items():
        with value:
            check(value, name)
    with db.watch("k", since=revision - 1, timeout=20) as watch:
        check(watch, "Watch")
        check(event := next(watch), "Event")
        check(event.changes[0], "Change")

    async def check_async_range(method):
        check(found := method(), "RangeIterator")
        await found

    for name in ("items", "keys", "values"):
        method = getattr(unwrapped(db), name)
        if is_async:
            run(db._loop, check_async_range, method)
        else:
            check(method(), "RangeIterator")


@pytest.mark.parametrize("name", [name for name in CLASSES if name not in ("Machine", "Refused")])
def test_exported_classes_are_named_after_the_package(name):
    assert repr(getattr(dengine, name)) == f"<class 'dengine.{name}'>"
