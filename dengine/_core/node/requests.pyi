class Requests:
    value_bytes: int
    """The maximum size of a value in a write."""
