from collections.abc import Callable

from dengine._core.base.interfaces import Work

class Snapshots:
    on_snapshot: Callable[[Work], None] | None
