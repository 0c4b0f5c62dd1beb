"""The configuration schema: every setting with its default, unit, range and description.

The settings reference is generated from these definitions.
"""

import re
from collections.abc import Iterator
from typing import Annotated, Literal, NamedTuple, get_args, get_origin

import msgspec
from msgspec.structs import force_setattr, replace

from dengine._model.types import Consistency

KIB, MIB = 1024, 1024 * 1024
ETCD_BYTES = 3 * MIB // 2  # etcd's maximum request size
HISTORY_BYTES = 16 * MIB
# Kubernetes reads up to ten minutes back. This size holds about 30,000 updates of 4 KiB.
ETCD_HISTORY_BYTES, ETCD_HISTORY_MS = 256 * MIB, 900_000
HOUR_MS = 3_600_000
IMMEDIATE_UNFLUSHED_MS = 200  # ten times the flush interval of the files in config/
ADDRESS = r"^(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+):[0-9]{1,5}$"

Strategy = Literal["DiskFirst", "MemFirst"]
Mmap = Literal["Auto", "Always", "Never"]
Policy = Literal["LinearizableRead", "LeaseRead", "EventualRead"]
CONSISTENCY_OF: dict[Policy, Consistency] = {
    "LinearizableRead": "linearizable",
    "LeaseRead": "lease",
    "EventualRead": "eventual",
}


def _int(unit: str, low: int, high: int, meaning: str, **extra: str) -> msgspec.Meta:
    return msgspec.Meta(ge=low, le=high, description=meaning, extra={"unit": unit, **extra})


def _duration(min_ms: int, meaning: str, **extra: str) -> msgspec.Meta:
    return _int("ms", min_ms, HOUR_MS, meaning, **extra)


def _text(meaning: str, pattern: str | None = None, **extra: str) -> msgspec.Meta:
    return msgspec.Meta(pattern=pattern, description=meaning, extra=extra)


def _path(meaning: str, default: str) -> msgspec.Meta:
    """An optional file. `default` says what applies without it."""
    return _text(meaning, "^[^\0]*$", range="path", default=default)


# -------------------------------------------------------------------------------- sections
class Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Base class of the configuration's TOML tables."""


FOLLOWER, LEARNER = 1, 4


class Member(Section, frozen=True, kw_only=True):
    """One node of `initial_cluster`."""

    id: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    address: Annotated[str, msgspec.Meta(pattern=ADDRESS)]
    role: Literal[1, 4] = 1  # follower, learner
    status: Literal[2, 3] = 3  # active; 2 is treated as 3


class Cluster(Section, frozen=True, kw_only=True):
    """Node identity, initial membership and data directory."""

    name: Annotated[
        str,
        _text(
            "Cluster name. Only nodes with the same name form a cluster",
            "^[A-Za-z0-9._-]{1,64}$",
            range="1 to 64 letters, digits, . _ -",
        ),
    ] = "dengine"
    node_id: Annotated[
        int,
        _int("", 1, 65535, "ID of this node. Must appear in `initial_cluster`", flag="--node-id"),
    ]
    listen_address: Annotated[
        str,
        _text(
            "Address to listen on for peer traffic. May differ from the address that peers connect "
            "to, for wildcard binds, containers and proxies",
            ADDRESS,
            range="`host:port`",
            flag="--listen-address",
            default="its address in `initial_cluster`",
        ),
    ] = ""
    initial_cluster: Annotated[
        tuple[Member, ...],
        msgspec.Meta(
            min_length=1,
            max_length=14,
            description="Initial members, including this node. Role 1 is a voter; role 4 is a "
            "learner that waits to be added. Status 3 means active (2 is treated as 3)",
            extra={"range": '1 to 14 of `{ id = 1, address = "host:port", role = 1, status = 3 }`'},
        ),
    ]
    join: Annotated[
        bool,
        _text(
            "Never bootstrap a new cluster: if the data directory is empty, wait for `dengine "
            "member` or `dengine restore`. Equivalent to role 4 in this node's own entry, but "
            "usable in a file shared by all nodes",
        ),
    ] = False
    db_root_dir: Annotated[
        str,
        _text(
            "Path of the data directory, relative to the working directory. `~` is expanded. "
            "A file that omits it gets `./db/NODE_ID`, with a warning",
            "^[^\0]+$",
            range="path",
            flag="--db-root-dir",
        ),
    ]
    lock_timeout_ms: Annotated[
        int,
        _duration(
            0,
            "Time to wait at startup for another process to release the data "
            "directory, as when a reloading server starts a new worker before the old one exits",
        ),
    ] = 10_000
    count_downtime: Annotated[
        bool | None,
        _text(
            "Let TTLs and leases keep running while a single-node cluster is stopped. Without this "
            "key, the data directory keeps its last choice. A new one counts downtime",
            default="unchanged",
        ),
    ] = None

    def __post_init__(self) -> None:
        own = [m.address for m in self.initial_cluster if m.id == self.node_id]
        if own and not self.listen_address:
            force_setattr(self, "listen_address", own[0])
        if self.join:
            force_setattr(
                self,
                "initial_cluster",
                tuple(
                    replace(m, role=LEARNER) if m.id == self.node_id else m
                    for m in self.initial_cluster
                ),
            )

    @property
    def me(self) -> Member:
        return next(m for m in self.initial_cluster if m.id == self.node_id)

    @property
    def peers(self) -> tuple[Member, ...]:
        return tuple(m for m in self.initial_cluster if m.id != self.node_id)


