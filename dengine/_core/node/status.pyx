"""Read-only status of a node and its cluster."""
from libc.stdint cimport int64_t, uint64_t

from dengine._core.base.histogram cimport Histogram, histogram_to_dict
from dengine._core.base.interfaces cimport MEM_FIRST
from dengine._core.base.native cimport copy_acquire, load_acquire
from dengine._core.disk.preallocation cimport Segment
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.raft.members cimport OTHER_SELF, PROMOTING, VOTER, VOTER_OLD, Members, is_joint
from dengine._core.raft.messages cimport FOLLOWER, LEADER
from dengine._core.raft.progress cimport SNAPSHOT
from dengine._core.raft.quorum cimport has_slot, is_voter
from dengine._core.raft.terms cimport Terms
from dengine._core.raft.wire cimport PIECE
from dengine._core.snapshot.transfer cimport Offer, Source
from dengine._core.store.clock cimport Clock
from dengine._core.store.idempotency cimport BYTES_PER_RESULT

from dengine._core.disk.preallocation import segment_name
from dengine._core.snapshot.file import snapshot_name

ROLES = ("follower", "precandidate", "candidate", "leader")
MAX_TERM_STARTS = 100
NEXT_TERM = 2 ** 63             # stands for a term that is higher than any so far
IDEMPOTENCY_RESULT_BYTES = BYTES_PER_RESULT


