"""Validates and normalises paths supplied by the user."""
from __future__ import annotations

import os

from dengine.errors import ConfigError


def user_path(path: str | bytes | os.PathLike[str] | os.PathLike[bytes], what: str) -> str:
    """Return the path as text with ~ expanded, or raise ConfigError. `what` names it in errors.

    An existing file or directory literally named ~ is not expanded, because earlier releases
    created such directories.
    """
    text = os.fsdecode(path)
    if not text.strip():
        raise ConfigError(f"the path of the {what} is empty; check for an unset environment "
                          "variable")
    if "\0" in text:
        raise ConfigError(f"the path of the {what}, {text!r}, contains a zero byte")
    if text.lower().startswith(("http://", "https://")) and not os.path.lexists(text):
        raise ConfigError(f"the path of the {what} is a URL; use a local path, or use "
                          "dengine.Client to connect to a remote node")
    if text.startswith("~") and not os.path.lexists(text):
        home = os.path.expanduser(text)
        if home == text:
            raise ConfigError(f"{text}: there is no home directory {text.partition('/')[0]}; use "
                              f"./{text} for a {what} of that name in the current directory")
        return home
    return text
