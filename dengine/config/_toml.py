"""Reads and parses TOML 1.1. Imported on demand: a store opened by its directory needs none."""

import codecs
from pathlib import Path

import tomli

from dengine.errors import ConfigError


def read_file(path: str) -> tuple[str, str]:
    """Return the text and the full name of a file whose .toml suffix is optional."""
    file = Path(path)
    try:
        if not file.is_file():
            if file.is_dir():
                raise ConfigError(f"{file}: is a directory; specify a .toml file" + _example(file))
            file = file.parent / (file.name.removesuffix(".toml") + ".toml")
        data = file.read_bytes()
    except OSError as e:
        raise ConfigError(f"{file}: {e.strerror}; specify a .toml file") from None
    return decode_file(data, str(file)), str(file)


def _example(directory: Path) -> str:
    names = sorted(file.name for file in directory.glob("*.toml"))
    return f", such as {directory / names[0]}" if names else ""


def decode_file(data: bytes, name: str) -> str:
    """Decode the contents of the file `name` as UTF-8, dropping any byte order mark."""
    start = data[:64]
    is_half_zeros = bool(start) and 2 * start.count(0) == len(start)  # ASCII text in UTF-16
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or is_half_zeros:
        raise ConfigError(f'{name}: saved as UTF-16 ("Unicode" in Notepad); save it as UTF-8')
    if b"\0" in data[:4096]:
        raise ConfigError(
            f"{name}: not a text file; expected a TOML configuration file or a data directory"
        )
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ConfigError(
            f"{name}: invalid UTF-8 at byte {error.start}, line {line}; save it as UTF-8"
        ) from None


def parse_toml(text: str, name: str) -> dict[str, object]:
    """Parse the text of the file `name`. Raise ConfigError if it is not valid TOML."""
    try:
        return tomli.loads(text.removeprefix("\ufeff"))
    except tomli.TOMLDecodeError as error:
        line = error.doc.split("\n")[error.lineno - 1]  # !a reveals invisible characters
        raise ConfigError(f"{name}: invalid TOML: {error}; correct {line!a:.200}") from None
    except (ValueError, RecursionError) as error:  # a limit of the parser
        raise ConfigError(f"{name}: invalid TOML: {error}") from None


def toml_value(text: str) -> object:
    return tomli.loads(f"value = {text}")["value"]