class ReadConsistency(Section, frozen=True, kw_only=True):
    """Consistency of reads that do not request a specific level."""

    default_policy: Annotated[
        Policy,
        _text(
            "`LinearizableRead` confirms leadership with a quorum, `LeaseRead` relies on the "
            "leader lease, and `EventualRead` reads local state, which may be stale"
        ),
    ] = "LinearizableRead"
    lease_duration_ms: Annotated[
        int,
        _duration(
            1,
            "Duration of the leader lease: how long the leader serves lease reads on "
            "the strength of its last completed heartbeat round",
        ),
    ] = 500

    @property
    def default_consistency(self) -> Consistency:
        """`default_policy`, as the `consistency` argument of a read spells it."""
        return CONSISTENCY_OF[self.default_policy]


class Batch(Section, frozen=True, kw_only=True):
    """Sync after `threshold` entries or `interval_ms` milliseconds, whichever comes first."""

    threshold: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)]
    interval_ms: Annotated[int, msgspec.Meta(ge=1, le=60_000)]


class BatchPolicy(Section, frozen=True, kw_only=True):
    """The flush policy `{ Batch = { threshold = ..., interval_ms = ... } }`."""

    batch: Batch = msgspec.field(name="Batch")


class Persistence(Section, frozen=True, kw_only=True):
    """Durability of acknowledged writes. The guarantees require the same settings on all nodes."""

    strategy: Annotated[
        Strategy,
        _text(
            "Acknowledge a write once a majority has it on disk (`DiskFirst`) or in the page cache "
            "(`MemFirst`)"
        ),
    ] = "DiskFirst"
    flush_policy: Annotated[
        Literal["Immediate"] | BatchPolicy,
        _text(
            "When MemFirst syncs acknowledged writes to disk: immediately, or after `threshold` "
            "entries or `interval_ms`, whichever comes first. DiskFirst always syncs immediately",
            range='`"Immediate"`, `{ Batch = { threshold = 100, interval_ms = 20 } }`',
        ),
    ] = "Immediate"
    max_unflushed_ms: Annotated[
        int,
        _duration(
            1,
            "MemFirst stops acknowledging writes while an entry older than this has "
            "not been synced",
            default=f"10 intervals; {IMMEDIATE_UNFLUSHED_MS} with Immediate",
        ),
    ] = 0

    def __post_init__(self) -> None:
        if not self.max_unflushed_ms:
            limit = 10 * self.batch.interval_ms if self.batch else IMMEDIATE_UNFLUSHED_MS
            force_setattr(self, "max_unflushed_ms", limit)

    @property
    def batch(self) -> Batch | None:
        """The batch limits, or None if every write is synced immediately."""
        return self.flush_policy.batch if isinstance(self.flush_policy, BatchPolicy) else None


class Election(Section, frozen=True, kw_only=True):
    """Raft election timeouts. The minimum is fixed when the cluster is formed."""

    election_timeout_min_ms: Annotated[
        int,
        _duration(
            10,
            "Minimum election timeout. A follower grants no vote for this long "
            "after hearing from the leader. A node whose value differs from the cluster's refuses "
            "to start",
        ),
    ] = 600
    election_timeout_max_ms: Annotated[
        int,
        _duration(
            10,
            "Maximum election timeout. A follower starts an election if the leader "
            "is silent for a random time between the minimum and the maximum",
        ),
    ] = 1200


