class Deadlines:
    def current_ms(self) -> int | None:
        """Return the replicated time, or None if this node's may be far behind."""
