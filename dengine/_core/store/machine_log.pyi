class MachineLog:
    """The checkpointed state of the state machines and the later commands, numbered from 1."""

    count: int
    """The number of commands ever added."""
    state_number: int
    """The last command included in `state`."""
    state: bytes
    """The latest checkpoint; empty before the first."""
    taken: int
    released: int
    """The last command that the runner may take."""
    size: int
    """Total bytes of the commands after `state`."""
    def take(self, limit: int) -> list[bytes]:
        """Return the next commands, at most `limit`."""
    def replay(self) -> list[bytes]:
        """Return the commands after `state` that have already been taken."""
    def checkpoint(self, number: int, state: bytes) -> None:
        """Replace the commands up to `number`, which must have been taken, with `state`."""
