"""Whatever the previous release offers is still there, unless the changelog names its removal."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pytest

from tests.released.versions import OLD, PREVIOUS, THIS, output

PROGRAM = Path(__file__).with_name("surface.py")
LISTING = PROGRAM.with_name(f"surface-{PREVIOUS}.json")
# What was removed or restricted since the previous release, as the first test prints it. A `*`
# matches any text. The changelog must have the last word of each in backquotes. For example:
#   "name Outcome", "error LockedError", "function *.popitem", "parameter Client.put if_match",
#   "setting log.mmap", "command dengine upgrade", "option dengine put --ttl"
REMOVED: list[str] = []


def test_only_what_is_listed_was_removed() -> None:
    found = [*removals(json.loads(LISTING.read_text()), json.loads(output(THIS, PROGRAM)))]
    assert [each for each in found if not any(fnmatchcase(each, it) for it in REMOVED)] == []
    assert [it for it in REMOVED if not any(fnmatchcase(each, it) for each in found)] == []


def test_changelog_names_each_removal() -> None:
    news = (THIS / "CHANGELOG.md").read_text().partition(f"\n## {PREVIOUS}.0\n")[0]
    quoted = " ".join(re.findall(r"`+([^`]+)`+", news))
    for each in REMOVED:
        word = re.escape(each.split()[-1].removeprefix("*."))
        assert re.search(rf"(?<![\w-]){word}(?![\w-])", quoted), each


@pytest.mark.released(PREVIOUS)
def test_listing_is_that_of_the_release() -> None:
    assert output(OLD, PROGRAM) == LISTING.read_text()


def removals(before: dict[str, Any], now: dict[str, Any]) -> Iterator[str]:
    """Yield what a program for `before` may use, and `now` lacks or restricts."""
    yield from (f"name {name}" for name in before["names"] if name not in now["names"])
    for name, bases in before["errors"].items():
        if not set(bases) <= set(now["errors"].get(name, ())):
            yield f"error {name}"
    for key, was in before["settings"].items():
        found = now["settings"].get(key)
        if (
            found is None
            or (was["from"] is not None and found["from"] > was["from"])
            or (was["to"] is not None and found["to"] < was["to"])
        ):
            yield f"setting {key}"
    for name, command in before["commands"].items():
        found, count = now["commands"].get(name), len(command["arguments"])
        if (
            found is None
            or len(found["arguments"]) < count
            or any(required for required, _ in found["arguments"][count:])
        ):
            yield f"command {name}"
            continue
        for option, (flag, required, several) in command["options"].items():
            allowed = [flag, required, several], [flag, False, several]
            if found["options"].get(option) not in allowed:
                yield f"option {name} {option}"
    for name, parameters in before["functions"].items():
        if (found := now["functions"].get(name)) is None:
            yield f"function {name}"
        else:
            yield from (f"parameter {name} {each}" for each in changed(parameters, found))


def changed(before: list[Any], now: list[Any]) -> list[str]:
    """Return the parameters that are gone, have moved, or are newly required."""
    old, new = ({name: optional for name, _, optional in each} for each in (before, now))
    old_places, new_places = (
        {name: i for i, (name, kind, _) in enumerate(each) if kind == "POSITIONAL_OR_KEYWORD"}
        for each in (before, now)
    )
    return [
        name
        for name in old | new
        if name not in new
        or (old.get(name, True) and not new[name])
        or (name in old_places and old_places[name] != new_places.get(name))
    ]
