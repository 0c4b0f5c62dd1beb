"""Works out, from the changes of a replay, which writes undo an interval.

The old values go to a temporary file, so that memory need not hold them beside the store. The state
at the end of the replay tells which keys were written again after the interval.
"""

from __future__ import annotations

import marshal
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from typing import IO, TYPE_CHECKING, Any

from dengine._core.store.scan import Part
from dengine._model.names import WAITERS, is_lock

if TYPE_CHECKING:
    from dengine._core.store.kv import Pin

EXAMPLES = 5  # keys of each kind that a preview shows
# In the file, in place of an old value. None stands for a key that did not exist.
HAD_LEASE = 1
CHANGED_BEFORE = 2  # within the interval
Write = tuple[bytes, bytes | None, int]  # a key, its old value, and the revision that it must have


@dataclass
class Group:
    """One line of a preview, such as the keys that need one kind of write."""

    count: int = 0
    examples: list[bytes] = field(default_factory=list)

    def add(self, example: bytes) -> None:
        self.count += 1
        if self.count <= EXAMPLES:
            self.examples.append(example)


@dataclass
class Outcome:
    """What has become of the keys that need no write, and which revisions the writes have."""

    done: int = 0  # they have their old value
    written_later: list[bytes] = field(default_factory=list)
    had_lease: set[bytes] = field(default_factory=set)
    first_revision: int = 0
    last_revision: int = 0


class Plan:
    """The changes after the revision `since`, up to and including `until`."""

    def __init__(self, since: int, until: int, file: IO[bytes]) -> None:
        self.since = since
        self.until = until
        self.file = file
        self.created: set[bytes] = set()  # `old_values` removes those that were deleted first
        self.deleted_later: set[bytes] = set()
        self.locks = 0  # their changes

    def add(self, changes: list[Any]) -> None:
        """Take the changes of a replay; see `Replay.observe`."""
        kept: list[tuple[int, bytes | None, bytes | int | None]] = []
        since, until = self.since, self.until
        for revision, key, old, new, old_revision, had_lease in changes:
            if revision > until:
                if new is None and old_revision > since:
                    self.deleted_later.add(key)
            elif key is None:
                kept.append((revision, None, None))
            elif WAITERS in key and is_lock(key):
                self.locks += 1
            elif old is None:
                self.created.add(key)
                kept.append((revision, key, None))
            elif old_revision > since:
                kept.append((revision, key, CHANGED_BEFORE))
            else:
                kept.append((revision, key, HAD_LEASE if had_lease else old))
        if kept:
            self.file.seek(0, 2)
            self.file.write(len(data := marshal.dumps(kept)).to_bytes(8) + data)

    def changes(self) -> Iterator[tuple[int, bytes | None, Any]]:
        self.file.seek(0)
        while size := int.from_bytes(self.file.read(8)):
            yield from marshal.loads(self.file.read(size))

    def writes(self, present: Pin, outcome: Outcome) -> Iterator[Write]:
        """Yield a write for each key that needs one, and note the others in `outcome`."""
        for key, old in self.old_values(outcome):
            _, value, revision = present.entry(key) or (key, None, 0)
            is_later = revision > self.until if revision else key in self.deleted_later
            # The interval may have given the old value a TTL, as `touch` does.
            if value == old and (is_later or value is None or not has_lease(present, key)):
                outcome.done += 1
            elif is_later:
                outcome.written_later.append(key)
            else:
                yield key, old, revision

    def old_values(self, outcome: Outcome) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield each changed key once, with its value before the interval."""
        for _, key, old in self.changes():
            if key is not None and old is not None and old != CHANGED_BEFORE:
                self.created.discard(key)
                if old == HAD_LEASE:
                    outcome.had_lease.add(key)
                else:
                    yield key, old
        for key in sorted(self.created):
            yield key, None

    def partial(self, outcome: Outcome) -> Group:
        """Return the revisions that have both changes that are undone and others that are not."""
        left, found = {None, *outcome.written_later, *outcome.had_lease}, Group()
        for revision, changes in groupby(self.changes(), itemgetter(0)):
            if len({key in left for _, key, _ in changes}) == 2:
                found.add(b"revision %d" % revision)
        return found


def has_lease(present: Pin, key: bytes) -> bool:
    *_, lease = next(present.scan(b"", key, limit=1, part=Part.ROWS))
    return bool(lease)
