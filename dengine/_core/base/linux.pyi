def extend(capsule: object) -> None:
    """Replace the portable calls in the Io that `capsule` points to. Call it only once."""
