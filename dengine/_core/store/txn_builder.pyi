from dengine._model.arguments import Duration, LeaseOrId
from dengine._model.outcomes import Operations
from dengine._model.types import Bytes

_Fence = tuple[Bytes, int] | None  # lock name and fencing token

def build_put(
    key: Bytes,
    value: Bytes,
    if_revision: int | None = None,
    ttl: Duration | None = None,
    lease: LeaseOrId | None = None,
    fence: _Fence = None,
    exists: bool = False,
) -> bytes:
    """Encode a put with options. With `exists`, the key must exist, at any revision."""

def build_delete(
    key: Bytes, if_revision: int | None = None, fence: _Fence = None, exists: bool = False
) -> bytes:
    """Encode a delete with the same conditions as `build_put`."""

def build_add(key: Bytes, n: int = 1, ttl: Duration | None = None) -> bytes:
    """Encode a command that adds `n` to the integer stored at `key`."""

def build_delete_range(
    prefix: Bytes | None, start: Bytes | None, end: Bytes | None, limit: int | None
) -> bytes:
    """Encode a command that deletes the first `limit` keys of a range."""

def build_batch(batch: bytes, if_revisions: dict[Bytes, int], fence: _Fence = None) -> bytes:
    """Re-encode a BATCH as a transaction that is conditional on revisions and a fence."""

def build_txn(compare: Operations, then: Operations, otherwise: Operations) -> bytes:
    """Encode a transaction. Comparisons and operations are dicts, as in the JSON body of /txn."""

def with_idempotency_key(command: bytes, idempotency: bytes) -> bytes:
    """Add an Idempotency-Key to a command. Equal commands count as the same request."""

def check_put(key_size: int, value_size: int, key_bytes: int, value_bytes: int) -> None:
    """Raise TooLargeError if a key or a value exceeds the configured limit."""

def check_puts(command: bytes, key_bytes: int, value_bytes: int) -> None:
    """Apply `check_put` to every key and value that a transaction may write.

    It may still read and delete longer keys, which were written under an earlier limit.
    """
