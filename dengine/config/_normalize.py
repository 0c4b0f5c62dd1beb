"""How people write a configuration and editors save it, made into what the schema has.

Only what has one meaning is taken: capital letters, a number in quotes, a list as JSON, a table in
braces over several lines. What has none is refused with its likely cause. It knows no file and no
variable: who reads one names it.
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

# In what order a token begins decides what it is: a brace in a string or a comment is none.
TOKENS = re.compile(r'"""(?:[^\\]|\\.)*?"""|' r"'''.*?'''|" r'"(?:[^"\\\n]|\\.)*"|' r"'[^'\n]*'|"
                    r"#[^\n]*|,(?=(?:\s|#[^\n]*\n)*\})|[{}\n]", re.DOTALL)
CURLY = "\u201c\u201d\u201e\u2018\u2019\u00ab\u00bb"  # quotes that a word processor makes
KEY_OF = {key: key for key in KEYS}
WORDS = {word.lower(): word for word in (
    *get_args(Strategy), *get_args(Policy), *get_args(Mmap), "Immediate",
    *(name for s in (Member, BatchPolicy, Batch) for name in s.__struct_encode_fields__))}


# ------------------------------------------------------------------------------------- files
def decoded(data: bytes, name: str) -> str:
    """The text of the file `name`, without the mark that some editors put before it."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or 0 < 2 * data.count(
            b"\0", 0, 64) == len(data[:64]):
        raise ConfigError(f"{name}: saved as UTF-16, which Notepad calls Unicode; save it as UTF-8")
    if b"\0" in data[:4096]:
        raise ConfigError(f"{name}: no text; a configuration is a TOML file, the data of a node is "
                          "a folder")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{name}: byte {error.start}, in line {line}, is not UTF-8; save it as "
                          "UTF-8") from None


def table_of(text: str, name: str) -> dict[str, Any]:
    """What the TOML says."""
    text = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError):  # a TOMLDecodeError, or what the parser cannot take
        pass
    try:
        return tomllib.loads(on_one_line(text))
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{name}: not TOML: {error}; {likely(text, str(error))}") from None


def on_one_line(text: str) -> str:
    """Tables in braces may take several lines, and end in a comma (TOML 1.1): as 1.0 has them."""
    depth = lines = 0

    def token(match: re.Match[str]) -> str:
        nonlocal depth, lines
        found = match[0]
        depth += (found == "{") - (found == "}" and depth > 0)
        if found == "}" and depth == 0:  # the lines behind it keep their numbers
            found, lines = found + "\n" * lines, 0
        elif depth and found == "\n":
            found, lines = " ", lines + 1
        elif depth and found[0] in "#,":
            found = ""
        return found

    return TOKENS.sub(token, text)


def likely(text: str, error: str) -> str:
    """The likely slip in the line that the parser names, and what to write."""
    number = re.search(r"at line (\d+)", error)
    line = text.split("\n")[int(number[1]) - 1] if number else ""
    _, equals, value = line.partition("=")
    if any(c in line for c in CURLY):
        return f"line {number and number[1]} has curly quotation marks; write straight ones: \""
    if "\u00a0" in line:
        return f"line {number and number[1]} has a no-break space (U+00A0); write a plain one"
    if line.startswith("```"):
        return "remove the lines with ```, which are Markdown"
    if not equals and re.match(r"\s*[\w.-]+\s*:", line):
        return "a key and its value have = between them: key = value"
    if re.match(r"\s*(?!true|false)[A-Za-z./~]", value):
        return 'text stands in quotes: key = "text"'
    if "\\" in value:
        return "a text with \\ in it stands in single quotes: 'C:\\data'"
    return "correct it there"


# ------------------------------------------------------------------------------------- keys
def key_of(path: str) -> str:
    """The key that is meant, whatever its capital letters; `path` itself where there is none."""
    return KEY_OF.get(path) or KEY_OF.get(path.lower().replace("-", "_"), path)


# ------------------------------------------------------------------------------------- values
def fitting(value: object, key: str) -> object:
    """The value as the key takes it; as it is where no reading fits."""
    return next((v for v in readings(value) if fits(v, key)), value)


def fits(value: object, key: str) -> bool:
    try:
        msgspec.convert(value, FIELDS[key].type)
    except msgspec.ValidationError:
        return False
    return True


def readings(value: object) -> Iterator[object]:
    """What may be meant, the nearest first."""
    yield value
    yield in_our_letters(value)
    if isinstance(value, str):
        yield value.strip()
        for read in (toml_value, json.loads):
            with contextlib.suppress(ValueError, RecursionError):
                yield in_our_letters(read(value.strip()))


def toml_value(text: str) -> object:
    return tomllib.loads(on_one_line(f"value = {text}"))["value"]


def in_our_letters(value: object) -> object:
    """Words that the schema knows, with its capital letters: diskfirst, Threshold."""
    if isinstance(value, str):
        return WORDS.get(value.strip().lower(), value)
    if isinstance(value, dict):
        return {in_our_letters(k): in_our_letters(v) for k, v in value.items()}
    if isinstance(value, list):
        return [in_our_letters(v) for v in value]
    return value
