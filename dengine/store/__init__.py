"""Store: an embedded single-node store with a blocking, dict-like interface.

    with dengine.open("./data") as s:
        s[b"k"] = b"v"
        s[b"k"]

The common methods are in dengine/_api/, with compiled overrides in _core/calls/. _base.py makes
it a mapping, and _unshared.py the life cycle: open, close, fork and interpreter exit. With
`shared=True`, the node runs in another process instead; see _shared.py. With `readonly=True`
there is no node at all; see _readonly.py.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, cast

import dengine
from dengine import _later as later
from dengine._model.default_config import as_section, default_table
from dengine._system.paths import store_path, user_path
from dengine.errors import ConfigError

if TYPE_CHECKING:
    from datetime import datetime

    from dengine._machines.base import Machine
    from dengine.store import _past, _readonly, _shared, _unshared  # noqa: F401
    from dengine.store._unshared import Store

# A process that attaches to a node needs no `Store` of its own.
later.import_on_use(globals(), Store="_unshared")

__all__ = ["Store", "open_store"]


def open_store(
    directory: str | bytes | os.PathLike[str] | os.PathLike[bytes],
    *,
    strategy: dengine.config.Strategy | None = None,
    flush_policy: object = None,
    lock_timeout: float | None = None,
    mmap: dengine.config.Mmap = "Auto",
    machines: Mapping[str, Machine | type[Machine] | str] | None = None,
    shared: bool = False,
    count_downtime: bool | None = None,
    health_port: int | None = None,
    health_host: str = "127.0.0.1",
    memory_bytes: int | None = None,
    readonly: bool = False,
    at: int | str | datetime | None = None,
) -> Store:
    """Open the single-node store in `directory`, creating it if necessary.

    Raises LockedError, FormatError, CorruptionError, StorageError or ConfigError.

    Args:
        directory: The store's directory. A shared store also accepts the .toml file of a cluster
            member.
        strategy: With "DiskFirst", the default, a write returns once it is on disk. With "MemFirst"
            it returns once it is in the page cache. It then survives a crash of the process, but a
            power cut may lose the latest writes.
        flush_policy: When "MemFirst" syncs its writes, and so how many a power cut may lose. It is
            like the setting raft.persistence.flush_policy.
        lock_timeout: How many seconds to wait if another process has the directory open, 10 by
            default.
        mmap: "Auto" (the default), "Always" or "Never", like the setting log.mmap.
        machines: Maps names to state machines that are persisted with the store; see
            `Database.machine`. For a shared store, give their classes or import paths, such as
            "shop.ledger:Ledger".
        shared: Let any number of processes have the store open. It then survives `fork` and can be
            pickled. The first of them starts a helper process that runs the store, and the options
            that later ones omit are those of the first.
        count_downtime: Whether TTLs keep running while the store is closed. A new store counts that
            time by default, and an existing one keeps its last choice.
        health_port: A port for the helper of a shared store to serve, as described for
            `Engine.open`.
        health_host: The address of that port, 127.0.0.1 by default.
        memory_bytes: Replaces the cgroup's memory limit, like the setting limits.memory_bytes.
        readonly: Load an existing store that is closed, without writing to its directory. Its data
            never changes, and forked processes share its memory. It waits for a writer to close
            only if `lock_timeout` is given, and the options for writing have no effect.
        at: With `readonly`, load the store as it was at this revision or time, such as "13:59" or
            "10m ago". The store may then also be open with `shared`. A point that is no longer kept
            raises CompactedError.
    """
    path = user_path(directory, "store")
    if readonly:
        return _open_readonly(path, lock_timeout or 0, shared or health_port is not None, at)
    if at is not None:
        raise ConfigError("at= needs readonly=True, since the past cannot be changed")
    is_member = shared and path.endswith(".toml") and not os.path.isdir(path)
    given: dict[str, object] = {
        "log.mmap": None if mmap == "Auto" else mmap,
        "limits.memory_bytes": memory_bytes,
        "cluster.count_downtime": None if count_downtime is None else bool(count_downtime),
    }
    needs_schema = is_member or (shared and (strategy or machines or health_port) is not None)
    settings = _settings(path, is_member, strategy, flush_policy, given, needs_schema)
    health = None if health_port is None else (health_host, health_port)
    if shared:
        chosen = (dengine.config._schema.STRATEGY,) if strategy else ()
        return _open_shared(settings, not is_member, chosen, machines, health, lock_timeout)
    if health is not None:
        raise ConfigError("health_port requires shared=True, or an Engine")
    return dengine.store._unshared.open_unshared(path, settings, lock_timeout, machines)


def _open_shared(*arguments: Any) -> Store:
    """Take the arguments of `attachment_for`."""
    attachment = dengine._shared.attachment.attachment_for(*arguments)
    return cast("Store", dengine.store._shared.SharedStore(attachment))


def _settings(
    path: str,
    is_member: bool,
    strategy: dengine.config.Strategy | None,
    flush_policy: object,
    given: dict[str, object],
    needs_schema: bool,
) -> dengine.config.Config:
    """Return the configuration of a cluster member's file, or of a single node's directory."""
    if is_member:
        names = dengine.config._schema
        return dengine.config.load(
            path, {names.STRATEGY: strategy, names.FLUSH: flush_policy, **given}
        )
    mode = "DiskFirst" if strategy is None else strategy
    has_options = any(each is not None for each in (flush_policy, *given.values()))
    if not (needs_schema or has_options) and mode in ("DiskFirst", "MemFirst"):
        return cast("dengine.config.Config", as_section(default_table(store_path(path), mode)))
    return dengine.config.single(path, flush_policy=flush_policy, overrides=given, strategy=mode)


def _open_readonly(
    path: str, lock_timeout: float, needs_node: bool, at: int | str | datetime | None
) -> Store:
    if needs_node:
        raise ConfigError("readonly=True cannot be combined with shared=True or health_port")
    point = None if at is None else dengine._system.points.point_of(at)
    return dengine.store._readonly.ReadOnlyStore(path, lock_timeout, point)
