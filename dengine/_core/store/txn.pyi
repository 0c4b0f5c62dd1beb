"""Transactions that only read, without the log."""
from typing import Any

from dengine._core.store.kv import KV

MAX_READ_KEYS: int
MAX_READ_BYTES: int

def evaluate(kv: KV, command: bytes) -> tuple[bool, int, int, list[Any]]:
    """Runs a transaction without writes and nested ones on this node's current state, in the thread
    that applies entries. Returns the fields of a Told. Raises TooLargeError."""
