from collections.abc import Callable

class Transfer:
    """Sends and receives snapshots between nodes."""

    has_space: Callable[[int], bool] | None
