"""The types of a log record, as inspect/reader decodes it and `dengine log dump` prints it.

They are plain dicts, so this module is imported only by type checkers.
"""

from typing import NotRequired, TypedDict


class RecordedChange(TypedDict):
    """One change in a batch."""

    op: str
    key: bytes
    value_size: NotRequired[int]


class RecordedMember(TypedDict):
    id: int
    incarnation: int
    flags: int
    address: bytes


class Payload(TypedDict, total=False):
    """The fields that depend on a record's kind, and on a command's operation."""

    payload: str  # why it has none of the others
    # A command
    op: str
    session: int
    sequence: int
    floor: int
    idempotency: str
    key: bytes
    value_size: int
    changes: list[RecordedChange]
    lease: int
    ttl_ms: int
    revision: int
    token: bytes
    # The registration of a session
    node: int
    incarnation: int
    nonce: int
    # A configuration
    promise_ms: int
    members: list[RecordedMember]
    # The clock of leases, and their renewal
    clock_ms: int
    horizon_ms: int
    renewed: int
    # Others
    level: int  # the new cluster version
    jump: int  # of the revision
    bytes: int  # the size of a token's record or a state machine's command


class LogRecord(Payload):
    index: int
    term: int
    kind: str
    flags: int
    length: int
    offset: int
