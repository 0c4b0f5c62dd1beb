"""The audit log: one JSON line per membership, token or leadership change, per backup or restore,
and per write under `access.audit_prefixes`.

A response waits for its line. Only that of a put depends on it; see _core/node/audit.pyx. Lines
that a node could not write before it stopped, and those of the offline commands, stay in the data
directory until the next start.

A thread writes the lines, so the node does not wait, and yet not even `kill -9` loses the line of
an acknowledged put. While the trail is blocked, new puts are refused rather than queued, since a
later delete, which must proceed, would overtake them.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from contextlib import suppress
from contextvars import ContextVar
from json.encoder import encode_basestring_ascii
from typing import TYPE_CHECKING, Any

from dengine._core.node.audit import WriteAudit
from dengine._model.json_fields import json_field
from dengine._security.audit_writer import PENDING_FILE, AuditWriter, Kind, append, log
from dengine._system.backend import fsync
from dengine._system.rate_limiter import LogRateLimiter, with_count
from dengine._system.unpatched import open

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine._system.files import Files
    from dengine.config._schema import Access

Change = tuple[bytes | None, bytes | None]  # a key, if it is known, and its new value
RESPONSE_WAIT_S = 1.0  # how long the response to an admin request waits for its line
CLOSE_WAIT_S = 3.0  # how long a closing node waits for a destination that makes progress
# This is the request that the current task is serving. It has an `origin` method.
request: ContextVar[Any] = ContextVar("request")


class Audit:
    """A node's audit log. Use it only in the node's thread."""

    def __init__(self, node: int, access: Access, files: Files) -> None:
        self._node = node
        self._access = access
        self._files = files
        self._writer = AuditWriter(access.audit_file)
        self._limiter = LogRateLimiter()
        self._resumed = 0  # lines 1 to this one are from PENDING_FILE, which still exists
        self._copied = 0  # the last line that was considered for a copy in the regular log
        self._dropped = 0  # lines that no `gap` line has reported yet

    def watch(self, driver: Driver) -> None:
        """Record the driver's writes under the audited prefixes, if there are any."""
        if prefixes := (*map(str.encode, self._access.audit_prefixes),):
            WriteAudit(driver, prefixes, current_origin, self._record_write, self._writer)
            self._writer.on_written = driver.resume

    def resume(self) -> None:
        """Write the lines that wait in the data directory. Call it before any other is recorded."""
        lines = []
        with suppress(OSError), open(PENDING_FILE, "rb", opener=self._files.open) as file:
            for text in file:
                # A power cut may have left half a line, which is skipped.
                with suppress(ValueError):
                    fields = json.loads(text)
                    if not self._access.audit_values:
                        fields = {name: fields[name] for name in fields if "value" not in name}
                    lines.append(json.dumps(fields))
        # The lines are added as puts, because lines of that kind are never dropped.
        self._writer.add(Kind.PUT, lines)
        self._resumed = len(lines)

    async def record(
        self, who: str, peer: str, method: str, what: str, status: int, **details: object
    ) -> None:
        line = line_of(self._node, who, peer, method=method, what=what, status=status, **details)
        await self._wait(self._add(Kind.ADMIN, [line]), RESPONSE_WAIT_S)

    def _record_write(
        self,
        who: str,
        peer: str,
        revision: int,
        changes: list[Change],
        is_retry: bool,
        has_put: bool,
    ) -> int:
        """A call of `json.dumps` for each line would let bulk writes delay the heartbeats."""
        head, lines = line_of(self._node, who, peer).removesuffix("}"), []
        has_values = self._access.audit_values and not is_retry
        for key, value in changes:
            method = "write" if key is None else "delete" if value is None else "put"
            tail = f", {field('value', value)}" if has_values and value is not None else ""
            lines.append(
                f'{head}, "method": "{"retry" if is_retry else method}", {field("key", key)}, '
                f'"revision": {revision}{tail}}}'
            )
        return self._add(Kind.PUT if has_put else Kind.DELETE, lines)

    def _add(self, kind: Kind, lines: list[str]) -> int:
        """Return the number of the last line."""
        if kind is Kind.PUT or self._writer.has_room(kind):
            self._writer.add(kind, lines)
        else:
            self._dropped += len(lines)
        return self._writer.added

    async def _wait(self, last_line: int, seconds: float) -> None:
        writer, end = self._writer, time.monotonic() + seconds
        while writer.written < last_line and not writer.is_stuck() and time.monotonic() < end:  # noqa: ASYNC110
            await asyncio.sleep(0.001)

    def check(self) -> None:
        """Report problems, and tidy up after them. Call it regularly."""
        self._writer.start()
        self._remove_resumed()
        if self._writer.is_stuck():
            self._report_stuck()
        else:
            self._record_gap()

    async def flush(self) -> None:
        await self._wait(self._writer.added, CLOSE_WAIT_S)

    def close(self) -> None:
        """Stop writing, and leave the remaining lines for the next start."""
        self._writer.close()
        self._record_gap()
        self._remove_resumed()
        if lines := [line for _, line in self._writer.unwritten(self._resumed)]:
            self._copy_to_log()
            if problem := leave_for_next_start(self._files, lines):
                log.error("%s", problem)

    def _remove_resumed(self) -> None:
        if 0 < self._resumed <= self._writer.written:
            self._resumed = 0
            # If the file cannot be removed, the next start repeats its lines.
            with suppress(OSError):
                self._files.remove(PENDING_FILE)

    def _record_gap(self) -> None:
        if self._dropped:
            line = line_of(self._node, "", "this process", method="gap", lines=self._dropped)
            self._writer.add(Kind.ADMIN, [line])
            self._dropped = 0

    def _report_stuck(self) -> None:
        file, error = self._writer.file, self._writer.error
        advice = "free up space or fix access.audit_file" if file else "check where the log goes"
        text = f"cannot write the audit trail to {file or 'the log'}: {error or 'it is blocked'}; "
        if self._access.audit_prefixes:
            text += "puts under access.audit_prefixes are refused; "
        if times := self._limiter.due(text):
            log.error("%s", with_count(text + advice, times))
        self._copy_to_log()

    def _copy_to_log(self) -> None:
        """Log what was acknowledged without its line in the file. No such line has a value."""
        unwritten, self._copied = self._writer.unwritten(self._copied), self._writer.added
        lines = [line for kind, line in unwritten if kind is not Kind.PUT]
        if lines and self._writer.file:
            log.error("not yet in %s: %s", self._writer.file, " ".join(lines))


def current_origin() -> tuple[str, str]:
    """Return the token and address behind the current task."""
    if (found := request.get(None)) is None:
        return "", "this process"
    _, token, address, _ = found.origin()
    return token, address


def line_of(node: int, who: str, peer: str, **fields: object) -> str:
    head = {"at": round(time.time(), 3), "node": node, "who": who or None, "from": peer}
    return json.dumps(head | fields)


def field(name: str, data: bytes | None) -> str:
    """Return a key or value as a member of a JSON object."""
    [(name, text)] = json_field(name, data).items()
    return f'"{name}": {encode_basestring_ascii(text) if isinstance(text, str) else "null"}'


def leave_for_next_start(files: Files, lines: list[str]) -> str:
    """Save lines in a data directory. Return the problem if that fails, and otherwise ""."""
    try:
        append(PENDING_FILE, lines, files.open)
        with files.opened(PENDING_FILE, os.O_WRONLY) as fd:
            fsync(fd)
        files.sync()
    except OSError as error:
        return (
            f"cannot save {len(lines)} lines of the audit trail in {files.path}: {error.strerror}"
        )
    return ""
