"""Runs functions in the child after a fork, on systems that can fork."""

import os
from collections.abc import Callable

_repeatable: list[Callable[[], object]] = []


def call_after_fork(function: Callable[[], object]) -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)


def call_to_leave_parent(function: Callable[[], object]) -> None:
    """Also call it in `leave_parent`. It must skip the objects that the calling process made."""
    call_after_fork(function)
    _repeatable.append(function)


def leave_parent() -> None:
    """Give up inherited nodes, in case of a fork that ran no hooks, as those of uWSGI."""
    for function in _repeatable:
        function()
