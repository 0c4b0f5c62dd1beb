"""Resolves points in the past, and replays the files of a directory or a node up to them."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import cached_property
from typing import Any, NamedTuple

from dengine._core.inspect.reader import SEGMENT_DATA
from dengine._core.node.replay import NEEDS_MORE, Replay
from dengine._node.past import files
from dengine._node.past.files import PIECE_BYTES, Base, Source
from dengine._node.past.memory import MemoryGuard
from dengine._node.past.times import Timeline
from dengine._system.points import Point, shown
from dengine._system.unpatched import time_ns
from dengine.errors import CompactedError, CorruptionError, RequestError, UnavailableError

SECOND_MS = 1000  # times are shown in whole seconds
END = 2**64 - 1  # as an index or a revision: as far as the log goes
Progress = Callable[[int], None]  # is called with each number of bytes that was read


class Resolved(NamedTuple):
    """A revision, with the time that was given for it or at which it was made, if that is known."""

    revision: int
    time_ms: int | None

    def __str__(self) -> str:
        when = "" if self.time_ms is None else f" ({shown(self.time_ms)})"
        return f"revision {self.revision}{when}"


class Archive:
    """The past that one source has."""

    def __init__(self, source: Source) -> None:
        self.source = source
        self.contents = source.describe()

    @cached_property
    def timeline(self) -> Timeline:
        return files.timeline(self.source.read, self.contents)

    @property
    def reach(self) -> int:
        """The oldest revision that can be replayed."""
        return min((each["revision"] for each in self.contents["bases"]), default=END)

    def has(self, revision: int) -> bool:
        """Return whether a revision is within reach. A closed store's last one is not known yet."""
        contents = self.contents
        return self.reach <= revision and (
            contents["is_closed"] or revision <= contents["revision"]
        )


class Past:
    """The past of one store or cluster. Each of its nodes may know other times and revisions."""

    def __init__(self, archives: list[Archive], progress: Progress = lambda _: None) -> None:
        self.archives = sorted(archives, key=lambda each: not each.contents["is_current"])
        self.progress = progress

    def resolve(self, point: Point) -> Resolved:
        """Raise RequestError if a time is unknown or ambiguous, or the point is out of reach."""
        if isinstance(point, int):
            found = Resolved(point, self.time_of(point)[0])
        else:
            time_ms = int(point.timestamp() * 1000)
            found = Resolved(self.revision_at(time_ms), time_ms)
        self.archive_with(found.revision)
        return found

    def time_of(self, revision: int) -> tuple[int | None, int]:
        """Return about when a revision was made, if known, and the last one with that answer."""
        last = END
        for archive in self.archives:
            time_ms, until = archive.timeline.time_of(revision)
            last = min(last, until)
            if time_ms is not None:  # rounded up, so that the time that is shown includes it
                return time_ms + -time_ms % SECOND_MS, last
        return None, last

    def revision_at(self, time_ms: int) -> int:
        if time_ms > time_ns() // 1_000_000 + SECOND_MS:
            raise RequestError(
                f"{shown(time_ms)} is in the future; for an earlier day, add its date"
            )
        before: list[tuple[int, int]] = []  # of each node, the nearest times with their revisions
        after: list[tuple[int, int]] = []
        ambiguous: set[int] = set()
        for archive in self.archives:
            found, earlier, later = search(archive.timeline, time_ms)
            if len(found) == 1:
                return found.pop()
            if archive.contents["is_closed"] and earlier and not (found or later):
                _, revision = earlier[0]
                if self.is_last(archive, revision):  # it has been closed since
                    return revision
            ambiguous |= found
            before += earlier
            after += later
        if ambiguous:
            raise RequestError(
                f"{shown(time_ms)} occurred more than once, since the clock was set back; use one "
                f"of the revisions {' and '.join(map(str, sorted(ambiguous)))} instead"
            )
        nearest = [*sorted(before)[-1:], *sorted(after)[:1]]
        if after and min(after)[1] <= min(each.reach for each in self.archives):
            raise self.too_old(shown(time_ms))
        known = " and ".join(str(Resolved(revision, at)) for at, revision in nearest)
        raise RequestError(
            f"no node has recorded which revision it had at {shown(time_ms)}; "
            + (f"the nearest known points are {known}" if known else "use a revision instead")
        )

    def is_last(self, archive: Archive, revision: int) -> bool:
        if not archive.contents["bases"]:
            return False
        cursor = Cursor(archive, archive.contents["bases"][-1], self.progress)
        cursor.advance(revision + 1)
        return cursor.replay.revision == revision

    def too_old(self, what: str) -> CompactedError:
        oldest = min(self.archives, key=lambda each: each.reach)
        if oldest.reach == END:
            return CompactedError("no node has a snapshot with the log after it; retry later")
        known = ""
        if sample := oldest.timeline.first_from(oldest.reach):
            time_ms, _ = sample
            known = f", and the oldest time is {shown(time_ms + 999)}"
        advice = "for anything older, restore a backup into another directory"
        return CompactedError(
            f"{what} is before the past that is kept: the oldest revision is {oldest.reach}"
            f"{known}; {advice if oldest.reach else 'give 0 for the empty store at the start'}",
            oldest.reach,
        )

    def archive_with(self, revision: int) -> Archive:
        """Return the one to replay a revision from, which is current if any is."""
        for archive in self.archives:
            if archive.has(revision):
                return archive
        newest = max(each.contents["revision"] for each in self.archives)
        if revision > newest and not self.archives[0].contents["is_closed"]:
            raise not_reached(revision, newest)
        raise self.too_old(f"revision {revision}")

    def cursor_before(self, revision: int) -> Cursor:
        """Return a cursor at the newest state that is kept from before this revision was made.

        A snapshot that has the revision may also have later commands of state machines, or tokens.
        So it is used only if there is no earlier one.
        """
        archive = self.archive_with(revision)
        oldest, *others = archive.contents["bases"]
        base = [oldest, *(each for each in others if each["revision"] < revision)][-1]
        return Cursor(archive, base, self.progress)

    def has_commands_at(self, revision: int) -> bool:
        """Return whether state machines may have run commands while the store had this revision."""
        cursor = self.changes_after(revision, [], lambda _: None)
        if cursor.archive.reach == revision and cursor.replay.has_machines:
            return True  # the commands before the oldest snapshot are unknown
        cursor.advance(revision + 1)
        return cursor.replay.commands > 0

    def state_at(self, revision: int) -> Replay:
        """Return the state that the store had at a revision. Raise RequestError if it had none."""
        cursor = self.cursor_before(revision)
        cursor.advance(revision, is_exact=True)
        cursor.require(revision)
        return cursor.replay

    def changes_after(
        self, revision: int, prefixes: list[bytes], on_changes: Callable[[list[Any]], object]
    ) -> Cursor:
        """Return a cursor that passes on each later change as it advances. See `Replay.observe`."""
        cursor = self.cursor_before(revision)
        cursor.replay.observe(prefixes, revision, on_changes)
        cursor.advance(revision)
        cursor.require(revision)
        return cursor


