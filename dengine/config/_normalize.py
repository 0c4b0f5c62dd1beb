"""Parses TOML and normalizes keys and values to the spelling that the schema expects.

Unambiguous variants are accepted: different case, a quoted number, an array written as JSON, a
multi-line inline table. Syntax errors are reported with their likely cause.
"""

from __future__ import annotations

import codecs
import contextlib
import json
import re
import tomllib
from collections.abc import Iterator
from typing import Any, get_args

import msgspec

from dengine.config._schema import FIELDS, KEYS, Batch, BatchPolicy, Member, Mmap, Policy, Strategy
from dengine.errors import ConfigError

# Strings and comments are matched as whole tokens, so that braces inside them are ignored.
TOKENS = re.compile(
    r'"""(?:[^\\]|\\.)*?"""|'
    r"'''.*?'''|"
    r'"(?:[^"\\\n]|\\.)*"|'
    r"'[^'\n]*'|"
    r"#[^\n]*|,(?=(?:\s|#[^\n]*\n)*\})|[{}\n]",
    re.DOTALL,
)
CURLY = "\u201c\u201d\u201e\u2018\u2019\u00ab\u00bb"  # typographic quotes from word processors
WORDS = {
    word.lower(): word
    for word in (
        *get_args(Strategy),
        *get_args(Policy),
        *get_args(Mmap),
        "Immediate",
        *(name for s in (Member, BatchPolicy, Batch) for name in s.__struct_encode_fields__),
    )
}


# ------------------------------------------------------------------------------------- files
def decode_file(data: bytes, name: str) -> str:
    """Decode the contents of the file `name` as UTF-8, dropping any byte order mark."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or 0 < 2 * data.count(
        b"\0", 0, 64
    ) == len(data[:64]):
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


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Parse the text of the file `name`. Raise ConfigError if it is not valid TOML."""
    text = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError):  # a syntax error, or a limit of the parser
        pass
    try:
        return tomllib.loads(_join_inline_tables(text))
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{name}: invalid TOML: {error}; {_hint(text, str(error))}") from None


def _join_inline_tables(text: str) -> str:
    """Put each inline table on one line and drop its trailing comma, as TOML 1.0 requires.

    A TOML 1.1 parser cannot replace this, because it rejects a line break around `=` in an inline
    table, which released versions accept.
    """
    depth = lines = 0

    def token(match: re.Match[str]) -> str:
        nonlocal depth, lines
        found = match[0]
        depth += (found == "{") - (found == "}" and depth > 0)
        if found == "}" and depth == 0:  # preserve the numbers of the following lines
            found, lines = found + "\n" * lines, 0
        elif depth and found == "\n":
            found, lines = " ", lines + 1
        elif depth and found[0] in "#,":
            found = ""
        return found

    return TOKENS.sub(token, text)


def _hint(text: str, error: str) -> str:
    """Suggest a fix for the line that the parser's error refers to."""
    number = re.search(r"at line (\d+)", error)
    line = text.split("\n")[int(number[1]) - 1] if number else ""
    _, equals, value = line.partition("=")
    if any(c in line for c in CURLY):
        return f'line {number and number[1]} has curly quotation marks; use straight ones: "'
    if "\u00a0" in line:
        return f"line {number and number[1]} has a no-break space (U+00A0); use a regular space"
    if line.startswith("```"):
        return "remove the Markdown fence lines (```)"
    if not equals and re.match(r"\s*[\w.-]+\s*:", line):
        return "separate keys and values with an equals sign: key = value"
    if re.match(r"\s*(?!true|false)[A-Za-z./~]", value):
        return 'strings must be quoted: key = "text"'
    if "\\" in value:
        return "put strings that contain \\ in single quotes: 'C:\\data'"
    return "correct the syntax at that position"


# ------------------------------------------------------------------------------------- keys
def normalize_key(path: str) -> str:
    """Return the schema's spelling of a key, ignoring case and - versus _, or `path` if unknown."""
    normalized = path.lower().replace("-", "_")
    return normalized if normalized in KEYS else path


# ------------------------------------------------------------------------------------- values
def coerce(value: object, key: str) -> object:
    """Return the first interpretation of `value` that is valid for the key, or else `value`."""
    return next((v for v in _interpretations(value) if _is_valid(v, key)), value)


def _is_valid(value: object, key: str) -> bool:
    try:
        msgspec.convert(value, FIELDS[key].type)
    except msgspec.ValidationError:
        return False
    return True


def _interpretations(value: object) -> Iterator[object]:
    """Yield the possible meanings of a value, most literal first."""
    yield value
    yield _normalize_case(value)
    if isinstance(value, str):
        yield value.strip()
        for read in (toml_value, json.loads):
            with contextlib.suppress(ValueError, RecursionError):
                yield _normalize_case(read(value.strip()))


def toml_value(text: str) -> object:
    return tomllib.loads(_join_inline_tables(f"value = {text}"))["value"]


def _normalize_case(value: object) -> object:
    """Recursively correct the case of names in the schema, e.g. diskfirst -> DiskFirst."""
    if isinstance(value, str):
        return WORDS.get(value.strip().lower(), value)
    if isinstance(value, dict):
        return {_normalize_case(k): _normalize_case(v) for k, v in value.items()}
    if isinstance(value, list):
        return [_normalize_case(v) for v in value]
    return value
