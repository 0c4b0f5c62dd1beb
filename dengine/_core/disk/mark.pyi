from dengine._system.files import Files

class Mark:
    """The mark in an existing, empty file. It counts up from `first`."""

    def __init__(
        self, files: Files, name: str, first: int, valid_s: float, error: Exception
    ) -> None: ...
    def check(self) -> None:
        """Renew it if that was more than `valid_s` ago. Raise `error` if it is lost."""

    def renew(self) -> bool:
        """Return False if another has replaced or removed it, or may have."""

    def close(self) -> None:
        """Release the descriptor that the last renewal has reserved for the next."""
