"""What a node says of itself, and of the others in its cluster. Nothing here changes anything."""
from libc.stdint cimport int64_t, uint64_t

from dengine._core.base.interfaces cimport MEM_FIRST
from dengine._core.base.histogram cimport Histogram, histogram_to_dict
from dengine._core.disk.jobs cimport copy_acquire, load_acquire
from dengine._core.node.core cimport Core
from dengine._core.node.cluster_version cimport lack_of
from dengine._core.node.driver cimport Turn
from dengine._core.raft.members cimport OTHER_SELF, RISING, VOTER, VOTER_OLD, Members, is_joint
from dengine._core.raft.messages cimport FOLLOWER, LEADER
from dengine._core.raft.quorum cimport is_voter
from dengine._core.store.command cimport LEVEL

ROLES = ("follower", "precandidate", "candidate", "leader")
HIGHEST_LEVEL = LEVEL


# --------------------------------------------------------------------------------------- the node
def report(Turn turn not None) -> dict:
    """What `/health`, `/metrics` and `dengine status` show."""
    cdef Core core = turn.core
    cdef uint64_t now = core.io.now_us(core.io.ctx)
    cdef uint64_t until = core.raft.lease_until_us
    cdef bint mapped = core.log.segments.is_mapped()
    return {
        "node_id": core.meta.state.node,
        "cluster_id": f"{core.meta.state.cluster:016x}",
        "role": ROLES[core.raft.role],
        "term": core.raft.saved_term,           # one that is not may go back at the next start
        "leader": core.raft.known_leader(),
        "commit": core.raft.commit,
        "applied": core.machine.applied,
        "first": core.log.first(),
        "last": core.raft.last,
        "snapshot": core.checkpoint.base.index,
        "revision": core.kv.revision,
        "keys": core.kv.count,
        "recovering": core.raft.doubt,
        "disk_full": core.prealloc.full,
        "log_writes": "mmap" if mapped and core.log.strategy == MEM_FIRST else "pwrite",
        "log_reads": "mmap" if mapped else "pread",
        "formed": core.raft.config_index != 0,
        "diverged": core.raft.diverged,
        "level": core.machine.level,
        "level_kept_by": [] if core.machine.level >= LEVEL else [
            {"id": node, "why": lack_of(why)}
            for node, why in turn.requests.levels.missing(LEVEL)],
        "lease_ms": (until - now) // 1000 if core.raft.role == LEADER and until > now else 0,
        "starts": {core.members.id[i]: core.contacts[i].start for i in range(core.members.count)
                   if core.members.id[i] and core.contacts[i].start},
        "connected": [core.members.id[i] for i in range(core.members.count) if core.contacts[i].up],
        "counters": counters(turn),
        "latency": latency(turn),
    }


cdef dict latency(Turn turn):
    """How many requests, syncs and slices of apply took how long, since the start."""
    cdef Core core = turn.core
    cdef Histogram syncs
    copy_acquire(&syncs, &core.log.sync_state.took, sizeof(Histogram))
    return {"put": histogram_to_dict(&core.results.writes), "read": histogram_to_dict(&core.results.reads),
            "sync": histogram_to_dict(&syncs), "apply": histogram_to_dict(&turn.applies)}


cdef dict counters(Turn turn):
    cdef Core core = turn.core
    return {
        "turns": turn.turns,
        "turns_blocked": turn.stopwatch.blocked,
        "longest_turn_us": turn.stopwatch.longest_us,
        "longest_turn_wall_us": turn.stopwatch.longest_wall_us,
        "elections": core.raft.elections,
        "steps_down": core.raft.steps_down,
        "forwarded": turn.requests.forwarded,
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
        "writes_waiting": turn.requests.backlog.count,
        "reads_waiting": core.reads.waiting,
        "leases": core.machine.leases.count,
        "leases_expired": core.machine.leases.expired,
        "leases_renewed": core.machine.leases.renewed,
        "watches": core.watchers.count,
        "watch_events": core.watchers.delivered,
        "watches_compacted": core.watchers.compacted,
        "history_bytes": core.machine.history.bytes,
        "history_base": core.machine.history.base,
    }


def found(Turn turn not None) -> str:
    """What the start found, in one line; what it cut and why is in `turn.core.notes`."""
    cdef Core core = turn.core
    cdef uint64_t first = core.log.first(), last = core.log.last
    out = [f"{core.log.segments.count} segments",
           f"entries {first} to {last}" if last >= first else f"no entry after {last}",
           f"mark {core.log.sync_state.sequence}", f"term {core.meta.state.term}"]
    if core.checkpoint.base.index:
        out.insert(0, f"a snapshot of entry {core.checkpoint.base.index}")
    return ", ".join(out)


