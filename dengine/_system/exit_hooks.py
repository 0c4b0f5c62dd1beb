"""What dengine does at interpreter exit: after all `atexit` handlers, and before the destructors.

`import dengine` loads this module. Python does not call a handler that is registered by another
handler, so a store that is first opened there relies on one that was registered before.
"""

from __future__ import annotations

import atexit
import gc
import sys
from collections.abc import Callable
from contextlib import suppress
from types import GeneratorType

from dengine import _later as later
from dengine.errors import ConfigError

_is_exiting = False  # `atexit` also drops its handlers uncalled, as in a child of multiprocessing


class ExitHook:
    """Runs the function from its finalizer, when `atexit` drops its handlers after calling them."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function

    def __call__(self) -> None:
        global _is_exiting
        _is_exiting = True

    def __del__(self) -> None:
        if _is_exiting:
            self.function()


def after_exit_handlers(function: Callable[[], object]) -> None:
    """Run `function` last, so that other exit handlers (`logging`) can still use what it closes."""
    atexit.register(ExitHook(function))


def load_for_destructors(*packages: str) -> None:
    """Import the features that a destructor may use, since Python imports nothing while they run.

    That would double the time of a short script, so it is skipped if no object has a destructor.
    """
    if any(map(may_call_us, {*map(type, gc.get_objects())})):
        with suppress(
            AttributeError, ConfigError, ImportError, OSError
        ):  # the installation is gone
            later.load_features(*packages)
        later.load("weakref").finalize(ExitHook, int).detach()  # its first call imports a module


def may_call_us(kind: type) -> bool:
    """Return whether the end of an object of this class can run an application's code."""
    package = str(kind.__module__).partition(".")[0]
    if kind is GeneratorType or package == "shelve":
        return True
    is_foreign = package != "dengine" and package not in sys.stdlib_module_names
    return is_foreign and any("__del__" in vars(base) for base in kind.__mro__)


after_exit_handlers(lambda: None)
