"""Predicts, by reading only, what startup recovery would do with a data directory.

Determines which records are live, which are known to be synced, and how severe each problem is. It
follows the recovery rules in _core/disk/recovery.pxd but shares no code with recovery, so the
two can be tested against each other. Decoding is done by `_core/inspect`.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Literal, NamedTuple, TypedDict

from dengine._core.inspect.reader import (
    HEADER_BYTES,
    MARK_BYTES,
    PAGE,
    SEGMENT_DATA,
    Reader,
    first_crc,
    header,
    mark,
    slot,
)
from dengine._node.past import times
from dengine.cli.fsck.findings import (
    BLANK,
    END,
    FAULTS,
    KIND,
    NEWER,
    OK,
    REPLACE,
    RESTORE,
    SEGMENT_NAME,
    UPGRADE,
    VERDICTS,
    ZEROS,
    Anchor,
    Findings,
    Segment,
    Severity,
)

if TYPE_CHECKING:
    from dengine._model.log_records import LogRecord

    class StoredRecord(LogRecord):
        type: Literal["record"]
        dead: bool

    class EndOfRecords(TypedDict):
        type: Literal["end"]
        offset: int
        after: int  # the index of the last record
        bytes_behind: int | None  # the offset of the next byte that is not zero
        why: str


RESCUE = (
    "if the error persists, the disk is failing: copy the directory to another disk with a "
    "tool that zero-fills unreadable blocks (ddrescue), then start from the copy or run "
    "`dengine repair` on it"
)
FETCH = "start the node, which fetches the missing entries from the leader"
BUDGET = 16 << 20  # bytes between progress updates
MAX_INDEX = (1 << 64) - 1
EPOCH_MAX = 1 << 48  # the highest segment epoch that recovery accepts


class Position(NamedTuple):
    """An entry of the chain."""

    term: int
    crc: int
    end: int  # the offset after its record


class Suspect(NamedTuple):
    """Damage to synced data. How severe it is depends on whether a snapshot covers it."""

    file: str
    means: str
    offset: int | None = None
    entry: int | None = None


class Verification(Findings):
    """The findings about one data directory, and the state of its log."""

    def __init__(
        self, reader: Reader, path: bytes, progress: Callable[[int], None] = lambda _: None
    ) -> None:
        super().__init__(reader, path, progress)
        self.segments: list[Segment] = []
        self.mark: dict[str, int] = dict.fromkeys(
            ("sequence", "epoch", "offset", "index", "term", "crc"), 0
        )
        self.cluster = self.incarnation = 0  # the owner of the log
        self.last = self.term = self.crc = 0  # the end of the chain
        self.broken = False  # the chain is broken, so the next anchor is accepted unchecked
        self.is_fully_verified = True  # no anchor was accepted unchecked
        self.gone = False  # a listed file disappeared before it was read
        self.reaches_watermark = False  # the chain reaches the newest watermark
        self.has_loss = False  # the loss of synced entries has been reported
        self.suspects: list[Suspect] = []
        self.ended: Segment | None = None  # the segment scanned last
        self.positions: dict[int, Position] = {}  # by index
        self.referenced: list[int] = []  # indexes that an anchor, watermark or snapshot refers to

    @property
    def live(self) -> list[Segment]:
        return [s for s in self.segments if s.state == "live"]

    @property
    def is_sole_voter(self) -> bool:
        """Whether the last intact configuration lets the node elect itself."""
        return bool(self.configs) and self.configs[max(self.configs)] == {self.incarnation}

    @property
    def has_other_voters(self) -> bool:
        if self.configs or self.mark["epoch"]:
            return bool(self.mark.get("shared") or (self.configs and not self.is_sole_voter))
        # Since 0.4, a single node has the same ID for its cluster and its incarnation.
        return self.cluster != self.incarnation

    @property
    def remedy(self) -> str:
        """What to do about lost data. On a member, a restore would create a second cluster."""
        return REPLACE if self.has_other_voters else RESTORE

    # ----------------------------------------------------------------------------- verification
    def verify(self, has_meta: bool, names: list[str], snapshots: list[str]) -> Verification:
        """Verify the files listed in log/ and snapshot/. A read error stops with one finding."""
        try:
            self.read_meta(has_meta, names + snapshots)
            self.read_snapshots(snapshots)
            for epoch in sorted(int(n[:16], 16) for n in names if SEGMENT_NAME.fullmatch(n)):
                if epoch > EPOCH_MAX:
                    self.report(
                        Severity.CORRUPT,
                        f"log/{epoch:016x}.seg",
                        "is not a segment of this node",
                        "move it out of the directory",
                    )
                else:
                    self.read_head(epoch)
            self.drop_unsynced_cache()
            if self.identify():
                self.mark_dead()
                self.walk()
                self.conclude()
        except OSError as error:
            self.gone = not os.path.lexists(error.filename or self.path)
            file = os.fsdecode(error.filename or self.path).removeprefix(
                os.fsdecode(self.path) + "/"
            )
            self.report(
                Severity.UNREADABLE,
                file,
                f"could not be read: {error.strerror}",
                RESCUE
                if error.errno == errno.EIO
                else "check the path, permissions and disk; symbolic links are not followed",
            )
        for name in names:
            if not (SEGMENT_NAME.fullmatch(name) or f"log/{name}" in times.NAMES):
                self.report_other_file(f"log/{name}")
        return self

    # ------------------------------------------------------------------ headers and watermarks
    def read_head(self, epoch: int) -> None:
        s = Segment(epoch, f"log/{epoch:016x}.seg")
        s.size, (*pages, records) = self.pages(s.name, 4)
        s.fault, s.header = header(pages[0])
        s.first_record_index = index_of(records)
        s.marks = [mark(page) for page in pages[1:]]
        for fields in s.marks:
            if fields is not None and fields["sequence"] > self.mark["sequence"]:
                self.mark = fields
        self.segments.append(s)
        if s.fault == OK:
            self.check_unused_bytes(s.name, pages[0], 0, HEADER_BYTES)
        for number, page in enumerate(pages[1:], 1):
            if s.marks[number - 1] is not None:
                self.check_unused_bytes(s.name, page, number, MARK_BYTES)
            elif page != ZEROS:
                s.bad_marks.append(number * PAGE)

    def drop_unsynced_cache(self) -> None:
        """Reread possibly unsynced segments from disk. After a failed sync the cache may differ."""
        for s in self.segments:
            if s.epoch >= self.mark["epoch"]:
                with self.opened(s.name) as fd:
                    self.reader.drop(fd, s.size)
                    s.fault, s.header = header(self.reader.read(fd, PAGE, 0))

    def identify(self) -> bool:
        """Identify the log's owner from `meta` or the first valid header. False if neither."""
        fields = self.meta or next((s.header for s in self.segments if s.fault == OK), None)
        if fields is None:
            return False
        self.cluster = fields["cluster"]
        self.incarnation = fields["incarnation"]
        self.crc = first_crc(self.cluster)
        self.positions[0] = Position(0, self.crc, SEGMENT_DATA)
        anchors = (
            s.anchor.entry if self.is_ours(s) else max(s.first_record_index, 1) - 1
            for s in self.segments
        )
        self.referenced = sorted({self.mark["index"], self.base.entry, *anchors})
        return True

    def is_ours(self, s: Segment) -> bool:
        return s.fault == OK and (
            s.header["cluster"],
            s.header["incarnation"],
            s.header["epoch"],
        ) == (self.cluster, self.incarnation, s.epoch)

    def mark_dead(self) -> None:
        """Mark the segments that a newer, synced anchor fully supersedes."""
        lowest = MAX_INDEX
        for s in reversed(self.segments):
            if s.epoch <= self.mark["epoch"] and self.is_ours(s):
                if s.anchor.entry >= lowest:
                    s.state = "dead"
                lowest = min(lowest, s.anchor.entry)

    # ------------------------------------------------------------------------------- the chain
    def walk(self) -> None:
        earlier_findings = len(self.findings)
        states = [s.state for s in self.segments]
        if not self.follow(self.segments):
            return
        if self.base.entry and not self.contains(self.base):
            for i, s in enumerate(self.segments):
                if states[i] != "dead" and self.find_resume_offset(s):
                    del self.findings[earlier_findings:]
                    self.suspects.clear()
                    for j, other in enumerate(self.segments):
                        other.state = "dead" if j < i else states[j]
                    if not self.resume_in(s) or not self.follow(self.segments[i + 1 :]):
                        return
                    break
        if self.mark["epoch"] and not any(s.epoch == self.mark["epoch"] for s in self.segments):
            self.suspects.append(
                Suspect(
                    f"log/{self.mark['epoch']:016x}.seg",
                    f"is missing, but entries up to {self.mark['index']} were synced to it",
                )
            )
        if self.base.entry and not self.contains(self.base):
            for s in self.live:
                s.state = "dead"
            if self.last:
                self.report(
                    Severity.REPAIRABLE,
                    "log",
                    f"ends at entry {self.last} and does not "
                    f"lead to the snapshot at entry {self.base.entry}; the node will continue "
                    "from the snapshot",
                )
            self.restart(self.base)

    def follow(self, segments: list[Segment]) -> bool:
        """Verify the segments in order. Return False if one of them stops verification."""
        for s in segments:
            if s.state != "dead":
                with self.opened(s.name) as fd:
                    if not self.verify_segment(s, fd):
                        return False
        return True

    def find_resume_offset(self, s: Segment) -> bool:
        """Search `s` for the entry after the snapshot, set `s.start`, and return whether found."""
        if s.state == "prepared":
            return False
        with self.opened(s.name) as fd:
            s.start = self.reader.find(fd, s.size, *self.base) or SEGMENT_DATA
        return s.start > SEGMENT_DATA

    def resume_in(self, s: Segment) -> bool:
        last = max(old.last for old in self.segments if old.epoch <= s.epoch)
        self.report(
            Severity.REPAIRABLE,
            s.name,
            f"is damaged after entry {last}, but a snapshot "
            f"covers entries up to {self.base.entry}; the node will continue from there",
            "no action needed: a later snapshot removes the file",
            offset=s.end,
            index=last + 1,
        )
        self.restart(self.base)
        self.positions[self.base.entry] = Position(self.base.term, self.base.crc, s.start)
        s.set_anchor(self.base)
        if s.fault:
            s.header["size"] = s.size
        s.state = "live"
        with self.opened(s.name) as fd:
            self.scan(s, fd)
        return self.verify_end(s)

    def verify_segment(self, s: Segment, fd: int) -> bool:
        """Verify one segment. Return False if later segments cannot be verified."""
        is_synced = s.epoch <= self.mark["epoch"]
        if s.fault == NEWER:
            s.state = "newer"
            self.report(Severity.UNREADABLE, s.name, "has a newer format", UPGRADE, offset=0)
            return False
        if s.fault == OK and not self.is_ours(s):
            s.state = "foreign"
            self.report(
                Severity.CORRUPT,
                s.name,
                "belongs to another node, cluster or log position",
                "move it out of the directory",
                offset=0,
            )
            self.broken = True
            return True
        if s.fault == BLANK:
            s.stray_at = self.reader.first_not_zero(fd, 0, s.size)
            s.state = "blank"
            if (
                s is self.segments[-1]
                and s.stray_at < 0
                and s.size >= SEGMENT_DATA
                and s.size % PAGE == 0
                and not is_synced
            ):
                s.state = "prepared"
                return True
        if s.fault and is_synced:
            self.rebuild_header(s, fd)
        if s.fault == OK and not self.contains(s.anchor) and self.can_restart_at(s):
            for old in self.live:
                old.state = "dead"
            self.restart(s.anchor)
        if s.fault or not (self.broken or self.contains(s.anchor)):
            self.reject(s, is_synced)
            return True
        s.state = "live"
        if self.broken:
            self.is_fully_verified = False
        self.broken = False
        self.truncate_to(s.anchor)
        self.scan(s, fd)
        return self.verify_end(s)

    def rebuild_header(self, s: Segment, fd: int) -> None:
        """Rebuild a damaged header from the first record, whose checksum chains it to the log."""
        anchor = s.first_record_index - 1
        r = self.reader
        if self.broken or anchor not in self.positions or anchor > self.last:
            return
        term, crc, _ = self.positions[anchor]
        r.start(fd, s.size, anchor, term, crc)
        r.follow(s.first_record_index, 1)
        if r.index == s.first_record_index:
            s.header = {
                "size": s.size,
                "cluster": self.cluster,
                "incarnation": self.incarnation,
                "epoch": s.epoch,
                "anchor_index": anchor,
                "anchor_term": term,
                "anchor_crc": crc,
            }
            s.fault = OK
            s.headless = True
            self.report(
                Severity.REPAIRABLE,
                s.name,
                "its header is damaged, but its records "
                f"continue the log after entry {anchor}; the header will be rewritten at "
                "startup",
                offset=0,
            )

    def contains(self, anchor: Anchor) -> bool:
        """Return whether the chain contains this entry."""
        found = self.positions.get(anchor.entry)
        return (
            anchor.entry <= self.last
            and found is not None
            and (found.term, found.crc) == (anchor.term, anchor.crc)
        )

    def can_restart_at(self, s: Segment) -> bool:
        """Return whether the snapshot covers everything missing before this segment."""
        return (
            self.base.entry > 0
            and not self.contains(self.base)
            and (s.anchor.entry < self.base.entry or s.anchor == self.base)
        )

    def restart(self, anchor: Anchor) -> None:
        self.last, self.term, self.crc = anchor
        self.positions = {anchor.entry: Position(anchor.term, anchor.crc, SEGMENT_DATA)}
        self.broken = False
        self.is_fully_verified = True

    def reject(self, s: Segment, is_synced: bool) -> None:
        """Handle a segment that does not continue the chain. If it was synced, that is damage."""
        what = "its header is damaged" if s.fault else "its header does not continue the log"
        if is_synced and (s.fault != BLANK or s.epoch == self.mark["epoch"]):
            s.state = "damaged" if s.fault else "out of place"
            self.suspects.append(self.describe_gap(s))
            self.broken = True
        elif s.fault != BLANK:
            s.state = "left out"
            self.report(
                Severity.REPAIRABLE,
                s.name,
                f"{what}, and there is no evidence that it was ever synced; will be "
                "removed at startup",
                "no action needed if the machine lost power or the "
                f"node was killed; otherwise {self.remedy}",
                offset=0,
            )
        elif s.stray_at >= 0 or s.size < SEGMENT_DATA:
            what = "but its contents are not" if s.stray_at >= 0 else "and it is truncated"
            self.report(
                Severity.REPAIRABLE,
                s.name,
                f"its header is blank {what}; will be removed at startup",
                f"no action needed if the machine lost power; otherwise {self.remedy}",
                offset=0,
            )

    def describe_gap(self, s: Segment) -> Suspect:
        """Describe why this synced segment does not continue the chain."""
        evidence = f"entries up to {self.mark['index']} were synced"
        if s.fault:
            return Suspect(s.name, f"its header and first record are damaged, but {evidence}", 0)
        anchor = s.anchor.entry
        before = self.ended
        if before is not None and anchor > self.last:
            return Suspect(
                before.name,
                f"{before.missing}, but {os.path.basename(s.name)} continues "
                f"after entry {anchor}, and {evidence}",
                before.end,
                before.last + 1,
            )
        return Suspect(s.name, f"its header does not continue the log, but {evidence}", 0)

    def truncate_to(self, anchor: Anchor) -> None:
        """Discard the records that a newer anchor supersedes."""
        at = anchor.entry
        for s in self.live:
            s.kept = min(s.kept, at)
            if s.first > at + 1:
                s.state = "dead"
        self.positions = {i: position for i, position in self.positions.items() if i <= at}
        kept = max(at, self.base.entry)
        self.configs = {i: voters for i, voters in self.configs.items() if i <= kept}
        self.last, self.term, self.crc = anchor
        self.positions[at] = Position(anchor.term, anchor.crc, SEGMENT_DATA)

    def scan(self, s: Segment, fd: int) -> None:
        """Follow the chain through one segment, up to its end or the first bad record."""
        r = self.reader
        r.start(fd, s.length, self.last, self.term, self.crc, s.start)
        stops = [i for i in self.referenced if i > self.last] + [MAX_INDEX]
        at = 0
        for stop in stops:
            while r.follow(stop, BUDGET) and r.index < stop:
                self.progress(r.offset - at)
                at = r.offset
            if r.index == stop:
                self.positions[stop] = Position(r.term, r.crc, r.offset)
        self.last, self.term, self.crc = r.index, r.term, r.crc
        s.last = s.kept = r.index
        s.end = r.offset
        s.why = r.fault
        self.ended = s
        if self.is_fully_verified:
            self.note_config()
        if r.padding:
            self.report(Severity.FINE, s.name, "unused padding is not zero", offset=r.padding)
        if r.bad_payload:
            self.report_bad_payload(s)
        if s.why == END:
            s.stray_at = r.first_not_zero(fd, s.end, s.length)
        self.progress(s.size - at)

    def report_bad_payload(self, s: Segment) -> None:
        r = self.reader
        report = partial(self.report, offset=r.bad_payload_at, index=r.bad_payload)
        if r.newer:
            report(Severity.UNREADABLE, s.name, "its payload has a newer format", UPGRADE)
        else:
            means = "its checksum is valid, but its payload cannot be decoded"
            report(Severity.CORRUPT, s.name, means, f"report this as a bug; {self.remedy}")

    def verify_end(self, s: Segment) -> bool:
        """Check the segment's end against the newest watermark. Return False to stop verifying."""
        if s.why == KIND:
            self.report(
                Severity.UNREADABLE, s.name, FAULTS[KIND], UPGRADE, offset=s.end, index=s.last + 1
            )
            return False
        if s.epoch != self.mark["epoch"]:
            return True
        self.reaches_watermark = self.is_fully_verified and s.end >= self.mark["offset"]
        if s.end < self.mark["offset"]:
            self.suspects.append(
                Suspect(
                    s.name,
                    f"{s.missing}, but entries up to {self.mark['index']} were synced",
                    s.end,
                    s.last + 1,
                )
            )
            self.broken = True
        elif self.positions.get(self.mark["index"]) != (
            self.mark["term"],
            self.mark["crc"],
            self.mark["offset"],
        ):
            self.report(
                Severity.CORRUPT,
                s.name,
                "the newest sync watermark does not match the record at its position",
                f"report this as a bug; {self.remedy}",
                offset=self.mark["offset"],
                index=self.mark["index"],
            )
        return True

    def records(self, s: Segment, first: int, last: int) -> Iterator[StoredRecord | EndOfRecords]:
        """Yield records `first` to `last`, including dead ones, then an "end" item if reached."""
        r = self.reader
        with self.opened(s.name) as fd:
            r.start(fd, s.length, *s.anchor, s.start)
            while r.index < first - 1 and r.follow(first - 1, BUDGET):
                pass
            while r.index < last and (record := r.next() if r.fault == 0 else None):
                yield {
                    "type": "record",
                    **record,
                    "dead": s.state in ("live", "dead") and record["index"] > s.kept,
                }
            if r.fault:
                end = r.offset
                fault = r.fault
                stray_at = r.first_not_zero(fd, end, s.length)
                yield {
                    "type": "end",
                    "offset": end,
                    "after": max(r.index, s.anchor.entry),
                    "bytes_behind": None if stray_at < 0 else stray_at,
                    "why": FAULTS.get(fault, ""),
                }

    # ----------------------------------------------------------------------------- the summary
    def conclude(self) -> None:
        """Report the findings that depend on having read every file."""
        live = self.live
        self.report_damage()
        for s in self.segments:
            self.describe(s, bool(live) and s is live[-1])
            if s.state == "live" and s.epoch >= self.mark["epoch"]:
                for offset in s.bad_marks:
                    self.report(
                        Severity.REPAIRABLE,
                        s.name,
                        "a sync watermark is damaged; it is "
                        "ignored, and a later sync will rewrite it",
                        offset=offset,
                    )
        if self.meta and self.term > self.meta["term"]:
            self.meta = self.read_meta_again(self.meta)
            if self.term > self.meta["term"]:
                self.report(
                    Severity.CORRUPT,
                    "meta",
                    f"the log has term {self.term}, but `meta` "
                    f"only term {self.meta['term']}: this node's vote is lost",
                    "put the newer `meta` back",
                )
        if not self.meta or self.has_loss or self.verdict >= Severity.CORRUPT:
            return
        if self.last < self.meta["known"]:
            self.report_loss(
                "log",
                f"ends at entry {self.last}, but entry "
                f"{self.meta['known']} was on this disk when the hard state was saved: a "
                "segment is missing or truncated",
            )
        elif self.meta["term"] and not live and not self.base.entry:
            self.report(
                Severity.REPAIRABLE,
                "log",
                "is empty although the node reached term "
                f"{self.meta['term']}; the node will start with an empty log",
                f"if this node ever acknowledged a write, {self.remedy}",
            )

    def report_loss(
        self, file: str, means: str, offset: int | None = None, index: int | None = None
    ) -> None:
        """Report synced entries that no file has any more."""
        self.has_loss = True
        if self.has_other_voters and not self.is_sole_voter:
            self.report(Severity.REPAIRABLE, file, means, FETCH, offset=offset, index=index)
        else:
            self.report(Severity.CORRUPT, file, means, self.remedy, offset=offset, index=index)

    def report_damage(self) -> None:
        """Report damaged segments and snapshots. Each is repairable if the other covers it."""
        lost = (
            self.mark["index"] > self.base.entry
            and self.mark["term"] >= self.base.term
            and not self.reaches_watermark
        )
        for file, means, offset, index in self.suspects:
            if lost:
                self.report_loss(file, means, offset=offset, index=index)
            else:
                covered = f"{means}; a snapshot covers all of them"
                self.report(Severity.REPAIRABLE, file, covered, offset=offset, index=index)
        for file, means in self.damaged:
            if self.last < self.newest:
                self.report_loss(file, f"{means}, and the log lacks its entries")
            else:
                self.report(
                    Severity.REPAIRABLE, file, f"{means}; the node will skip it and replay the log"
                )

    def read_meta_again(self, known: dict[str, int]) -> dict[str, int]:
        """Reread `meta`: a running node may have saved a newer term since the first read."""
        _, pages = self.pages("meta", 2)
        valid = [fields for fault, fields in map(slot, pages) if fault == 0]
        return max([*valid, known], key=lambda fields: fields["sequence"])

    def describe(self, s: Segment, is_tail: bool) -> None:
        """Report a summary of the segment, and any bytes after its last record."""
        if s.state == "dead":
            self.report(
                Severity.FINE,
                s.name,
                "dead: a newer segment replaced all its entries; will be removed at startup",
            )
        elif s.state == "prepared":
            self.report(Severity.FINE, s.name, f"prepared: {s.size} preallocated bytes, unused")
        elif s.state == "blank" and s.stray_at < 0 and s.size >= SEGMENT_DATA:
            self.report(
                Severity.FINE,
                s.name,
                "blank: preallocated but never used; will be removed at startup",
            )
        if s.state != "live":
            return
        if s.size < s.length:
            self.report(
                Severity.REPAIRABLE,
                s.name,
                f"was truncated to {s.size} of {s.length} "
                "bytes; its length will be restored at startup",
            )
        elif s.size > s.length:
            self.report(
                Severity.FINE,
                s.name,
                f"{s.size - s.length} bytes were appended by another program; ignored",
                offset=s.length,
            )
        held = f"entries {s.first} to {s.kept}" if s.kept >= s.first else "no entries"
        dead = f", then {s.last - s.kept} dead ones" if s.last > s.kept else ""
        self.report(
            Severity.FINE,
            s.name,
            f"{held}{dead}, {s.size} bytes, anchored at entry "
            f"{s.first - 1} of term {s.header['anchor_term']}",
        )
        stray_at = s.stray_at if s.why == END else s.end
        if stray_at < 0 or (s.epoch == self.mark["epoch"] and s.end < self.mark["offset"]):
            return
        if not is_tail:
            self.report(
                Severity.FINE,
                s.name,
                "bytes after the last record are obsolete: the log continues in a newer segment",
                offset=stray_at,
            )
        elif s.why == END:
            self.report(
                Severity.REPAIRABLE,
                s.name,
                "stray bytes after the last record; the node "
                "will ignore them and continue in a new segment",
                offset=stray_at,
            )
        else:
            self.report(
                Severity.REPAIRABLE,
                s.name,
                f"a torn tail: it {FAULTS[s.why]} and is not "
                f"known to be synced; everything after entry {s.last} will be discarded "
                "at startup",
                f"no action needed if the node was killed or lost power; otherwise {self.remedy}",
                offset=s.end,
                index=s.last + 1,
            )

    def summary(self) -> dict[str, object]:
        """Return the totals and the verdict for the last line of the report."""
        live = [s for s in self.live if s.kept >= s.first]
        evidence = {k: self.mark[k] for k in ("sequence", "epoch", "index")}
        return {
            "snapshot": self.base.entry,
            "segments": len(self.segments),
            "first": live[0].first if live else 0,
            "last": self.last,
            "term": self.meta["term"] if self.meta else self.term,
            "mark": evidence if self.mark["epoch"] else None,
            "verdict": self.verdict.name.lower(),
            "means": VERDICTS[self.verdict],
        }


def index_of(page: bytes) -> int:
    """Return the index field of the record at the start of `page`."""
    return int.from_bytes(page[16:24], "little")
