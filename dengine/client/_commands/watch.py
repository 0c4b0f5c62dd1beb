"""Watches over HTTP: parses server-sent events and tracks the revision from which to resume."""

from __future__ import annotations

import json
import os
from collections import deque
from collections.abc import Awaitable, Callable

from dengine import errors
from dengine._api.backend import WatchedKeys
from dengine._model.arguments import as_bytes
from dengine._model.interrupts import pass_interrupt
from dengine._model.types import Change, Event
from dengine._system.clock import monotonic
from dengine.client._commands.kv import Request, query_of
from dengine.client._commands.ranges import bytes_in
from dengine.client._connection import (
    MALFORMED,
    ResponseStream,
    TransportError,
)

FIRST_BACKOFF_S = 0.05  # first backoff after a stream without progress; doubles each time
MAX_BACKOFF_S = 1.0
# The watch gives up only after this many "compacted" responses, because a busy proxy may pick the
# same node again.
COMPACTED_ATTEMPTS = 10

# Sends the request of a watch, each time that it connects.
Connect = Callable[[Request[ResponseStream]], ResponseStream]
AsyncConnect = Callable[[Request[ResponseStream]], Awaitable[ResponseStream]]


class WatchState:
    """The state of one watch across reconnections to different nodes. Never blocks."""

    def __init__(
        self, keys: WatchedKeys, since: int | None, previous: bool, silence: float
    ) -> None:
        """The watch switches to another node after `silence` seconds without data."""
        bounds = zip(("key", "prefix", "start", "end"), keys, strict=True)
        self.params = {
            name: as_bytes(value) for name, value in bounds if value is not None and len(value)
        }
        if previous:
            self.params["previous"] = b"1"
        self.silence = silence
        self.revision = since  # None until a node has reported it
        self.delivered = since or 0  # revision of the last event that was returned
        self.stream: ResponseStream | None = None  # None while disconnected
        self.last_data = 0.0  # monotonic() of the last data
        self.closed = False
        self._process = os.getpid()
        self.next_at = 0.0  # earliest time to reconnect
        self._backoff = 0.0
        self._changes: int | None = None  # `Cluster.changes` at the first connection
        self._skipped = -1  # see `skip_to`
        self._events: deque[tuple[int, Event | None]] = deque()  # None: progress without changes
        self._partial: list[bytes] = []  # the start of an incomplete line
        self._fields: dict[bytes, bytes] = {}  # the fields of an incomplete event
        # For each node that has compacted our revision, this is the oldest one that it has.
        self._oldest: dict[object, int] = {}
        self._compactions = 0  # "compacted" responses since the last progress

    def is_inherited(self) -> bool:
        return self._process != os.getpid()

    def check_process(self) -> None:
        if self.is_inherited():
            raise errors.ForkedError(
                "the watch was opened in the parent process; open a new one "
                "with since=watch.revision"
            )

    # --------------------------------------------------------------------------------- connecting
    def request(self) -> Request[ResponseStream]:
        params = self.params if self.revision is None else {**self.params, "since": self.revision}
        return Request(
            "GET",
            f"/watch?{query_of(params)}",
            "Accept: text/event-stream\r\n",
            b"",
            lambda response: response.stream,
            streamed=True,
        )

    def begin(self, stream: ResponseStream) -> None:
        """Start reading from a new stream. Raises CompactedError."""
        changes = stream.address.endpoint.cluster.changes
        if self._changes not in (None, changes):
            # The client has moved to another cluster, where the watch's revisions mean nothing.
            stream.close()
            raise errors.CompactedError(
                "the store was restored or replaced since this watch began; read the keys again "
                "and watch from the revision of that read",
                0,
            )
        self._changes = changes
        self.last_data = monotonic()
        self.stream = stream
        self._partial = []
        self._fields = {}
        self.read()  # poll does not report data that arrived with the headers

    # ------------------------------------------------------------------------------------- events
    def has_started(self) -> bool:
        """Return whether the start revision is known. It is the first thing that a node sends."""
        if self.revision is None and self._events:
            self.revision, _ = self._events.popleft()
            self.delivered = self.revision
        return self.revision is not None

    def skip_to(self, revision: int) -> None:
        """Ignore the changes up to `revision`, also when reconnecting. Call it before `next`."""
        self.revision = self.delivered = self._skipped = revision

    def next(self) -> Event | None:
        """Return a buffered event or None, and count the previous event as processed."""
        self.revision = None if self.revision is None else max(self.revision, self.delivered)
        while self._events:
            revision, changes = self._events.popleft()
            if revision <= self._skipped:
                continue
            if changes is None:
                self.revision = self.delivered = revision
                continue
            self.revision = revision - 1
            self.delivered = revision
            return changes
        return None

    # ------------------------------------------------------------------------------------ parsing
    def read(self) -> None:
        """Parse the data that is available now. Raises CompactedError."""
        try:
            self._read()
        except BaseException:  # Ctrl-C may have taken data with it, so resume on a new stream
            self.disconnect()
            raise

    def _read(self) -> None:
        assert self.stream is not None
        try:
            part = self.stream.read_chunk()
        except TransportError:
            self.disconnect()
            return
        if part is None:
            return
        if not part:  # the node is shutting down
            self.disconnect()
            return
        self.last_data = monotonic()
        first, *lines = part.split(b"\n")
        self._partial.append(first)
        try:
            for line in lines:
                self._parse_line(b"".join(self._partial))
                self._partial = [line]
                if self.stream is None:  # the line caused a disconnect
                    break
        except errors.Error:
            raise
        except MALFORMED as error:  # the next node resumes after the last complete event
            pass_interrupt(error)
            self.disconnect()
        # The stream has ended within this chunk, which poll would not report.
        if self.stream is not None and self.stream.has_ended():
            self.disconnect()

    def silent_s(self) -> float:
        """Return the seconds left before a silent node is abandoned."""
        return self.last_data + self.silence - monotonic()

    def pause_s(self) -> float:
        """Return the seconds left before the next reconnection."""
        return max(0.0, self.next_at - monotonic())

    def disconnect(self) -> None:
        """Drop the stream and prefer another node next time. Buffered events are kept."""
        if self.stream is not None:
            stream, self.stream = self.stream, None
            stream.close()
            if not self.closed:
                stream.address.mark_failed()
            self.next_at = monotonic() + self._backoff
            self._backoff = min(max(2 * self._backoff, FIRST_BACKOFF_S), MAX_BACKOFF_S)

    def close(self) -> None:
        self.closed = True
        self._events.clear()
        if self.stream is not None:
            self.stream.close()
            self.stream = None

    def _parse_line(self, line: bytes) -> None:
        if line:
            name, _, value = line.partition(b": ")
            self._fields[name] = value
            return
        fields, self._fields = self._fields, {}
        if fields.get(b"event") == b"compacted":
            self._compacted(int(json.loads(fields[b"data"])["revision"]))
        elif b"id" in fields:
            revision = int(fields[b"id"])
            changes = _event(revision, json.loads(fields[b"data"])) if b"data" in fields else None
            if self.revision is not None and revision > self.revision:
                self._oldest = {}
                self._compactions = 0
                self._backoff = 0.0
            self._events.append((revision, changes))

    def _compacted(self, oldest: int) -> None:
        """Try another node, since each keeps its own history. Raise once all have compacted."""
        assert self.stream is not None
        address = self.stream.address
        self._compactions += 1
        known = address in self._oldest
        self._oldest[address] = min(oldest, self._oldest.get(address, oldest))
        self.disconnect()
        if known and self._compactions >= COMPACTED_ATTEMPTS:
            revision = min(self._oldest.values())
            self._oldest = {}
            self._compactions = 0
            raise errors.CompactedError(
                f"the changes after revision {self.revision} have been compacted, and the nodes "
                f"keep only those after {revision}; read the keys again and watch from the "
                "revision of that read",
                revision,
            )
        # Reconnect at once, because the other nodes' histories move on meanwhile.
        self.next_at = 0.0


def _event(revision: int, changes: list[dict[str, str]]) -> Event:
    return Event(
        revision,
        tuple(
            Change(
                _bytes(item, "key") or b"",
                _bytes(item, "value"),
                revision,
                _bytes(item, "previous"),
            )
            for item in changes
        ),
    )


def _bytes(item: dict[str, str], name: str) -> bytes | None:
    """Return the field `name`, sent as text or base64, as bytes, or None if it is absent."""
    is_present = item.get(name) is not None or f"{name}_base64" in item
    return bytes_in(item, name) if is_present else None
