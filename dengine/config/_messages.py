"""Explains why the value of a setting is invalid."""

import re
from collections.abc import Iterable

from dengine import _later as later

KINDS = {
    "int": "an integer",
    "float": "a float",
    "str": "a string",
    "bool": "a boolean",
    "array": "an array",
    "object": "a table",
}


def closest(word: str, known: Iterable[str], cutoff: float = 0.6) -> list[str]:
    return later.difflib.get_close_matches(word, known, 1, cutoff)


def explain(what: str, value: object) -> str:
    """Rephrase a msgspec validation error in TOML's terms instead of Python's.

    msgspec describes the violated constraint only in its message.
    """
    if found := re.fullmatch("Expected `(.+)`, got `(.+)`", what):
        wanted = " or ".join(
            KINDS.get(kind, kind) for kind in found[1].split(" | ") if kind != "null"
        )
        return f"expected {wanted}, got {KINDS.get(found[2], found[2])}"
    if found := re.fullmatch("Expected `int` ([<>])= (.+)", what):
        return f"must be at {'least' if found[1] == '>' else 'most'} {found[2]}"
    if found := re.fullmatch("Expected `array` of length ([<>])= (.+)", what):
        return "must not be empty" if found[1] == ">" else f"has more than {found[2]} items"
    if found := re.fullmatch("Expected `str` matching regex '(.+)'", what):
        text, pattern = str(value), found[1]
        return explain_address(text) if "{1,5}" in pattern else explain_text(text, pattern)
    return (
        what.replace("Invalid enum value", "invalid choice")
        .replace("Object missing required field", "missing key")
        .replace("Object contains unknown field", "unknown key")
    )


def explain_text(text: str, pattern: str) -> str:
    """Explain why `text` does not match a pattern that limits its characters and length."""
    odd = [c for c in dict.fromkeys(text) if not re.fullmatch(pattern, c)]
    if odd:
        names = ["a space" if c == " " else c if c.isprintable() else repr(c) for c in odd]
        return f"must not contain {', '.join(names)}"
    return f"has {len(text)} characters" if text else "must not be empty"


def explain_address(text: str) -> str:
    """Explain why `text` is not a valid host:port."""
    host, colon, port = text.rpartition(":")
    if re.search("://|[@?]", text):
        return "is a URL"
    if not colon or not port.isdecimal():
        return "has no port"
    if ":" in host and not host.startswith("["):
        return f"an IPv6 address needs brackets, as in [{host}]:{port}"
    return explain_text(host, "[A-Za-z0-9._-]+")