class Replication(Section, frozen=True, kw_only=True):
    """Heartbeats and reconnection between peers."""

    heartbeat_ms: Annotated[
        int, _duration(1, "Interval between the heartbeats of an idle leader")
    ] = 100
    reconnect_min_ms: Annotated[
        int,
        _duration(
            1,
            "Initial delay before reconnecting to a peer. Doubles on each attempt, with jitter",
        ),
    ] = 20
    reconnect_max_ms: Annotated[
        int, _duration(1, "Maximum delay before reconnecting to a peer")
    ] = 500


class Snapshot(Section, frozen=True, kw_only=True):
    """When to take a snapshot and compact the log."""

    enable: Annotated[
        bool,
        _text("Accepted for d-engine's files. Snapshots are always enabled"),
    ] = True
    entries: Annotated[
        int,
        _int(
            "",
            1,
            1 << 40,
            "Number of applied entries that triggers a snapshot. A node's first "
            "snapshot may take up to twice as many, so that nodes do not all snapshot at once. "
            "With the default value, the log must also have grown by half of the last snapshot",
        ),
    ] = 1_000_000
    bytes: Annotated[
        int,
        _int(
            "bytes",
            64 * KIB,
            1 << 40,
            "Log growth that triggers a snapshot. The log must also have "
            "grown by the size of the last snapshot, so that a large store is not rewritten for a "
            "small log",
        ),
    ] = 256 * MIB
    keep_bytes: Annotated[
        int,
        _int(
            "bytes",
            0,
            1 << 40,
            "Amount of log to retain after compaction for lagging followers. A "
            "follower that needs older entries receives the snapshot instead",
        ),
    ] = 64 * MIB


class Raft(Section, frozen=True, kw_only=True):
    """The `[raft.*]` sections."""

    read_consistency: ReadConsistency = msgspec.field(default_factory=ReadConsistency)
    persistence: Persistence = msgspec.field(default_factory=Persistence)
    election: Election = msgspec.field(default_factory=Election)
    replication: Replication = msgspec.field(default_factory=Replication)
    snapshot: Snapshot = msgspec.field(default_factory=Snapshot)


class Http(Section, frozen=True, kw_only=True):
    """The client and health ports, and limits on connections and requests."""

    host: Annotated[
        str,
        _text(
            "Address to bind the client and health ports to",
            "^[0-9A-Za-z.:_-]+$",
            range="a host name or IP address, without port or brackets",
            flag="--host",
        ),
    ] = "127.0.0.1"
    names: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            max_length=64,
            description="Additional host names at which browsers reach this node, such as a "
            "proxy's. Requests from web pages under an unknown name are rejected",
            extra={"default": "none", "range": "host names, without port"},
        ),
    ] = ()
    port: Annotated[int, _int("", 1, 65535, "Port for client requests", flag="--port")] = 8081
    health_port: Annotated[
        int,
        _int(
            "", 1, 65535, "Port for health checks, metrics and admin requests", flag="--health-port"
        ),
    ] = 10001
    request_timeout_ms: Annotated[
        int,
        _duration(
            1,
            "Request timeout. A request that finds no leader in this time fails with 503 or 504",
        ),
    ] = 5000
    idempotency_retention_ms: Annotated[
        int,
        _duration(
            20_000,
            "How long a retry with the same Idempotency-Key returns the original result. If you "
            "lower it, shorten the timeouts of your proxies accordingly",
        ),
    ] = 55_000
    idle_timeout_ms: Annotated[
        int,
        _duration(
            1,
            "Time after which an idle connection is closed, capped at 28% of "
            "`idempotency_retention_ms`. Keep it above the idle timeout of your proxies",
        ),
    ] = 15_000
    header_timeout_ms: Annotated[
        int,
        _duration(
            1,
            "Time allowed for receiving a request, from its first byte to its last "
            "(408 if exceeded)",
        ),
    ] = 10_000
    max_connections: Annotated[
        int,
        _int(
            "",
            1,
            65536,
            "Maximum number of client connections. The health port has a separate limit of 128",
        ),
    ] = 1024
    max_pipeline: Annotated[
        int,
        _int(
            "",
            1,
            4096,
            "Maximum number of pipelined requests per connection. At the limit, the node "
            "stops reading from it",
        ),
    ] = 64
    max_line_bytes: Annotated[
        int,
        _int(
            "bytes",
            64,
            64 * KIB,
            "Maximum size of the request line (414 if exceeded). A 4 KiB key "
            "takes up to 12 KiB when percent-encoded",
        ),
    ] = 16 * KIB
    max_header_bytes: Annotated[
        int,
        _int(
            "bytes", 256, 256 * KIB, "Maximum total size of the request headers (431 if exceeded)"
        ),
    ] = 16 * KIB
    max_headers: Annotated[
        int, _int("", 8, 1024, "Maximum number of request headers (431 if exceeded)")
    ] = 100
    max_body_bytes: Annotated[
        int,
        _int(
            "bytes",
            KIB,
            64 * MIB,
            "Maximum size of a request body (413 if exceeded)",
            default="1.5 times `limits.value_bytes`, at least 1.5 MiB",
        ),
    ] = 0


