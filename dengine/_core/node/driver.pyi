import asyncio
from collections.abc import Callable

from dengine._core.base.interfaces import Work
from dengine._core.node.core import Core
from dengine._core.node.membership import Membership
from dengine._core.node.requests import Requests
from dengine._core.node.snapshots import Snapshots

class Turn:
    """The core of one node; `open.open_turn` makes it, `run` does what is due."""

    loop: asyncio.AbstractEventLoop | None
    on_results: Callable[[], None] | None
    on_orders: Callable[[], object] | None
    on_fatal: Callable[[Exception], None] | None
    on_role: Callable[[], None] | None
    def snapshot_ended(self, work: Work) -> None:
        """Whoever stepped it is done with it."""
    def is_cut_off(self) -> bool:
        """Returns whether this node has had no leader for so long that its data may be stale."""
    def go_on(self) -> None:
        """From any thread: whoever held the turn up does so no more."""
    @property
    def core(self) -> Core: ...
    @property
    def requests(self) -> Requests: ...
    @property
    def membership(self) -> Membership: ...
    @property
    def snapshots(self) -> Snapshots: ...
    @property
    def turns(self) -> int: ...
    def run(self) -> int:
        """One turn, in the thread that owns the core."""
