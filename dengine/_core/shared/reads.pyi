from collections.abc import Sequence

from dengine._core.node.driver import Driver
from dengine._core.store.kv import Pin

def range_size(pin: Pin, of: Sequence[object], part: int, limit: int) -> int: ...
def pinned_page(
    driver: Driver, pin: Pin, id: int, of: Sequence[object], part: int, limit: int, max_bytes: int
) -> tuple[object, ...]:
    """Return the fields of a `RowPage` (dengine/_shared/messages.py)."""
