"""The one way to import late: an attribute imports its module on first use.

    dengine._api.locks.Lock     a module of dengine, whose package has called `import_on_use`
    later.asyncio.sleep         another library, which is listed below

Both go through `load`, which makes a late import safe beside other threads and forks. An import
statement inside a function is not, so `make lint` rejects it, and treats each use as an import.

Whatever a node does by itself must not import late, since by then its process may have lost its
privileges or its installation.
"""

from __future__ import annotations

import os
import sys
from _thread import RLock  # gevent does not replace this one, and greenlets share their imports
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dengine.errors import ConfigError
from dengine.version import VERSION

# Any store or client may need these.
COMMON = (
    "asyncio",
    "copy",
    "difflib",
    "email.utils",
    "msgspec",
    "pathlib",
    "pickle",
    "pkgutil",
    "socket",
    "ssl",
    "tempfile",
    "urllib.parse",
)
# These are needed only by some programs, or exist only on some systems.
OPTIONAL = (
    "annotationlib",
    "cryptography.exceptions",
    "cryptography.x509",
    "ctypes",
    "gevent.select",
    "opentelemetry.context",
    "opentelemetry.propagate",
    "opentelemetry.trace",
    "pydantic.errors",
    "pydantic.type_adapter",
    "pydantic_core",
    "rich.console",
    "uvloop",
)
LOAD_WAIT_S = 2.0  # for another thread's load
FORK_WAIT_S = 10.0
INFO, WARNING, ERROR = 20, 30, 40  # as in `logging`
VERSION_FILE = os.path.join(os.path.dirname(__file__), "version.py")

_loaded: dict[str, object] = {}
_lock = RLock()  # held during a load, and during a fork
_is_stuck = False  # the last thread that waited for the lock did not get it
_has_logging = "logging" in sys.modules  # whether it was imported before our latest fork hook

if TYPE_CHECKING:
    # ruff: noqa: F401
    import asyncio
    import copy
    import ctypes
    import difflib
    import email.utils
    import pathlib
    import pickle
    import pkgutil
    import socket
    import ssl
    import tempfile
    import urllib.parse

    import cryptography.exceptions
    import cryptography.x509
    import msgspec
    import opentelemetry.context
    import opentelemetry.propagate
    import opentelemetry.trace
    import pydantic.errors
    import pydantic.type_adapter
    import pydantic_core
    import rich.console
    import uvloop

    annotationlib: Any  # since Python 3.14
    gevent: Any
else:

    def __getattr__(name):
        modules = [each for each in (*COMMON, *OPTIONAL) if each.partition(".")[0] == name]
        if not modules:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        for each in modules:
            load(each)
        globals()[name] = library = sys.modules[name]
        return library


def import_on_use(package: dict[str, Any], **exports: str) -> None:
    """Let the package with these globals import each of its modules when it is first used.

    `exports` are further attributes, each with the module of the package that defines it.
    """

    def attribute(name: str) -> Any:
        module = submodule(package["__name__"], exports.get(name, name))
        package[name] = found = getattr(module, name) if name in exports else module
        return found

    package["__getattr__"] = attribute


def submodule(package: str, name: str) -> Any:
    """Import a module of a package, or raise AttributeError if it has none of this name."""
    missing = AttributeError(f"module {package!r} has no attribute {name!r}")
    if name.startswith("__") or not name.isidentifier():
        raise missing
    try:
        return load(f"{package}.{name}")
    except ModuleNotFoundError as error:
        if error.name != f"{package}.{name}":
            raise
        raise missing from error


def load(name: str) -> Any:
    """Import a module. Raise ConfigError if it would be that of another release."""
    if sys.is_finalizing() and name in _loaded:  # `sys.modules` is empty by then
        return _loaded[name]
    if name not in sys.modules and name.startswith("dengine."):
        _check_release()
    _import(name)
    if "logging" in sys.modules and "dengine._core" in sys.modules:
        _import("dengine._system.logs")  # so that no handler can stall a node
    _loaded[name] = module = sys.modules[name]
    return module


