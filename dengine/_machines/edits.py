"""Decides whether another program has the same code for a command, and what `same_effect` declares.

The command's own hash is compared as a whole. What it uses is compared name by name, for the names
that both programs have, so that a new field or a new method is no edit.

`same_effect` is `[EDIT-...]ORIGINAL-EDITED`. The last two are hashes of the command itself. Each
EDIT stands for one edit of what it uses: the XOR of the old and new hashes of those definitions.
It is thus the same in both directions, and the XOR of successive edits stands for all of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import reduce
from itertools import accumulate, combinations
from operator import xor
from string import hexdigits
from weakref import WeakKeyDictionary

from dengine._machines import sources, uses
from dengine._machines.method import Method

HASH_BITS = 32
EVERYTHING = "something"  # the name under which a brief announcement hashes all definitions

own_hashes: WeakKeyDictionary[Method, tuple[str, ...]] = WeakKeyDictionary()


class Source:
    """The code of one version of a command or query."""

    def __init__(self, own: tuple[str, ...], used: dict[str, str], same_effect: str) -> None:
        self.own = own  # the hashes of its code, by `sources.Form`
        *edits, original, edited = ["", "", *same_effect.split("-")]
        self.original = original if edited in own else ""
        self.edits = [each for each in edits if each and {*each} <= {*hexdigits}]
        # Another program has the same code if it has any of these hashes.
        self.hashes = [*dict.fromkeys([self.original or own[0], *own])]
        # Each definition is one number: the hash of its name, followed by that of its code.
        self.used = {name: number_of(name, hash) for name, hash in sorted(used.items())}
        self.everything = number_of(EVERYTHING, [*self.used.values()])

    def announced_uses(self, is_brief: bool = False) -> list[int | str]:
        """Return the declared edits and the definitions. If brief, an addition is an edit too."""
        return [*self.edits, *([self.everything] if is_brief else self.used.values())]

    def differences(self, announced: Sequence[int | str]) -> dict[str, int]:
        """Return, by name, the XOR of the hashes of each definition that differs."""
        theirs = {each >> HASH_BITS: each for each in announced if isinstance(each, int)}
        return {
            name: difference
            for name, own in (*self.used.items(), (EVERYTHING, self.everything))
            if (difference := own ^ theirs.get(own >> HASH_BITS, own))
        }

    def edit(self, hashes: list[str], announced: list[Sequence[int | str]]) -> str:
        """Return "" if one of these programs matches, or else `same_effect` without its last part.

        A program that has announced no hash, or nothing about what it uses, matches any.
        """
        is_same = not (self.own[0] and hashes) or any(each in hashes for each in self.hashes)
        undeclared = [self.undeclared(each) for each in announced]
        added = undeclared[:1] if all(undeclared) else []
        if is_same and not added:
            return ""
        return "-".join([*self.edits, *added, self.hashes[0] if is_same else hashes[0]])

    def undeclared(self, announced: Sequence[int | str]) -> str:
        """Return the EDIT between two programs, or "" if there is none or either declares it."""
        edit = reduce(xor, self.differences(announced).values(), 0)
        theirs = [each for each in announced if isinstance(each, str)]
        return "" if edit in {0, *spans(self.edits), *spans(theirs)} else f"{edit:08x}"


def source_of(kind: type, method: Method, with_uses: bool = True) -> Source:
    if method not in own_hashes:
        own_hashes[method] = sources.hashes_of(sources.function_in(method.lines))
    used = uses.used_by(kind, method) if method.changes and with_uses else {}
    return Source(own_hashes[method], used, method.same_effect)


def number_of(name: str, code: object) -> int:
    return int(sources.syntax_hash(name) + sources.syntax_hash((name, code)), 16)


def spans(edits: Iterable[str]) -> set[int]:
    """Return the XOR of each run of successive edits."""
    totals = accumulate((int(each, 16) for each in edits), xor, initial=0)
    return {before ^ after for before, after in combinations(totals, 2)}
