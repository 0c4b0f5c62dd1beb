from collections.abc import Sequence

from dengine._core.store.kv import Pin

def page(
    pin: Pin, of: Sequence[object], part: int, limit: int, max_bytes: int
) -> tuple[list[object], bytes | None, bool]:
    """Return the items of a page, the bound that resumes the range, and whether it has ended."""
