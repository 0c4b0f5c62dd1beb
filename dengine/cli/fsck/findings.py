"""Findings about a data directory, and the checks of `meta`, snapshots and file names.

The chain of log segments is verified in `verify`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple

from dengine._core.inspect.reader import (
    EXTENSION_END,
    EXTENSION_START,
    PAGE,
    SEGMENT_DATA,
    SLOT_BYTES,
    Reader,
    slot,
)
from dengine.errors import CorruptionError, FormatError, StorageError

OK, BLANK, DAMAGED, NEWER = range(4)  # status of a segment header
SLOT_NEWER = 2  # status of a hard state slot that has a newer format
END = 1  # the record fault at the end of the records
KIND = 6  # the record fault for a type from a newer format
FAULTS = {
    2: "is truncated",
    3: "has an invalid length",
    4: "does not match its checksum",
    5: "does not continue the log",
    KIND: "has a type unknown to this version",
}
ZEROS = bytes(PAGE)
SEGMENT_NAME = re.compile(r"[0-9a-f]{16}\.seg")
SNAPSHOT_NAME = re.compile(r"[0-9a-f]{16}\.snap")
# This describes the files that are not verified, by the pattern of their path.
OTHER_FILES = {
    r"meta\.lost": "an old `meta` replaced by a rejoin; ignored",
    r"meta\.new": "an incomplete `meta`; ignored",
    r"log/[0-9a-f]{16}\.seg\.new": "an incomplete preallocated segment; will be removed at startup",
    r"log/reserve": "space reserved for when the disk is full",
    r"log/reserve\.new": "an incomplete reserve file; will be removed at startup",
    r"log/.*\.corrupt": "saved from a damaged log; ignored",
    r"snapshot/[0-9a-f]{16}\.snap\.(new|part)": "an incomplete snapshot",
    r"snapshot/.*\.corrupt": "a saved damaged snapshot; ignored",
}
RESTORE = "keep a copy of the directory and restore it from a backup"
REPLACE = (
    "start the node with an empty directory and `join = true`, and run `dengine member replace`"
)
RECREATE_META = (
    "recreate it with `dengine repair` (single-node cluster) or `dengine rejoin` "
    "(member of a larger cluster)"
)
UPGRADE = "use the dengine version that wrote it, or a later one"


class Severity(IntEnum):
    """The severity of a finding. The highest one is the exit status of `dengine check`."""

    FINE = 0
    REPAIRABLE = 1  # the node starts, and truncates or repairs the affected file
    CORRUPT = 2  # the node refuses to start
    UNREADABLE = 3  # unreadable or a newer format; the node refuses to start


VERDICTS = {
    Severity.FINE: "intact",
    Severity.REPAIRABLE: "will be repaired at startup",
    Severity.CORRUPT: "corrupt: the node will refuse to start",
    Severity.UNREADABLE: "cannot be verified: the node will refuse to start",
}


@dataclass(frozen=True)
class Finding:
    """One line of the report. The field names are part of the JSON output.

    `means` describes the finding and `do` is the advice, if any. `offset` is in bytes, or None.
    """

    severity: Severity
    file: str
    offset: int | None
    index: int | None
    means: str
    do: str = ""


class Anchor(NamedTuple):
    """The entry after which a snapshot or a segment continues the chain."""

    entry: int  # its index
    term: int
    crc: int


@dataclass
class Segment:
    """The state of one segment file on disk."""

    epoch: int
    name: str = ""  # log/<epoch>.seg
    size: int = 0  # bytes
    fault: int = OK  # of the header
    header: dict[str, int] = field(default_factory=dict)
    marks: list[dict[str, int] | None] = field(default_factory=list)
    bad_marks: list[int] = field(default_factory=list)  # offsets of damaged watermarks
    first_record_index: int = 0  # index field of the first record, not yet verified
    headless: bool = False  # the header is damaged and was rebuilt from the first record
    # The state is one of: live, dead, left out, prepared, blank, foreign, newer, damaged, out of
    # place.
    state: str = "not judged"
    start: int = SEGMENT_DATA  # offset of its first relevant record
    last: int = 0  # last readable entry
    kept: int = 0  # last live entry
    end: int = SEGMENT_DATA  # offset after entry `last`
    why: int = END  # record fault at `end`
    stray_at: int = -1  # offset of the first non-zero byte after `end`, or -1

    @property
    def anchor(self) -> Anchor:
        fields = self.header
        return Anchor(fields["anchor_index"], fields["anchor_term"], fields["anchor_crc"])

    def set_anchor(self, anchor: Anchor) -> None:
        self.header.update(
            anchor_index=anchor.entry, anchor_term=anchor.term, anchor_crc=anchor.crc
        )

    @property
    def first(self) -> int:
        return self.header["anchor_index"] + 1

    @property
    def length(self) -> int:
        """The size according to the header. The file may since have been truncated or extended."""
        return self.header["size"]

    @property
    def missing(self) -> str:
        """A description of what is wrong with the record after the last valid one."""
        if self.size < self.length and (self.why != END or self.end >= self.size):
            return f"is missing: the file was truncated to {self.size} of {self.length} bytes"
        return FAULTS.get(self.why, "is missing")


class Findings:
    """Collects findings about single files. `progress` is called with each number of bytes read."""

    def __init__(
        self, reader: Reader, path: bytes, progress: Callable[[int], None] = lambda _: None
    ) -> None:
        self.reader = reader
        self.path = path
        self.progress = progress
        self.findings: list[Finding] = []
        self.slots: list[tuple[int, dict[str, int]]] = []
        self.meta: dict[str, int] | None = None  # the newest valid slot
        self.base = Anchor(0, 0, 0)  # the newest valid snapshot's last entry
        self.newest = 0  # index of the newest snapshot, valid or not
        self.damaged: list[tuple[str, str]] = []  # (file, problem) of damaged snapshots
        self.configs: dict[int, set[int]] = {}  # the incarnations of the voters, by index

    @property
    def verdict(self) -> Severity:
        return max((f.severity for f in self.findings), default=Severity.FINE)

    def report(
        self,
        severity: Severity,
        file: str,
        means: str,
        do: str = "",
        *,
        offset: int | None = None,
        index: int | None = None,
    ) -> None:
        self.findings.append(Finding(severity, file, offset, index, means, do))

    def note_config(self) -> None:
        """Keep the last configuration of the file that was just read."""
        if self.reader.config:
            self.configs[self.reader.config] = self.reader.voters()

    def report_other_file(self, file: str) -> None:
        known = (what for path, what in OTHER_FILES.items() if re.fullmatch(path, file, re.DOTALL))
        self.report(Severity.FINE, file, next(known, "not a dengine file; ignored"))

    # --------------------------------------------------------------------------------- snapshots
    def read_snapshots(self, names: list[str]) -> None:
        has_base = False
        for name in sorted((n for n in names if SNAPSHOT_NAME.fullmatch(n)), reverse=True):
            file = f"snapshot/{name}"
            path = os.path.join(self.path, b"snapshot", name.encode())
            self.newest = self.newest or int(name[:16], 16)
            try:
                fields = self.reader.snapshot(path, self.progress)
            except FormatError:
                self.report(Severity.UNREADABLE, file, "has a newer format", UPGRADE)
            except CorruptionError as error:
                self.damaged.append((file, error.cause))
            except StorageError as error:
                raise OSError(0, str(error), os.fsdecode(path)) from None
            else:
                if self.meta and fields["cluster"] != self.meta["cluster"]:
                    self.report(
                        Severity.CORRUPT,
                        file,
                        "belongs to another cluster",
                        "move it out of the directory",
                    )
                self.report(
                    Severity.FINE,
                    file,
                    f"entries up to {fields['index']} of term "
                    f"{fields['term']}, revision {fields['revision']}, "
                    f"{fields['keys']} keys, {fields['size']} bytes",
                )
                if not has_base:
                    self.base = Anchor(fields["index"], fields["term"], fields["crc"])
                    has_base = True
                    self.note_config()
        for name in names:
            if not SNAPSHOT_NAME.fullmatch(name):
                self.report_other_file(f"snapshot/{name}")

    def pages(self, file: str, count: int) -> tuple[int, list[bytes]]:
        """Return a file's size and its first `count` pages."""
        with self.opened(file) as fd:
            size = self.reader.file_size(fd)
            if file == "meta":
                self.reader.drop(fd, size)  # read from the disk, as startup does
            data = self.reader.read(fd, count * PAGE, 0)
            return size, [data[i : i + PAGE] for i in range(0, len(data), PAGE)]

    @contextmanager
    def opened(self, file: str) -> Iterator[int]:
        path = os.path.join(self.path, os.fsencode(file))
        fd = self.reader.open(path)
        try:
            yield fd
        except OSError as error:
            error.filename = os.fsdecode(path)
            raise
        finally:
            self.reader.close(fd)

    def check_unused_bytes(self, file: str, page: bytes, number: int, used: int) -> None:
        """Report non-zero bytes in the unused part of a page, which no checksum covers."""
        if page[used:] != ZEROS[used:]:
            self.report(
                Severity.FINE, file, "unused bytes are not zero", offset=number * PAGE + used
            )

    # ------------------------------------------------------------------------------------- meta
    def read_meta(self, has_meta: bool, names: list[str]) -> None:
        if not has_meta:
            if any(SEGMENT_NAME.fullmatch(n) or ".snap" in n for n in names):
                self.report(
                    Severity.CORRUPT,
                    "meta",
                    "is missing although a log or snapshot exists: this node's vote is lost",
                    "if the file was moved, move it back (never an older copy), or "
                    f"{RECREATE_META}; after an interrupted restore, remove the directory",
                )
            else:
                self.report(
                    Severity.REPAIRABLE,
                    "meta",
                    "is missing and there is no log: a new node will be created here",
                    "check the path if you expected existing data",
                )
            return
        size, pages = self.pages("meta", 2)
        self.slots = [slot(page) for page in pages]
        good = [fields for fault, fields in self.slots if fault == 0]
        best = max(good, key=lambda fields: fields["sequence"], default=None)
        if any(
            fault == SLOT_NEWER and (best is None or fields["sequence"] > best["sequence"])
            for fault, fields in self.slots
        ):
            self.report(Severity.UNREADABLE, "meta", "has a newer format", UPGRADE)
            return
        if best is None:
            self.report(
                Severity.CORRUPT,
                "meta",
                "both copies of the hard state are damaged: this node's vote is lost",
                RECREATE_META,
            )
            return
        self.meta = best
        self.describe_meta(best, size, pages)
        if best["witness"]:
            means = f"node {best['witness']} has reported this directory as an outdated copy"
            do = f"put the latest directory back, run `dengine rejoin`, or {REPLACE}"
            self.report(Severity.CORRUPT, "meta", means, do)
        if best["rivals"]:
            means = "restored while another cluster ran; the node waits until its peers are empty"
            self.report(Severity.FINE, "meta", means, "start the node, and see its log")

    def describe_meta(self, best: dict[str, int], size: int, pages: list[bytes]) -> None:
        for number, (fault, fields) in enumerate(self.slots):
            at = number * PAGE
            if fault:
                self.report(
                    Severity.REPAIRABLE,
                    "meta",
                    f"slot {number} is damaged; will be restored from the other slot at startup",
                    offset=at,
                )
            elif fields["sequence"] < best["sequence"]:
                self.report(
                    Severity.REPAIRABLE,
                    "meta",
                    f"slot {number} is one save behind: the "
                    "node stopped during a save; will be rewritten at startup",
                    offset=at,
                )
            else:
                self.report(
                    Severity.FINE,
                    "meta",
                    f"slot {number}: save {fields['sequence']}, node {fields['node']} of "
                    f"cluster {fields['cluster']:016x}, term {fields['term']}, "
                    f"vote for {fields['vote']}{', recovering' if fields['doubt'] else ''}",
                    offset=at,
                )
                page = pages[number]
                without_extension = (
                    page[:EXTENSION_START]
                    + ZEROS[EXTENSION_START:EXTENSION_END]
                    + page[EXTENSION_END:]
                )
                self.check_unused_bytes("meta", without_extension, number, SLOT_BYTES)
        if size != 2 * PAGE:
            self.report(Severity.FINE, "meta", f"has {size} bytes instead of {2 * PAGE}")

    def ordered(self) -> Iterator[Finding]:
        """Yield the findings sorted by file and offset."""
        yield from sorted(
            self.findings,
            key=lambda f: (f.file.startswith("log"), f.file, -1 if f.offset is None else f.offset),
        )
