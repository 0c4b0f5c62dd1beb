"""SharedStore: a Store whose node runs in another process. See dengine/_shared/."""

from __future__ import annotations

import os
from collections.abc import Collection
from typing import Any

import dengine
from dengine._api._sync import Database
from dengine._api.backend import RangePart, WatchedKeys
from dengine._api.docstrings import copy_docstrings
from dengine._api.interfaces import Watch
from dengine._embedded.ranges import Range
from dengine._model.arguments import RangeArguments
from dengine._model.types import Consistency
from dengine._shared.attachment import TIMEOUT_S, Attachment
from dengine._shared.backend._sync import SharedBackend
from dengine._shared.calls import open_attachment
from dengine.store._base import VIEWS, BaseStore
from dengine.store._views import PinnedRange, View

SNAPSHOT_S = 86_400.0


class SharedStore(SharedBackend, BaseStore):
    """What `dengine.open(directory, shared=True)` returns. See `Store` for its methods."""

    def __init__(self, attachment: Attachment) -> None:
        attachment.usable = True
        attachment.closed = "the store is closed"
        open_attachment(attachment)
        self._bind(attachment)

    def _bind(self, attachment: Attachment) -> None:
        options = attachment.options
        configured_s = options.settings["http"]["request_timeout_ms"] / 1000
        timeout = TIMEOUT_S if options.from_directory else configured_s
        self._attach(attachment, blocking=True, timeout=timeout, policy="linearizable")
        self._renewers = {}

    def __repr__(self) -> str:
        state = "shared" if self._attachment.usable else "closed"
        return f"<dengine.Store {self._attachment.directory!r}: {state}>"

    def check(self) -> None:
        """Raise ClosedError or ForkedError if the store is unusable."""
        self._attachment.check()

    def __len__(self) -> int:
        return self._call("state", convert=dengine._shared.messages.StoreState._make).keys

    @property
    def revision(self) -> int:
        """The revision of the latest write."""
        return self._call("state", convert=dengine._shared.messages.StoreState._make).revision

    def _renew(self, ids: Collection[int], timeout: float) -> list[int]:
        return self._call("renew", list(ids), convert=list, timeout=timeout)

    def _iterate(
        self,
        part: RangePart,
        of: RangeArguments,
        consistency: Consistency | None,
        timeout: float | None,
    ) -> View[Any]:
        view = VIEWS[part]
        if found := self._direct_range(of, view._part, consistency, timeout):
            rows, _ = found
            return view(dengine._shared.pins.WholeRange(rows))
        pin = dengine._shared.pins.RemotePin(self, timeout).take_with_page(
            of, view._part, consistency
        )
        if pin.page is not None and pin.page.is_last:
            return view(dengine._shared.pins.WholeRange(pin.page.rows))
        return view(PinnedRange(pin, Range(*of)))

    def _watch(
        self, keys: WatchedKeys, since: int | None, previous: bool, timeout: float | None
    ) -> Watch:
        return dengine._shared.streams.SharedWatch(self, keys, since, previous, timeout)

    def snapshot(self) -> str:
        """Write a snapshot and return the path of the file, which `dengine restore` accepts."""
        name = self._call("snapshot", convert=str, timeout=SNAPSHOT_S)
        self._attachment.check_directory()
        return os.path.join(self._attachment.directory, "snapshot", name)

    def close(self) -> None:
        self._attachment.close()
        self._join_renewer()


copy_docstrings(Database, SharedStore)
