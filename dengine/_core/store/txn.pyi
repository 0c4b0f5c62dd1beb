"""Read-only transactions, which bypass the log, and the size of results."""

from collections.abc import Sequence

from dengine._core.store.kv import KV

MAX_READ_KEYS: int
MAX_READ_BYTES: int
ROW_BYTES: int  # the memory of a row, without its key and value

def is_read_only(command: bytes) -> bool:
    """Return whether this is a valid transaction without any write or idempotency key."""

def evaluate(kv: KV, command: bytes) -> tuple[bool, int, int, list[object]]:
    """Run a read-only transaction on this node's current state.

    Returns the fields of a TxnResult. Raises TooLargeError or UnavailableError.
    """

def estimate_results(kv: KV, command: bytes) -> int:
    """Return the memory that the results of both branches would take in this state."""

def results_size(results: Sequence[object] | None) -> int:
    """Return the memory that a transaction's results, or a list of rows, take."""
