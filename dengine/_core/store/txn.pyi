"""Read-only transactions, which bypass the log."""
from typing import Any

from dengine._core.store.kv import KV

MAX_READ_KEYS: int
MAX_READ_BYTES: int

def evaluate(kv: KV, command: bytes) -> tuple[bool, int, int, list[Any]]:
    """Run a transaction without writes or nesting on this node's current state.

    Must be called in the thread that applies entries. Returns the fields of a TxnResult. Raises
    TooLargeError.
    """
