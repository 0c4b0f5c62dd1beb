"""What a configuration may say: every key with its default, unit, range and reason, and every rule
between keys, each in one table.

Knows nothing of files, environment or flags (`dengine.config`), nor of how a value is used.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Annotated, Any, Literal, NamedTuple, get_args

import msgspec
from msgspec.structs import force_setattr, replace

KIB, MIB = 1024, 1024 * 1024
ETCD_BYTES = 3 * MIB // 2  # the largest request of etcd
HOUR_MS = 3_600_000
IMMEDIATE_UNFLUSHED_MS = 200  # ten of the shipped intervals
ADDRESS = r"^(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+):[0-9]{1,5}$"

Strategy = Literal["DiskFirst", "MemFirst"]
Mmap = Literal["Auto", "Always", "Never"]
Policy = Literal["LinearizableRead", "LeaseRead", "EventualRead"]


def _int(unit: str, low: int, high: int, meaning: str, **extra: str) -> msgspec.Meta:
    return msgspec.Meta(ge=low, le=high, description=meaning, extra={"unit": unit, **extra})


def _text(meaning: str, pattern: str | None = None, **extra: str) -> msgspec.Meta:
    return msgspec.Meta(pattern=pattern, description=meaning, extra=extra)


# -------------------------------------------------------------------------------- sections
class Section(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A table of the file."""


FOLLOWER, LEARNER = 1, 4


class Member(Section, frozen=True, kw_only=True):
    """One node of `initial_cluster`."""

    id: Annotated[int, msgspec.Meta(ge=1, le=65535)]
    address: Annotated[str, msgspec.Meta(pattern=ADDRESS)]
    role: Literal[1, 4] = 1  # follower, learner
    status: Literal[2, 3] = 3  # active; 2 is the same


class Cluster(Section, frozen=True, kw_only=True):
    """Who this node is, and whom it forms a cluster with."""

    name: Annotated[str, _text("Only nodes that say the same name form a cluster",
                               "^[A-Za-z0-9._-]{1,64}$",
                               range="1 to 64 letters, digits, . _ -")] = "dengine"
    node_id: Annotated[int, _int("", 1, 65535, "This node: an id of `initial_cluster`",
                                 flag="--node-id")]
    listen_address: Annotated[str, _text(
        "Where its Raft listener binds; another host than the others dial is for wildcards, "
        "containers and proxies", ADDRESS, range="`host:port`", flag="--listen-address",
        default="its address in `initial_cluster`")] = ""
    initial_cluster: Annotated[tuple[Member, ...], msgspec.Meta(
        min_length=1, max_length=14,
        description="The nodes that form the cluster, and this one: role 1 is a follower, 4 a "
        "learner, which waits to be taken in; status 3 is active (2 is read as 3)",
        extra={"range": '1 to 14 of `{ id = 1, address = "host:port", role = 1, status = 3 }`'})]
    join: Annotated[bool, _text(
        "Never form a new cluster: with an empty directory, wait for `dengine member` or "
        "`dengine restore`. The same as role 4 in this node's own line, for a file that all nodes "
        "share", range="`true`, `false`")] = False
    db_root_dir: Annotated[str, _text(
        "Directory of the data, relative to where the node is started; `~` is the home directory",
        "^[^\0]+$", range="path", flag="--db-root-dir")]
    lock_timeout_ms: Annotated[int, _int(
        "ms", 0, HOUR_MS, "How long a start waits for a directory that another process has open: a "
        "server that is reloaded starts its new worker before the old one has ended")] = 10_000

    def __post_init__(self) -> None:
        own = [m.address for m in self.initial_cluster if m.id == self.node_id]
        if own and not self.listen_address:
            force_setattr(self, "listen_address", own[0])
        if self.join:
            force_setattr(self, "initial_cluster", tuple(
                replace(m, role=LEARNER) if m.id == self.node_id else m
                for m in self.initial_cluster))

    @property
    def me(self) -> Member:
        return next(m for m in self.initial_cluster if m.id == self.node_id)

    @property
    def peers(self) -> tuple[Member, ...]:
        return tuple(m for m in self.initial_cluster if m.id != self.node_id)


