from dengine._model.types import Bytes

class Changes:
    """The changes of a batch, which are applied atomically and in order at one revision.

    Adding a change raises `TooLargeError` if the batch is full or the key or value is too large,
    `TypeError` for an unsupported type, and `RuntimeError` outside the `with` block. The earlier
    changes stay in the batch.
    """

    @property
    def revision(self) -> int:
        """The revision at which the batch was written, or 0 if nothing was written."""
    def __setitem__(self, key: Bytes, value: Bytes) -> None:
        """Add a put of `key` to the batch."""
    def __delitem__(self, key: Bytes) -> None:
        """Add a delete of `key` to the batch. The key need not exist."""
    def __len__(self) -> int:
        """Return the number of changes in the batch."""
