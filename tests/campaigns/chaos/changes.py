"""Consistency checks for watch events, key expiry and lock ownership.

The checks are independent of nodes and faults. A watch that fell behind compaction and reread its
keys must report that with `WatchLog.resync`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import Any

from dengine import Event
from tests.campaigns.histories.history import Operation

MAX_REPORTED = 5  # maximum number of violations reported per watch
Changes = dict[bytes, bytes | None]


class WatchLog:
    """The events of a watch that started at the first revision and includes previous values.

    A missing, duplicated or reordered change is detected because its previous value does not match.
    """

    def __init__(self, prefix: bytes = b"", start: bytes = b"", end: bytes = b"") -> None:
        self.prefix, self.start, self.end = prefix, start, end
        self.revision = 0
        self.state: dict[bytes, bytes] = {}
        self.changes: dict[int, Changes] = {}  # by revision
        self.gaps: list[range] = []  # revisions skipped by a resync
        self.violations: list[str] = []

    def covers(self, key: bytes) -> bool:
        """Return whether `key` is in the watched range."""
        return (
            key.startswith(self.prefix) and self.start <= key and (not self.end or key < self.end)
        )

    def take(self, event: Event) -> None:
        revision, changes = event
        if revision <= self.revision:
            self.report(f"revision {revision} came after {self.revision}")
        self.revision = revision
        self.changes[revision] = {change.key: change.value for change in changes}
        if len(self.changes[revision]) < len(changes):
            self.report(f"revision {revision} has a key twice")
        for change in changes:
            if change.previous != self.state.get(change.key) or not self.covers(change.key):
                self.report(f"{change} came after {self.state.get(change.key)!r}")
            self.state.pop(change.key, None)
            if change.value is not None:
                self.state[change.key] = change.value

    def resync(self, revision: int, state: dict[bytes, bytes]) -> None:
        """Continue from a fresh read after the watch fell behind compaction."""
        if revision < self.revision:
            self.report(f"a read at revision {revision} came after {self.revision}")
        self.gaps.append(range(self.revision + 1, revision + 1))
        self.revision, self.state = revision, state

    def knows(self, revision: int) -> bool:
        return revision <= self.revision and not any(revision in gap for gap in self.gaps)

    def report(self, what: str) -> None:
        if len(self.violations) < MAX_REPORTED:
            self.violations.append(what)

    def compare(self, known: Mapping[int, Changes]) -> None:
        """Compare the events with the changes known to have been committed, by revision."""
        for revision, expected in known.items():
            found = self.changes.get(revision, {})
            if self.knows(revision) and found != expected:
                self.report(f"revision {revision} changed {expected}, but the watch had {found}")

    def expected_for(self, other: WatchLog) -> dict[int, Changes]:
        """Return the changes that `other` should have seen. This watch must cover all keys."""
        return {
            revision: {
                key: value
                for key, value in self.changes.get(revision, {}).items()
                if other.covers(key)
            }
            for revision in sorted({*self.changes, *other.changes})
            if self.knows(revision)
        }


def early_expiries(gone: Mapping[bytes, float], due: Mapping[bytes, float]) -> list[str]:
    """Report keys that were deleted before their TTL had passed."""
    return [
        f"{key!r} expired {due[key] - at:.3f} s early"
        for key, at in gone.items()
        if at < due.get(key, at)
    ]


def overlaps(notes: Iterable[tuple[int, float]]) -> list[str]:
    """Report overlapping lock holders. A note is a token and a time at which it was surely held."""
    first: dict[int, float] = {}
    last: dict[int, float] = {}
    for token, at in notes:
        first[token] = min(at, first.get(token, at))
        last[token] = max(at, last.get(token, at))
    return [
        f"token {a} overlapped token {b} for {last[a] - first[b]:.3f} s"
        for a, b in pairwise(sorted(first))
        if last[a] >= first[b]
    ]


def decreasing_tokens(tokens: Iterable[int]) -> list[str]:
    """Report fencing tokens that decrease. `tokens` are ordered by the revision of their write."""
    return [f"token {b} was written after {a}" for a, b in pairwise(tokens) if b < a]


def foreign_writes(revisions: Iterable[int], process: int) -> list[Operation]:
    """Return placeholder writes that account for revisions created by other clients.

    Each writes a key that is never read, and may have happened at any time.
    """
    return [
        Operation(
            process=process + revision,
            kind="put",
            key=f"foreign {revision}",
            value=f"foreign {revision}",
            outcome="ok",
            revision=revision,
            start=1,
            end=2**62,
        )
        for revision in revisions
    ]


def undelivered(history: Iterable[Operation], known: Mapping[str, Any]) -> list[str]:
    """Report acknowledged writes that the watches missed or delivered incorrectly."""
    changes, violations = known["changes"], []
    for op in history:
        if op.kind == "get" or op.outcome != "ok" or op.revision > known["last"]:
            continue
        found = changes.get(str(op.revision))
        value = None if op.kind == "delete" else op.value
        if found != {op.key: value} and (found is not None or known["whole"]):
            violations.append(f"the watches delivered {op} as {found}")
    return violations[:MAX_REPORTED]