class ReadConsistency(Section, frozen=True, kw_only=True):
    """What a read promises that names no consistency of its own."""

    default_policy: Annotated[Policy, _text(
        "Fresh by a round to a majority, fresh by the leader's lease, or local")
    ] = "LinearizableRead"
    lease_duration_ms: Annotated[int, _int(
        "ms", 1, HOUR_MS, "How long a leader relies on the last round it completed")] = 500


class Batch(Section, frozen=True, kw_only=True):
    """A sync after so many entries or so much time, whichever comes first."""

    threshold: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)]
    interval_ms: Annotated[int, msgspec.Meta(ge=1, le=60_000)]


class BatchPolicy(Section, frozen=True, kw_only=True):
    """`{ Batch = { … } }`"""

    batch: Batch = msgspec.field(name="Batch")


class Persistence(Section, frozen=True, kw_only=True):
    """What an acknowledgement survives, if it is alike on every node: see the README."""

    strategy: Annotated[Strategy, _text(
        "Acknowledged on the disks, or in the page caches, of a majority")] = "DiskFirst"
    flush_policy: Annotated[Literal["Immediate"] | BatchPolicy, _text(
        "When MemFirst syncs what it acknowledged; DiskFirst always syncs at once",
        range='`"Immediate"`, `{ Batch = { threshold = 100, interval_ms = 20 } }`')] = "Immediate"
    max_unflushed_ms: Annotated[int, _int(
        "ms", 1, HOUR_MS, "MemFirst stops acknowledging while an older entry is not synced",
        default=f"10 intervals; {IMMEDIATE_UNFLUSHED_MS} with Immediate")] = 0

    def __post_init__(self) -> None:
        if not self.max_unflushed_ms:
            limit = 10 * self.batch.interval_ms if self.batch else IMMEDIATE_UNFLUSHED_MS
            force_setattr(self, "max_unflushed_ms", limit)

    @property
    def batch(self) -> Batch | None:
        """None: synced at once."""
        return self.flush_policy.batch if isinstance(self.flush_policy, BatchPolicy) else None


class Election(Section, frozen=True, kw_only=True):
    """When a follower gives its leader up. The minimum is fixed when the cluster is formed."""

    election_timeout_min_ms: Annotated[int, _int(
        "ms", 10, HOUR_MS, "The promise: so long a follower that heard a leader grants no vote. "
        "It belongs to the cluster: a node with another value does not start")
    ] = 600
    election_timeout_max_ms: Annotated[int, _int(
        "ms", 10, HOUR_MS, "A silent leader is given up after a time drawn between the two")
    ] = 1200


class Replication(Section, frozen=True, kw_only=True):
    """How a leader keeps its followers."""

    heartbeat_ms: Annotated[int, _int("ms", 1, HOUR_MS, "Longest silence of a leader")] = 100
    reconnect_min_ms: Annotated[int, _int(
        "ms", 1, HOUR_MS, "First wait before a lost peer is dialled again; doubles, jittered")
    ] = 20
    reconnect_max_ms: Annotated[int, _int("ms", 1, HOUR_MS, "Longest such wait")] = 500


class Snapshot(Section, frozen=True, kw_only=True):
    """When the state is written to a file, so that the log before it can go."""

    entries: Annotated[int, _int(
        "", 1, 1 << 40, "Entries applied since the last snapshot; a node's first may come up to "
        "twice as late, so that not all nodes write theirs at once")] = 1_000_000
    bytes: Annotated[int, _int(
        "bytes", 64 * KIB, 1 << 40, "Log written since the last one, and at least as much as "
        "that one has: a large store is not written again for a small log")] = 256 * MIB
    keep_bytes: Annotated[int, _int(
        "bytes", 0, 1 << 40, "Log that a snapshot holds already, kept for nodes that lag: one that "
        "needs older entries gets the snapshot")] = 64 * MIB


class Raft(Section, frozen=True, kw_only=True):
    read_consistency: ReadConsistency = msgspec.field(default_factory=ReadConsistency)
    persistence: Persistence = msgspec.field(default_factory=Persistence)
    election: Election = msgspec.field(default_factory=Election)
    replication: Replication = msgspec.field(default_factory=Replication)
    snapshot: Snapshot = msgspec.field(default_factory=Snapshot)


