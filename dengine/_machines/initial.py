"""Makes a used machine like a new one, which is what its own `load` gets at a start.

The object itself stays, since the application and other machines refer to it. Its constructor is
not called again, as it may take arguments. Instead, its attributes are copied before the first use.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterable
from contextlib import suppress
from copy import deepcopy
from types import MemberDescriptorType, MethodType
from typing import Any

from dengine._machines.base import Machine
from dengine._model.interrupts import ignoring, pass_interrupt


class Original:
    """The contents of a machine before its first use."""

    def __init__(self, machine: Machine, others: Iterable[Machine]) -> None:
        self.is_used = False
        # This holds what the application has assigned later on, as name -> id of the value.
        self.assigned: dict[str, int] = {}
        # The copy refers to a stand-in, because it must not keep the machine alive.
        self.stand_in = object()
        self.others = [weakref.ref(each) for each in others if each is not machine]
        slots = {}
        for slot in slots_of(machine):
            with suppress(AttributeError):  # the slot is empty
                slots[slot] = slot.__get__(machine)
        items = [kind(machine) for kind in (dict, list, set) if isinstance(machine, kind)]  # type: ignore[call-overload]
        self.contents = self.copied(
            [vars(machine), slots, dict(enumerate(items))], machine, self.stand_in
        )

    def restore(self, machine: Machine) -> None:
        attributes, slots, items = self.copied(self.contents, self.stand_in, machine)
        attributes |= {k: v for k, v in vars(machine).items() if self.assigned.get(k) == id(v)}
        vars(machine).clear()
        vars(machine).update(attributes)
        for slot in slots_of(machine):
            if slot in slots:
                slot.__set__(machine, slots[slot])
            else:
                with suppress(AttributeError):
                    slot.__delete__(machine)
        for each in items.values():
            # The container is cleared first, because initializing a dict does not clear it.
            type(each).clear(machine)
            type(each).__init__(machine, each)

    def copied(self, parts: list[dict[Any, Any]], old: object, new: object) -> list[dict[Any, Any]]:
        """Copy the values, with `new` in place of `old`. Keep any that cannot be, like a lock."""
        memo: dict[int, object] = {id(other()): other() for other in self.others}
        memo |= {id(v): v for part in parts for v in part.values() if is_reference(v, old)}
        memo[id(old)] = new

        def copy(value: object) -> object:
            with ignoring(Exception):
                # Each attempt gets its own memo, since a failure leaves incomplete copies in it.
                attempt = memo.copy()
                value = deepcopy(value, attempt)
                memo.update(attempt)
            return value

        return [{key: copy(value) for key, value in part.items()} for part in parts]


class Assignments:
    """Notices what the application assigns to a machine between commands, which is not state."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.seen = vars(machine).copy()  # the runner renews this after its own work

    def note(self) -> None:
        attributes, seen = vars(self.machine), self.seen
        try:
            if attributes == seen:  # this is quick, since it compares identities first
                return
        except Exception as error:
            # Comparing can raise, for example with arrays.
            pass_interrupt(error)
        originals[id(self.machine)].assigned |= {
            name: id(value)
            for name, value in attributes.copy().items()
            if name not in seen or seen[name] is not value
        }


originals: dict[int, Original] = {}  # keyed by id(), as machines need not be hashable


def keep_original(machine: Machine, others: Iterable[Machine]) -> None:
    """Call this before the first `load`."""
    if id(machine) not in originals:
        originals[id(machine)] = Original(machine, others)
        weakref.finalize(machine, originals.pop, id(machine)).atexit = False


def load_anew(machine: Machine, data: bytes) -> None:
    """Call the machine's `load` as at a start."""
    if (original := originals.get(id(machine))) is not None:
        if original.is_used:
            original.restore(machine)
        original.is_used = True
    machine.load(data)


def slots_of(machine: Machine) -> list[MemberDescriptorType]:
    bases = (vars(base) for base in type(machine).__mro__ if "__slots__" in vars(base))
    return [each for base in bases for each in base.values() if type(each) is MemberDescriptorType]


def is_reference(value: object, machine: object) -> bool:
    """Return whether a copy would not do: for a sentinel, a machine, or another object's method."""
    is_callback = isinstance(value, MethodType) and value.__self__ is not machine
    return is_callback or type(value) is object or isinstance(value, Machine)
