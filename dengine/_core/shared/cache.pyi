class ReadCache:
    """The values that this process has read from one run of a node."""

    size: int
    pins_with_reads: bool
    def __init__(self, fd: int = -1, limit: int = 0, pins_with_reads: bool = False) -> None:
        """Map the node's change counters from `fd`. Without one, the cache stays empty."""
    @property
    def revision(self) -> int | None:
        """The node's revision, or None if it has stopped."""
