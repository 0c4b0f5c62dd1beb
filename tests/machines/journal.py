"""A state machine whose program can be broken on single nodes. Release 0.3 can run it too."""

from __future__ import annotations

import os
from zlib import crc32

import dengine

BROKEN = "broken"  # while this file is in a node's directory, fragile commands fail


class Journal(dengine.Machine):
    """Each result, and whether a command is refused, depends on all earlier successes."""

    def __init__(self) -> None:
        self.entries: list[int] = []
        self.checksum = 0

    @dengine.command
    def add(self, entry: int, fragile: bool) -> int:
        checksum = chained(self.checksum, entry)
        if checksum % 8 == 0:
            raise dengine.Refused("unlucky")
        self.entries.append(entry)
        if fragile and os.path.exists(BROKEN):
            raise ImportError("this node lacks a module")
        self.checksum = checksum
        return checksum

    @dengine.query
    def head(self) -> int:
        return self.checksum

    @dengine.query
    def all(self) -> list[int]:
        return self.entries


def chained(checksum: int, entry: int) -> int:
    return crc32(b"%d" % entry, checksum)
