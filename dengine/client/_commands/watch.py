"""A watch over HTTP: what the stream of a node says, and where the next node is to go on.

Decides when a stream counts as lost, and when the changes that it needs as gone. Does not wait.
"""
from __future__ import annotations

import json
import os
import time
from binascii import a2b_base64
from collections import deque
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from dengine import errors
from dengine._model.types import Bytes, as_bytes
from dengine.client._commands.kv import Request
from dengine.client._connection import MALFORMED, Answer, Lost, Rest, WrongPort

if TYPE_CHECKING:
    from dengine._core.base.interfaces import Event

AGAIN_S = 0.05  # after a stream that said nothing new; each time twice as long
AGAIN_MOST_S = 1.0
ASKED = 3  # at least so often, before changes count as gone: a proxy asks another node each time


class Feed:
    """Where a watch is, whichever node it is told by."""

    def __init__(self, key: Bytes | None, prefix: Bytes | None, start: Bytes | None,
                 end: Bytes | None, since: int | None, previous: bool, silence: float) -> None:
        """`silence`: so many seconds without a word, and another node is asked."""
        wanted = {"key": key, "prefix": prefix, "start": start, "end": end}
        self.query = [f"{name}={quote(as_bytes(value), safe='')}"
                      for name, value in wanted.items() if value is not None and len(value)]
        self.query += ["previous=1"] if previous else []
        self.silence = silence
        self.revision = since  # None: not known yet
        self.given = since or 0  # revision of the event that was given last
        self.rest: Rest | None = None  # of the stream; None: a node is to be asked
        self.heard = 0.0  # when it last said something, as time.monotonic()
        self.closed = False
        self._process = os.getpid()
        self.next_at = 0.0  # when a node may be asked, likewise
        self._pause = 0.0
        self._here: deque[tuple[int, Event | None]] = deque()  # None: nothing was changed
        self._cut: list[bytes] = []  # the beginning of a line
        self._said: dict[bytes, bytes] = {}  # the fields of an event that is not whole
        self._gone: dict[object, int] = {}  # who has what is needed no more; the oldest it has
        self._asked = 0  # how often that was said

    def is_inherited(self) -> bool:
        return self._process != os.getpid()

    def check_process(self) -> None:
        if self.is_inherited():
            raise errors.ForkedError("the watch was opened in the parent of this process: open a "
                                     "new one here, with since=watch.revision")

    # ------------------------------------------------------------------------------ what is asked
    def request(self) -> Request[Rest]:
        query = self.query + ([] if self.revision is None else [f"since={self.revision}"])
        return Request("GET", f"/watch?{'&'.join(query)}", "Accept: text/event-stream\r\n", b"",
                       _rest, streamed=True)

    def begin(self, rest: Rest) -> None:
        """This node tells it from now on. Raises CompactedError."""
        self.rest = rest
        self.heard = time.monotonic()
        self._cut, self._said = [], {}
        self.read()  # what came with the head shows at no descriptor

    # ------------------------------------------------------------------------------ what is given
    def begun(self) -> bool:
        """Does it know from where on it gives changes? A node says that first."""
        if self.revision is None and self._here:
            self.revision = self.given = self._here.popleft()[0]
        return self.revision is not None

    def next(self) -> Event | None:
        """An event that has come. None: it is to be waited for. Whoever asks has the one before."""
        self.revision = None if self.revision is None else max(self.revision, self.given)
        while self._here:
            revision, changes = self._here.popleft()
            if changes is None:
                self.revision = self.given = revision
                continue
            self.revision, self.given = revision - 1, revision
            return changes
        return None

    # ------------------------------------------------------------------------------ what is said
    def read(self) -> None:
        """Takes what can be read now. Raises CompactedError."""
        assert self.rest is not None
        try:
            part = self.rest.part()
        except (Lost, WrongPort):
            self.leave()
            return
        if part is None:
            return
        if not part:  # the node stops
            self.leave()
            return
        self.heard = time.monotonic()
        first, *lines = part.split(b"\n")
        self._cut.append(first)
        try:
            for line in lines:
                self._line(b"".join(self._cut))
                self._cut = [line]
                if self.rest is None:  # it was left
                    break
        except errors.Error:
            raise
        except MALFORMED:  # the next node goes on behind the last whole event
            self.leave()

    def silent_s(self) -> float:
        """Seconds that are left for the node to say something."""
        return self.heard + self.silence - time.monotonic()

    def pause_s(self) -> float:
        """Seconds until a node may be asked."""
        return max(0.0, self.next_at - time.monotonic())

    def leave(self) -> None:
        """Another node is asked next, if there is one. What came is given before."""
        if self.rest is not None:
            place = self.rest.owner
            self.rest.close()
            self.rest = None
            place.failed = time.monotonic()
            self.next_at = place.failed + self._pause
            self._pause = min(max(2 * self._pause, AGAIN_S), AGAIN_MOST_S)

    def close(self) -> None:
        self.closed = True
        self._here.clear()
        if self.rest is not None:
            self.rest.close()
            self.rest = None

    def _line(self, line: bytes) -> None:
        if line:
            name, _, value = line.partition(b": ")
            self._said[name] = value
            return
        said, self._said = self._said, {}
        if said.get(b"event") == b"compacted":
            self._compacted(int(json.loads(said[b"data"])["revision"]))
        elif b"id" in said:
            revision = int(said[b"id"])
            changes = _event(revision, json.loads(said[b"data"])) if b"data" in said else None
            if self.revision is not None and revision > self.revision:
                self._gone, self._asked, self._pause = {}, 0, 0.0
            self._here.append((revision, changes))

    def _compacted(self, oldest: int) -> None:
        """Another node may have what is needed: each one keeps its own history."""
        assert self.rest is not None
        place = self.rest.owner
        self._asked += 1
        known = place in self._gone
        self._gone[place] = min(oldest, self._gone.get(place, oldest))
        self.leave()
        if known and self._asked >= ASKED:
            revision, self._gone, self._asked = min(self._gone.values()), {}, 0
            raise errors.CompactedError(
                f"no node has all changes after revision {self.revision} any more, only those after"
                f" {revision}: nothing else was changed; read the keys again, and watch from the "
                "revision of that read", revision)


def _rest(answer: Answer) -> Rest:
    assert answer.rest is not None  # as was asked for
    return answer.rest


def _event(revision: int, changes: list[Any]) -> Event:
    from dengine._core.base.interfaces import (  # a client without a watch loads no core
        Change,
        Event,
    )

    return Event(revision, tuple(
        Change(_bytes(item, "key") or b"", _bytes(item, "value"), revision,
               _bytes(item, "previous")) for item in changes))


def _bytes(item: Any, name: str) -> bytes | None:
    """As text where it is UTF-8, else in base64; null where there is none."""
    text = item.get(name)
    if text is not None:
        return str(text).encode()
    return a2b_base64(item[f"{name}_base64"]) if f"{name}_base64" in item else None
