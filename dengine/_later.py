"""The modules that a short script may never need. `later.locks.Lock` imports `locks` on first use.

Whatever a node does by itself must not depend on these, since by then its process may have lost
its privileges or its installation. `make lint` treats each use as an import.
"""

# ruff: noqa: F401
from __future__ import annotations

import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dengine.errors import ConfigError
from dengine.version import VERSION

MODULES = {
    "async_leases": "dengine._api.leases.tasks",
    "async_locks": "dengine._api.locks.tasks",
    "attachment": "dengine._shared.attachment",
    "codecs": "dengine._values.codecs",
    "config": "dengine.config",
    "config_load": "dengine.config._load",
    "config_schema": "dengine.config._schema",
    "datadir": "dengine._node.datadir",
    "deletions": "dengine._api.deletions",
    "feeds": "dengine._api.feeds",
    "launch": "dengine._shared.launch",
    "leases": "dengine._api.leases.threads",
    "locks": "dengine._api.locks",
    "logs": "dengine._system.logs",
    "many": "dengine._api.many",
    "messages": "dengine._shared.messages",
    "mirrors": "dengine._api.mirrors",
    "models": "dengine._values.models",
    "msgpack": "msgspec.msgpack",
    "offsets": "dengine._values.offsets",
    "once": "dengine._api.once",
    "pathlib": "pathlib",
    "pem": "dengine._system.pem",
    "pins": "dengine._shared.pins",
    "read_view": "dengine._embedded.read_view",
    "readers": "dengine._shared.readers._sync",
    "readers_async": "dengine._shared.readers._async",
    "served": "dengine._node.served",
    "shared": "dengine.store._shared",
    "socket": "socket",
    "streams": "dengine._shared.streams",
    "takes": "dengine._api.takes",
    "transact": "dengine._api.transact",
    "transactions": "dengine._api.transact._sync",
    "transactions_async": "dengine._api.transact._async",
    "typed": "dengine._api.typed._sync",
    "typed_async": "dengine._api.typed._async",
    "unshared": "dengine.store._unshared",
    "urls": "urllib.parse",
}
INFO, WARNING, ERROR = 20, 30, 40  # as in `logging`
VERSION_FILE = os.path.join(os.path.dirname(__file__), "version.py")

if TYPE_CHECKING:
    import pathlib
    import socket
    from urllib import parse as urls

    from msgspec import msgpack

    from dengine import config
    from dengine._api import deletions, feeds, locks, many, mirrors, once, takes, transact
    from dengine._api.leases import tasks as async_leases
    from dengine._api.leases import threads as leases
    from dengine._api.locks import tasks as async_locks
    from dengine._api.transact import _async as transactions_async
    from dengine._api.transact import _sync as transactions
    from dengine._api.typed import _async as typed_async
    from dengine._api.typed import _sync as typed
    from dengine._embedded import read_view
    from dengine._node import datadir, served
    from dengine._shared import attachment, launch, messages, pins, streams
    from dengine._shared.readers import _async as readers_async
    from dengine._shared.readers import _sync as readers
    from dengine._system import logs, pem
    from dengine._values import codecs, models, offsets
    from dengine.config import _load as config_load
    from dengine.config import _schema as config_schema
    from dengine.store import _shared as shared
    from dengine.store import _unshared as unshared
else:

    def __getattr__(name):
        if name not in MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        globals()[name] = module = load(MODULES[name])
        return module


def load(name: str) -> Any:
    """Import a module. Raise ConfigError if it would be that of another release."""
    if name not in sys.modules and name.startswith("dengine."):
        with suppress(OSError), open(VERSION_FILE, "rb") as file:  # an archive has no such file
            if f'"{VERSION}"'.encode() not in file.read():
                raise ConfigError(
                    f"dengine {VERSION} was replaced by another release while this process ran; "
                    "restart it, and to prevent this, call dengine.preload() at its start"
                )
    __import__(name)
    if "logging" in sys.modules and "dengine._core" in sys.modules:
        __import__(MODULES["logs"])  # so that no handler can stall a node
    return sys.modules[name]


def load_all() -> None:
    for name in MODULES.values():
        load(name)


class Logger:
    """A logger that imports `logging` only for a record that somebody may see."""

    def __init__(self, name: str) -> None:
        self.name = name

    def info(self, text: str, *args: object) -> None:
        logging = sys.modules.get("logging")  # until then, nobody has lowered the level
        if logging is not None and logging.getLogger(self.name).isEnabledFor(INFO):
            self._log(INFO, text, args)

    def warning(self, text: str, *args: object) -> None:
        self._log(WARNING, text, args)

    def error(self, text: str, *args: object) -> None:
        self._log(ERROR, text, args)

    def _log(self, level: int, text: str, args: tuple[object, ...]) -> None:
        with suppress(ImportError, OSError, ConfigError):  # it may be out of descriptors, too
            load(MODULES["logs"])
        if (logging := sys.modules.get("logging")) is not None:
            logging.getLogger(self.name).log(level, text, *args, stacklevel=3)
        elif sys.stderr is not None:  # where `logging` would write it
            print(text % args, file=sys.stderr)
