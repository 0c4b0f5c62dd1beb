from typing import TypeVar

from dengine._core.node.driver import Driver
from dengine._core.store.scan import Scan

T = TypeVar("T")

def listing(
    scan: Scan[T],
    max_items: int,
    max_bytes: int,
    lines: bool = False,
    export: Export | None = None,
) -> bytes:
    """Encode the next items as JSON objects, separated by commas or, with `lines`, one per line.

    Stops after `max_items`, or after the item that brings the output to `max_bytes`.
    """

class Export:
    """Makes `listing` skip the keys of locks, and encode the others as bodies of POST /kv.

    Create it together with the scan's pin. It pins the leases, since a later write to a key ends
    the lease that has its TTL.
    """

    def __init__(self, driver: Driver) -> None: ...
    def close(self) -> None:
        """Free the leases that only this object references. Releases the GIL."""
