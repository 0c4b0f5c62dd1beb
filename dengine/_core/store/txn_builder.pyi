from collections.abc import Mapping, Sequence
from typing import Any

from dengine._core.store.batch import _Bytes

_Fence = tuple[_Bytes, int] | None      # the name of a lock, and its token
WAITERS: bytes
_Steps = Sequence[Mapping[str, Any]]

def put_script(key: _Bytes, value: _Bytes, if_revision: int | None = None, ttl: float | None = None,
               lease: Any = None, fence: _Fence = None,
               exists: bool = False) -> bytes:
    """The command of a put that has more than a key and a value. `exists`: if there is such a key,
    at any revision."""
def delete_script(key: _Bytes, if_revision: int | None = None, fence: _Fence = None,
                  exists: bool = False) -> bytes:
    """Likewise of a deletion."""
def add_script(key: _Bytes, n: int = 1, ttl: float | None = None) -> bytes:
    """The command that adds to a number."""
def clear_script(prefix: _Bytes | None, start: _Bytes | None, end: _Bytes | None,
                 limit: int | None) -> bytes:
    """The command that deletes the first `limit` keys of a range."""
def batch_script(batch: bytes, if_revisions: dict[_Bytes, int], fence: _Fence = None) -> bytes:
    """The changes of a BATCH, made only if these keys are at these revisions."""
def txn_script(compare: _Steps, then: _Steps, otherwise: _Steps) -> bytes:
    """The command of a transaction; its comparisons and steps are dicts, as in the JSON of /txn."""
def under(command: bytes, idempotency: bytes) -> bytes:
    """The command under an Idempotency-Key: what is equal but for the key is the same request."""

def check_put(key_size: int, value_size: int, key_bytes: int, value_bytes: int) -> None:
    """Raises TooLargeError if a key or a value exceeds the configured limit."""

def check_puts(command: bytes, key_bytes: int, value_bytes: int) -> None:
    """Checks every key and value that a transaction may write. It may still read and delete longer
    keys, which were written under another limit."""
