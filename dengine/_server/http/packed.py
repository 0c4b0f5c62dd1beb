"""The MessagePack forms of POST /txn, which spare both sides base64 and a dict for each key.

The types bound every length. So a decoder never allocates what a header merely claims.

Each form gives the same command as its JSON. So one idempotency key serves both, and a client can
repeat a write in JSON if a proxy hands it to an older node. A route of its own would need its own
permissions and limits.
"""

from collections.abc import AsyncGenerator
from itertools import chain
from typing import Annotated, Any

import msgspec

from dengine._model.arguments import MAX_KEYS
from dengine._model.outcomes import Operations, PackedOperations
from dengine._server.http.handler import body_of
from dengine.errors import RequestError

# A response whose values have more bytes than this is streamed.
WHOLE_BYTES = 4 << 20
ONE, FEW, MANY = (msgspec.Meta(max_length=count) for count in (1, 8, MAX_KEYS))
Relation = Annotated[dict[str, int], ONE]
Fields = Annotated[dict[str, bytes | int | float | Relation | None], FEW]
Operation = Annotated[dict[str, Fields], ONE]
# The length is given as a constraint rather than by a fixed tuple, because msgspec 0.23 crashes on
# a fixed tuple in a union with a bounded dict.
Pair = Annotated[tuple[bytes | int | None, ...], msgspec.Meta(min_length=2, max_length=2)]


class Transaction(msgspec.Struct, forbid_unknown_fields=True):
    """Like the JSON, but with binary keys and values, with pairs, and without nesting."""

    compare: Annotated[list[Pair | Fields], MANY] = []
    then: Annotated[list[Pair | Operation], MANY] = []
    otherwise: Annotated[list[Operation], MANY] = []


decode = msgspec.msgpack.Decoder(Transaction).decode
encode = msgspec.msgpack.Encoder().encode


def read_txn(body: bytes) -> tuple[PackedOperations, PackedOperations, Operations]:
    """Return the three lists. They are valid only once `build_txn` has accepted them."""
    try:
        txn: Any = decode(body)  # `build_txn` checks the types in a pair
    except ValueError as error:
        raise RequestError(
            f"the body is not a transaction in MessagePack: {error!s:.200}; nothing was changed"
        ) from None
    return txn.compare, txn.then, txn.otherwise


def values_of(rows: list[Any]) -> bytes | AsyncGenerator[bytes, None]:
    """Encode the values and the revisions that gets have read, as two arrays."""
    values = [row and row[1] for row in rows]
    revisions = [row[2] if row else 0 for row in rows]
    if sum(map(len, filter(None, values))) <= WHOLE_BYTES:
        return encode((values, revisions))
    # These are the MessagePack headers of the outer array and of the array of values.
    headers = b"\x92\xdd" + len(values).to_bytes(4)
    return body_of(chain([headers], map(encode, values), [encode(revisions)]))
