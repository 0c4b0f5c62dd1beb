"""The audit log: one JSON line per membership, token or leadership change, and per backup.

Each line is written before the response is sent.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import time

log = logging.getLogger("dengine.audit")


class Audit:
    """A node's audit log. Lines go to `file`, or to the regular log if `file` is empty."""

    def __init__(self, node: int, file: str = "") -> None:
        self.node = node
        self.file = file

    async def record(
        self, who: str, peer: str, method: str, what: str, status: int, **details: object
    ) -> None:
        line = json.dumps(
            {
                "at": round(time.time(), 3),
                "node": self.node,
                "who": who or None,
                "from": peer,
                "method": method,
                "what": what,
                "status": status,
                **details,
            }
        )
        if not self.file:
            log.info("%s", line)
            return
        try:
            await asyncio.to_thread(self.write, line)
        except OSError as error:
            log.error(
                "cannot write to %s: %s; free up space or fix access.audit_file; audit record: %s",
                self.file,
                error.strerror,
                line,
            )

    def write(self, line: str) -> None:
        """Append a line. The file is reopened each time, so it can be rotated at any moment."""
        fd = os.open(self.file, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.write(fd, line.encode() + b"\n")
        finally:
            os.close(fd)
