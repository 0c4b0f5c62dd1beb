"""Creates a data directory from a snapshot or another directory, or recreates its `meta` file.

A new directory holds a new single-node cluster. `meta` is written last, because a directory is only
valid once that file exists.
"""
from os import fsencode
from dengine._system.unpatched import time_ns

from libc.string cimport memset

from dengine._core.base.interfaces cimport MEM_FIRST
from dengine._core.base.kernel cimport kernel_at
from dengine._core.disk.hard_state cimport Meta
from dengine._core.disk.recovery cimport RecoveredLog
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.node.open cimport open_read_only
from dengine._core.raft.members cimport (VOTER, VOTER_OLD, ConfigEntry, Members, encode_members,
                                         fill_member, members_decode)
from dengine._core.snapshot.file cimport TOKENS, SnapshotHeader, SnapshotReader, SnapshotWriter
from dengine._core.snapshot.metadata cimport engine_decode, engine_encode
from dengine._core.store.kv cimport KV
from dengine._core.store.state cimport JUMP, ReplicatedState
from dengine._core.store.writes cimport Writes

cdef enum:
    MAX_UNSEEN_SAVES = 1 << 20  # upper bound on hard state saves that no peer has seen

# After a jump, the revision is at least the number of steps since EPOCH_NS. Few clusters average
# a write per step for long. The number has at most 14 digits until 2056, which is all that Lua's
# JSON encoder keeps, and stays far below 2^52, so that lease IDs fit a double too.
EPOCH_NS = 1_735_689_600 * 1_000_000_000        # 2025-01-01 UTC
STEP_NS = 10_000


def jump_from(revision: int) -> int:
    """Return how far the revision must jump when older data is put back into service.

    The data cannot tell which revisions were used since, perhaps after an earlier restore of the
    same backup, but the wall clock can. So the jump must not pass the clock, however short it is. A
    revision that is ahead already jumps by JUMP and a remainder, which differs from call to call.
    """
    behind = (time_ns() - EPOCH_NS) // STEP_NS - revision
    return behind if behind > 0 else JUMP + behind % JUMP


def restore(bytes file not None, directory, setup, progress) -> dict:
    """Create the node of `setup` in the empty `directory` from the snapshot `file`.

    The revision jumps, so that no watcher can resume across the writes that were lost.
    """
    cdef const Io *io = kernel_at(directory)
    cdef SnapshotReader reader = SnapshotReader()
    cdef SnapshotHeader h
    cdef ReplicatedState state = ReplicatedState(KV(), Writes(0, 0, 0, 0, True))
    cdef uint64_t at = 0
    reader.open(io, file, state.kv)
    try:
        while reader.step():
            progress(reader.at - at)
            at = reader.at
    finally:
        reader.close()
    engine_decode(reader, state)
    memset(&h, 0, sizeof(h))
    h.index = reader.header.index
    h.term = reader.header.term
    h.last_crc = reader.header.last_crc
    return create_single_node(directory, setup, state, &h) | {
        "from_cluster": reader.header.cluster, "wall_offset_ms": state.clock.wall_offset_ms}


cdef dict create_single_node(object files, object setup, ReplicatedState old, SnapshotHeader *h):
    """Create a new single-node cluster that starts after entry `h.index`.

    It keeps the store, cluster version, leases and clock of `old`, but not its sessions.
    """
    cdef const Io *io = kernel_at(files)
    cdef bytes directory = fsencode(files.path)
    cdef SnapshotWriter writer = SnapshotWriter()
    cdef KV kv = old.kv
    cdef ReplicatedState state = ReplicatedState(
        kv, Writes(setup.node, setup.incarnation, setup.nonce, 0, True))
    cdef Members m
    cdef Meta meta = Meta()
    state.cluster_version = old.cluster_version
    state.leases = old.leases
    state.clock = old.clock
    state.compacted = old.compacted
    state.machine_log = old.machine_log
    state.tokens = old.tokens
    state.skip_revisions(jump_from(kv.revision))
    memset(&m, 0, sizeof(m))
    _, address = setup.members[0]
    fill_member(&m, 0, setup.node, setup.incarnation, VOTER, address)
    m.count = 1
    m.min_timeout_ms = setup.min_timeout_ms
    config = ConfigEntry(1, encode_members(&m))
    h.cluster = setup.cluster
    h.incarnation = setup.incarnation
    writer.open(io, directory + b"/snapshot", h, engine_encode(config, state),
                None, kv.pin())
    writer.leases = state.leases.pin()
    writer.commands = state.machine_log.pin()
    writer.tables = [(TOKENS, state.tokens.encode())]
    while writer.step():
        pass
    meta.refusal.is_restored = 1
    meta.state.term = h.term
    meta.state.known = h.index                  # so that a lost snapshot is detected
    meta.create(io, directory, setup.cluster, setup.node, setup.incarnation, setup.boot_id, False)
    meta.close()
    return {"index": h.index, "term": h.term, "keys": kv.count, "revision": kv.revision,
            "cluster": setup.cluster}


