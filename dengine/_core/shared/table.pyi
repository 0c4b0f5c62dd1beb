from dengine._core.node.driver import Driver

def share_stores(size: int, huge_pages: bool) -> None:
    """Keep this process's stores in a memory file of `size` bytes, unless it has had one already.

    Raises OSError.
    """

def discard_stores() -> None:
    """Free that file's memory, although other processes map it. No store may be used afterwards."""

class NodeTable:
    """Tells attached processes where the node's store is. Create it in the node's thread."""

    fds: list[int]  # of the table and, if processes may read it, of the store
    def __init__(self, driver: Driver) -> None: ...
    def close(self) -> None:
        """End direct reads for good. Call this before the directory is unlocked."""
