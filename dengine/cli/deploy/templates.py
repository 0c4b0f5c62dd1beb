"""Renders templates, and writes a set of files all or nothing."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path

from dengine.errors import ConfigError

MODE = 0o644  # the user of a service or container must be able to read the files
KEY_MODE = 0o600


def render(file: str, /, **values: object) -> str:
    """Render a template of this package, replacing each <<name>> with its value.

    A line that ends in `#if name` is kept only if that value is true. Values are not expanded.
    """
    text = (files("dengine") / "deploy" / file).read_text()
    text = re.sub(r"(?m)^(.*)  #if (\w+)\n", lambda m: f"{m[1]}\n" if values[m[2]] else "", text)
    return re.sub(r"<<(\w+)>>", lambda word: str(values[word[1]]), text)


def write(directory: str, texts: Mapping[str, str], *, force: bool) -> None:
    """Write the files, overwriting existing ones only with `force`. May raise ConfigError."""
    existing = [name for name in texts if os.path.lexists(os.path.join(directory, name))]
    if directories := [name for name in existing if os.path.isdir(os.path.join(directory, name))]:
        raise ConfigError(
            f"{', '.join(directories)}: is a directory in {directory}; nothing was "
            "written; choose another output directory"
        )
    if existing and not force:
        raise ConfigError(
            f"{', '.join(existing)}: already in {os.path.abspath(directory)}; "
            "nothing was written; choose another directory, or overwrite with "
            "--force"
        )
    done: list[str] = []
    try:
        os.makedirs(directory, exist_ok=True)
        # The scratch directory is private, so nobody can open a key file before its mode is set.
        with tempfile.TemporaryDirectory(prefix=".dengine-", dir=directory) as scratch:
            for name, text in texts.items():
                file = Path(scratch, name)
                file.write_text(text, encoding="utf-8")
                file.chmod(KEY_MODE if name.endswith(".key") else MODE)
            for name in texts:
                os.replace(os.path.join(scratch, name), os.path.join(directory, name))
                done.append(name)
    except OSError as error:
        for name in done:
            if name not in existing:
                os.unlink(os.path.join(directory, name))
        raise ConfigError(
            f"{os.path.abspath(directory)}: {error.strerror}; nothing was written; "
            "choose a writable directory: dengine init DIR"
        ) from None
