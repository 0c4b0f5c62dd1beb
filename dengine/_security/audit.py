"""The audit log: one JSON line per membership, token or leadership change, per backup, and per
write under `access.audit_prefixes`.

Each line is written before the response is sent.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import time
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from dengine._model.json_fields import json_field

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine.config._schema import Access

Change = tuple[bytes | None, bytes | None]  # a key, if it is known, and its new value
log = logging.getLogger("dengine.audit")
log.setLevel(log.level or logging.INFO)  # whatever the level of the other loggers
request: ContextVar[Any] = ContextVar("request")  # that this task is serving; it has an `origin`


def current_origin() -> tuple[str, str]:
    """Return the token and address behind the current task."""
    if (found := request.get(None)) is None:
        return "", "this process"
    _, token, address, _ = found.origin()
    return token, address


def audit_writes(driver: Driver, node: int, access: Access) -> None:
    from dengine._core.node.audit import WriteAudit  # rarely needed

    record = Audit(node, access.audit_file, access.audit_values).record_write
    WriteAudit(driver, (*map(str.encode, access.audit_prefixes),), current_origin, record)


class Audit:
    """A node's audit log. Lines go to `file`, or to the regular log if `file` is empty."""

    def __init__(self, node: int, file: str = "", has_values: bool = False) -> None:
        self.node = node
        self.file = file
        self.has_values = has_values

    async def record(
        self, who: str, peer: str, method: str, what: str, status: int, **details: object
    ) -> None:
        line = self.line(who, peer, method=method, what=what, status=status, **details)
        if self.file:
            await asyncio.to_thread(self.write, [line])
        else:
            self.write([line])

    def record_write(
        self, who: str, peer: str, revision: int, changes: list[Change], is_retry: bool
    ) -> None:
        """This blocks the node, as its responses cannot wait for a thread."""
        lines = []
        for key, value in changes:
            fields = json_field("key", key) | {"revision": revision}
            if self.has_values and value is not None and not is_retry:
                fields |= json_field("value", value)
            method = "write" if key is None else "delete" if value is None else "put"
            lines.append(self.line(who, peer, method="retry" if is_retry else method, **fields))
        self.write(lines)

    def line(self, who: str, peer: str, **fields: object) -> str:
        head = {"at": round(time.time(), 3), "node": self.node, "who": who or None, "from": peer}
        return json.dumps(head | fields)

    def write(self, lines: list[str]) -> None:
        """Append lines. The file is reopened each time, so it can be rotated at any moment."""
        if not self.file:
            for line in lines:  # without a handler, only warnings are printed
                log.log(logging.INFO if log.hasHandlers() else logging.WARNING, "%s", line)
            return
        try:
            with open(
                self.file, "a", opener=lambda path, flags: os.open(path, flags, 0o600)
            ) as file:
                file.write("".join(f"{line}\n" for line in lines))
        except OSError as error:
            log.error(
                "cannot write to %s: %s; free up space or fix access.audit_file; audit record: %s",
                self.file,
                error.strerror,
                " ".join(lines),
            )
