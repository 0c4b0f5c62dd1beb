"""Who changed members, tokens or the lead, or took a backup: a line of JSON for each.

Decides what a line says and where it goes. A line is written before the answer is given.
"""
from __future__ import annotations

import asyncio
import json
import logging
import os
import time

log = logging.getLogger("dengine.audit")


class Audit:
    """Of one node. `file`: "" is its log."""

    def __init__(self, node: int, file: str = "") -> None:
        self.node = node
        self.file = file

    async def note(self, who: str, peer: str, method: str, what: str, status: int) -> None:
        line = json.dumps({"at": round(time.time(), 3), "node": self.node, "who": who or None,
                           "from": peer, "method": method, "what": what, "status": status})
        if not self.file:
            log.info("%s", line)
            return
        try:
            await asyncio.to_thread(self.write, line)
        except OSError as error:
            log.error("%s: %s; make room there, or correct access.audit_file; what was to be "
                      "written is %s", self.file, error.strerror, line)

    def write(self, line: str) -> None:
        """Opened for each line, so that the file may be moved away at any time."""
        fd = os.open(self.file, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.write(fd, line.encode() + b"\n")
        finally:
            os.close(fd)
