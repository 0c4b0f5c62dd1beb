class Requests:
    value_bytes: int
    """The largest value that a write may have."""