def load_package(package: str, left_out: tuple[str, ...] = ()) -> None:
    """Import a package with all its modules, apart from those with a name in `left_out`."""
    for _, name, is_package in load("pkgutil").iter_modules(load(package).__path__):
        if name not in left_out:
            # It may need an optional package, the core, or a thread pool, of which Python imports
            # none once the main thread has ended.
            with suppress(ModuleNotFoundError, RuntimeError):
                if is_package:
                    load_package(f"{package}.{name}", left_out)
                else:
                    load(f"{package}.{name}")


def load_features(*packages: str) -> None:
    """Import whatever a call on an open store or client may need, and these packages."""
    for name in (*COMMON, *OPTIONAL):
        library = name.partition(".")[0]
        if name in COMMON or library in sys.modules:
            with suppress(ImportError):  # a Python may lack ssl, and a library some of its parts
                getattr(sys.modules[__name__], library)
    for name in ("dengine._api", "dengine._values", "dengine.cache", *packages):
        load_package(name, () if "numpy" in sys.modules else ("npy",))
    load("dengine._machines.method")


def _check_release() -> None:
    with suppress(OSError):  # an archive has no such file
        fd = os.open(VERSION_FILE, os.O_RDONLY)  # a test may have patched `open`
        try:
            text = os.read(fd, 4096)
        finally:
            os.close(fd)
        if f'"{VERSION}"'.encode() not in text:
            raise ConfigError(
                f"dengine {VERSION} was replaced by another release while this process ran; "
                "restart it, and to prevent this, call dengine.preload() at its start"
            )


def _import(name: str) -> None:
    """Import a module while no other thread loads one or forks.

    Python locks each module by itself. So a thread can see a package that another has not finished,
    and a forked child inherits the lock of a module without the thread that would release it.

    The wait for our lock is limited, since its holder may in turn be waiting for a module that this
    thread is in the middle of importing. Python's own locks then have to do.
    """
    global _is_stuck, _has_logging
    lock = _lock  # a signal handler may fork, and the child replaces it
    try:
        _is_stuck = not lock.acquire(timeout=0 if _is_stuck else LOAD_WAIT_S)
        if not _has_logging and "logging" in sys.modules:
            # The latest hook runs first. That of `logging` takes a lock that imports need too, so
            # a fork that waited for us after it would wait in vain.
            _has_logging = True
            _register_fork_hook()
        __import__(name)
    finally:
        with suppress(RuntimeError):  # the wait has timed out, or was interrupted
            lock.release()


def _register_fork_hook() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=_before_fork, after_in_parent=_after_fork, after_in_child=_replace_lock
        )


def _before_fork() -> None:
    _lock.acquire(timeout=FORK_WAIT_S)


def _after_fork() -> None:
    with suppress(RuntimeError):  # the wait has timed out, or was interrupted
        _lock.release()


def _replace_lock() -> None:
    global _lock
    _lock = RLock()


_register_fork_hook()


class Logger:
    """A logger that imports `logging` only for a record that somebody may see."""

    def __init__(self, name: str) -> None:
        self.name = name

    def info(self, text: str, *args: object) -> None:
        # Until `logging` is imported, nobody has lowered the level.
        get_logger = getattr(sys.modules.get("logging"), "getLogger", None)
        if get_logger is not None and get_logger(self.name).isEnabledFor(INFO):
            self._log(INFO, text, args)

    def warning(self, text: str, *args: object) -> None:
        self._log(WARNING, text, args)

    def error(self, text: str, *args: object) -> None:
        self._log(ERROR, text, args)

    def _log(self, level: int, text: str, args: tuple[object, ...]) -> None:
        with suppress(ImportError, OSError, ConfigError):  # it may be out of descriptors, too
            load("logging")
        if (logging := sys.modules.get("logging")) is not None:
            logging.getLogger(self.name).log(level, text, *args, stacklevel=3)
        elif sys.stderr is not None:  # where `logging` would write it
            print(text % args, file=sys.stderr)
