"""The constraints between settings."""

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from dengine.config._schema import (
    FLUSH,
    FOLLOWER,
    HEARTBEAT,
    LEASE,
    LISTEN,
    MEMBERS,
    MIN_ELECTION,
    STRATEGY,
    _port,
    split_address,
)


class Rule(NamedTuple):
    """A constraint, which reads "`key` must `requirement` `other`; `fix`".

    `holds` receives the values of `key` and `other`. If `other` is empty, its second argument is
    the whole configuration.
    """

    key: str
    requirement: str
    other: str
    fix: str
    holds: Callable[[Any, Any], bool]

    @property
    def other_label(self) -> str:
        """`other` for messages, or a description if it is a derived value rather than a key."""
        return {
            "cluster.peers": "another node in cluster.initial_cluster",
            "cluster.me.address": "its own address in cluster.initial_cluster",
        }.get(self.other, self.other)


def _host(address: str) -> str:
    host, _ = split_address(address)
    return host


def _only_with(key: str, other: str, fix: str) -> Rule:
    return Rule(
        key, "not be set without", other, fix, lambda value, needed: bool(needed or not value)
    )


def _different_port(key: str, other: str) -> Rule:
    return Rule(key, "differ from", other, "change one of them", lambda port, used: port != used)


def _distinct(values: list[object]) -> bool:
    return len(set(values)) == len(values)


