"""Makes a used machine like a new one, which is what its own `load` gets at a start.

The constructor is not called again, as it may take arguments or open connections. Copies of the
attributes would not do either: a closure, a view or a lookup table would still refer to the
originals. So each object stays, and gets its first contents back.

That is done for the machine, for standard containers, and for the objects of classes in the
machine's modules. Any other object may belong to the application, and so do the globals of those
modules and the arguments of the constructor.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import cached_property
from itertools import chain
from operator import is_
from types import MemberDescriptorType, SimpleNamespace
from typing import Any

from dengine._machines.base import Machine, arguments
from dengine._model.interrupts import pass_interrupt
from dengine._values.records import SCALARS

CONTAINERS = (dict, list, set, deque, bytearray)


class Contents:
    """What one object holds directly."""

    def __init__(self, holder: Any, modules: Collection[str]) -> None:
        self.holder = holder
        is_own = type(holder).__module__ in modules and not isinstance(holder, type)
        is_own |= type(holder) is SimpleNamespace
        # A subclass of the application may have given the methods of a container another meaning.
        self.kind: Any = next(
            each
            for each in type(holder).__mro__
            if each is object or (issubclass(each, CONTAINERS) and each.__module__ not in modules)
        )
        self.items = self.current_items()
        self.attributes = vars(holder).copy() if is_own and hasattr(holder, "__dict__") else None
        self.slots = dict(slots_of(holder)) if is_own else {}

    def current_items(self) -> list[object]:
        """Return the items of a container. Those of a dict are its keys and values in turn."""
        if issubclass(self.kind, dict):
            return [*chain.from_iterable(self.kind.items(self.holder))]
        return [] if self.kind is object else [*self.kind.__iter__(self.holder)]

    def members(self) -> Iterator[object]:
        return chain(self.items, (self.attributes or {}).values(), self.slots.values())

    def restore(self) -> None:
        holder, kind, items = self.holder, self.kind, self.items
        if self.attributes is not None:
            vars(holder).update(self.attributes)
            for name in vars(holder).keys() - self.attributes.keys():
                del vars(holder)[name]
        for slot, value in self.slots.items():
            if value is not slot:
                slot.__set__(holder, value)
            else:
                with suppress(AttributeError):
                    slot.__delete__(holder)
        if len(now := self.current_items()) == len(items) and all(map(is_, now, items)):
            return
        kind.clear(holder)
        if issubclass(kind, dict):
            for key, value in zip(items[::2], items[1::2], strict=True):
                kind.__setitem__(holder, key, value)
        else:
            (kind.update if issubclass(kind, set) else kind.extend)(holder, items)


class Original:
    """The contents of a machine before its first use."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.is_used = False
        self.assigned: dict[str, object] = {}  # what the application has assigned later on
        self.seen = vars(machine).copy()  # the runner renews this after its own work
        own = [each for each in type(machine).__mro__ if each not in (Machine, object)]
        modules = {each.__module__ for each in own if issubclass(each, Machine)}
        scopes = [*own, *filter(None, map(sys.modules.get, modules))]
        skipped = {id(value) for scope in scopes for value in vars(scope).values()}
        skipped.update(arguments.get(id(machine), ()))
        self.contents = [Contents(machine, modules)]
        found = [*self.contents[0].members()]
        for each in found:
            if type(each) in SCALARS or id(each) in skipped or isinstance(each, Machine):
                continue
            skipped.add(id(each))
            if isinstance(each, tuple):
                found += each
            else:
                self.contents.append(contents := Contents(each, modules))
                found += contents.members()

    def note_assignments(self) -> None:
        """Keep what the application has assigned between commands, which is not state."""
        attributes, seen = vars(self.machine), self.seen
        try:
            if attributes == seen:  # this is quick, since it compares identities first
                return
        except Exception as error:
            # Comparing can raise, for example with arrays.
            pass_interrupt(error)
        self.assigned |= {
            name: value
            for name, value in attributes.copy().items()
            if (name not in seen or seen[name] is not value)
            and not isinstance(getattr(type(self.machine), name, None), cached_property)
        }

    def load(self, data: bytes) -> None:
        """Call the machine's `load` as at a start."""
        if self.is_used:
            attributes = vars(self.machine)
            kept = {
                name: value
                for name, value in self.assigned.items()
                if name in attributes and attributes[name] is value
            }
            for each in self.contents:
                each.restore()
            attributes.update(kept)
        self.is_used = True
        self.machine.load(data)


def slots_of(holder: object) -> Iterator[tuple[MemberDescriptorType, object]]:
    """Yield each slot with its value, or with itself if it is empty."""
    for base in type(holder).__mro__:
        for slot in vars(base).values() if "__slots__" in vars(base) else ():
            if type(slot) is MemberDescriptorType:
                try:
                    yield slot, slot.__get__(holder)
                except AttributeError:
                    yield slot, slot