class Http(Section, frozen=True, kw_only=True):
    """The ports for clients and for health checks, and what one client may cost."""

    host: Annotated[str, _text("Where both ports bind", "^[0-9A-Za-z.:_-]+$",
                               range="a name or address, without port and brackets",
                               flag="--host")] = "127.0.0.1"
    names: Annotated[tuple[str, ...], msgspec.Meta(
        max_length=64,
        description="Names under which browsers reach this node, such as that of a proxy, beside "
                    "those that it knows; a page under another name is refused",
        extra={"default": "none", "range": "names, without port"})] = ()
    port: Annotated[int, _int("", 1, 65535, "Reads and writes", flag="--port")] = 8081
    health_port: Annotated[int, _int("", 1, 65535, "Health checks and metrics",
                                     flag="--health-port")] = 10001
    request_timeout_ms: Annotated[int, _int(
        "ms", 1, HOUR_MS, "Deadline of a request; without a leader it ends in 503 or 504")] = 5000
    idempotency_retention_ms: Annotated[int, _int(
        "ms", 20_000, HOUR_MS,
        "How long a repeated Idempotency-Key is answered with the first result; with less than the "
        "default the time-outs of proxies must be shorter by as much")
    ] = 55_000
    idle_timeout_ms: Annotated[int, _int(
        "ms", 1, HOUR_MS, "A connection on which nothing arrives is closed, at the latest after "
        "28 % of idempotency_retention_ms; longer than proxies keep theirs")] = 15_000
    header_timeout_ms: Annotated[int, _int(
        "ms", 1, HOUR_MS, "From the first byte of a request to its last: 408 above")] = 10_000
    max_connections: Annotated[int, _int(
        "", 1, 65536, "Open connections of clients; the health port takes 128")] = 1024
    max_pipeline: Annotated[int, _int(
        "", 1, 4096, "Unanswered requests of one connection before it is no longer read")] = 64
    max_line_bytes: Annotated[int, _int(
        "bytes", 64, 64 * KIB, "Request line: 414 above; a key of 4 KiB takes up to 12 KiB")
    ] = 16 * KIB
    max_header_bytes: Annotated[int, _int(
        "bytes", 256, 256 * KIB, "Headers of one request: 431 above")] = 16 * KIB
    max_headers: Annotated[int, _int("", 8, 1024, "Headers of one request: 431 above")] = 100
    max_body_bytes: Annotated[int, _int(
        "bytes", KIB, 64 * MIB, "Body of one request: 413 above",
        default="1.5 times `limits.value_bytes`, at least 1.5 MiB")] = 0


class Limits(Section, frozen=True, kw_only=True):
    """What one node holds at most. At a limit: back-pressure or a clear error."""

    key_bytes: Annotated[int, _int(
        "bytes", 1, 4 * KIB, "One key; it is compared at every level of the tree")] = 4 * KIB
    value_bytes: Annotated[int, _int(
        "bytes", 1, 16 * MIB, "One value of a served node; an embedded one always takes 16 MiB. "
        "Above 1 MiB it needs cluster level 3", default="1 MiB; 1.5 MiB with `etcd.port`")] = 0
    waiting_writes: Annotated[int, _int("", 1, 1 << 20, "Writes that wait to be proposed")] = 16_384
    waiting_reads: Annotated[int, _int(
        "", 1, 1 << 20, "Reads that wait for a round, a lease or a leader")] = 65_536
    waiting_bytes: Annotated[int, _int(
        "bytes", 64 * KIB, 16 << 30, "Keys and values of the writes that wait")] = 64 * MIB


class Log(Section, frozen=True, kw_only=True):
    """The files of the log."""

    segment_bytes: Annotated[int, _int(
        "bytes", MIB, 64 * MIB, "Largest file; the first has 64 KiB and each next one doubles. A "
        "larger value gets a file of its own size")] = 64 * MIB
    mmap: Annotated[Mmap, _text(
        "Whether the newest files are memory-mapped, for MemFirst writes and for reads. `Auto`: on "
        "ext4, XFS, tmpfs and overlayfs; `/health` reports what is in use")] = "Auto"


class Watch(Section, frozen=True, kw_only=True):
    """Watches: who is told of changes."""

    history_bytes: Annotated[int, _int(
        "bytes", 0, 1 << 40, "The newest changes, with the values before them; a watch that needs "
        "older ones has to read its keys again. 0: nobody can watch")] = 16 * MIB
    max_connections: Annotated[int, _int(
        "", 1, 65536, "Open watches over HTTP; they do not count for http.max_connections")] = 1024


