"""Compares the memory in use with the node's limit."""

from collections.abc import Callable

class MemoryLimit:
    """The memory of one node, as of its last check."""

    on_warning: Callable[[str], None] | None

    def enable(
        self, configured: int, cgroups: list[tuple[bytes, list[bytes]]], machine: bytes
    ) -> None:
        """Measure against `configured` bytes, or if that is -1, against the limits of `cgroups`."""
    @property
    def full(self) -> bool:
        """Whether there is no room for new data."""
    @property
    def critical(self) -> bool:
        """Whether half of the margin below the limit is used too."""
    @property
    def limit(self) -> int:
        """The limit in bytes, or 0 if there is none."""
    @property
    def used(self) -> int:
        """The bytes that count against the limit."""
