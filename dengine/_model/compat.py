"""Spellings and subclasses from released versions. They are supported permanently."""

from __future__ import annotations


def overrides(db: object, *names: str) -> bool:
    """Return whether a user's subclass has its own version of one of these methods.

    It may change keys or values, so a method that is built on them must not go around them.
    """
    own = (kind for kind in type(db).__mro__ if kind.__module__.partition(".")[0] != "dengine")
    return any(name in vars(kind) for kind in own for name in names)