class Etcd(Section, frozen=True, kw_only=True):
    """The JSON gateway of etcd v3, for programs that were written for etcd."""

    port: Annotated[int, _int(
        "", 0, 65535, "Where it listens, on http.host; etcd itself has 2379. 0: it is off")] = 0
    client_urls: Annotated[tuple[str, ...], msgspec.Meta(
        max_length=14,
        description="The gateways of all nodes as clients reach them, in the order of the nodes' "
                    "ids: clients ask for this list, and go on at another node",
        extra={"default": "the host of each member's address, with this port",
               "range": "`http://host:port`"})] = ()


class Tls(Section, frozen=True, kw_only=True):
    """TLS on all ports, also between the nodes. The files are read again when they change."""

    certificate: Annotated[str, _text(
        "PEM file of this node's certificate, with those between it and its authority", "^[^\0]*$",
        range="path", default="none: no TLS")] = ""
    key: Annotated[str, _text("PEM file of its key", "^[^\0]*$", range="path",
                              default="`certificate` has it too")] = ""
    peer_certificate: Annotated[str, _text(
        "A separate certificate for connections between nodes; `certificate` is then shown to "
        "clients only, and may come from any authority", "^[^\0]*$", range="path",
        default="`certificate`")] = ""
    peer_key: Annotated[str, _text("PEM file of its key", "^[^\0]*$", range="path",
                                   default="`peer_certificate` has it too")] = ""
    authority: Annotated[str, _text(
        "PEM file of the authorities, root or intermediate, that signed the certificates which "
        "nodes show each other, each for the host in its address", "^[^\0]*$", range="path",
        default="required")] = ""
    client_authority: Annotated[str, _text(
        "The same for certificates of clients", "^[^\0]*$", range="path",
        default="`authority`")] = ""
    client_certificates: Annotated[Literal["Optional", "Required"], _text(
        "Whether a client has to show a certificate; health checks, too")] = "Optional"
    mixed: Annotated[bool, _text(
        "For the time in which TLS is switched on node by node: the ports take plain connections "
        "too, and a node that speaks no TLS yet is dialled without", range="`true`, `false`")
    ] = False


class Access(Section, frozen=True, kw_only=True):
    """Who may use the ports for clients: see [security](security.md)."""

    required: Annotated[bool, _text(
        "Whether a request needs a token, or a certificate that `dengine token` was told of",
        range="`true`, `false`")] = False
    audit_file: Annotated[str, _text(
        "Who changed members, tokens or the lead, or took a backup, as lines of JSON", "^[^\0]*$",
        range="path", default="the log of the node")] = ""


class Tracing(Section, frozen=True, kw_only=True):
    """Spans of OpenTelemetry for the requests of clients."""

    enabled: Annotated[bool, _text(
        "Each request over HTTP gives a span; needs `pip install 'dengine[tracing]'`. Where spans "
        "go, and how many, the environment says: `OTEL_EXPORTER_OTLP_ENDPOINT` and others",
        range="`true`, `false`")] = False


