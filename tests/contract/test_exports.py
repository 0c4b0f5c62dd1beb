"""The four classes return instances of the types that `dengine` exports."""

import inspect
import subprocess
import sys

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


@pytest.mark.parametrize(
    ("module", "name", "fields"),
    [
        ("page", "Page", ([], 1, None)),
        ("item", "Item", ("v", 1, 1, 1, None, None)),
        ("outcome", "Outcome", (True, 1, None)),
    ],
)
def test_pickles_of_version_0_2_still_load(module, name, fields):
    """Those pickles refer to the module in which 0.2 defined the class."""
    program = f"""
import pickle, dengine
old = b"\\x80\\x02cdengine.{module}\\n{name}\\n" + pickle.dumps({fields!r}, 2)[2:-1] + b"\\x81."
found = pickle.loads(old)
assert (type(found), found) == (dengine.{name}, {fields!r})
assert pickle.loads(pickle.dumps(found)) == found
"""
    subprocess.run([sys.executable, "-c", program], check=True)
