class Watcher:
    @property
    def revision(self) -> int:
        """The revision up to which all events have been consumed.

        An event counts as consumed once the next one is requested. A new watch with
        `since=watch.revision` resumes without gaps or duplicates.
        """

class Watchers:
    """The registry of a node's watchers."""

    @property
    def count(self) -> int:
        """The number of open watches."""
    def count_native(self) -> int:
        """Return the number of open watchers, except for those of the etcd port."""
