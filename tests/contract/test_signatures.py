"""Store, Engine, Client and AsyncClient have one vocabulary: the same calls, the same arguments.

Each exception is listed with its reason; one that is no longer needed fails too.
"""
import inspect
from typing import Any

import pytest

from dengine import AsyncClient, Client, Engine, Store

CLASSES: dict[str, Any] = {
    "Store": Store, "Engine": Engine, "Client": Client, "AsyncClient": AsyncClient}
RANGE = "prefix start *end *limit *reverse *consistency *timeout"
# A * is before what is given by name only.
VOCABULARY = {
    "get": "key default *consistency *timeout", "entry": "key *consistency *timeout",
    "item": "key *consistency *timeout",
    "put": "key value *if_revision *ttl *lease *fence *timeout",
    "delete": "key *if_revision *fence *timeout",
    "items": RANGE, "keys": RANGE, "values": RANGE, "count": RANGE, "scan": RANGE,
    "batch": "*if_revisions *fence *timeout", "close": "", "add": "key n *ttl *timeout",
    "delete_range": "prefix start end limit *timeout",
    "txn": "compare then otherwise *fence *timeout",
    "transact": "function *fence *timeout", "lease": "ttl *timeout",
    "machine": "name kind",
    "lock": "name ttl timeout", "lead": "name main *ttl",
    "watch": "key *prefix *start *end *since *previous *timeout", "mirror": "prefix *on_change",
}
LOCAL = {"*consistency", "*timeout"}
MISSING = {
    "Store": {name: (LOCAL, "it reads its own memory, and a write ends with its disk")
              for name in {*VOCABULARY} - {"watch", "transact"}},
}
MORE = {
    "Client.put": ({"*if_match", "*if_none_match"}, "its names for if_revision in 0.1"),
    "Client.delete": ({"*if_match"}, "its name for if_revision in 0.1"),
}
OTHERWISE = {"Client.entry": ("key consistency *timeout", "0.1 took it by position")}


def arguments(function: Any) -> list[str]:
    found = list(inspect.signature(function).parameters.values())[1:]
    return ["*" * (p.kind is p.KEYWORD_ONLY) + p.name for p in found]


@pytest.mark.parametrize("name", VOCABULARY)
@pytest.mark.parametrize("kind", CLASSES)
def test_a_call_has_the_arguments_of_all(kind: str, name: str) -> None:
    full = f"{kind}.{name}"
    found = arguments(getattr(CLASSES[kind], name))
    if full in OTHERWISE:
        assert found == OTHERWISE[full][0].split()
        return
    missing = MISSING.get(kind, {}).get(name, (set(), ""))[0]
    more = MORE.get(full, (set(), ""))[0]
    wanted = [argument for argument in VOCABULARY[name].split() if argument not in missing]
    assert [argument for argument in found if argument not in more] == wanted
    assert more <= {*found}


@pytest.mark.parametrize("name", VOCABULARY)
def test_defaults_are_those_of_all(name: str) -> None:
    defaults: dict[str, set[object]] = {}
    for kind in CLASSES.values():
        for parameter in inspect.signature(getattr(kind, name, lambda: None)).parameters.values():
            defaults.setdefault(parameter.name, set()).add(parameter.default)
    assert not {name: found for name, found in defaults.items() if len(found) > 1}