class Cursor:
    """A state that is being replayed, and its place in the files."""

    def __init__(self, archive: Archive, base: Base, progress: Progress) -> None:
        self.archive = archive
        self.progress = progress
        self.guard = MemoryGuard(max(archive.contents["memory_bytes"], base["size"]))
        self.replay = Replay(archive.contents["cluster"])
        self.name = ""  # of the file that is being read
        self.offset = 0  # in it, of `piece`
        self.piece = b""
        if base["name"]:
            self.name = base["name"]
            title = os.fsencode(f"{archive.source.name}/{self.name}")
            self.replay.load(title, base["size"], self.from_snapshot)
            self.piece = b""

    def from_snapshot(self, offset: int, size: int) -> bytes:
        if not self.offset <= offset < self.offset + len(self.piece):
            self.offset, self.piece = offset, self.read(offset)
        self.guard.check()
        return self.piece[offset - self.offset : offset - self.offset + size]

    def read(self, offset: int) -> bytes:
        piece = self.archive.source.read(self.name, offset)
        self.progress(len(piece))
        self.guard.check()
        return piece

    def advance(self, revision: int = END, *, is_exact: bool = False) -> None:
        """Apply entries until the state has this revision or a later one, or the log ends."""
        contents, replay = self.archive.contents, self.replay
        last = END if contents["is_closed"] else contents["last"]
        while replay.revision < revision and replay.applied < last:
            # A newer segment replaces the entries after its anchor, which were never committed.
            end = last
            for segment in reversed(contents["segments"]):
                if segment["anchor"][0] <= replay.applied:
                    break
                end = min(end, segment["anchor"][0])
            else:
                break
            if segment["name"] != self.name:
                self.name, self.offset = segment["name"], SEGMENT_DATA
                replay.seek(*segment["anchor"])
            if not self.feed(end, revision, is_exact):
                break
        if replay.revision < revision and replay.applied < contents["last"]:
            where = (
                f"{self.archive.source.name}: the log cannot be read after entry {replay.applied}"
            )
            if contents["is_closed"]:
                raise CorruptionError(f"{where}; run `dengine check` on that directory")
            raise UnavailableError(
                f"{where}; the node may have deleted that part meanwhile; run the command again"
            )

    def feed(self, end: int, revision: int, is_exact: bool) -> bool:
        """Apply the entries of the current segment. Return False if its records end too early."""
        data = b""
        while True:
            data += (piece := self.read(self.offset + len(data)))
            used, fault = self.replay.feed(data, end, revision, is_exact)
            self.offset += used
            if fault != NEEDS_MORE or len(piece) < PIECE_BYTES:
                return not fault
            data = data[used:]

    def catch_up(self) -> None:
        """Advance to the present of a running node. Raise UnavailableError if it is not current."""
        self.archive.contents = self.archive.source.describe()
        self.require_current()
        self.advance()

    def require_current(self) -> None:
        if not self.archive.contents["is_current"]:
            raise UnavailableError(
                f"{self.archive.source.name} has no leader or cannot catch up with it, and no "
                "other node reaches back that far; nothing was changed; list the health ports of "
                "all nodes"
            )

    def require(self, revision: int) -> None:
        """Raise RequestError unless the replay has been at this revision."""
        if self.replay.revision < revision:
            raise not_reached(revision, self.replay.revision)
        for before, after in self.replay.jumps:
            if before < revision < after:
                raise RequestError(
                    f"revision {revision} is not in the log: the revision jumped from {before} to "
                    f"{after}, since writes may have been lost; use one of those"
                )


def search(
    timeline: Timeline, time_ms: int
) -> tuple[set[int], list[tuple[int, int]], list[tuple[int, int]]]:
    """Return the revisions at a time, and the nearest known time before it and after it, if any."""
    found: set[int] = set()
    before: list[tuple[int, int]] = []
    after: list[tuple[int, int]] = []
    for start_ms, end_ms, revision in timeline.spans():
        if start_ms <= time_ms < end_ms:
            found.add(revision)
        elif end_ms <= time_ms:
            before = [max([*before, (end_ms - 1, revision)])]
        else:  # in whole seconds, as it is shown
            after = [min([*after, (start_ms + 999, revision)])]
    return found, before, after


def not_reached(revision: int, newest: int) -> RequestError:
    return RequestError(f"there is no revision {revision} yet; the newest is {newest}")
