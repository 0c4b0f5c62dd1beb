"""What somebody means by a path that he typed: bytes, ~, nothing at all."""
from __future__ import annotations

import os

from dengine.errors import ConfigError


def typed(path: str | bytes | os.PathLike[str] | os.PathLike[bytes], what: str) -> str:
    """As text, with ~ as the shell reads it. `what` it is the path of, for ConfigError.

    A file or folder that is really named ~ is taken as it is: earlier versions made such ones.
    """
    text = os.fsdecode(path)
    if not text.strip():
        raise ConfigError(f"the path of the {what} is empty: nothing was opened; name one (is an "
                          "environment variable not set?)")
    if "\0" in text:
        raise ConfigError(f"the path of the {what}, {text!r}, has a zero byte in it: nothing was "
                          "opened; correct it")
    if text.lower().startswith(("http://", "https://")) and not os.path.lexists(text):
        raise ConfigError(f"the path of the {what} is a URL: nothing was opened; name a path on "
                          "this machine, or use dengine.Client for a node that runs elsewhere")
    if text.startswith("~") and not os.path.lexists(text):
        home = os.path.expanduser(text)
        if home == text:
            raise ConfigError(f"{text}: there is no home directory {text.partition('/')[0]}: "
                              f"nothing was opened; write ./{text} for a {what} of that name here")
        return home
    return text
