from typing import Any

EXAMPLE: str
PUTS: bytes  # how a client's batch begins

def read_txn(body: bytes) -> tuple[Any, Any, Any]:
    """Return `compare`, `then` and `otherwise`, with their base64 fields decoded.

    Raises RequestError, and ValueError or RecursionError if the body is not JSON.
    """

def response_parts(
    then: Any,
    otherwise: Any,
    succeeded: bool,
    revision: int,
    number: int,
    results: list[Any] | None,
) -> list[Any]:
    """Return the response to a transaction, given its branches and its TxnResult. Pieces of JSON
    alternate with the rows that were read, which may be large and are left to be encoded later."""
