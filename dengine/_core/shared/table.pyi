from dengine._core.node.driver import Driver

class NodeTable:
    """A node's change counters. Create and close it in the thread that runs the node."""

    fd: int
    def __init__(self, driver: Driver) -> None: ...
    def close(self) -> None:
        """Invalidate all caches for good. Call this before the directory is unlocked."""
