"""Compares the memory in use with the node's limit."""

from collections.abc import Callable

class MemoryLimit:
    """The memory of one node, as of its last check."""

    on_warning: Callable[[str], None] | None

    def enable(
        self, configured: int, cgroups: list[tuple[bytes, list[bytes]]], machine: bytes
    ) -> None:
        """Measure against `configured` bytes, or if that is -1, against the limits of `cgroups`."""
