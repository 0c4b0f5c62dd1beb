from collections.abc import Sequence
from typing import Any

from dengine._model.outcomes import Operations, PackedOperations

EXAMPLE: str

def read_txn(body: bytes) -> tuple[Operations, Operations, Operations]:
    """Return `compare`, `then` and `otherwise`, with their base64 fields decoded.
    Their contents are valid only once `build_txn` has accepted them.

    Raises RequestError, and ValueError or RecursionError if the body is not JSON.
    """

def response_parts(
    then: PackedOperations,  # with pairs only if it has no results
    otherwise: Operations,
    succeeded: bool,
    revision: int,
    number: int,
    results: Sequence[object] | None,
) -> list[Any]:
    """Return the response to a transaction, given its branches and its TxnResult. Pieces of JSON
    alternate with the rows that were read, which may be large and are left to be encoded later."""
