"""Lists and reads the files of a data directory that hold its past."""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING, NamedTuple, TypedDict

from dengine._core.inspect.reader import PAGE, header, mark
from dengine._core.node.replay import snapshot_header
from dengine._model.interrupts import ignoring
from dengine._node.past import times
from dengine.errors import CompactedError, FormatError, RequestError

if TYPE_CHECKING:
    from collections.abc import Callable

    from dengine._core.node.replay import Position
    from dengine._system.files import Files

SNAPSHOT = r"snapshot/[0-9a-f]{16}\.snap"
SEGMENT = r"log/[0-9a-f]{16}\.seg"
PIECE_BYTES = 8 << 20  # the most that one read returns
GONE = "the node has deleted a file of its past during this command; run the command again"


class Base(TypedDict):
    """A state from which the log continues."""

    name: str  # of a snapshot, or empty for the store before the first entry
    size: int
    index: int
    revision: int


class Segment(TypedDict):
    name: str
    anchor: list[int]  # the index, term and checksum of the entry before its first


class Contents(TypedDict):
    """What a directory has of the past. A node sends it as JSON."""

    cluster: int
    incarnation: int
    bases: list[Base]  # the oldest first
    segments: list[Segment]  # likewise; one with a lower anchor replaces the end of earlier ones
    times: list[str]
    last: int  # the entries up to here are committed and in the files
    is_closed: bool  # then so are all further ones that continue the log
    revision: int  # that of a running node
    is_current: bool  # it has every write that was acknowledged before it was asked
    memory_bytes: int  # about what the node's data takes


class Source(NamedTuple):
    """A directory or a node."""

    name: str
    describe: Callable[[], Contents]
    read: Callable[[str, int], bytes]  # takes a file's name and an offset, and returns a piece


def read(files: Files, name: str, offset: int, size: int = PIECE_BYTES) -> bytes:
    """Read a piece of a file of the past. Raise RequestError for any other, or if it is gone."""
    if not (re.fullmatch(f"{SNAPSHOT}|{SEGMENT}", name) or name in times.NAMES):
        raise RequestError("that is not the name of a snapshot, a segment or the record of times")
    try:
        with files.opened(name, os.O_RDONLY | os.O_NONBLOCK) as fd:
            return os.pread(fd, min(size, max(os.fstat(fd).st_size - offset, 0)), offset)
    except FileNotFoundError:
        raise CompactedError(GONE) from None


def timeline(read_piece: Callable[[str, int], bytes], contents: Contents) -> times.Timeline:
    parts = []
    for name in contents["times"]:
        data = b""
        with ignoring(CompactedError):  # it has just been renamed
            while len(piece := read_piece(name, len(data))) == PIECE_BYTES:
                data += piece
            parts.append(data + piece)
    return times.Timeline(parts, contents["incarnation"])


def of_running(files: Files, node: Position, is_current: bool) -> Contents:
    """Describe the directory of a node, which was at this position before the call."""
    last = min(node["applied"], node["written"])
    found = listed(files, node["cluster"], node["incarnation"], node["first"] - 1)
    found["bases"] = [each for each in found["bases"] if each["index"] <= last]
    found["last"] = last
    found["revision"] = node["revision"]
    found["is_current"] = is_current and last == node["applied"]
    found["memory_bytes"] = node["bytes"] + 100 * node["keys"]
    return found


def of_closed(files: Files, meta: dict[str, int]) -> Contents:
    """Describe a closed store. Raise FormatError for the directory of a cluster's member."""
    found = listed(files, meta["cluster"], meta["incarnation"], None)
    marks = [
        mark(page_of(files, each["name"], number))
        for each in found["segments"]
        for number in (1, 2)
    ]
    newest = max(filter(None, marks), key=lambda each: each["sequence"], default={})
    if newest.get("shared"):
        raise FormatError(
            f"{files.path} belongs to a member of a cluster, which cannot tell by itself what was "
            "committed; start its node, and read the past from there"
        )
    indexes = [each["index"] for each in found["bases"]]
    found["last"] = max(newest.get("index", 0), meta["known"], *indexes)
    found["is_closed"] = found["is_current"] = True
    return found


def listed(files: Files, cluster: int, incarnation: int, oldest: int | None) -> Contents:
    """List the segments from the anchor `oldest` on, and the states that they continue."""
    names = [
        f"{each}/{name}"
        for each in ("log", "snapshot")
        if files.stat(each)
        for name in files.names(each)
    ]
    segments: list[Segment] = []
    snapshots: list[Base] = []
    for name in names:
        if re.fullmatch(SEGMENT, name):
            fault, h = header(page_of(files, name, 0))
            if not fault and h["incarnation"] == incarnation and h["anchor_index"] >= (oldest or 0):
                anchor = [h["anchor_index"], h["anchor_term"], h["anchor_crc"]]
                segments.append({"name": name, "anchor": anchor})
        elif re.fullmatch(SNAPSHOT, name) and (found := files.stat(name)):
            index, revision = snapshot_header(page_of(files, name, 0))
            if name.endswith(f"/{index:016x}.snap"):  # otherwise its header is damaged
                snapshots.append(
                    {"name": name, "size": found.st_size, "index": index, "revision": revision}
                )
    if oldest is None:
        newest = snapshots[-1]["index"] if snapshots else 0
        oldest = min([newest, *(each["anchor"][0] for each in segments)])
    origin: Base = {"name": "", "size": 0, "index": 0, "revision": 0}
    return {
        "cluster": cluster,
        "incarnation": incarnation,
        "bases": [each for each in (origin, *snapshots) if each["index"] >= oldest],
        "segments": segments,
        "times": [each for each in times.NAMES if each in names],
        "last": 0,
        "is_closed": False,
        "revision": 0,
        "is_current": False,
        "memory_bytes": 0,
    }


def page_of(files: Files, name: str, number: int) -> bytes:
    """Return a page of a file, or zeros if a running node has deleted it."""
    with ignoring(CompactedError):
        return read(files, name, number * PAGE, PAGE).ljust(PAGE, b"\0")
    return bytes(PAGE)
