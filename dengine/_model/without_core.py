"""What the pure Python wheel, which has only the clients, offers in place of the embedded store.

The names can be imported, so a program that also runs on Linux can use them in annotations and in
`isinstance`. Using one raises ConfigError.
"""

import sys
from typing import NoReturn

from dengine import _later as later
from dengine._model.types import public
from dengine.errors import ConfigError


def has_core() -> bool:
    found = later.load("importlib.util").find_spec("dengine._core")
    return found is not None and found.origin is not None  # not a directory left by an uninstall


def unavailable(what: str) -> ConfigError:
    """Return the error for a feature that needs the complete package."""
    advice = (
        "run the nodes on Linux, in WSL or in a container"
        if sys.platform == "win32"
        else "install dengine from source, which needs a C compiler, or run the nodes elsewhere"
    )
    return ConfigError(
        f"{what} is not available, because this installation of dengine has only "
        f"the clients and no compiled core; {advice}, and connect to them with a "
        "URL such as http://127.0.0.1:8081"
    )


def require_core(what: str) -> None:
    if not has_core():
        raise unavailable(what)


def open_store(*_: object, **__: object) -> NoReturn:
    """Raise ConfigError: this installation has only the clients."""
    raise unavailable("dengine.open")


class Unavailable:
    def __init__(self, *_: object, **__: object) -> None:
        raise unavailable(f"dengine.{type(self).__name__}")


@public
class Store(Unavailable):
    """Not available: this installation has only the clients."""


@public
class Engine(Unavailable):
    """Not available: this installation has only the clients."""

    @classmethod
    def open(cls, *_: object, **__: object) -> NoReturn:
        raise unavailable("dengine.Engine")


@public
class Leadership(Unavailable):
    """Not available: this installation has only the clients."""