def level(Turn turn not None) -> int:
    """Returns the cluster level, as far as this node has applied the log."""
    return turn.core.machine.level


def has_replayed(Turn turn not None) -> bool:
    """Is all applied that was known to be committed at the start? Alone: all of its log."""
    cdef Core core = turn.core
    return core.failed is not None or core.machine.applied >= (
        core.checkpoint.replayed if core.alone else turn.committed)


def is_primary(Turn turn not None) -> bool:
    """Does this node lead under a valid lease, its no-op committed?"""
    cdef Core core = turn.core
    return core.failed is None and core.raft.leads(core.io.now_us(core.io.ctx))


def is_replica(Turn turn not None) -> bool:
    """Is this a voter that follows and heard its leader within the promise?"""
    cdef Core core = turn.core
    return (core.failed is None and core.raft.role == FOLLOWER and core.raft.leader != 0
            and core.io.now_us(core.io.ctx) < core.raft.promise_until_us
            and core.raft.verified != 0 and not core.raft.doubt
            and is_voter(&core.raft.config, core.raft.opt.id))


def disk_busy_us(Turn turn not None) -> int:
    """How long the disk has owed a sync, of the log or of a vote, beyond the pause between two."""
    cdef Core core = turn.core
    cdef uint64_t now = core.io.now_us(core.io.ctx)
    cdef uint64_t since = min(turn.saved_us or now, core.prealloc.stalled_us or now)
    if core.log.unsynced_us:
        since = min(since, core.log.unsynced_us + core.log.interval_us)
    return now - since if core.failed is None and since < now else 0


def disk(Turn turn not None) -> dict:
    """What the files of this node take on its disk, and what is free there."""
    cdef Core core = turn.core
    cdef uint64_t log_bytes = 0
    cdef int64_t free = core.io.free_space(core.io.ctx, core.prealloc.budget.directory)
    cdef int i
    for i in range(core.log.segments.count):
        log_bytes += core.log.segments.live[i].size
    return {
        "log_bytes": log_bytes,
        "snapshot_bytes": core.checkpoint.size,         # of the newest
        "free_bytes": free if free >= 0 else None,      # some file systems cannot say it
        "busy_s": disk_busy_us(turn) / 1e6,
    }


def spare(Turn turn not None) -> int:
    """Bytes that the log may need on its disk while something else is written there."""
    return 2 * turn.core.prealloc.budget.segment_size(turn.core.prealloc.segment_bytes)


def next_snapshot(Turn turn not None) -> int:
    """Bytes that a snapshot of now has at most, about."""
    return turn.snapshots.next_snapshot()


# ------------------------------------------------------------------------------------ the cluster
def heir(Turn turn not None) -> int:
    """Who is to lead next; 0: nobody, the lead is not being handed over."""
    return turn.core.raft.heir


def addresses(Turn turn not None) -> list:
    """(id, address) of every member."""
    cdef Core core = turn.core
    return [(core.members.id[i], core.members.address[i][:core.members.address_size[i]])
            for i in range(core.members.count)
            if core.members.flags[i] and core.members.id[i] != OTHER_SELF]


def members(Turn turn not None) -> list:
    """Every member, by id: its address, role, whether it is connected, what it has of the log."""
    cdef Core core = turn.core
    cdef const Members *m = &core.members
    cdef bint leads = core.raft.role == LEADER
    cdef int i
    cdef list out = []
    for i in range(m.count):
        if m.flags[i] == 0:
            continue
        own = m.id[i] == core.meta.state.node
        out.append({
            "id": m.id[i], "address": m.address[i][:m.address_size[i]].decode(errors="replace"),
            "role": vote_of(m.flags[i]), "promoting": bool(m.flags[i] & RISING),
            "connected": own or (core.contacts[i].up and turn.membership.counts(i)),
            "match": core.raft.durable if own else core.raft.peers[i].match if leads else None})
    return sorted(out, key=lambda row: row["id"])


cdef str vote_of(int flags):
    if flags & VOTER_OLD and not flags & VOTER:
        return "leaving"
    return "voter" if flags & VOTER else "learner"


def settled(Turn turn not None) -> bool:
    """Is the configuration that acts committed, and no change of voters under way?"""
    cdef Core core = turn.core
    return not is_joint(&core.members) and core.raft.config_index <= core.raft.commit
