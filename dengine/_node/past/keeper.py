"""What a node in an event loop does for its past: it records times, and knows its reach."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from dengine._core.node import status
from dengine._core.node.replay import position
from dengine._node.past import files
from dengine._node.past.times import KNOWN_MS
from dengine._system.clock import monotonic

if TYPE_CHECKING:
    from dengine._core.node.driver import Driver
    from dengine._core.node.replay import Position
    from dengine._model.node_status import Reach
    from dengine._node.datadir import Directory

WRITTEN_S = 2.0  # for the entries that a follower has applied to reach its files
POLL_S = 0.005


class Keeper:
    """It uses the disk only in another thread, so that a disk that hangs does not stop the loop."""

    def __init__(self, directory: Directory, driver: Driver) -> None:
        self.directory = directory
        self.driver = driver
        self.reach: Reach | None = None
        self.reach_for: object = None  # the files that it was determined from
        self.commit = 0  # the leader's, at the previous check that found this node connected
        self.connected_at = -inf
        self.writing: asyncio.Future[None] | None = None

    def check(self) -> None:
        """Call this several times a second."""
        times = self.directory.times
        if not times.is_due():
            return
        node = self.note()
        is_outdated = self.reach_for != files_of(node)
        if (times.unwritten or is_outdated) and (self.writing is None or self.writing.done()):
            with suppress(RuntimeError):  # no thread can be started; the samples wait
                self.writing = asyncio.get_running_loop().run_in_executor(None, self.write, node)

    def note(self) -> Position:
        """Take a sample if the node is current."""
        node = position(self.driver)
        if self.is_current(node):
            self.directory.times.note(node["revision"])
        return node

    def close(self) -> None:
        if self.directory.serving:
            self.note()
            self.directory.times.queue_last()
            self.directory.write_times()

    def is_current(self, node: Position) -> bool:
        """Return whether this node has what its leader had committed at the previous check.

        A follower must have been connected then too, since after a pause it first reads old news.
        """
        is_leader = status.is_primary(self.driver)
        if not (is_leader or status.is_replica(self.driver)):
            return False
        was_connected = monotonic() - self.connected_at < KNOWN_MS / 1000
        commit = self.commit if was_connected else node["commit"]
        self.commit, self.connected_at = node["commit"], monotonic()
        return (is_leader or was_connected) and node["applied"] >= commit

    def known_reach(self) -> Reach | None:
        if self.reach_for is None and self.directory.serving:  # it has only just started
            self.write(position(self.driver))
        return self.reach

    def write(self, node: Position) -> None:
        directory = self.directory
        with directory.times.lock, suppress(OSError):
            directory.write_times()
            is_known = self.reach is not None and self.reach["time"] is not None
            if (is_known and self.reach_for == files_of(node)) or directory.is_closed:
                return
            self.reach_for = files_of(node)
            contents = files.of_running(directory.files, node, False)
            self.reach = None
            for base in contents["bases"][:1]:
                timeline = files.timeline(partial(files.read, directory.files), contents)
                time_ms, _ = timeline.first_from(base["revision"]) or (None, 0)
                self.reach = {"revision": base["revision"], "time": time_ms and time_ms / 1000}

    async def describe(self, is_current: bool) -> files.Contents:
        """`is_current` says that a linearizable read has just succeeded."""
        node, times = position(self.driver), self.directory.times
        if is_current:
            times.note(node["revision"])
        times.queue_last()
        end = monotonic() + WRITTEN_S
        while node["written"] < node["applied"] and monotonic() < end:
            await asyncio.sleep(POLL_S)
            node["written"] = position(self.driver)["written"]

        def list_files() -> files.Contents:
            self.directory.write_times()
            return files.of_running(self.directory.files, node, is_current)

        return await asyncio.to_thread(list_files)


def files_of(node: Position) -> object:
    return node["first"], node["keep"], node["snapshot"]
