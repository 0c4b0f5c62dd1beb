from typing import TypeVar

from dengine._core.node.driver import Driver
from dengine._core.store.scan import Scan

T = TypeVar("T")

def page(scan: Scan[T], max_items: int, max_bytes: int, revision: int) -> bytes:
    """Encode the next items as the response to GET /kv.

    Stops after `max_items`, or after the item that brings the output to `max_bytes`.
    """

def lines(scan: Scan[T], max_items: int, max_bytes: int, export: Export | None = None) -> bytes:
    """Encode the next items as JSON objects, one per line. Stops as `page` does."""

class Export:
    """Makes `lines` skip the keys of locks, and encode the others as bodies of POST /kv.

    Create it together with the scan's pin. It pins the leases, since a later write to a key ends
    the lease that has its TTL.
    """

    def __init__(self, driver: Driver) -> None: ...
    def close(self) -> None:
        """Free the leases that only this object references. Releases the GIL."""
