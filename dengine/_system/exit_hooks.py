"""Runs a function at interpreter exit, after all `atexit` handlers."""

from __future__ import annotations

import atexit
from collections.abc import Callable


class ExitHook:
    """Runs the function from its finalizer, when `atexit` drops its handlers after calling them."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function
        self.exiting = False

    def __call__(self) -> None:
        self.exiting = True

    def __del__(self) -> None:
        if self.exiting:
            self.function()


def after_exit_handlers(function: Callable[[], object]) -> None:
    """Run `function` last, so that other exit handlers (`logging`) can still use what it closes."""
    atexit.register(ExitHook(function))
