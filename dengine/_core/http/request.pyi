def by_name(fields: list[tuple[bytes, bytes]]) -> dict[str, str]:
    """Return a request's headers by lowercase name. Repeated ones are joined with ", "."""

def query_parameters(query: str, names: tuple[str, ...]) -> dict[str, bytes]:
    """Decode a query. Raise RequestError for invalid escapes, and unknown or repeated names."""
