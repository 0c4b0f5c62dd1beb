"""Remembers roughly which keys were deleted when, for longer than the history does.

An etcd client resumes a watch after its last event, which may be far older than the history. It has
missed nothing if no key of its range was written or deleted since. The keys themselves show the
former, and this summary the latter. It may report a deletion that never happened, which cancels a
watch as compacted, but never hides one.
"""

from __future__ import annotations

import asyncio
import os
from bisect import bisect_right
from contextlib import suppress
from operator import itemgetter
from typing import TYPE_CHECKING, Final
from zlib import crc32

import msgspec

from dengine._core.calls import history
from dengine._model.names import DELETIONS_FILE
from dengine._server.etcd.native import (
    history_base,
)
from dengine._system.unpatched import open
from dengine.errors import Error

if TYPE_CHECKING:
    from dengine._core.calls.engine import LocalEngine
    from dengine._node.node import Node
    from dengine._server.etcd.ranges import Bounds

KEY_BYTES = 128  # keys are told apart only this far
# When there are more than MAX_SPANS spans, the older ones are merged into MERGED_SPANS.
MAX_SPANS, MERGED_SPANS = 8192, 512
# This many of the newest spans are never merged, so that they stay exact for a watch that
# reconnects.
RECENT_SPANS = 1024
POLL_S = 0.25  # between passes over the new changes
MAGIC = b"dgnedels"  # starts the file
# One or more deletions: their lowest and highest key, and their lowest and highest revision.
Span = tuple[bytes, bytes, int, int]
FIRST_KEY: Final = 0
OLDEST_REVISION: Final = 2


class Deletions:
    """`spans` cover every deletion after revision `start`, up to revision `end`."""

    def __init__(self, engine: LocalEngine) -> None:
        self.engine = engine
        self.start = self.end = 0
        self.spans: list[Span] = []

    def may_have(self, keys: Bounds, since: int, until: int) -> bool:
        """Return whether one of the keys may have been deleted after `since`, up to `until`."""
        low, high = keys.low[:KEY_BYTES], keys.high
        return (
            since < self.start
            or until > self.end
            or any(
                last >= low
                and (high is None or first < high)
                and newest > since
                and oldest <= until
                for first, last, oldest, newest in self.spans
            )
        )

    def advance(self) -> bool:
        """Take some more deletions from the history. Return whether others may follow."""
        revision, _, _, base = history.position(self.engine)
        if self.end < base:
            # The history has dropped changes that were not seen here, or the revision has jumped.
            self.start = self.end = base
            self.spans = []
        found, self.end = history.deletions(self.engine, self.end, KEY_BYTES)
        self.spans += found
        if len(self.spans) > MAX_SPANS:
            self.spans[:-RECENT_SPANS] = merged(
                sorted(self.spans[:-RECENT_SPANS], key=itemgetter(FIRST_KEY)), MERGED_SPANS
            )
        return self.end < revision

    def encode(self, cluster: bytes) -> bytes:
        body = msgspec.msgpack.encode((self.start, self.end, self.spans))
        return crc32(cluster + body).to_bytes(4, "little") + body

    def decode(self, cluster: bytes, data: bytes) -> None:
        """Adopt what precedes the history, unless `data` is damaged or from another cluster."""
        if data[:4] == crc32(cluster + data[4:]).to_bytes(4, "little"):
            start, end, spans = msgspec.msgpack.decode(data[4:], type=tuple[int, int, list[Span]])
            base = history_base(self.engine)
            self.start = min(start, base)
            self.end = min(end, base)
            self.spans = [span for span in spans if span[OLDEST_REVISION] <= base]


class Recorder:
    """Keeps a node's Deletions up to date, and saves them when it takes a snapshot or stops. The
    next start finds later ones in the log. The file is not synced, as losing it loses no data."""

    def __init__(self, deletions: Deletions, node: Node) -> None:
        self.deletions = deletions
        self.node = node
        self.cluster = node.status()["cluster_id"].encode()
        self.is_foreign = False  # another program has a file of that name
        with suppress(OSError), open(DELETIONS_FILE, "rb", opener=self.node.files.open) as file:
            if (head := file.read(len(MAGIC))) == MAGIC:
                deletions.decode(self.cluster, file.read())
            else:
                # A file that starts with zeros is not foreign, because a crash may leave it so.
                self.is_foreign = any(head)
        self.stopping: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.task = asyncio.create_task(self.run())

    async def run(self) -> None:
        saved = None  # the snapshot that the file covers
        # An Error means that the node has failed, which ends the recording.
        with suppress(Error):
            while True:
                status = self.node.status()
                is_last = self.stopping.done()
                while self.deletions.advance():  # noqa: ASYNC110 - it works between sleeps
                    await asyncio.sleep(0)
                if is_last or status["snapshot"] != saved:
                    await asyncio.to_thread(self.save, self.deletions.encode(self.cluster))
                    saved = status["snapshot"]
                if is_last:
                    return
                await asyncio.wait([self.stopping], timeout=POLL_S)

    async def stop(self) -> None:
        self.stopping.set_result(None)
        await self.task

    def save(self, data: bytes) -> None:
        if self.is_foreign:
            return
        with suppress(OSError), open(DELETIONS_FILE, "wb", opener=self.node.files.open) as file:
            file.write(MAGIC + data)


def merged(spans: list[Span], limit: int) -> list[Span]:
    """Cover sorted spans with at most `limit`. Sibling prefixes get equal shares of the limit, so
    that many deletions under one do not blur the others."""
    if len(spans) <= limit:
        return spans
    lowest, highest = spans[0][FIRST_KEY], spans[-1][FIRST_KEY]
    size = len(os.path.commonprefix([lowest, highest])) + 1  # noqa: RUF071 - not paths
    groups: list[list[Span]] = []
    end = 0
    while (at := end) < len(spans) and len(groups) <= limit:
        end = bisect_right(
            spans, spans[at][FIRST_KEY][:size], at, key=lambda span: span[FIRST_KEY][:size]
        )
        groups.append(spans[at:end])
    if not 1 < len(groups) <= limit:
        _, last, oldest, newest = zip(*spans, strict=True)
        return [(lowest, max(last), min(oldest), max(newest))]
    found: list[Span] = []
    for done, group in enumerate(sorted(groups, key=len)):
        found += merged(group, (limit - len(found)) // (len(groups) - done))
    return found
