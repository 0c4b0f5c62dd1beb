"""A machine's own `load` gets an object like a new one, in an undo as at a start."""

import gc
import json
import pickle
import threading
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from functools import cached_property
from types import MappingProxyType, SimpleNamespace
from typing import NamedTuple

import pytest

import dengine
from dengine.errors import ConfigError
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


class Shelf:
    def __init__(self, items):
        self.items, self.lock, self.count = items, threading.Lock(), 0


class Room(NamedTuple):
    shelf: Shelf


class InHelper(Orders):
    items = property(lambda self: self.shop.room.shelf.items)

    def __init__(self):
        self.shop = SimpleNamespace(room=Room(Shelf([])))


@pytest.mark.parametrize("kind", [Orders, InSlot, InItself, Lazy, InHelper])
def test_undo_adds_nothing_and_a_second_use_of_the_object_is_refused(tmp_path, kind):
    machines = {"orders": kind()}
    with dengine.open(tmp_path, machines=machines) as store:
        assert place(store, "tea", "", "cup", "") == ["tea", "cup"]
    with pytest.raises(ConfigError, match="create a new object"):
        dengine.open(tmp_path, machines=machines)
    with (
        loop_in_thread() as loop,
        Blocking(dengine.Engine.open(tmp_path, machines={"orders": kind()}), loop) as engine,
    ):
        assert place(engine, "", "pot", "") == ["tea", "cup", "pot"]


BASIC = Shelf([])
SHARED = []


class Linked(Orders):
    """Its attributes refer to each other, and to globals."""

    def __init__(self):
        self.items = items = []
        self.shelf, self.plan, self.shared = Shelf(items), BASIC, SHARED
        self.push, self.count = items.append, lambda: len(items)
        self.index = defaultdict(list)
        self.view = MappingProxyType(self.index)
        self.others = [Counter(a=1), OrderedDict(a=1), deque([1], 5), {1}, bytearray(b"a")]

    def load(self, data):
        self.items.clear()
        for item in json.loads(data):
            self.add(item)

    def add(self, item):
        self.push(item)
        self.index[item].append(self.count())
        self.shelf.count += 1
        counter, ordered, queue, numbers, text = self.others
        counter["a"] += 1
        ordered[item] = 1
        queue.append(item)
        numbers.add(item)
        text += item.encode()

    @dengine.command
    def place(self, item: str) -> None:
        self.add(item)
        if not item:
            raise dengine.Refused("no item")


def test_undo_keeps_the_links_between_attributes(tmp_path, request):
    machine, expected = Linked(), Linked()
    expected.load(b'["tea", "cup"]')
    with dengine.open(tmp_path, machines={"orders": machine}) as store:
        SHARED.append("of the application")
        request.addfinalizer(SHARED.clear)
        assert place(store, "tea", "", "cup", "") == ["tea", "cup"]
    assert (machine.shelf.items, machine.shelf.count) == (["tea", "cup"], 2)
    assert machine.view == {"tea": [1], "cup": [2]}
    assert machine.others == expected.others
    assert (machine.plan, machine.shared) == (BASIC, ["of the application"])


def test_an_object_whose_load_replaces_its_state_can_be_used_again(tmp_path):
    machines = {"orders": Linked()}
    for item, expected in ("tea", ["tea"]), ("cup", ["tea", "cup"]):
        with dengine.open(tmp_path, machines=machines) as store:
            assert place(store, "", item) == expected


class Pickled(Orders):
    def __init__(self):
        self.items, self.settings = [], {"items": 1}

    def save(self):
        return pickle.dumps(vars(self))

    def load(self, data):
        vars(self).update(pickle.loads(data))


def test_an_object_that_saves_a_pickle_can_be_used_again(tmp_path):
    machines = {"orders": Pickled()}
    for item, expected in ("green tea", ["green tea"]), ("cup", ["green tea", "cup"]):
        with dengine.open(tmp_path, machines=machines) as store:
            assert place(store, item) == expected


class Cached(Orders):
    @cached_property
    def listed(self):
        return [*self.items]

    @dengine.command
    def place(self, item: str) -> None:
        if not item:
            raise dengine.Refused("no item")
        self.items.append(item)
        vars(self).pop("listed", None)

    @dengine.query
    def placed(self) -> list[str]:
        return self.listed


def test_undo_does_not_bring_back_what_a_query_has_cached(tmp_path):
    with dengine.open(tmp_path, machines={"orders": Cached()}) as store:
        assert place(store, "tea") == ["tea"]
        store.machine("orders").place("cup")
        store.snapshot()
        assert place(store, "") == ["tea", "cup"]


def test_undo_leaves_the_arguments_of_the_constructor_alone(tmp_path):
    shelf, sent = Shelf([]), []
    with dengine.open(tmp_path, machines={"orders": Connected(sent, other=shelf)}) as store:
        sent.append("mail")
        shelf.store = store
        assert place(store, "tea", "", "") == ["tea"]
    assert (sent, shelf.store) == (["mail"], store)


def test_a_machine_without_a_constructor_takes_no_arguments():
    with pytest.raises(TypeError, match="argument"):
        dengine.Machine(1)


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
