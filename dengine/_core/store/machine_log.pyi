class Orders:
    """What the state machines were asked to do, numbered from 1."""

    count: int
    """All that there ever were."""
    kept: int
    """So many of them are in `state`."""
    state: bytes
    """As `keep` was given it; empty before the first time."""
    taken: int
    told: int
    """Up to here they may be taken."""
    size: int
    """Bytes of all behind `state`."""
    def take(self, most: int) -> list[bytes]:
        """The next orders, at most so many."""
    def again(self) -> list[bytes]:
        """All orders behind `state` that were taken."""
    def keep(self, number: int, state: bytes) -> None:
        """This is the state after order `number`, which was taken."""
