"""Read-only status of a node and its cluster."""

from dengine._core.node.driver import Driver
from dengine._model.node_status import CoreStatus, DiskUsage, MemberStatus

IDEMPOTENCY_RESULT_BYTES: int

def report(driver: Driver) -> CoreStatus:
    """Return the status shown by `/health`, `/metrics` and `dengine status`."""

def startup_summary(driver: Driver) -> str:
    """Return a one-line summary of the data found at startup. Warnings are in `core.warnings`."""

def cluster_version(driver: Driver) -> int: ...
def has_replayed(driver: Driver) -> bool:
    """Return whether all entries known to be committed at startup have been applied."""

def is_starting(driver: Driver) -> bool: ...
def is_writing_snapshot(driver: Driver) -> bool: ...
def has_writes(driver: Driver) -> bool: ...
def is_primary(driver: Driver) -> bool:
    """Return whether this node is the leader, with a valid lease and its no-op committed."""

def leader_process(driver: Driver) -> str | None:
    """Return the random ID of the leader's process, or None if no leader is connected."""

def is_replica(driver: Driver) -> bool:
    """Return whether this is a voting follower that has heard from its leader recently."""

def disk_busy_us(driver: Driver) -> int:
    """Return how long a sync of the log or the hard state has been overdue."""

def disk(driver: Driver) -> DiskUsage:
    """Return the disk usage of this node and the free space on its disk."""

def next_snapshot(driver: Driver) -> int:
    """Return the estimated maximum size of a snapshot taken now."""

def peer_with_log(driver: Driver) -> int:
    """If this node is empty and has no leader, return a connected peer that has a log, or 0."""

def snapshot_transfers(driver: Driver) -> list[dict[str, int]]:
    """Return the snapshots that this node is receiving or sending, until they are installed."""

def transfer_target(driver: Driver) -> int:
    """Return the target of the leadership transfer in progress, or 0."""

def addresses(driver: Driver) -> list[tuple[int, bytes]]:
    """Return (id, address) for every member."""

def members(driver: Driver) -> list[MemberStatus]:
    """Return the address, role, connection state and match index of each member, sorted by id."""

def is_settled(driver: Driver) -> bool:
    """Return whether the active configuration is committed and not joint."""

def identity(driver: Driver) -> dict[str, int]:
    """Return what this node tells its peers of its directory, and whether it has ever served."""

def restart_files(driver: Driver) -> list[list[str]]:
    """Return lists of files, each of which is enough for a restart, the newest first."""

def writable_files(driver: Driver) -> list[str]:
    """Return the files that the log is writing, or has prepared for that."""

def term_starts(driver: Driver) -> list[tuple[int, int]]:
    """Return the latest terms of a single node, each with its first known index."""
