"""The types of a node's status, as node/status builds it and the health port sends it as JSON.

They are plain dicts, so this module is imported only by type checkers and tests.
"""

from typing import TypedDict


class Histogram(TypedDict):
    """`counts` has one more element than `bounds_s`, for everything above the last bound."""

    bounds_s: list[float]
    counts: list[int]
    sum_s: float


class CoreStatus(TypedDict):
    """What the core reports. The fields are documented in docs/reference/routes.md."""

    node_id: int
    cluster_id: str
    role: str
    term: int
    leader: int
    commit: int
    leader_commit: int
    applied: int
    first: int
    last: int
    snapshot: int
    revision: int
    keys: int
    unavailable: str | None
    recovering: bool
    disk_full: bool
    memory_full: bool
    memory_bytes: int
    memory_limit_bytes: int
    idempotency_full: bool
    idempotency_bytes: int
    idempotency_limit_bytes: int
    data_bytes: int
    log_writes: str
    log_reads: str
    formed: bool
    diverged: bool
    level: int
    lease_ms: int
    starts: dict[int, int]
    incarnations: dict[int, str]
    connected: list[int]
    snapshot_transfers: list[dict[str, int]]
    counters: dict[str, int]
    latency: dict[str, Histogram]


class UnreachedPeer(TypedDict):
    id: int
    address: str
    why: str
    for_s: float


class NodeStatus(CoreStatus):
    """The data for /health."""

    version: str
    ready: bool
    unreached: list[UnreachedPeer]


class MemberStatus(TypedDict):
    id: int
    address: str
    role: str
    promoting: bool
    connected: bool
    full: bool  # its disk or memory; only the leader knows that
    match: int | None  # of another member, only the leader knows it


class DiskUsage(TypedDict):
    log_bytes: int
    snapshot_bytes: int
    free_bytes: int | None
    busy_s: float


class LoggedEvent(TypedDict):
    at: float  # Unix time
    what: str


class Reach(TypedDict):
    """The oldest point in the past that a node can replay."""

    revision: int
    time: float | None  # the oldest known one from that revision on, in seconds since 1970


class Overview(NodeStatus):
    """The status, with the parts that are too costly for frequent polling."""

    members: list[MemberStatus]
    disk: DiskUsage
    reach: Reach | None  # None if it has no snapshot that its log continues
    events: list[LoggedEvent]


class ExpiringFile(TypedDict):
    file: str
    in_s: int


class TlsStatus(TypedDict):
    mixed: bool
    expires_in_s: int
    expiring: list[ExpiringFile]


class AdminStatus(Overview):
    """The data for /admin/status and the status page."""

    cluster_name: str
    tls: TlsStatus | None
    access_required: bool
    recent_refusals: list[str]  # the codes of the limits that requests have met in the last minute
