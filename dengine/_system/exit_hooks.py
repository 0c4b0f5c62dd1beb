"""Runs a function when the interpreter exits, after all handlers of `atexit`."""
from __future__ import annotations

import atexit
from collections.abc import Callable


class Last:
    """`atexit` drops its handlers when it has called them all, which finalizes this one."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function
        self.exiting = False

    def __call__(self) -> None:
        self.exiting = True

    def __del__(self) -> None:
        if self.exiting:
            self.function()


def after_exit_handlers(function: Callable[[], object]) -> None:
    """The program's own handlers, such as that of `logging`, can still use what it closes."""
    atexit.register(Last(function))
