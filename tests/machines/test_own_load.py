"""A machine's own `load` gets an object like a new one, in an undo as at a start."""

import gc
import json
import threading
import weakref

import pytest

import dengine
from tests.contract.blocking import Blocking, loop_in_thread


class Orders(dengine.Machine):
    def __init__(self):
        self.items = []

    def save(self):
        return json.dumps(self.items).encode()

    def load(self, data):
        self.items.extend(json.loads(data))

    @dengine.command
    def place(self, item: str) -> None:
        self.items.append(item)
        if not item:
            raise dengine.Refused("no item")

    @dengine.query
    def placed(self) -> list[str]:
        return [*self.items]


class InSlot(Orders):
    __slots__ = ("items",)


class InItself(Orders, list):
    items = property(lambda self: self)

    def __init__(self):
        pass


class Lazy(Orders):
    def __init__(self):
        pass

    @property
    def items(self):
        return vars(self).setdefault("found", [])


class Connected(Orders):
    def __init__(self, notify, other):
        self.items = []
        self.notify, self.others, self.lock = notify, [other], threading.Lock()
        self.own = [self.save]


def place(db, *items):
    orders = db.machine("orders")
    for item in items:
        if item:
            orders.place(item)
        else:
            with pytest.raises(dengine.Refused):
                orders.place(item)
    return orders.placed()


@pytest.mark.parametrize("kind", [Orders, InSlot, InItself, Lazy])
def test_undo_and_second_use_of_the_object_add_nothing(tmp_path, kind):
    machines = {"orders": kind()}
    with dengine.open(tmp_path, machines=machines) as store:
        assert place(store, "tea", "", "cup", "") == ["tea", "cup"]
    with (
        loop_in_thread() as loop,
        Blocking(dengine.Engine.open(tmp_path, machines=machines), loop) as engine,
    ):
        assert place(engine, "", "pot", "") == ["tea", "cup", "pot"]


def test_undo_keeps_what_the_application_has_assigned(tmp_path):
    machine = Orders()
    with dengine.open(tmp_path, machines={"orders": machine}) as store:
        machine.store = store
        assert place(store, "tea", "", "") == ["tea"]
        assert machine.store is store


def test_undo_keeps_locks_callbacks_and_other_machines(tmp_path):
    listener, other = Orders(), Orders()
    machine = Connected(listener.save, other)
    lock = machine.lock
    with dengine.open(tmp_path, machines={"orders": machine, "other": other}) as store:
        assert place(store, "tea", "", "") == ["tea"]
    assert machine.lock is lock
    assert machine.others[0] is other
    assert machine.notify.__self__ is listener
    assert machine.own[0].__self__ is machine
    reference = weakref.ref(machine)
    del machine, store
    gc.collect()
    assert reference() is None
