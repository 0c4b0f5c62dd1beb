"""Validates and normalises paths supplied by the user."""

from __future__ import annotations

import os
import re

from dengine._system.addresses import shown_address
from dengine.errors import ConfigError

IPV4 = r"\d{1,3}(\.\d{1,3}){3}"
IPV6 = r"[\da-f:]*::[\da-f:.]*|([\da-f]{1,4}:){7}[\da-f]{1,4}"
ADDRESS = rf"(localhost|{IPV4}|\[?({IPV6})\]?)(:\d+)?"
# Patterns of a path that was hardly meant to name a new directory, and what it looks like instead.
MISTAKES = {
    r"(?i)^(file:|unix:|[a-z][a-z0-9+.-]+://)": "a URL, which only dengine.connect accepts",
    r"\?\w+=[^/]*$": "a path with options, which need the form connect('file:PATH?OPTIONS')",
    r"(?i)\.(toml|tml|tom|tmol|tolm|tomll)$": "a configuration file, but there is no such file",
    rf"(?i)^{ADDRESS}(,|/?$)": "the address of a server, which needs the form http://HOST:PORT",
}


def user_path(path: str | bytes | os.PathLike[str] | os.PathLike[bytes], what: str) -> str:
    """Return the path as text with ~ expanded, or raise ConfigError. `what` names it in errors.

    An existing file or directory literally named ~ is not expanded, because earlier releases
    created such directories.
    """
    text = os.fsdecode(path)
    if not text.strip():
        raise ConfigError(
            f"the path of the {what} is empty; check for an unset environment variable"
        )
    if text == ":memory:":
        raise ConfigError(
            '":memory:" is not supported, as a store is always on disk; use '
            f'tempfile.TemporaryDirectory(), or "./:memory:" for a {what} of that name'
        )
    if "\0" in text:
        raise ConfigError(f"the path of the {what}, {text!r}, contains a zero byte")
    if text.lower().startswith(("http://", "https://")) and not os.path.lexists(text):
        raise ConfigError(
            f"the path of the {what} is a URL; use a local path, or use "
            "dengine.Client to connect to a remote node"
        )
    if text.startswith("~") and not os.path.lexists(text):
        home = os.path.expanduser(text)
        if home == text:
            raise ConfigError(
                f"{text}: there is no home directory {text.partition('/')[0]}; use "
                f"./{text} for a {what} of that name in the current directory"
            )
        return home
    return text


def store_path(path: str | bytes | os.PathLike[str] | os.PathLike[bytes]) -> str:
    """Like `user_path`, but also refuse a likely mistake that would become a new, empty store."""
    text = user_path(path, "data directory")
    if not os.path.lexists(text):
        for pattern, meaning in MISTAKES.items():
            if re.search(pattern, text):
                raise ConfigError(
                    f"{shown_address(text)!r} looks like {meaning}; to use it as the name of a "
                    "new store, create that directory first"
                )
    return text
