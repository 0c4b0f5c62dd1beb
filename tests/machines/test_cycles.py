"""State that refers to itself."""

import pickle
from collections import OrderedDict
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from typing import Any

import attrs
import msgspec
import pydantic
import pytest

from dengine._machines.serialization import DIGEST, canonical, dumps, loads
from tests.machines.folders import Folder


@dataclass(slots=True)
class Slotted:
    name: str
    parent: Any = None
    children: list = field(default_factory=list)


@dataclass(frozen=True)
class Frozen:
    name: str
    parent: Any = None
    children: list = field(default_factory=list)


@attrs.define
class Defined:
    name: str
    parent: Any = None
    children: list = attrs.Factory(list)


class Struct(msgspec.Struct):
    name: str
    parent: Any = None
    children: list = msgspec.field(default_factory=list)


class Model(pydantic.BaseModel, extra="allow"):
    name: str
    parent: Any = None
    children: list = []
    _hidden: list = []
    _note: str = ""


class Keyed(Folder):
    def __hash__(self):
        return hash(self.name)


class Forgetful(Folder):
    def __setstate__(self, state):
        self.parent = state["parent"]


def tree(kind):
    root = kind(name="root")
    root.children.extend(kind(name=name, parent=root) for name in "ab")
    return root


@pytest.mark.parametrize("kind", [Folder, Slotted, Frozen, Defined, Struct, Model])
def test_tree_with_parent_links(kind):
    root = tree(kind)
    saved = dumps({"current": root.children[1], "root": root})
    loaded = loads(saved)
    assert [child.name for child in loaded["root"].children] == ["a", "b"]
    assert all(child.parent is loaded["root"] for child in loaded["root"].children)
    assert loaded["current"] is loaded["root"].children[1]
    assert dumps(loaded)[:DIGEST] == saved[:DIGEST]
    assert dumps({"current": root.children[0], "root": root})[:DIGEST] != saved[:DIGEST]


@pytest.mark.parametrize("kind", [Folder, Slotted, Defined])
def test_direct_links(kind):
    a = kind(name="a")
    a.parent = kind(name="b", parent=a)
    loaded = loads(dumps({"a": a}))["a"]
    assert (loaded.parent.name, loaded.parent.parent is loaded) == ("b", True)


def test_record_as_a_key_inside_its_own_cycle():
    node = Keyed("a")
    node.parent = {node: 1}
    loaded = loads(dumps({"node": node}))["node"]
    assert loaded.parent[loaded] == 1


def test_cycle_of_records_is_noticed_at_once():
    """Pickle alone would write the records hundreds of times, or thousands since Python 3.14."""
    first = Folder("first")
    first.parent = Folder("second", first)
    with pytest.raises(ValueError, match="a record contains itself"):
        canonical(first)


def test_record_that_occurs_twice_is_no_cycle():
    shared = Folder("shared")
    twice = Folder("root", shared, [shared])
    assert canonical(twice) == canonical(Folder("root", Folder("shared"), [Folder("shared")]))


@dataclass(unsafe_hash=True)
class City:
    name: Any = ""
    roads: dict = field(default_factory=dict, compare=False)


@pytest.mark.parametrize("name", [float, Decimal, date.fromordinal, lambda n: ("a", (n,))])
def test_keys_in_a_cycle_are_found_after_loading(name):
    first, second = City(name(1)), City(name(2))
    first.roads[second] = second.roads[first] = 5
    first, second = loads(dumps({"cities": [first, second]}))["cities"]
    assert first.roads[second] == second.roads[first] == 5


@pytest.mark.parametrize("mapping", [dict, OrderedDict])
def test_save_fails_if_a_key_would_get_another_hash(mapping):
    """About one key in eight can be found under both hashes, until its dict grows."""
    for number in range(100):
        city = City(City(f"named after {number}"), mapping())
        city.roads[city] = 0
        with pytest.raises(TypeError, match="a cycle that cannot be restored"):
            dumps({"city": city})


def test_ordered_keys_in_a_cycle_are_found_after_loading():
    city = City("a", OrderedDict(first=0))
    city.roads[city] = 1
    loaded = loads(dumps({"city": city}))["city"]
    assert type(loaded.roads) is OrderedDict
    assert [*loaded.roads.items()] == [("first", 0), (loaded, 1)]


def test_cycles_through_the_private_and_extra_fields_of_a_model():
    model = Model(name="m", links=[], after="kept")
    model.links.append(model)
    model._hidden.append(model)
    model._note = "kept"
    loaded = loads(dumps({"model": model}))["model"]
    assert loaded.links[0] is loaded._hidden[0] is loaded
    assert (loaded.after, loaded._note) == ("kept", "kept")


def test_save_fails_instead_of_losing_fields():
    with pytest.raises(TypeError, match="a cycle that cannot be restored"):
        dumps({"root": tree(Forgetful)})


@pytest.mark.parametrize("link", [lambda node: node, lambda node: [node, object()]])
def test_what_still_needs_a_save_method(link):
    node = Struct("a")
    node.parent = link(node)
    with pytest.raises(TypeError, match="cannot be saved"):
        dumps({"node": node})


def test_state_without_a_cycle_keeps_its_digest_and_bytes():
    shared = [1]
    saved = dumps(state := {"a": shared, "b": shared})
    assert saved[:DIGEST].hex() == "7f87437e18b556f3"  # from 0.7
    assert saved[DIGEST:] == pickle.dumps(state, 5)