NO_TLS = "the node serves plain HTTP without a certificate; set tls.certificate or remove this key"
RULES = (
    Rule(
        "cluster.node_id",
        "be the ID of a member of",
        MEMBERS,
        "add this node there",
        lambda me, members: me in [m.id for m in members],
    ),
    Rule(
        "access.audit_prefixes",
        "be empty without a positive",
        "watch.history_bytes",
        "remove that setting, since the audit log reads the history",
        lambda prefixes, size: not prefixes or size > 0,
    ),
    Rule(
        MEMBERS,
        "not contain duplicate IDs",
        "",
        "give each member its own ID",
        lambda members, _: _distinct([m.id for m in members]),
    ),
    Rule(
        MEMBERS,
        "not contain duplicate addresses",
        "",
        "give each member its own address",
        lambda members, _: _distinct([m.address for m in members]),
    ),
    Rule(
        MEMBERS,
        "use ports from 1 to 65535",
        "",
        "correct the port",
        lambda members, _: all(0 < _port(m.address) < 65536 for m in members),
    ),
    Rule(
        MEMBERS,
        "contain a node with role 1",
        "",
        "list the voters of the cluster",
        lambda members, config: config.cluster.join or any(m.role == FOLLOWER for m in members),
    ),
    Rule(
        "cluster.count_downtime",
        "be false in a cluster of several nodes",
        "",
        "remove this key",
        lambda counts, config: not (counts and config.cluster.peers),
    ),
    Rule(
        LISTEN,
        "use a port from 1 to 65535",
        "",
        "correct the port",
        lambda listen, _: 0 < _port(listen) < 65536,
    ),
    Rule(
        LISTEN,
        "not be the address of",
        "cluster.peers",
        "use this node's own address, or correct node_id",
        lambda listen, peers: listen not in [m.address for m in peers],
    ),
    Rule(
        LISTEN,
        "have the same port if it has the same host as",
        "cluster.me.address",
        "change that address too, on every node",  # same host but another port is likely a typo
        lambda listen, own: listen == own or _host(listen) != _host(own),
    ),
    Rule(
        "http.host",
        "not include a port",
        "",
        "set http.port instead",
        lambda host, _: re.fullmatch("[^:]+:[0-9]*", host) is None,
    ),
    _different_port("http.health_port", "http.port"),
    _different_port("etcd.port", "http.port"),
    _different_port("etcd.port", "http.health_port"),
    Rule(
        "etcd.client_urls",
        "be URLs such as http://10.0.0.1:2379",
        "",
        "correct them",
        lambda urls, _: all(
            re.fullmatch(r"https?://[^/:]+(:[0-9]+)?|https?://\[[^]]+\](:[0-9]+)?", url)
            for url in urls
        ),
    ),
    *(
        Rule(
            LISTEN,
            "not use the same port as",
            other,
            "change one of them",
            lambda listen, port: _port(listen) != port,
        )
        for other in ("http.port", "http.health_port")
    ),
    Rule(
        STRATEGY,
        'be "MemFirst" to use a batched',
        FLUSH,
        'DiskFirst always syncs immediately, so remove flush_policy or set strategy = "MemFirst"',
        lambda strategy, flush: strategy == "MemFirst" or flush == "Immediate",
    ),
    Rule(
        "raft.persistence.max_unflushed_ms",
        "be at least two intervals of",
        FLUSH,
        "ten intervals is typical",
        lambda limit, flush: flush == "Immediate" or limit >= 2 * flush.batch.interval_ms,
    ),
    Rule(
        MIN_ELECTION,
        "be less than",
        "raft.election.election_timeout_max_ms",
        "set the maximum to twice the minimum",
        lambda low, high: low < high,
    ),
    Rule(
        HEARTBEAT,
        "be at most a third of",
        MIN_ELECTION,
        "otherwise one lost heartbeat could trigger an election",
        lambda heartbeat, timeout: 3 * heartbeat <= timeout,
    ),
    Rule(
        LEASE,
        "be at most 0.9 of",
        MIN_ELECTION,
        "the lease must expire before another leader can be elected",
        lambda lease, timeout: 10 * lease <= 9 * timeout,
    ),
    Rule(
        LEASE,
        "be greater than",
        HEARTBEAT,
        "an idle leader renews its lease with heartbeats",
        lambda lease, heartbeat: lease > heartbeat,
    ),
    Rule(
        "raft.replication.reconnect_min_ms",
        "be at most",
        "raft.replication.reconnect_max_ms",
        "raise the maximum",
        lambda low, high: low <= high,
    ),
    Rule(
        "http.max_body_bytes",
        "be at least",
        "limits.value_bytes",
        "lower limits.value_bytes too",
        lambda body, value: body >= value,
    ),
    Rule(
        "http.idempotency_retention_ms",
        "be at least four times",
        "http.request_timeout_ms",
        "raise it, so that a result is retained for as long as retries can arrive",
        lambda retention, timeout: retention >= 4 * timeout,
    ),
    Rule(
        "tls.authority",
        "be set together with",
        "tls.certificate",
        "specify the CA that signed the nodes' certificates",
        lambda authority, certificate: bool(authority) or not certificate,
    ),
    Rule(
        "tls.certificate",
        "be set together with",
        "tls.authority",
        "specify this node's certificate, or remove both",
        lambda certificate, authority: bool(certificate) or not authority,
    ),
    Rule(
        "tls.client_certificates",
        'be "Optional" without',
        "tls.certificate",
        NO_TLS,
        lambda clients, certificate: clients == "Optional" or bool(certificate),
    ),
    *(
        _only_with(f"tls.{key}", "tls.certificate", NO_TLS)
        for key in ("key", "peer_certificate", "client_authority", "mixed")
    ),
    _only_with("tls.peer_key", "tls.peer_certificate", "set both, or remove this key"),
    Rule(
        "tls.client_certificates",
        'be "Optional" with',
        "tls.mixed",
        "plaintext connections have no certificate, so remove tls.mixed first",
        lambda clients, mixed: clients == "Optional" or not mixed,
    ),
    Rule(
        "machines",
        "not contain control characters",
        "",
        "remove them",
        lambda machines, _: "".join([*machines, *machines.values()]).isprintable(),
    ),
    Rule(
        "limits.waiting_bytes",
        "be at least twice",
        "limits.value_bytes",
        "raise it",
        lambda waiting, value: waiting >= 2 * value,
    ),
    Rule(
        "log.segment_bytes",
        "be a power of two",
        "",
        "the default is 67108864 (64 MiB)",
        lambda size, _: size.bit_count() == 1,
    ),
)
