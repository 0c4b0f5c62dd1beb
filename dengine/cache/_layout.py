"""The keys of a cache in a store.

    PREFIX k/KEY       an entry: header and payload. A long key is hashed, and stored under h/
    PREFIX i/HEADER    its record in the index: its size and the key above
    PREFIX u/ID        the time of its last known use, and its deadline
    PREFIX l/, o/      locks and outdated computations; see _memoize.py
    PREFIX used        the sum of the sizes in the index, plus ZERO
    PREFIX scanned     how far the index has been searched for records without a use

A header is the wall-clock deadline and a random ID. So the index begins with the expired entries,
and any range of u/ is a random sample.

The index and the sum change together, and a write requires that the sum leaves room for it. So the
bound holds for any number of processes, wherever one of them dies. Every entry has a record, but a
record may outlive an entry that has expired, was overwritten, or was deleted on a full disk.
"""

from __future__ import annotations

import struct

from dengine._system.unpatched import time

HEADER = struct.Struct(">d8sc")  # deadline, ID, and a colon, which `has_header` needs
HEADER_BYTES = HEADER.size
ID_BYTES = 8
ID = slice(-ID_BYTES - 1, -1)  # of a header, or of a record's key
USE = struct.Struct(">dd")  # sorts by time of use, and then by deadline
read_header = struct.Struct(">dQ").unpack_from  # the ID as a number, which is faster to hash
ZERO = 5 * 10**18  # keeps the number of digits constant, as the store compares values as text
OVERHEAD_BYTES = 256  # for the store's own memory
Operation = dict[str, object]  # or a comparison, as `txn` takes them
Record = tuple[bytes, bytes]  # a key of the index, and its value


def is_live(entry: bytes | None) -> bool:
    return entry is not None and len(entry) >= HEADER_BYTES and read_header(entry)[0] > time()


def size_of(key: str, entry_bytes: int) -> int:
    """Return what an entry counts towards the bound. The index and the TTL repeat its key."""
    return 3 * len(key.encode()) + entry_bytes + OVERHEAD_BYTES


def has_header(key: str | bytes, entry: bytes | None) -> list[Operation]:
    """Return the comparisons that hold if the key still has this entry, without sending it."""
    if entry is None:
        return [{"key": key, "exists": False}]
    if entry[HEADER_BYTES - 1 : HEADER_BYTES] != b":":  # not written by a cache
        return [{"key": key, "value": entry}]
    stem = entry[: HEADER_BYTES - 1]
    return [{"key": key, "value": {">": stem}}, {"key": key, "value": {"<": stem + b";"}}]
