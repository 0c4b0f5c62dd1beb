"""A progress bar on stderr, shown only on a terminal and only after one second."""

from __future__ import annotations

import time

from rich.console import Console
from rich.progress import (
    BarColumn,
    DownloadColumn,
    MofNCompleteColumn,
    Progress,
    TextColumn,
    TransferSpeedColumn,
)

AFTER_S = 1.0


class Bar:
    """Tracks progress toward `total` bytes, if known. Call it with the size of each chunk."""

    def __init__(
        self, what: str, total: int | None, *, hidden: bool = False, in_bytes: bool = True
    ) -> None:
        self.console = Console(stderr=True)
        self.hidden = hidden or not self.console.is_terminal
        self.progress = Progress(
            TextColumn(what),
            BarColumn(),
            *([DownloadColumn(), TransferSpeedColumn()] if in_bytes else [MofNCompleteColumn()]),
            console=self.console,
            transient=True,
        )
        self.task = self.progress.add_task(what, total=total)
        self.begun = time.monotonic()

    def __call__(self, n: int) -> None:
        self.progress.advance(self.task, n)
        late = time.monotonic() - self.begun > AFTER_S
        if late and not (self.hidden or self.progress.live.is_started):
            self.progress.start()

    def __enter__(self) -> Bar:
        return self

    def __exit__(self, *_: object) -> None:
        if self.progress.live.is_started:
            self.progress.stop()
