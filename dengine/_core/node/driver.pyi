import asyncio
from collections.abc import Callable

from dengine._core.base.interfaces import Work
from dengine._core.disk.mark import Mark
from dengine._core.node.core import Core
from dengine._core.node.membership import Membership
from dengine._core.node.requests import Requests
from dengine._core.node.snapshots import Snapshots

class Driver:
    """Drives the core of one node. Created by `open.open_driver`."""

    loop: asyncio.AbstractEventLoop | None
    mark: Mark | None
    on_fatal: Callable[[Exception], None] | None
    on_role: Callable[[], None] | None
    def snapshot_ended(self, work: Work) -> None:
        """Report that a snapshot thread has finished `work`."""
    def resume(self) -> None:
        """Continue applying entries after backpressure. May be called from any thread."""
    @property
    def core(self) -> Core: ...
    @property
    def requests(self) -> Requests: ...
    @property
    def membership(self) -> Membership: ...
    @property
    def snapshots(self) -> Snapshots: ...
    def stop_outdated(self, witness: int) -> int:
        """Stop because that node knows a later state of this directory, and refuse all starts."""
    def run(self) -> int:
        """Run one step. Must be called from the thread that owns the core."""
