"""Fills in templates, and writes several files at once: all of them, or none.

It knows nothing of what stands in them.
"""
from __future__ import annotations

import os
import re
import tempfile
from contextlib import suppress
from importlib.resources import files
from typing import TYPE_CHECKING

from dengine.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Mapping

MODE = 0o644  # other users read them too: that of a service, that of a container
KEY_MODE = 0o600


def filled(file: str, /, **values: object) -> str:
    """A file of this folder, with a value for each <<word>> in it. A line that ends in `#if word`
    is kept only if that value is true. Values are never read as templates."""
    text = (files("dengine._deploy") / file).read_text()
    text = re.sub(r"(?m)^(.*)  #if (\w+)\n", lambda m: f"{m[1]}\n" if values[m[2]] else "", text)
    return re.sub(r"<<(\w+)>>", lambda word: str(values[word[1]]), text)


def write(folder: str, texts: Mapping[str, str], *, force: bool) -> None:
    """Raises ConfigError. Without `force` no file is replaced."""
    there = [name for name in texts if os.path.lexists(os.path.join(folder, name))]
    if folders := [name for name in there if os.path.isdir(os.path.join(folder, name))]:
        raise ConfigError(f"{', '.join(folders)}: a folder in {folder}; nothing was written; choose"
                          " another one")
    if there and not force:
        raise ConfigError(f"{', '.join(there)}: already in {os.path.abspath(folder)}; nothing was "
                          "written; choose another folder, or replace them with --force")
    ready: dict[str, str] = {}
    done: list[str] = []
    try:
        os.makedirs(folder, exist_ok=True)
        for name, text in texts.items():
            ready[name] = prepared(folder, text, KEY_MODE if name.endswith(".key") else MODE)
        for name in texts:
            os.replace(ready[name], os.path.join(folder, name))
            done.append(name)
    except OSError as error:
        for name in done:
            if name not in there:
                os.unlink(os.path.join(folder, name))
        raise ConfigError(f"{os.path.abspath(folder)}: {error.strerror}; nothing was written; name "
                          "a folder where this user may write: dengine init FOLDER") from None
    finally:
        for path in ready.values():
            with suppress(FileNotFoundError):
                os.unlink(path)


def prepared(folder: str, text: str, mode: int) -> str:
    """The path of a new file with this text, beside the place where it is to be."""
    number, path = tempfile.mkstemp(prefix=".dengine-", dir=folder)
    try:
        with open(number, "w", encoding="utf-8") as file:
            file.write(text)
            os.fchmod(number, mode)
    except BaseException:
        os.unlink(path)
        raise
    return path
