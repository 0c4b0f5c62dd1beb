class Watchers:
    """The registry of a node's watchers."""

    @property
    def count(self) -> int:
        """The number of open watches."""
    def count_native(self) -> int:
        """Return the number of open watchers, except for those of the etcd port."""
