class Work:
    """An incremental task that runs in a background thread."""

    index: int
    size: int
    complete: bool
    def step(self) -> bool:
        """Do the next unit of work. Return False when finished; raise on failure."""
    def close(self) -> None: ...
