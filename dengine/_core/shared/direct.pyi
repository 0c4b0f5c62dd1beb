class NodeMemory:
    """The memory of one run of a node, as an attached process maps it."""

    def __init__(self, table: int = -1, same_layout: bool = False) -> None:
        """Map the node's table from a descriptor. Without one, there is nothing to read."""
    def map(self, store: int) -> None:
        """Map the node's store from a descriptor, unless the process's limits forbid it."""
    def unmap(self) -> None:
        """Stop reading the store. If the node has died, free its memory for all processes."""
    def unmap_if_dead(self) -> None: ...
    @property
    def is_mapped(self) -> bool: ...
    @property
    def applied(self) -> int:
        """The node's applied index, also after its process has ended."""

    @property
    def revision(self) -> int | None:
        """The node's revision, or None if it has to be asked."""
