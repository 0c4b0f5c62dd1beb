"""dengine: a strongly consistent key-value store, on a local directory or as a cluster.

    with dengine.connect("./data") as db:       # or "http://a:8081,b:8081,c:8081"
        db.put("k", "v")

Use `connect_async` with asyncio. `open` and `Engine.open` run a node inside this process.

Exports are imported on first use, so a program that only uses a client never loads the engine.
"""

from typing import TYPE_CHECKING

from dengine import _later, errors
from dengine._system import exit_hooks as _exit_hooks  # noqa: F401 - see its docstring
from dengine._system import unpatched as _unpatched  # noqa: F401 - likewise
from dengine.version import VERSION

if TYPE_CHECKING:
    from dengine import (  # noqa: F401
        _api,
        _core,
        _embedded,
        _machines,
        _model,
        _node,
        _security,
        _server,
        _shared,
        _system,
        _values,
        cli,
        client,
        config,
        engine,
        store,
    )
    from dengine._api._async import AsyncDatabase
    from dengine._api._sync import Database
    from dengine._api.interfaces import (
        AsyncBatch,
        AsyncRangeIterator,
        AsyncWatch,
        Batch,
        MachineProxy,
        RangeIterator,
        Watch,
    )
    from dengine._api.leases.tasks import AsyncLease
    from dengine._api.leases.threads import Lease
    from dengine._api.locks import Holder, Lock
    from dengine._api.locks.tasks import AsyncLock
    from dengine._api.mirrors import AsyncMirror, Mirror
    from dengine._api.transact._async import AsyncTransaction
    from dengine._api.transact._sync import Transaction
    from dengine._api.typed._async import AsyncTyped, AsyncTypedBatch, AsyncTypedWatch
    from dengine._api.typed._base import TypedEntry, TypedEvent, TypedPage
    from dengine._api.typed._mirrors import AsyncTypedMirror, TypedMirror
    from dengine._api.typed._sync import Typed, TypedBatch, TypedWatch
    from dengine._api.typed.transactions._async import AsyncTypedTransaction
    from dengine._api.typed.transactions._sync import TypedTransaction
    from dengine._connect import connect, connect_async
    from dengine._machines.base import Machine, command, query
    from dengine._model.outcomes import Outcome
    from dengine._model.types import Change, Consistency, Entry, Event, Item, Page
    from dengine._preload import preload
    from dengine.cache import AsyncCache, Cache
    from dengine.client import Client
    from dengine.client._tasks import AsyncClient
    from dengine.engine import Engine, Leadership
    from dengine.errors import Refused
    from dengine.store import Store
    from dengine.store import open_store as open
else:
    _EXPORTS = {
        "_api._async": ("AsyncDatabase",),
        "_api._sync": ("Database",),
        "_connect": ("connect", "connect_async"),
        "_machines.base": ("Machine", "command", "query"),
        "_api.interfaces": (
            "AsyncBatch",
            "AsyncRangeIterator",
            "AsyncWatch",
            "Batch",
            "MachineProxy",
            "RangeIterator",
            "Watch",
        ),
        "_model.outcomes": ("Outcome",),
        "_model.types": ("Change", "Consistency", "Entry", "Event", "Item", "Page"),
        "_preload": ("preload",),
        "_api.leases.tasks": ("AsyncLease",),
        "_api.locks.tasks": ("AsyncLock",),
        "_api.leases.threads": ("Lease",),
        "_api.locks": ("Holder", "Lock"),
        "_api.mirrors": ("AsyncMirror", "Mirror"),
        "_api.transact._async": ("AsyncTransaction",),
        "_api.transact._sync": ("Transaction",),
        "cache": ("AsyncCache", "Cache"),
        "client": ("Client",),
        "client._tasks": ("AsyncClient",),
        "engine": ("Engine", "Leadership"),
        "errors": ("Refused",),
        "store": ("Store", "open"),
        "_api.typed._async": ("AsyncTyped", "AsyncTypedBatch", "AsyncTypedWatch"),
        "_api.typed._base": ("TypedEntry", "TypedEvent", "TypedPage"),
        "_api.typed._mirrors": ("AsyncTypedMirror", "TypedMirror"),
        "_api.typed._sync": ("Typed", "TypedBatch", "TypedWatch"),
        "_api.typed.transactions._async": ("AsyncTypedTransaction",),
        "_api.typed.transactions._sync": ("TypedTransaction",),
    }
    _MODULE_OF = {name: module for module, names in _EXPORTS.items() for name in names}

    def __getattr__(name):
        if name not in _MODULE_OF:
            return _later.submodule(__name__, name)
        module = _later.load("dengine._model.without_core")
        if _MODULE_OF[name] not in ("engine", "store") or module.has_core():
            module = _later.load(f"dengine.{_MODULE_OF[name]}")
        found = getattr(module, "open_store" if name == "open" else name)
        globals()[name] = found
        return found

    def __dir__():
        return sorted({*globals(), *__all__})


__version__ = VERSION
__all__ = [
    "AsyncBatch",
    "AsyncCache",
    "AsyncClient",
    "AsyncDatabase",
    "AsyncLease",
    "AsyncLock",
    "AsyncMirror",
    "AsyncRangeIterator",
    "AsyncTransaction",
    "AsyncTyped",
    "AsyncTypedBatch",
    "AsyncTypedMirror",
    "AsyncTypedTransaction",
    "AsyncTypedWatch",
    "AsyncWatch",
    "Batch",
    "Cache",
    "Change",
    "Client",
    "Consistency",
    "Database",
    "Engine",
    "Entry",
    "Event",
    "Holder",
    "Item",
    "Leadership",
    "Lease",
    "Lock",
    "Machine",
    "MachineProxy",
    "Mirror",
    "Outcome",
    "Page",
    "RangeIterator",
    "Refused",
    "Store",
    "Transaction",
    "Typed",
    "TypedBatch",
    "TypedEntry",
    "TypedEvent",
    "TypedMirror",
    "TypedPage",
    "TypedTransaction",
    "TypedWatch",
    "Watch",
    "command",
    "connect",
    "connect_async",
    "errors",
    "open",
    "preload",
    "query",
]