class Limits(Section, frozen=True, kw_only=True):
    """Size and queue limits of a node. Reaching one causes backpressure or an error."""

    key_bytes: Annotated[
        int,
        _int(
            "bytes",
            1,
            4 * KIB,
            "Maximum key size. Long keys are slower, because they are compared at "
            "every level of the tree",
        ),
    ] = 4 * KIB
    value_bytes: Annotated[
        int,
        _int(
            "bytes",
            1,
            16 * MIB,
            "Maximum value size on a server; an embedded node always accepts 16 MiB",
            default="1 MiB; 1.5 MiB with `etcd.port`",
        ),
    ] = 0
    waiting_writes: Annotated[
        int, _int("", 1, 1 << 20, "Maximum number of writes waiting to be proposed")
    ] = 16_384
    waiting_reads: Annotated[
        int,
        _int(
            "",
            1,
            1 << 20,
            "Maximum number of reads waiting for a heartbeat round, a lease or a leader",
        ),
    ] = 65_536
    waiting_bytes: Annotated[
        int,
        _int(
            "bytes",
            64 * KIB,
            16 << 30,
            "Maximum total size of the keys and values of waiting writes",
        ),
    ] = 64 * MIB
    memory_bytes: Annotated[
        int,
        _int(
            "bytes",
            -1,
            1 << 50,
            "Limit on the anonymous memory of the node's process, plus its store. At about 75% "
            "of it, the node has no room for new data. -1 uses the cgroup's limit, and 0 disables "
            "the check",
        ),
    ] = -1
    idempotency_bytes: Annotated[
        int,
        _int(
            "bytes",
            160 * MIB,
            1 << 36,
            "Size of the table of idempotency results from which the leader refuses writes with a "
            "new Idempotency-Key. Each takes 80 bytes for `http.idempotency_retention_ms`",
        ),
    ] = 1024 * MIB


class Log(Section, frozen=True, kw_only=True):
    """Storage of the Raft log."""

    segment_bytes: Annotated[
        int,
        _int(
            "bytes",
            MIB,
            64 * MIB,
            "Maximum size of a log segment. Segments start at 64 KiB and "
            "double up to this size. A larger value gets a segment sized to fit",
        ),
    ] = 64 * MIB
    mmap: Annotated[
        Mmap,
        _text(
            "Whether to memory-map the newest segments for reads and MemFirst writes. `Auto` "
            "enables it on ext4, XFS, tmpfs and overlayfs. `/health` reports the mode in use"
        ),
    ] = "Auto"


class Watch(Section, frozen=True, kw_only=True):
    """Change history and limits for watches."""

    history_bytes: Annotated[
        int,
        _int(
            "bytes",
            0,
            1 << 40,
            "Size of the history of recent changes, including previous values. A "
            "watcher that needs older changes must reread its keys. 0 disables watches",
            default="16 MiB; 256 MiB with `etcd.port`",
        ),
    ] = -1
    max_connections: Annotated[
        int,
        _int(
            "",
            1,
            65536,
            "Maximum number of HTTP watches on each port. They do not count toward "
            "`http.max_connections`",
        ),
    ] = 1024