def recover(directory, setup, to, fresh, progress) -> dict:
    """Create the single-node cluster `fresh` in the empty directory `to` from all entries in
    `directory`, committed or not. The revision jumps."""
    cdef Driver driver = Driver()
    cdef Core core = driver.core
    cdef ReplicatedState state
    cdef SnapshotHeader h
    try:
        read(driver, directory, setup)
        state = core.state
        state.applied = core.checkpoint.base.index
        state.has_runner = True                      # the application runs the state machines later
        while state.applied < core.log.last:
            state.apply(core.log.record(state.applied + 1), core.results)
            progress(1)
        memset(&h, 0, sizeof(h))
        h.index = core.log.last
        h.term = core.log.last_term
        h.last_crc = core.log.last_crc
        return create_single_node(to, fresh, state, &h)
    finally:
        core.log.close()
        core.meta.close()


def describe(directory, setup) -> dict:
    """Describe what `recover` would use: the node, its last entry, commit index and voters."""
    cdef Driver driver = Driver()
    cdef Core core = driver.core
    cdef RecoveredLog found
    try:
        found = read(driver, directory, setup)
        return {"node": core.meta.state.node, "cluster": core.meta.state.cluster,
                "last": core.log.last, "term": core.log.last_term,
                "commit": max(found.commit, core.checkpoint.base.index),
                "voters": (voters_of(driver.membership.newest().payload)
                           if driver.membership.configs else []),
                "warnings": core.warnings}
    finally:
        core.log.close()
        core.meta.close()


cdef RecoveredLog read(Driver driver, object files, object setup):
    """Load the snapshot and the intact part of the log without modifying them."""
    cdef Core core = driver.core
    cdef RecoveredLog found = open_read_only(driver, kernel_at(files), fsencode(files.path),
                                             files.names("log"), files.names("snapshot"), setup)
    if core.meta.refusal.witness:
        core.warnings.append(f"node {core.meta.refusal.witness} has reported this directory as an "
                             "outdated copy; prefer that of another node")
    return found


cdef list voters_of(bytes payload):
    cdef Members m
    cdef int i
    memset(&m, 0, sizeof(m))
    members_decode(payload, len(payload), &m)
    return [m.id[i] for i in range(m.count) if m.flags[i] & (VOTER | VOTER_OLD)]


def rejoin(directory, setup, uint64_t term, uint64_t start) -> None:
    """Write a new `meta` file for a recovering node that has voted for itself in `term`.

    `start` is the latest save that any node knows of. The old file is kept as `meta.lost`.
    """
    recreate_meta(kernel_at(directory), fsencode(directory.path), setup, term, start)


cdef int recreate_meta(const Io *io, bytes directory, object setup, uint64_t term,
                       uint64_t start) except -1:
    cdef Meta meta = Meta()
    cdef bytes path = directory + b"/meta"
    # The result is ignored, because the old file may be missing.
    io.rename(io.ctx, path, path + b".lost")
    meta.state.sequence = start + MAX_UNSEEN_SAVES
    meta.state.term = term
    meta.state.vote = setup.node
    meta.state.recovering = 1
    meta.create(io, directory, setup.cluster, setup.node, setup.incarnation, setup.boot_id,
                setup.strategy == MEM_FIRST)
    meta.close()
    return 0
