from typing import Any

from dengine._core.store.kv import Pin

def page(pin: Pin, of: list[Any], part: int, limit: int, max_bytes: int) -> tuple[Any, ...]:
    """Return the items of a page, the bound that resumes the range, and whether it has ended."""
