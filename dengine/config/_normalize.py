"""Normalizes keys and values to the spelling that the schema expects.

Unambiguous variants are accepted: different case, a quoted number, an array written as JSON.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from typing import get_args

import msgspec

import dengine
from dengine.config._schema import FIELDS, KEYS, Batch, BatchPolicy, Member, Mmap, Policy, Strategy

# The words that a whole setting may be.
CHOICES = {word.lower(): word for field in FIELDS.values() for word in field.choices}
# Those that are corrected inside a table or an array. Such a table may also hold a user's names, as
# `machines` does, so a word that is added here renames them.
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
    yield _normalize_setting(value)
    if isinstance(value, str):
        yield value.strip()
        yield {"true": True, "false": False}.get(value.strip().lower(), value)
        for read in (dengine.config._toml.toml_value, json.loads):
            with contextlib.suppress(ValueError, RecursionError):
                yield _normalize_setting(read(value.strip()))


def _normalize_setting(value: object) -> object:
    """Correct the case of a choice, or of the words in a table or an array."""
    if isinstance(value, str) and (choice := CHOICES.get(value.strip().lower())):
        return choice
    return _normalize_case(value)


def _normalize_case(value: object) -> object:
    """Recursively correct the case of names in the schema, e.g. diskfirst -> DiskFirst."""
    if isinstance(value, str):
        return WORDS.get(value.strip().lower(), value)
    if isinstance(value, dict):
        return {_normalize_case(k): _normalize_case(v) for k, v in value.items()}
    if isinstance(value, list):
        return [_normalize_case(v) for v in value]
    return value
