"""Runs functions in the child after a fork, on systems that can fork."""

import os
from collections.abc import Callable


def call_after_fork(function: Callable[[], object]) -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)
