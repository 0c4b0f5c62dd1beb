from typing import Any

from dengine._core.store.scan import Scan

def listing(scan: Scan[Any], max_items: int, max_bytes: int, lines: bool = False) -> bytes:
    """Encode the next items as JSON objects, separated by commas or, with `lines`, one per line.

    Stops after `max_items`, or after the item that brings the output to `max_bytes`.
    """
