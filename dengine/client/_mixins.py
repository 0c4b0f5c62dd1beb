"""Lets the other base classes of a client's subclass take precedence over its dict operations.

Clients before 0.6 had none, so `class Sessions(Client, MutableMapping)` got them from the mixin,
which builds them on the subclass's own operators. The client's `clear` would instead delete every
key of the cluster.
"""

from __future__ import annotations

from collections.abc import Iterable

DICT_OPERATIONS = (
    *("__getitem__", "__setitem__", "__delitem__", "__contains__", "__iter__", "__reversed__"),
    *("__len__", "__bool__", "clear", "pop", "popitem", "setdefault", "update"),
)


def prefer_mixins(subclass: type, client: type) -> None:
    """Give `subclass` a base class that has the dict operations of the mixins after `client`.

    That class comes just before `client` in the method resolution order, so `super()` finds it too.
    """
    position = subclass.__mro__.index(client)
    own = dict_operations(subclass.__mro__[:position])
    mixins = [base for base in subclass.__mro__[position:] if base not in client.__mro__]
    mixins = [base for base in mixins if not vars(base).get("_is_protocol")]  # it has only stubs
    mixed_in = {
        name: member for name, member in dict_operations(mixins).items() if hasattr(client, name)
    }
    abstract = {name for name in mixed_in if getattr(mixed_in[name], "__isabstractmethod__", False)}
    concrete = {name: member for name, member in mixed_in.items() if name not in abstract}
    # A class that leaves an abstract method to the client was written for the client's operations.
    if concrete and abstract <= own.keys():
        bases = [*subclass.__bases__]
        last = max(index for index, base in enumerate(bases) if issubclass(base, client))
        bases.insert(last + 1, type(f"{client.__name__}WithMixins", (client,), concrete))
        subclass.__bases__ = tuple(base for base in bases if base is not client)


def dict_operations(classes: Iterable[type]) -> dict[str, object]:
    """Return the first definition of each dict operation that these classes have."""
    found: dict[str, object] = {}
    for each in classes:
        found = {name: vars(each)[name] for name in DICT_OPERATIONS if name in vars(each)} | found
    return found
