def extend(capsule: object) -> None:
    """Replace the portable calls in the Io that `capsule` points to. Call it only once."""

def sealed_memory(size: int) -> int:
    """Return the descriptor of an anonymous file that cannot shrink."""
