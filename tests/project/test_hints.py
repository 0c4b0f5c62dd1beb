"""`typing.get_type_hints` works on the public classes, as dependency injection needs."""

import importlib
import inspect
from typing import get_type_hints

import pytest

import dengine
from dengine.cache._keys import shape_of

CLASSES = [
    *(name for name in dengine.__all__ if inspect.isclass(getattr(dengine, name))),
    "contrib.apscheduler.DengineJobStore",
    "contrib.cachelib.DengineCache",
    "contrib.django.DengineCache",
    "contrib.flask_caching.DengineCache",
    "contrib.huey.DengineHuey",
    "contrib.huey.DengineStorage",
    "contrib.limits.DengineStorage",
]
# These name a class that is slow to import, or that exists only for type checkers.
UNRESOLVED = {
    "AsyncClient": {"machine", "update"},
    "AsyncDatabase": {"machine", "update"},
    "AsyncTransaction": {"update"},
    "AsyncTyped": {"update"},
    "AsyncTypedTransaction": {"update"},
    "Client": {"machine", "update"},
    "Database": {"machine", "update"},
    "Engine": {"__init__", "machine", "open", "update"},
    "Outcome": {"the class"},
    "Store": {"the class", "__init__", "__new__", "machine", "update"},
    "Transaction": {"update"},
    "Typed": {"update"},
    "TypedEntry": {"the class"},
    "TypedEvent": {"the class"},
    "TypedPage": {"the class"},
    "TypedTransaction": {"update"},
}


def resolves(annotated):
    try:
        get_type_hints(annotated)
    except NameError:
        return False
    return True


@pytest.mark.parametrize("path", CLASSES)
def test_hints_resolve(path):
    module, _, name = f"dengine.{path}".rpartition(".")
    kind = getattr(importlib.import_module(module), name)
    parts = {"the class": kind}
    for attribute, member in inspect.getmembers(kind):
        function = member.fget if isinstance(member, property) else member
        is_public = not attribute.startswith("_") or attribute.endswith("__")
        is_ours = str(getattr(function, "__module__", "")).startswith("dengine")
        if is_public and is_ours and inspect.isroutine(function):
            parts[attribute] = function
    failed = {attribute for attribute, part in parts.items() if not resolves(part)}
    assert failed <= UNRESOLVED.get(path, set())


@pytest.mark.parametrize("name", ["Cache", "AsyncCache", "Typed", "AsyncTyped"])
def test_annotations_do_not_change_the_keys_of_memoize(name):
    """The key of a function that has captured a cache or a view may include this hash."""
    assert shape_of(getattr(dengine, name)) == "15913327a218ee36"  # as in release 0.6
