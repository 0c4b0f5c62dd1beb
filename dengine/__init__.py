"""dengine: a strongly consistent key-value store inside your Python process, or as three nodes.

    with dengine.open("./data") as s:               # one node, blocking
        s[b"k"] = b"v"

    async with dengine.Engine.open("config/n1.toml") as e:      # one of three nodes
        await e.put(b"k", b"v")

    async with dengine.AsyncClient("http://127.0.0.1:8081") as c:   # their user; Client blocks
        await c.put(b"k", b"v")

What it offers is loaded when it is first used: a program that is only a client has no engine.
"""

from typing import TYPE_CHECKING

from dengine import errors
from dengine.version import VERSION

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Change, Entry, Event
    from dengine._machines.base import Machine, command, query
    from dengine._model.types import Page
    from dengine.client import Client
    from dengine.client._async import AsyncClient
    from dengine.engine import Engine, Leadership
    from dengine.errors import Refused
    from dengine.store import Store
    from dengine.store import open_store as open
else:
    _PLACES = {"Engine": ("engine", "Engine"), "Leadership": ("engine", "Leadership"),
               "Store": ("store", "Store"), "open": ("store", "open_store"),
               "Client": ("client", "Client"), "AsyncClient": ("client._async", "AsyncClient"),
               "Entry": ("_core.base.interfaces", "Entry"),
               "Event": ("_core.base.interfaces", "Event"), "Change": ("_core.base.interfaces", "Change"),
               "Page": ("_model.types", "Page"), "Refused": ("errors", "Refused"),
               "Machine": ("_machines.base", "Machine"), "command": ("_machines.base", "command"),
               "query": ("_machines.base", "query")}
    # Modules that have to be there after `import dengine`, as if those above were loaded.
    _MODULES = {"_core", "config", "engine", "store"}

    def __getattr__(name):
        from importlib import import_module

        if name in _PLACES:
            module, inner = _PLACES[name]
            found = getattr(import_module(f"dengine.{module}"), inner)
        elif name in _MODULES:
            found = import_module(f"dengine.{name}")
        else:
            raise AttributeError(f"module 'dengine' has no attribute {name!r}")
        globals()[name] = found
        return found

    def __dir__():
        return sorted({*globals(), *__all__})

__version__ = VERSION
__all__ = ["AsyncClient", "Change", "Client", "Engine", "Entry", "Event", "Leadership",
           "Machine", "Page", "Refused", "Store", "command", "errors", "open", "query"]
