from dengine._model.outcomes import PackedOperations
from dengine._model.types import Bytes

def build_delete_range(
    prefix: Bytes | None, start: Bytes | None, end: Bytes | None, limit: int | None
) -> bytes:
    """Encode a command that deletes the first `limit` keys of a range."""

def build_txn(
    compare: PackedOperations,
    then: PackedOperations,
    otherwise: PackedOperations,
    takes_pairs: bool = False,
) -> bytes:
    """Encode a transaction. Comparisons and operations are dicts, as in the JSON body of /txn.

    A pair, which needs `takes_pairs`, gives the same command as the dict that it stands for. So a
    retry is recognized in either form.
    """

def with_idempotency_key(command: bytes, idempotency: bytes) -> bytes:
    """Add an Idempotency-Key to a command. Equal commands count as the same request."""

def check_put(key_size: int, value_size: int, key_bytes: int, value_bytes: int) -> None:
    """Raise TooLargeError if a key or a value exceeds the configured limit."""

def check_puts(command: bytes, key_bytes: int, value_bytes: int) -> None:
    """Apply `check_put` to every key and value that a transaction may write.

    It may still read and delete longer keys, which were written under an earlier limit.
    """