class Etcd(Section, frozen=True, kw_only=True):
    """etcd's v3 API over gRPC and JSON, for existing etcd clients."""

    port: Annotated[
        int,
        _int("", 0, 65535, "Port of the etcd API on `http.host`; etcd uses 2379. 0 disables it"),
    ] = 0
    client_urls: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            max_length=14,
            description="URLs of all nodes' etcd ports, in order of node ID. They are advertised "
            "to clients, which use them for failover",
            extra={
                "default": "the host of each member's address, with this port",
                "range": "`http://host:port`",
            },
        ),
    ] = ()
    history_ms: Annotated[
        int,
        _int(
            "ms",
            0,
            24 * HOUR_MS,
            "Age at which changes are dropped from the history, apart from its "
            "newest 16 MiB. With 0, only `watch.history_bytes` limits it",
            default="15 minutes; 0 if `watch.history_bytes` is set",
        ),
    ] = -1
    max_streams: Annotated[
        int,
        _int(
            "",
            2,
            1 << 20,
            "Maximum number of gRPC calls in progress, and of gRPC watches. One "
            "connection may use half of the calls",
        ),
    ] = 20_000
    max_txn_ops: Annotated[
        int,
        _int(
            "",
            1,
            10_000,
            "Maximum number of comparisons in a transaction, and of operations in each "
            "branch, like etcd's `--max-txn-ops`",
        ),
    ] = 128


class Tls(Section, frozen=True, kw_only=True):
    """TLS for all ports, including peer traffic. The files are reloaded when they change."""

    certificate: Annotated[
        str,
        _path(
            "PEM file with this node's certificate and any intermediate certificates",
            default="none (TLS disabled)",
        ),
    ] = ""
    key: Annotated[
        str,
        _path(
            "PEM file with the private key of `certificate`",
            default="read from `certificate`",
        ),
    ] = ""
    peer_certificate: Annotated[
        str,
        _path(
            "Separate certificate for peer connections. If set, `certificate` is presented only to "
            "clients and may be issued by any CA",
            default="`certificate`",
        ),
    ] = ""
    peer_key: Annotated[
        str,
        _path(
            "PEM file with the private key of `peer_certificate`",
            default="read from `peer_certificate`",
        ),
    ] = ""
    authority: Annotated[
        str,
        _path(
            "PEM file with the root or intermediate CAs for verifying peers. A peer's certificate "
            "must be valid for the host in its address",
            default="required with `certificate`",
        ),
    ] = ""
    client_authority: Annotated[
        str,
        _path(
            "PEM file with the CAs for verifying client certificates",
            default="`authority`",
        ),
    ] = ""
    client_certificates: Annotated[
        Literal["Optional", "Required"],
        _text("Whether clients must present a certificate. Also applies to health checks"),
    ] = "Optional"
    mixed: Annotated[
        bool,
        _text(
            "Also accept plaintext connections, and connect in plaintext to peers without TLS. Use "
            "this while enabling TLS one node at a time",
        ),
    ] = False


class Access(Section, frozen=True, kw_only=True):
    """Client authentication and audit logging."""

    required: Annotated[
        bool,
        _text(
            "Require a token, or a client certificate registered with `dengine token`, for "
            "requests",
        ),
    ] = False
    trusted_network: Annotated[
        bool,
        _text(
            "Open ports to other machines although they lack tokens or TLS. Anyone who reaches "
            "such a port can read and change all data. Every `Engine` honors its environment "
            "variable, also with a `Config` or a directory",
        ),
    ] = False
    audit_file: Annotated[
        str,
        _path(
            "File for the audit log, which records membership changes, token changes, leadership "
            "transfers and backups as JSON lines",
            default="the node's log",
        ),
    ] = ""
    audit_prefixes: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            max_length=64,
            description="The audit log also records each write that this node accepts for a key "
            "with one of these prefixes",
            extra={"default": "none", "range": "key prefixes"},
        ),
    ] = ()
    audit_values: Annotated[bool, _text("Include the values of those writes")] = False


class Tracing(Section, frozen=True, kw_only=True):
    """OpenTelemetry tracing of client requests."""

    enabled: Annotated[
        bool,
        _text(
            "Emit a span for each HTTP request. Requires the package's `tracing` extra. "
            "Configure export and sampling with the standard variables, such as "
            "`OTEL_EXPORTER_OTLP_ENDPOINT`",
        ),
    ] = False


