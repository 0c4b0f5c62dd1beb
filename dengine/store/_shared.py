"""SharedStore: a Store whose node runs in another process. See dengine/_shared/."""

from __future__ import annotations

import os
from typing import Any

from dengine._core.shared import calls
from dengine._model.arguments import check_watch
from dengine._model.types import Bytes
from dengine._recipes.interfaces import Batch, Watch
from dengine._recipes.leases import Renewer
from dengine._shared.attachment import Attachment
from dengine._shared.calls import NodeCalls
from dengine._shared.streams import SharedWatch
from dengine.store._base import BaseStore

TIMEOUT_S = 60.0  # of a request without a configuration, as for an unshared store
SNAPSHOT_S = 86_400.0
Batch.register(calls.Batch)


class SharedStore(NodeCalls, calls.StoreCalls, BaseStore):
    """What `dengine.open(directory, shared=True)` returns. See `Store` for its methods."""

    def __init__(self, attachment: Attachment) -> None:
        attachment.usable = True
        attachment.open()
        self._bind(attachment)

    def _bind(self, attachment: Attachment) -> None:
        options = attachment.options
        self._attach(
            attachment,
            True,
            TIMEOUT_S
            if options.from_directory
            else options.settings["http"]["request_timeout_ms"] / 1000,
            "linearizable",
        )
        self._renewer = Renewer()

    def __repr__(self) -> str:
        state = "shared" if self._attachment.usable else "closed"
        return f"<dengine.Store {self._attachment.directory!r}: {state}>"

    def check(self) -> None:
        self._attachment.check()

    def __len__(self) -> int:
        return int(self._call("state")[1])

    @property
    def revision(self) -> int:
        return int(self._call("state")[0])

    def watch(
        self,
        key: Bytes | None = None,
        *,
        prefix: Bytes | None = None,
        start: Bytes | None = None,
        end: Bytes | None = None,
        since: int | None = None,
        previous: bool = False,
        timeout: float | None = None,
    ) -> Watch:
        check_watch(key, prefix, start, end, since, timeout)
        return SharedWatch(self, (key, prefix, start, end), since, previous, timeout)

    def _lock_entry(self, key: bytes, timeout: float) -> Any:
        return self.item(key, timeout=timeout)

    def snapshot(self) -> str:
        name = self._call("snapshot", timeout=SNAPSHOT_S)
        self._attachment.check_directory()
        return os.path.join(self._attachment.directory, "snapshot", name)

    def close(self) -> None:
        self._attachment.close()
