"""Loads and validates a node's configuration.

Environment variables override the file, and command-line flags override both. An invalid setting
raises a `ConfigError` that names the source, the key, the value and the fix. A `Config` can also be
built in code; it is then validated when the node starts.

`python -m dengine.config` prints the settings reference.
"""

from typing import TYPE_CHECKING

from dengine import _later as later
from dengine.config._load import load, loads, single
from dengine.config._reference import reference
from dengine.config._schema import (
    Access,
    Batch,
    BatchPolicy,
    Cluster,
    Config,
    Election,
    Etcd,
    Http,
    Limits,
    Log,
    Member,
    Mmap,
    Persistence,
    Policy,
    Raft,
    ReadConsistency,
    Replication,
    Snapshot,
    Strategy,
    Tls,
    Tracing,
    Watch,
    split_address,
)

if TYPE_CHECKING:
    from dengine.config import _load, _schema, _toml  # noqa: F401

later.import_on_use(globals())

__all__ = [
    "Access",
    "Batch",
    "BatchPolicy",
    "Cluster",
    "Config",
    "Election",
    "Etcd",
    "Http",
    "Limits",
    "Log",
    "Member",
    "Mmap",
    "Persistence",
    "Policy",
    "Raft",
    "ReadConsistency",
    "Replication",
    "Snapshot",
    "Strategy",
    "Tls",
    "Tracing",
    "Watch",
    "load",
    "loads",
    "reference",
    "single",
    "split_address",
]
