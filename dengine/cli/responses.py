"""The types of the JSON that the commands get from a node's health port.

They are plain dicts, so that --json passes on every field, and only type checkers import them.
"""

from typing import NotRequired, TypedDict

from dengine._model.node_status import (
    LoggedEvent,
    MemberStatus,
    Reach,
    TlsStatus,
    UnreachedPeer,
)

# What --watch adds. "-" stands for an unknown number.
Watched = TypedDict("Watched", {"entries/s": int | str, "waiting": int | str}, total=False)


class Status(Watched, total=False):
    """The fields of /admin/status or /health that `dengine status` reads, and those it adds.

    Unlike in `AdminStatus`, any may be missing: a node with access control shows only some without
    a token.
    """

    node_id: int
    version: str
    cluster_id: str
    incarnations: dict[str, str]
    role: str
    term: int
    leader: int
    commit: int
    applied: int
    level: int
    formed: bool
    ready: bool
    recovering: bool
    unavailable: str | None
    disk_full: bool
    memory_full: bool
    idempotency_full: bool
    keys: int
    data_bytes: int
    memory_bytes: int
    memory_limit_bytes: int
    counters: dict[str, int]
    snapshot_transfers: list[dict[str, int]]
    members: list[MemberStatus]
    unreached: list[UnreachedPeer]
    events: list[LoggedEvent]
    reach: Reach | None
    tls: TlsStatus | None
    # Added by the command
    node: int | None
    lag: int
    denied: str  # why the node shows only its public status


class Report(Status):
    """A row of `dengine status`. That of a node that is down has no other fields."""

    url: str
    health: str


class Grant(TypedDict):
    rights: list[str]
    prefixes: list[str]
    prefixes_base64: NotRequired[list[str]]


class Token(Grant):
    name: str
    allow: NotRequired[list[Grant]]
    certificate: str
    made: int  # Unix time


class Tokens(TypedDict):
    """The response to GET /admin/tokens."""

    tokens: list[Token]
    revoked_certificates: NotRequired[list[str]]
