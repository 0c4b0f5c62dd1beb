"""Spellings and subclasses from released versions. They are supported permanently."""

from __future__ import annotations

import sys
import warnings

from dengine._model import outcomes, types
from dengine._model.arguments import CONSISTENCIES
from dengine.errors import RequestError


def merge_conditions(
    if_revision: int | None, if_match: int | None, if_none_match: bool
) -> int | None:
    """Return the `if_revision` that a write asks for, in either the current or the 0.1 spelling."""
    given = [
        revision
        for revision in (if_revision, if_match, 0 if if_none_match else None)
        if revision is not None
    ]
    if len({*given}) > 1:
        raise RequestError(
            outcomes.OUTCOMES["BAD_CONDITION"].message(
                advice="pass only if_revision; 0 means that the key must not exist"
            )
        )
    return given[0] if given else None


def split_default(default: str, consistency: str | None) -> tuple[str | None, str | None]:
    """Return (default, consistency) for `Client.get`, whose second argument was the consistency."""
    if default not in CONSISTENCIES:
        return default, consistency
    warnings.warn(
        f"get(key, {default!r}) treats {default!r} as the consistency, not as the "
        f"default value; write consistency={default!r} to make that explicit",
        DeprecationWarning,
        stacklevel=3,
    )
    return None, default


def alias_pickled_modules() -> None:
    """Let pickle find Page, Item and Outcome under the module names of version 0.2."""
    sys.modules.update({"dengine.page": types, "dengine.item": types, "dengine.outcome": outcomes})


def overrides(db: object, *names: str) -> bool:
    """Return whether a user's subclass has its own version of one of these methods.

    It may change keys or values, so a method that is built on them must not go around them.
    """
    own = (kind for kind in type(db).__mro__ if kind.__module__.partition(".")[0] != "dengine")
    return any(name in vars(kind) for kind in own for name in names)
