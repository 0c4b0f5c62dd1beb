"""Store, Engine, Client and AsyncClient have the same methods with the same arguments.

Each deviation is listed with its reason. A deviation that no longer exists also fails the test.
"""

import inspect
from typing import Any

import pytest

from dengine import AsyncClient, Client, Engine, Store

CLASSES: dict[str, Any] = {
    "Store": Store,
    "Engine": Engine,
    "Client": Client,
    "AsyncClient": AsyncClient,
}
RANGE = "prefix start *end *limit *reverse *consistency *timeout"
# A * marks a keyword-only argument.
SIGNATURES = {
    "get": "key default *consistency *timeout",
    "entry": "key *consistency *timeout",
    "item": "key *consistency *timeout",
    "put": "key value *if_revision *ttl *lease *fence *timeout",
    "delete": "key *if_revision *fence *timeout",
    "items": RANGE,
    "keys": RANGE,
    "values": RANGE,
    "count": RANGE,
    "scan": RANGE,
    "batch": "*if_revisions *fence *timeout",
    "close": "",
    "add": "key n *ttl *timeout",
    "delete_range": "prefix start end limit *timeout",
    "txn": "compare then otherwise *fence *timeout",
    "transact": "function *fence *timeout",
    "lease": "ttl *timeout",
    "machine": "name kind",
    "get_many": "keys *timeout",
    "touch": "key ttl *timeout",
    "typed": "prefix kind *codec",
    "once": "name function kind *codec *ttl",
    "lock": "name ttl timeout",
    "lead": "name main *ttl",
    "watch": "key *prefix *start *end *since *previous *timeout",
    "mirror": "prefix *on_change",
}
LOCAL = {"*consistency", "*timeout"}
MISSING = {
    "Store": {
        name: (LOCAL, "reads are local, and writes wait only for the disk")
        for name in {*SIGNATURES} - {"watch", "transact"}
    },
}
EXTRA = {
    "Client.put": ({"*if_match", "*if_none_match"}, "the 0.1 spellings of if_revision"),
    "Client.delete": ({"*if_match"}, "the 0.1 spelling of if_revision"),
}
DIFFERENT = {"Client.entry": ("key consistency *timeout", "consistency was positional in 0.1")}


def arguments(function: Any) -> list[str]:
    found = list(inspect.signature(function).parameters.values())[1:]
    return ["*" * (p.kind is p.KEYWORD_ONLY) + p.name for p in found]


@pytest.mark.parametrize("name", SIGNATURES)
@pytest.mark.parametrize("kind", CLASSES)
def test_method_has_the_common_signature(kind: str, name: str) -> None:
    full = f"{kind}.{name}"
    found = arguments(getattr(CLASSES[kind], name))
    if full in DIFFERENT:
        assert found == DIFFERENT[full][0].split()
        return
    missing = MISSING.get(kind, {}).get(name, (set(), ""))[0]
    extra = EXTRA.get(full, (set(), ""))[0]
    expected = [argument for argument in SIGNATURES[name].split() if argument not in missing]
    assert [argument for argument in found if argument not in extra] == expected
    assert extra <= {*found}


@pytest.mark.parametrize("name", SIGNATURES)
def test_defaults_are_the_same_in_all_classes(name: str) -> None:
    defaults: dict[str, set[object]] = {}
    for kind in CLASSES.values():
        for parameter in inspect.signature(getattr(kind, name, lambda: None)).parameters.values():
            defaults.setdefault(parameter.name, set()).add(parameter.default)
    assert not {name: found for name, found in defaults.items() if len(found) > 1}
