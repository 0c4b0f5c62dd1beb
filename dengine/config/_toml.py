"""Reads and parses TOML 1.1. Imported on demand: a store opened by its directory needs none."""

import os
from pathlib import Path

import tomli

from dengine._system.addresses import with_shown_addresses
from dengine._system.text import read_text
from dengine.errors import ConfigError


def read_file(path: str) -> tuple[str, str]:
    """Return the text and the full name of a file whose .toml suffix is optional."""
    file = Path(path)
    if os.path.isdir(file):
        raise ConfigError(f"{file}: is a directory; specify a .toml file" + _example(file))
    if not os.path.isfile(file):
        file = file.parent / (file.name.removesuffix(".toml") + ".toml")
    try:
        return read_text(file, "specify a .toml file"), str(file)
    except ConfigError as error:  # the path may be a URL
        raise ConfigError(with_shown_addresses(str(error))) from None


def _example(directory: Path) -> str:
    names = sorted(file.name for file in directory.glob("*.toml"))
    return f", such as {directory / names[0]}" if names else ""


def parse_toml(text: str, name: str) -> dict[str, object]:
    """Parse the text of the file `name`. Raise ConfigError if it is not valid TOML."""
    try:
        return tomli.loads(text.removeprefix("\ufeff"))
    except tomli.TOMLDecodeError as error:
        line = with_shown_addresses(error.doc.split("\n")[error.lineno - 1])
        # !a reveals invisible characters.
        raise ConfigError(f"{name}: invalid TOML: {error}; correct {line!a:.200}") from None
    except (ValueError, RecursionError) as error:  # a limit of the parser
        raise ConfigError(f"{name}: invalid TOML: {error}") from None


def toml_value(text: str) -> object:
    return tomli.loads(f"value = {text}")["value"]