# --------------------------------------------------------------------------------------- the node
def report(Driver driver not None) -> dict:
    """Return the status shown by `/health`, `/metrics` and `dengine status`."""
    cdef Core core = driver.core
    cdef uint64_t now = core.io.now_us(core.io.ctx)
    cdef uint64_t until = core.raft.lease_until_us
    cdef bint mapped = core.log.segments.is_mapped()
    cdef uint64_t results = driver.requests.max_results
    return {
        "node_id": core.meta.state.node,
        "cluster_id": f"{core.meta.state.cluster:016x}",
        "role": ROLES[core.raft.role],
        "term": core.raft.saved_term,           # an unsaved term could be lost in a restart
        "leader": core.raft.known_leader(),
        "commit": core.raft.commit,
        "leader_commit": (core.raft.commit if core.raft.role == LEADER
                          else core.raft.leader_commit),
        "applied": core.state.applied,
        "first": core.log.first(),
        "last": core.raft.last,
        "snapshot": core.checkpoint.base.index,
        "revision": core.kv.revision,
        "keys": core.kv.count,
        "unavailable": core.unavailable,
        "recovering": core.raft.recovering,
        "disk_full": core.prealloc.has_full_disk(),
        "memory_full": core.memory.full,
        "memory_bytes": core.memory.used,
        "memory_limit_bytes": core.memory.limit,
        # Under overload, each tick makes a little room.
        "idempotency_full": not core.state.idempotency.has_room(results - results // 50),
        "idempotency_bytes": core.state.idempotency.count() * BYTES_PER_RESULT,
        "idempotency_limit_bytes": results * BYTES_PER_RESULT,
        "data_bytes": core.kv.bytes,
        "log_writes": "mmap" if mapped and core.log.strategy == MEM_FIRST else "pwrite",
        "log_reads": "mmap" if mapped else "pread",
        "formed": core.raft.config_index != 0,
        "diverged": core.raft.diverged,
        "level": core.state.cluster_version,
        "lease_ms": (until - now) // 1000 if core.raft.role == LEADER and until > now else 0,
        "starts": starts(core),
        "incarnations": {core.members.id[i]: f"{core.members.incarnation[i]:016x}"
                         for i in range(core.members.count)
                         if is_listed(&core.members, i) and core.members.incarnation[i]},
        "connected": [core.members.id[i] for i in range(core.members.count) if core.contacts[i].up],
        "snapshot_transfers": snapshot_transfers(driver),
        "counters": counters(driver),
        "latency": latency(driver),
    }


cdef dict latency(Driver driver):
    """Return the latency histograms of writes, reads, syncs and applies since startup."""
    cdef Core core = driver.core
    cdef Histogram syncs
    copy_acquire(&syncs, &core.log.sync_state.took, sizeof(Histogram))
    return {"put": histogram_to_dict(&core.results.writes),
            "read": histogram_to_dict(&core.results.reads),
            "sync": histogram_to_dict(&syncs), "apply": histogram_to_dict(&driver.applies)}


cdef dict counters(Driver driver):
    cdef Core core = driver.core
    return {
        "turns": driver.steps,
        "turns_blocked": driver.stopwatch.blocked,
        "longest_turn_us": driver.stopwatch.longest_us,
        "longest_turn_wall_us": driver.stopwatch.longest_wall_us,
        "elections": core.raft.elections,
        "steps_down": core.raft.steps_down,
        "forwarded": driver.requests.forwarded,
        "log_bytes_written": core.log.bytes_written,
        "log_stalls": core.prealloc.stalls,
        "log_stall_us": core.prealloc.stall_us,
        "log_disk_full": core.prealloc.full_count,
        "syncs": load_acquire(&core.log.sync_state.syncs),
        "sync_bytes": load_acquire(&core.log.sync_state.sync_bytes),
        "sync_us": load_acquire(&core.log.sync_state.took.sum_us),
        "longest_sync_us": load_acquire(&core.log.sync_state.longest_us),
        "snapshots_taken": core.checkpoint.taken,
        "snapshots_failed": core.checkpoint.failed,
        "snapshots_installed": core.transfer.installed,
        "snapshot_bytes_received": core.transfer.received,
        "writes_in_flight": core.writes.next - core.writes.floor,
        "writes_waiting": driver.requests.backlog.count,
        "reads_waiting": core.reads.waiting,
        "leases": core.state.leases.count,
        "leases_expired": core.state.leases.expired,
        "leases_renewed": core.state.leases.renewed,
        "watches": core.watchers.count,
        "watch_events": core.watchers.delivered,
        "watches_compacted": core.watchers.compacted,
        "history_bytes": core.state.history.bytes,
        "history_base": core.state.history.base,
    }


def startup_summary(Driver driver not None) -> str:
    """Return a one-line summary of the data found at startup. Warnings are in `core.warnings`."""
    cdef Core core = driver.core
    cdef uint64_t first = core.log.first(), last = core.log.last
    out = [f"{core.log.segments.count} segments",
           f"entries {first} to {last}" if last >= first else f"no entries after index {last}",
           f"sync watermark {core.log.sync_state.sequence}", f"term {core.meta.state.term}"]
    if core.checkpoint.base.index:
        out.insert(0, f"a snapshot of entry {core.checkpoint.base.index}")
    return ", ".join(out)


def cluster_version(Driver driver not None) -> int:
    """Return the cluster version according to the entries applied on this node."""
    return driver.core.state.cluster_version


def has_replayed(Driver driver not None) -> bool:
    """Return whether all entries known to be committed at startup have been applied.

    In a single-node cluster, that is the whole log.
    """
    cdef Core core = driver.core
    return core.failed is not None or core.state.applied >= (
        core.checkpoint.replayed if core.single_node else driver.committed)


def is_starting(Driver driver not None) -> bool:
    """Return whether a single node has work left that it must do before it serves.

    It may be open for only a moment at a time. So it first reaches its cluster version, deletes the
    keys that expired while it was closed, and completes a snapshot that is overdue.
    """
    cdef Core core = driver.core
    cdef Clock clock = core.state.clock
    if not core.single_node or core.failed is not None or core.prealloc.full:
        return False
    if core.raft.role != LEADER or core.raft.begin or core.state.applied < core.raft.noop:
        return True
    if clock.continuous and core.state.leases.count and (
            clock.now_ms < clock.since_ms or core.state.leases.due(clock.since_ms) != NULL):
        return True
    return core.checkpoint.writer is not None and core.checkpoint.taken == 0


def is_writing_snapshot(Driver driver not None) -> bool:
    return driver.core.checkpoint.writer is not None and driver.core.failed is None


def has_writes(Driver driver not None) -> bool:
    """Return whether a write that was submitted to this node still has no outcome."""
    cdef Core core = driver.core
    return core.failed is None and (core.writes.next != core.writes.floor
                                    or driver.requests.inbox.count != 0
                                    or driver.requests.backlog.count != 0)


def is_primary(Driver driver not None) -> bool:
    """Return whether this node is the leader, with a valid lease and its no-op committed."""
    cdef Core core = driver.core
    return core.failed is None and core.raft.has_valid_lease(core.io.now_us(core.io.ctx))


def leader_process(Driver driver not None):
    """Return the random ID of the leader's process, or None if no leader is connected."""
    cdef Core core = driver.core
    cdef int slot = core.slot_by_id(core.raft.leader) if core.raft.leader else -1
    if core.raft.role == LEADER:
        return f"{core.writes.nonce:016x}"
    return f"{core.contacts[slot].nonce:016x}" if slot >= 0 and core.is_leader_link(slot) else None


def is_replica(Driver driver not None) -> bool:
    """Return whether this is a voting follower that can serve and recently heard from its leader.

    Recently means within the minimum election timeout.
    """
    cdef Core core = driver.core
    return (core.failed is None and core.raft.role == FOLLOWER and core.raft.leader != 0
            and core.io.now_us(core.io.ctx) < core.raft.no_vote_until_us
            and core.unavailable is None and core.raft.verified != 0 and not core.raft.recovering
            and is_voter(&core.raft.config, core.raft.opt.id) and not core.has_old_version())


def disk_busy_us(Driver driver not None) -> int:
    """Return how long a sync of the log or the hard state has been overdue."""
    cdef Core core = driver.core
    cdef uint64_t now = core.io.now_us(core.io.ctx)
    cdef uint64_t since = min(driver.saved_us or now, core.prealloc.stalled_us or now)
    if core.log.unsynced_us:
        since = min(since, core.log.unsynced_us + core.log.interval_us)
    return now - since if core.failed is None and since < now else 0


def disk(Driver driver not None) -> dict:
    """Return the disk usage of this node and the free space on its disk."""
    cdef Core core = driver.core
    cdef uint64_t log_bytes = 0
    cdef int64_t free = core.io.free_space(core.io.ctx, core.prealloc.budget.directory)
    cdef int i
    for i in range(core.log.segments.count):
        log_bytes += core.log.segments.live[i].size
    return {
        "log_bytes": log_bytes,
        "snapshot_bytes": core.checkpoint.size,         # the latest snapshot
        "free_bytes": free if free >= 0 else None,      # some file systems do not report it
        "busy_s": disk_busy_us(driver) / 1e6,
    }


def next_snapshot(Driver driver not None) -> int:
    """Return the estimated maximum size of a snapshot taken now."""
    return driver.snapshots.next_snapshot()


# ------------------------------------------------------------------------------------ the cluster
def peer_with_log(Driver driver not None) -> int:
    """If this node is empty and has no leader, return a connected peer that has a log, or 0.

    A node that has received part of a snapshot is not empty.
    """
    cdef Core core = driver.core
    cdef int i
    if (core.raft.config_index or core.raft.leader or core.log.last or core.meta.state.known
            or core.transfer.parts):
        return 0
    for i in range(core.members.count):
        if core.contacts[i].up and core.contacts[i].last:
            return core.members.id[i]
    return 0


def restart_files(Driver driver not None) -> list:
    """Return lists of files, each of which is enough for a restart, the newest first."""
    cdef Core core = driver.core
    cdef const Segment *s
    cdef list choices = [], names
    cdef int i
    for index in [*core.checkpoint.indexes, 0]:
        if choices and core.log.first() > index + 1:
            break
        names = ["meta", f"snapshot/{snapshot_name(index)}"] if index else ["meta"]
        i = 0
        # Other threads may run during a call and change the segments, so read their count anew in
        # each iteration.
        while i < core.log.segments.count - core.prealloc.renaming:
            s = core.log.segments.live[i]
            if s.count and s.first + s.count - 1 > index:
                names.append(f"log/{segment_name(s.epoch)}")
            i += 1
        choices.append(names)
    return choices


def writable_files(Driver driver not None) -> list:
    """Return the files that the log is writing, or has prepared for that."""
    cdef Core core = driver.core
    # Collect all epochs before naming any, since other threads may run during a Python call.
    cdef list epochs = []
    if core.log.segments.count and not core.prealloc.renaming:
        epochs.append(core.log.segments.active().epoch)
    if core.prealloc.prepared != NULL:
        epochs.append(core.prealloc.prepared.epoch)
    if core.prealloc.reserve != NULL:
        epochs.append(core.prealloc.reserve.epoch)
    return [f"log/{segment_name(epoch)}" for epoch in epochs]


def term_starts(Driver driver not None) -> list:
    """Return the latest terms of a single node, each with its first known index."""
    cdef Core core = driver.core
    cdef Terms terms = core.raft.terms
    if not core.single_node:
        return []
    starts = [(terms.term[i], terms.start[i]) for i in range(
        terms.count - min(terms.count, <size_t>MAX_TERM_STARTS), terms.count)]
    if core.raft.role != LEADER or terms.last_term() != core.raft.term:
        # The term in which this node will write has no entry yet.
        starts.append((NEXT_TERM, terms.last + 1))
    return [(terms.base_term, terms.base), *starts]


def snapshot_transfers(Driver driver not None) -> list:
    """Return the snapshots that this node is receiving or sending, until they are installed."""
    cdef Core core = driver.core
    cdef const Offer *offer = &core.transfer.offer
    cdef const Source *source
    cdef list found = []
    cdef int i
    if core.raft.role != LEADER:
        if offer.index > core.raft.commit:
            found.append({"from": core.raft.leader, "to": core.meta.state.node,
                          "index": offer.index, "bytes": core.transfer.written,
                          "total_bytes": offer.size})
        return found
    for i in range(core.members.count):
        source = &core.transfer.sources[i]
        if (source.index > core.raft.peers[i].match and core.raft.peers[i].state == SNAPSHOT
                and core.contacts[i].up):
            found.append({"from": core.meta.state.node, "to": core.members.id[i],
                          "index": source.index,
                          "bytes": min(source.request.offset + PIECE, source.size),
                          "total_bytes": source.size})
    return found


def transfer_target(Driver driver not None) -> int:
    """Return the target of the leadership transfer in progress, or 0."""
    return driver.core.raft.transfer_target


def addresses(Driver driver not None) -> list:
    """Return (id, address) for every member."""
    cdef Core core = driver.core
    return [(core.members.id[i], core.members.address[i][:core.members.address_size[i]])
            for i in range(core.members.count) if is_listed(&core.members, i)]


def members(Driver driver not None) -> list:
    """Return the address, role, connection state and match index of each member, sorted by id."""
    cdef Core core = driver.core
    cdef const Members *m = &core.members
    cdef bint is_leader = core.raft.role == LEADER
    cdef int i
    cdef list out = []
    for i in range(m.count):
        if not is_listed(m, i):
            continue
        own = m.id[i] == core.meta.state.node
        # Without a configuration, this node cannot tell one directory of a peer from another.
        is_known = core.raft.config_index == 0 or driver.membership.counts(i)
        out.append({
            "id": m.id[i], "address": m.address[i][:m.address_size[i]].decode(errors="replace"),
            "role": role_of(m.flags[i]), "promoting": bool(m.flags[i] & PROMOTING),
            "connected": own or (core.contacts[i].up and is_known),
            "full": is_leader and has_slot(core.raft.full_slots, i),
            "match": core.raft.durable if own else core.raft.peers[i].match if is_leader else None})
    return sorted(out, key=lambda row: row["id"])


cdef bint is_listed(const Members *m, int slot) noexcept:
    """Return whether the slot has a member, other than the one that this node is replacing."""
    return m.flags[slot] != 0 and m.id[slot] != OTHER_SELF


cdef dict starts(Core core):
    """Return the latest known start of each peer, preferably of the member's own directory."""
    cdef int i
    cdef dict found = {}
    for i in range(core.members.count):
        number = (core.meta.latest_start(core.members.incarnation[i]).number
                  or core.meta.latest_start(core.contacts[i].incarnation).number)
        if number and core.members.id[i]:
            found[core.members.id[i]] = number
    return found


def identity(Driver driver not None) -> dict:
    """Return what this node tells its peers of its directory, and whether it has ever served."""
    cdef Core core = driver.core
    return {"cluster": core.meta.state.cluster, "incarnation": core.meta.state.incarnation,
            "config": driver.membership.own_config,
            # A restore by 0.7 sets no flag. A sole member votes for itself before it serves.
            "has_served": core.meta.state.vote != 0 and not core.meta.refusal.is_restored}


cdef str role_of(int flags):
    if flags & VOTER_OLD and not flags & VOTER:
        return "leaving"
    return "voter" if flags & VOTER else "learner"


def is_settled(Driver driver not None) -> bool:
    """Return whether the active configuration is committed and not joint."""
    cdef Core core = driver.core
    return not is_joint(&core.members) and core.raft.config_index <= core.raft.commit
