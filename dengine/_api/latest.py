"""Reads on which a decision rests, and which therefore ignore the nodes' default consistency."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

S = TypeVar("S")


class Linearizable:
    """Has those methods of a store or client that take `consistency`."""

    def __init__(self, store: object) -> None:
        self._store = store

    def __getattr__(self, name: str) -> Callable[..., Any]:
        # `copy` and `pickle` look up such names before `_store` is set, which would recurse.
        if name.startswith("_"):
            raise AttributeError(name)
        return partial(getattr(self._store, name), consistency="linearizable")


def latest(store: S) -> S | Linearizable:
    """Return an object whose reads of `store` are linearizable."""
    return store if getattr(store, "_reads_latest", False) else Linearizable(store)
