class Watchers:
    """The registry of a node's watchers."""

    @property
    def count(self) -> int:
        """The number of open watches."""
