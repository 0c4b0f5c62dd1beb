class Raft:
    """One node's Raft state machine. See raft.pxd."""

    @property
    def term(self) -> int: ...
    @property
    def leader(self) -> int:
        """The leader's id, or 0 if unknown."""