class Config(Section, frozen=True, kw_only=True):
    """All that a node is told at its start."""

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
    machines: Annotated[dict[str, str], msgspec.Meta(
        description="State machines of your own, each by a name: the class, as Python imports it. "
                    "All nodes must have the same",
        extra={"range": '`"module:Class"`', "default": "none"})] = msgspec.field(
            default_factory=dict)

    def __post_init__(self) -> None:
        """Fills in the defaults that depend on other keys."""
        value, body = self.limits.value_bytes, self.http.max_body_bytes
        if not value:
            wanted = ETCD_BYTES if self.etcd.port else MIB
            value = max(MIB, min(wanted, body or wanted, self.limits.waiting_bytes // 2))
            force_setattr(self, "limits", replace(self.limits, value_bytes=value))
        if not body:  # JSON carries a value in base64
            force_setattr(self, "http", replace(self.http, max_body_bytes=max(value, MIB) * 3 // 2))


# -------------------------------------------------------------------------------- rules
class Rule(NamedTuple):
    """A sentence: `key` must be `law` `other`, else `fix`; `holds` is given both values.
    Without `other`, its second argument is the whole configuration."""

    key: str
    law: str
    other: str
    fix: str
    holds: Callable[[Any, Any], bool]

    @property
    def than(self) -> str:
        """`other` in the words of the file, which has no key for it"""
        return {"cluster.peers": "another node in cluster.initial_cluster",
                "cluster.me.address": "its own in cluster.initial_cluster"}.get(
                    self.other, self.other)


def split_address(address: str) -> tuple[str, int]:
    """"[::1]:9081" -> ("::1", 9081)"""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def is_address(text: str) -> bool:
    """host:port, with a port that there is"""
    return re.fullmatch(ADDRESS, text) is not None and 0 < split_address(text)[1] < 65536


def is_host(text: str) -> bool:
    """A DNS name or an IP address, without port, brackets or zone."""
    with suppress(ValueError):
        return ip_address(text) is not None and "%" not in text
    labels = text.removesuffix(".").split(".")
    return not labels[-1].isdecimal() and all(
        re.fullmatch(r"\w[\w-]{0,62}", label, re.ASCII) for label in labels)


def _only_with(key: str, other: str, fix: str) -> Rule:
    return Rule(key, "unset without", other, fix, lambda value, needed: bool(needed or not value))


def _schemes_fit(urls: tuple[str, ...], config: Config) -> bool:
    """Only a URL of this node's own port is judged: any other may be that of a proxy."""
    wrong = "http" if config.tls.certificate else "https"
    hosts = config.cluster.me.address.rpartition(":")[0], config.http.host
    return config.tls.mixed or not any(
        f"{wrong}://{host}:{config.etcd.port}" in urls for host in hosts)


def _distinct(values: list[object]) -> bool:
    return len(set(values)) == len(values)


PROMISE, LEASE, BEAT = ("raft.election.election_timeout_min_ms",
                        "raft.read_consistency.lease_duration_ms", "raft.replication.heartbeat_ms")
MEMBERS, LISTEN, FLUSH = ("cluster.initial_cluster", "cluster.listen_address",
                          "raft.persistence.flush_policy")
NO_TLS = "without a certificate the node serves plain HTTP: set tls.certificate, or remove this"
RULES = (
    Rule("cluster.node_id", "the id of a member of", MEMBERS, "add this node there",
         lambda me, members: me in [m.id for m in members]),
    Rule(MEMBERS, "without an id given twice", "", "give each member its own id",
         lambda members, _: _distinct([m.id for m in members])),
    Rule(MEMBERS, "without an address given twice", "", "give each member its own address",
         lambda members, _: _distinct([m.address for m in members])),
    Rule(MEMBERS, "without a port above 65535 or of 0", "", "correct the port",
         lambda members, _: all(0 < split_address(m.address)[1] < 65536 for m in members)),
    Rule(MEMBERS, "with a node of role 1", "", "name the nodes of the cluster, or form one",
         lambda members, config: config.cluster.join or any(m.role == FOLLOWER for m in members)),
    Rule(LISTEN, "on a port from 1 to 65535", "", "correct the port",
         lambda listen, _: 0 < split_address(listen)[1] < 65536),
    Rule(LISTEN, "no address of", "cluster.peers", "use this node's own, or correct node_id",
         lambda listen, peers: listen not in [m.address for m in peers]),
    Rule(LISTEN, "on the same port where it has the same host as", "cluster.me.address",
         "change that too, on every node",  # one host, two ports: a slip of the pen
         lambda listen, own: listen == own or split_address(listen)[0] != split_address(own)[0]),
    Rule("http.host", "without a port", "", "write that into http.port",
         lambda host, _: re.fullmatch("[^:]+:[0-9]*", host) is None),
    Rule("http.health_port", "another port than", "http.port", "change one of them",
         lambda health, port: health != port),
    Rule("etcd.port", "another port than", "http.port", "change one of them",
         lambda etcd, port: etcd != port),
    Rule("etcd.port", "another port than", "http.health_port", "change one of them",
         lambda etcd, port: etcd != port),
    Rule("etcd.client_urls", "URLs such as http://10.0.0.1:2379", "", "correct them",
         lambda urls, _: all(re.fullmatch(r"https?://[^/:]+(:[0-9]+)?|https?://\[[^]]+\](:[0-9]+)?",
                                          url) for url in urls)),
    Rule(LISTEN, "on another port than", "http.port", "change one of them",
         lambda listen, port: split_address(listen)[1] != port),
    Rule(LISTEN, "on another port than", "http.health_port", "change one of them",
         lambda listen, port: split_address(listen)[1] != port),
    Rule("raft.persistence.strategy", '"MemFirst" with a', FLUSH,
         'DiskFirst always syncs at once: remove flush_policy, or set strategy = "MemFirst"',
         lambda strategy, flush: strategy == "MemFirst" or flush == "Immediate"),
    Rule("raft.persistence.max_unflushed_ms", "at least two intervals of", FLUSH,
         "ten intervals are usual",
         lambda limit, flush: flush == "Immediate" or limit >= 2 * flush.batch.interval_ms),
    Rule(PROMISE, "less than", "raft.election.election_timeout_max_ms",
         "make the maximum twice the minimum", lambda low, high: low < high),
    Rule(BEAT, "at most a third of", PROMISE, "a lost heartbeat must not cost the leader",
         lambda beat, promise: 3 * beat <= promise),
    Rule(LEASE, "at most 0.9 of", PROMISE, "a lease must end before another leader can rise",
         lambda lease, promise: 10 * lease <= 9 * promise),
    Rule(LEASE, "more than", BEAT, "the heartbeats of an idle leader renew its lease",
         lambda lease, beat: lease > beat),
    Rule("raft.replication.reconnect_min_ms", "at most", "raft.replication.reconnect_max_ms",
         "raise the maximum", lambda low, high: low <= high),
    Rule("http.max_body_bytes", "at least", "limits.value_bytes", "lower limits.value_bytes too",
         lambda body, value: body >= value),
    Rule("http.idempotency_retention_ms", "at least four times", "http.request_timeout_ms",
         "raise it: a repeated request must not outlive the result of the first",
         lambda retention, timeout: retention >= 4 * timeout),
    Rule("tls.authority", "set, with", "tls.certificate",
         "name the file of the authority that signed the nodes' certificates",
         lambda authority, certificate: bool(authority) or not certificate),
    Rule("tls.certificate", "set, with", "tls.authority",
         "name the file of this node's own certificate, or remove both",
         lambda certificate, authority: bool(certificate) or not authority),
    Rule("tls.client_certificates", '"Optional" without', "tls.certificate", NO_TLS,
         lambda clients, certificate: clients == "Optional" or bool(certificate)),
    *(_only_with(f"tls.{key}", "tls.certificate", NO_TLS)
      for key in ("key", "peer_certificate", "client_authority", "mixed")),
    _only_with("tls.peer_key", "tls.peer_certificate", "set both, or remove this"),
    Rule("tls.client_certificates", '"Optional" with', "tls.mixed",
         "plain connections have no certificate: remove tls.mixed first",
         lambda clients, mixed: clients == "Optional" or not mixed),
    Rule("etcd.client_urls", "https:// for this node if it has tls.certificate, else http://", "",
         "correct the scheme", _schemes_fit),
    Rule("machines", "without control characters", "", "remove them",
         lambda machines, _: "".join([*machines, *machines.values()]).isprintable()),
    Rule("limits.waiting_bytes", "at least twice", "limits.value_bytes", "raise it",
         lambda waiting, value: waiting >= 2 * value),
    Rule("log.segment_bytes", "a power of two", "", "the default is 64 MiB: 67108864",
         lambda size, _: size.bit_count() == 1),
)


# -------------------------------------------------------------------------------- keys
class Field(NamedTuple):
    """One key, as its definition says it."""

    type: Any
    default: object  # msgspec.NODEFAULT: required
    meta: msgspec.Meta

    def extra(self, name: str) -> str:
        return str((self.meta.extra or {}).get(name, ""))

    @property
    def range(self) -> str:
        if self.meta.ge is not None:
            return f"{self.meta.ge} to {self.meta.le}"
        choices = get_args(get_args(self.type)[0])
        return self.extra("range") or ", ".join(f'`"{c}"`' for c in choices) or "text"


def _keys(section: type[Section], prefix: str = "") -> Iterator[tuple[str, type[Section] | Field]]:
    for f in msgspec.structs.fields(section):
        path = prefix + f.name
        if isinstance(f.type, type):
            yield path, f.type
            yield from _keys(f.type, path + ".")
        else:
            made = f.default_factory is not msgspec.NODEFAULT
            yield path, Field(f.type, f.default_factory() if made else f.default,
                              f.type.__metadata__[0])


KEYS = dict(_keys(Config))
FIELDS = {path: key for path, key in KEYS.items() if isinstance(key, Field)}
SECTIONS = {path: key for path, key in KEYS.items() if not isinstance(key, Field)}