class Config(Section, frozen=True, kw_only=True):
    """The complete configuration of a node, with one attribute per section of the file."""

    cluster: Cluster
    raft: Raft = msgspec.field(default_factory=Raft)
    http: Http = msgspec.field(default_factory=Http)
    limits: Limits = msgspec.field(default_factory=Limits)
    log: Log = msgspec.field(default_factory=Log)
    watch: Watch = msgspec.field(default_factory=Watch)
    etcd: Etcd = msgspec.field(default_factory=Etcd)
    tls: Tls = msgspec.field(default_factory=Tls)
    access: Access = msgspec.field(default_factory=Access)
    tracing: Tracing = msgspec.field(default_factory=Tracing)
    machines: Annotated[
        dict[str, str],
        msgspec.Meta(
            description="User-defined state machines, as a mapping from name to the import path of "
            "the class. Must be the same on all nodes",
            extra={"range": '`"module:Class"`', "default": "none"},
        ),
    ] = msgspec.field(default_factory=dict)

    def __post_init__(self) -> None:
        """Fill in the defaults that depend on other settings."""
        value, body = self.limits.value_bytes, self.http.max_body_bytes
        if not value:
            wanted = ETCD_BYTES if self.etcd.port else MIB
            value = max(MIB, min(wanted, body or wanted, self.limits.waiting_bytes // 2))
            force_setattr(self, "limits", replace(self.limits, value_bytes=value))
        if not body:  # leave room for base64 in JSON bodies
            force_setattr(self, "http", replace(self.http, max_body_bytes=max(value, MIB) * 3 // 2))
        if self.etcd.history_ms < 0:
            age = ETCD_HISTORY_MS if self.watch.history_bytes < 0 else 0
            force_setattr(self, "etcd", replace(self.etcd, history_ms=age))
        if self.watch.history_bytes < 0:
            size = ETCD_HISTORY_BYTES if self.etcd.port else HISTORY_BYTES
            force_setattr(self, "watch", replace(self.watch, history_bytes=size))


# -------------------------------------------------------------------------- addresses and names


def split_address(address: str) -> tuple[str, int]:
    """Split host:port into host and port: "[::1]:9081" becomes ("::1", 9081)."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def _port(address: str) -> int:
    _, port = split_address(address)
    return port


def is_address(text: str) -> bool:
    """Return whether the text is host:port with a valid port number."""
    return re.fullmatch(ADDRESS, text) is not None and 0 < _port(text) < 65536


MIN_ELECTION = "raft.election.election_timeout_min_ms"
LEASE = "raft.read_consistency.lease_duration_ms"
HEARTBEAT = "raft.replication.heartbeat_ms"
MEMBERS = "cluster.initial_cluster"
LISTEN = "cluster.listen_address"
TRUSTED = "access.trusted_network"
FLUSH = "raft.persistence.flush_policy"
STRATEGY = "raft.persistence.strategy"


# -------------------------------------------------------------------------------- keys
class Field(NamedTuple):
    """The definition of one setting."""

    type: object  # with its annotation
    default: object  # msgspec.NODEFAULT if the setting is required
    meta: msgspec.Meta

    def extra(self, name: str) -> str:
        return str((self.meta.extra or {}).get(name, ""))

    @property
    def range(self) -> str:
        if self.meta.ge is not None:
            return f"{self.meta.ge} to {self.meta.le}"
        if self.value_type in (bool, bool | None):
            return "`true`, `false`"
        return self.extra("range") or ", ".join(f'`"{c}"`' for c in self.choices) or "text"

    @property
    def value_type(self) -> object:
        """The type without its annotation."""
        return get_args(self.type)[0]

    @property
    def choices(self) -> list[str]:
        """The words that a Literal allows, also as one alternative of a union."""
        alternatives = (self.value_type, *get_args(self.value_type))
        return [
            word for each in alternatives if get_origin(each) is Literal for word in get_args(each)
        ]


def show(value: object) -> str:
    """Format a value as TOML."""
    match value:
        case bool():
            return str(value).lower()
        case str():
            return f'"{value}"'
        case dict():
            return "{ " + ", ".join(f"{k} = {show(v)}" for k, v in value.items()) + " }"
        case list() | tuple():
            return "[" + ", ".join(map(show, value)) + "]"
        case Section():
            return show(msgspec.to_builtins(value))
    return str(value)


def _keys(section: type[Section], prefix: str = "") -> Iterator[tuple[str, type[Section] | Field]]:
    for f in msgspec.structs.fields(section):
        path = prefix + f.name
        if isinstance(f.type, type):
            yield path, f.type
            yield from _keys(f.type, path + ".")
        else:
            has_factory = f.default_factory is not msgspec.NODEFAULT
            yield (
                path,
                Field(
                    f.type,
                    f.default_factory() if has_factory else f.default,
                    f.type.__metadata__[0],
                ),
            )


KEYS = dict(_keys(Config))
FIELDS = {path: key for path, key in KEYS.items() if isinstance(key, Field)}
SECTIONS = {path: key for path, key in KEYS.items() if not isinstance(key, Field)}
