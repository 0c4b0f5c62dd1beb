"""Works out, from the changes of a replay, which writes undo an interval.

The old values go to a temporary file, so that memory need not hold them beside the store. The state
at the end of the replay tells which keys were written again after the interval.
"""

from __future__ import annotations

import marshal
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain, groupby
from operator import itemgetter
from typing import IO, TYPE_CHECKING, Any, Generic, TypeVar

from dengine._core.store.scan import Part
from dengine._model.names import WAITERS, is_lock

if TYPE_CHECKING:
    from dengine._core.store.kv import Pin

EXAMPLES = 5  # keys of each kind that a preview shows
# In the spool file, these markers take the place of an old value. None stands for a key that did
# not exist.
HAD_LEASE = 1
CHANGED_BEFORE = 2  # the key was already changed earlier in the interval
T = TypeVar("T")
Write = tuple[bytes, bytes | None, int]  # a key, its old value, and the revision that it must have


@dataclass
class Group:
    """One line of a preview, such as the keys that need one kind of write."""

    count: int = 0
    examples: list[bytes] = field(default_factory=list)

    def add(self, more: list[bytes]) -> None:
        self.count += len(more)
        self.examples += more[: EXAMPLES - len(self.examples)]


@dataclass
class Outcome:
    """What has become of the keys that need no write, and which revisions the writes have."""

    done: int = 0  # keys that already have their old value
    written_later: list[bytes] = field(default_factory=list)
    had_lease: set[bytes] = field(default_factory=set)
    first_revision: int = 0
    last_revision: int = 0


class Spool(Generic[T]):
    """Lists that are kept in a file, and read back in order."""

    def __init__(self, file: IO[bytes]) -> None:
        self.file = file

    def append(self, items: list[T]) -> None:
        self.file.seek(0, os.SEEK_END)
        self.file.write(len(data := marshal.dumps(items)).to_bytes(8) + data)

    def __iter__(self) -> Iterator[list[T]]:
        self.file.seek(0)
        while size := int.from_bytes(self.file.read(8)):
            yield marshal.loads(self.file.read(size))


class Plan:
    """The changes after the revision `since`, up to and including `until`."""

    def __init__(self, since: int, until: int, file: IO[bytes]) -> None:
        self.since = since
        self.until = until
        self.changes: Spool[tuple[int, bytes | None, Any]] = Spool(file)
        self.has_others = False  # a revision has also changed keys without the prefixes
        # These keys were created in the interval. `old_values` removes those that had been deleted
        # first.
        self.created: set[bytes] = set()
        self.deleted_later: set[bytes] = set()
        self.locks = 0  # the number of changes to the keys of locks

    def add(self, changes: list[Any]) -> None:
        """Take the changes of a replay; see `Replay.observe`."""
        kept: list[tuple[int, bytes | None, bytes | int | None]] = []
        since, until = self.since, self.until
        for revision, key, old, new, old_revision, had_lease, has_expired in changes:
            if revision > until:
                # If a TTL from the interval has run out, that is still the effect of the mistake.
                if new is None and old_revision > (until if has_expired else since):
                    self.deleted_later.add(key)
            elif key is None:
                self.has_others = True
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
            self.changes.append(kept)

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

    def still_due(self, writes: list[Write], outcome: Outcome) -> list[Write]:
        """Drop the missing keys that have meanwhile been written and deleted again.

        The condition of a write notices any other change.
        """
        gone = self.deleted_later.intersection(key for key, _, revision in writes if not revision)
        outcome.written_later += gone
        return [each for each in writes if each[0] not in gone] if gone else writes

    def old_values(self, outcome: Outcome) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield each changed key once, with its value before the interval."""
        for _, key, old in chain.from_iterable(self.changes):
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
        spool = self.changes if self.has_others or len(left) > 1 else ()
        for revision, changes in groupby(chain.from_iterable(spool), itemgetter(0)):
            if len({key in left for _, key, _ in changes}) == 2:
                found.add([b"revision %d" % revision])
        return found


def has_lease(present: Pin, key: bytes) -> bool:
    *_, lease = next(present.scan(b"", key, limit=1, part=Part.ROWS))
    return bool(lease)
