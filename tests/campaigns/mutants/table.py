"""The bug that each MUTANT(n) in the patches introduces, and the rule that it breaks."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Mutant:
    name: str
    # The subject of the rule, optionally followed by a section of the Raft paper (R) or of
    # Ongaro's dissertation (D).
    rule: str
    tests: tuple[str, ...] = ()  # tests that kill it, if the simulator does not
    why: str = ""  # the explanation, if it is expected to survive


MUTANTS = {
    1: Mutant("a vote is granted to a candidate with an outdated log", "Elections, R 5.4.1"),
    2: Mutant("an election is won with one vote less than a majority", "Elections, R 5.2"),
    3: Mutant("commits, leases and read rounds need one node less than a majority", "Raft, R 5.3"),
    4: Mutant("a vote is sent before it is durable", "Elections, R 5.2"),
    5: Mutant("a candidate requests and counts votes before its own is durable", "Elections"),
    6: Mutant("a node votes twice in one term", "Elections, R 5.2"),
    7: Mutant("the vote from an earlier term is kept in a new one", "Elections, R 5.2"),
    8: Mutant("late pre-votes count as votes", "Elections, D 9.6"),
    9: Mutant("a majority of the initial members can bootstrap a cluster", "Elections"),
    10: Mutant(
        "a node votes within the minimum election timeout after a restart",
        "Elections",
        ("tests/core/test_elections.py", "tests/core/test_cluster.py"),
    ),
    11: Mutant(
        "a node votes within the minimum election timeout of a heartbeat",
        "Elections",
        ("tests/core/test_elections.py::test_no_vote_within_the_minimum_election_timeout",),
    ),
    12: Mutant(
        "pre-vote is disabled",
        "Elections, D 9.6",
        ("tests/core/test_elections.py", "tests/core/test_cluster.py"),
    ),
    13: Mutant(
        "check-quorum is disabled",
        "Elections, D 6.2",
        ("tests/core/test_elections.py", "tests/core/test_cluster.py"),
    ),
    14: Mutant("a leader counts its own entries before they are durable", "Raft, D 10.2.1"),
    15: Mutant("entries of earlier terms are committed by counting replicas", "Raft, R 5.4.2"),
    16: Mutant(
        "a follower commits beyond the entries that the append verified",
        "Raft, R 5.3",
        ("tests/core/test_replication.py", "tests/core/test_cluster.py"),
    ),
    17: Mutant("entries are truncated without a conflict", "Raft, R 5.3"),
    18: Mutant(
        "the term of the previous entry is not compared",
        "Raft, R 5.3",
        ("tests/core/test_replication.py", "tests/core/test_cluster.py"),
    ),
    19: Mutant("a follower acknowledges entries before they are durable", "Raft"),
    20: Mutant(
        "a completed sync counts although its entry was replaced",
        "Syncing",
        ("tests/core/test_replication.py", "tests/core/test_cluster.py"),
    ),
    21: Mutant(
        "the lease starts at the heartbeat reply",
        "Reads and the leader lease",
        ("tests/core/test_raft_reads.py::test_lease_starts_when_the_heartbeat_is_sent",),
    ),
    22: Mutant(
        "the lease is longer than the minimum election timeout", "Reads and the leader lease"
    ),
    23: Mutant(
        "a read index is granted before the no-op is committed", "Reads and the leader lease, D 6.4"
    ),
    24: Mutant(
        "a lease read is served before the no-op is committed", "Reads and the leader lease"
    ),
    25: Mutant(
        "a read joins a heartbeat round that was sent before it arrived",
        "Reads and the leader lease, D 6.4",
        ("tests/core/test_raft_reads.py",),
    ),
    26: Mutant(
        "a read is served before its read index is applied", "Reads and the leader lease, D 6.4"
    ),
    27: Mutant(
        "a read index is sent to the requester's successor process",
        "Reads and the leader lease",
        ("tests/core/test_cluster.py", "tests/core/test_frames.py"),
    ),
    28: Mutant("a write with an unknown outcome is reported as not proposed", "Retries"),
    29: Mutant("MemFirst: a no-op is acknowledged before it is synced", "Syncing"),
    30: Mutant(
        "MemFirst: writes are acknowledged after max_unflushed_ms has passed",
        "Syncing",
        ("tests/core/test_log_counts.py", "tests/core/test_cluster.py"),
    ),
    31: Mutant(
        "MemFirst: a new segment is synced before the previous one",
        "Syncing",
        ("tests/core/test_log_counts.py", "tests/core/test_recovery.py", "tests/core/test_log.py"),
    ),
    32: Mutant("truncated entries still count as synced", "Syncing"),
    33: Mutant("a sync that completes after a truncation counts for the new entries", "Syncing"),
    34: Mutant("a failed sync is treated as successful", "Syncing"),
    35: Mutant(
        "a sync watermark covers unsynced records", "Syncing", ("tests/core/test_flush.py",)
    ),
    36: Mutant("entries are acknowledged without a sync", "Syncing"),
    37: Mutant("the term and vote are written but not synced", "Syncing"),
    38: Mutant("the name of a new segment is not made durable", "Syncing"),
    39: Mutant("the same copy of the hard state is written twice", "Syncing"),
    40: Mutant(
        "records of a term are written before the term is persisted",
        "Syncing",
        ("tests/core/test_cluster.py",),
    ),
    41: Mutant(
        "timers run before inputs after a pause", "Elections", ("tests/core/test_cluster.py",)
    ),
    42: Mutant("an unsynced tail counts as durable after a restart", "Recovery"),
    43: Mutant(
        "the page cache is trusted after a failed sync",
        "Recovery",
        ("tests/core/test_recovery.py",),
    ),
    44: Mutant(
        "the CRC of an anchor is not compared", "Recovery", ("tests/core/test_recovery.py",)
    ),
    45: Mutant(
        "the term of an anchor is not compared", "Recovery", ("tests/core/test_recovery.py",)
    ),
    46: Mutant(
        "records after a newer anchor are recovered", "Recovery", ("tests/core/test_recovery.py",)
    ),
    47: Mutant("a torn tail is overwritten in place", "Recovery", ("tests/core/test_recovery.py",)),
    48: Mutant(
        "a different CRC at the same index and term is not detected",
        "The log",
        ("tests/core/test_frames.py", "tests/core/test_cluster.py"),
    ),
    49: Mutant(
        "votes and acknowledgements count from any data directory",
        "Elections",
        ("tests/core/test_cluster.py", "tests/core/test_frames.py"),
    ),
    50: Mutant("a process mistakes an earlier process's session for its own", "Retries"),
    51: Mutant(
        "a write is completed by an entry from an earlier process",
        "Retries",
        ("tests/core/test_cluster.py",),
    ),
    52: Mutant("compare-and-swap does not compare", "Store"),
    53: Mutant(
        "votes from an earlier term are counted",
        "Elections, R 5.2",
        ("tests/core/test_elections.py::test_votes_from_another_term_do_not_count",),
    ),
    54: Mutant("appends from an earlier term are accepted", "Raft, R 5.1"),
    55: Mutant("truncated entries still count as durable", "Raft, R 5.3"),
    56: Mutant(
        "a follower acknowledges entries that the leader may not have",
        "Raft",
        ("tests/core/test_replication.py::test_only_entries_matching_the_leader_are_acknowledged",),
    ),
    57: Mutant("a term is sent in a reply before it is persisted", "Elections"),
    58: Mutant(
        "acknowledgements from an earlier term are counted",
        "Raft, R 5.1",
        ("tests/core/test_replication.py::test_acknowledgements_from_an_older_term_do_not_count",),
    ),
    59: Mutant(
        "a read index is granted without a heartbeat round", "Reads and the leader lease, D 6.4"
    ),
    60: Mutant(
        "lease reads and forwarded writes are served without a lease", "Reads and the leader lease"
    ),
    61: Mutant(
        "a lease read is served before all committed entries are applied",
        "Reads and the leader lease",
        ("tests/core/test_cluster.py",),
    ),
    62: Mutant(
        "an empty node bootstraps although a peer has a log",
        "Elections",
        ("tests/core/test_cluster.py::test_empty_node_does_not_bootstrap_when_a_peer_has_a_log",),
    ),
    63: Mutant(
        "a node uses its locally configured minimum election timeout",
        "Reads and the leader lease",
        ("tests/core/test_cluster.py::test_minimum_election_timeout_is_fixed_at_bootstrap",),
    ),
    64: Mutant(
        "records that do not continue the CRC chain are accepted",
        "The log",
        ("tests/core/test_frames.py::test_appends_that_do_not_continue_the_chain",),
    ),
    65: Mutant(
        "a node with a stalled disk stays leader", "Syncing", ("tests/core/test_cluster.py",)
    ),
    66: Mutant("entries are applied before they are committed", "Raft, R 5.3"),
    67: Mutant(
        "the older valid copy of the hard state is loaded", "Recovery", ("tests/core/test_meta.py",)
    ),
    68: Mutant(
        "a corrupt copy of the hard state is not repaired",
        "Recovery",
        ("tests/core/test_meta.py::test_one_corrupt_slot_is_tolerated_and_repaired",),
    ),
    69: Mutant(
        "a new hard state is created next to an existing log",
        "Recovery",
        ("tests/store/test_directory.py::test_lost_meta_file",),
    ),
    70: Mutant("MemFirst: entries are acknowledged before they are written", "Syncing"),
    71: Mutant(
        "MemFirst: a second no-op releases the first before its sync",
        "Syncing",
        ("tests/core/test_log_counts.py::test_every_unsynced_no_op_holds_back_the_durable_index",),
    ),
    72: Mutant(
        "MemFirst: a truncation releases an older no-op before its sync",
        "Syncing",
        ("tests/core/test_log_counts.py::test_every_unsynced_no_op_holds_back_the_durable_index",),
    ),
    73: Mutant(
        "MemFirst: only the last segment of a large batch is synced",
        "Syncing",
        ("tests/core/test_log_counts.py::test_large_batch_across_a_rollover_leaves_no_hole",),
    ),
    74: Mutant(
        "MemFirst: a queued sync of the old segment replaces that of the new",
        "Syncing",
        ("tests/core/test_log_counts.py::test_sync_of_one_segment_does_not_cover_the_next",),
    ),
    75: Mutant(
        "MemFirst: a deferred sync of the old segment counts for the new",
        "Syncing",
        ("tests/core/test_log_counts.py::test_sync_of_one_segment_does_not_cover_the_next",),
    ),
    76: Mutant(
        "MemFirst: a deferred sync covers writes made after it started",
        "Syncing",
        ("tests/core/test_log_counts.py::test_sync_is_queued_while_anything_is_unsynced",),
    ),
    77: Mutant("DiskFirst: only the last segment of a batch is synced", "Syncing"),
    78: Mutant(
        "the newest sync watermark is overwritten",
        "Syncing",
        ("tests/core/test_flush.py::test_newest_watermark_is_never_overwritten",),
    ),
    79: Mutant("syncing continues after a failed write", "Syncing", ("tests/core/test_flush.py",)),
    80: Mutant(
        "records are read from a file before they are written to it",
        "The log",
        ("tests/core/test_log.py::test_unwritten_records_are_not_read_from_the_file",),
    ),
    81: Mutant(
        "corruption is treated as a torn tail",
        "Recovery",
        ("tests/core/test_recovery.py::test_every_flipped_bit_is_refused_or_changes_nothing",),
    ),
    82: Mutant("segment epochs restart at each startup", "Recovery"),
    83: Mutant(
        "dead segments are deleted before the watermark is rewritten",
        "Recovery",
        ("tests/core/test_recovery.py::test_crash_while_startup_deletes_dead_segments",),
    ),
    84: Mutant("a write is completed by an entry from another session", "Retries"),
    85: Mutant(
        "a late duplicate registration ends its session",
        "Retries",
        ("tests/core/test_frames.py::test_late_session_registration_changes_nothing",),
    ),
    86: Mutant("deleting a missing key reports revision 0", "Store"),
    87: Mutant("deleting a missing key increments the revision", "Store"),
    88: Mutant(
        "a value is overwritten in place although it is pinned",
        "Data structures",
        ("tests/core/test_tree_kv.py",),
    ),
    89: Mutant("the session of an earlier process is reused", "Retries"),
    90: Mutant("a marked vote counts towards a majority", "Recovering nodes"),
    91: Mutant("a recovering node does not mark its votes", "Recovering nodes"),
    92: Mutant(
        "the no-op of an older term ends recovery",
        "Recovering nodes",
        ("tests/core/test_recovering.py",),
    ),
    93: Mutant(
        "the first contact with a leader ends recovery",
        "Recovering nodes",
        ("tests/core/test_recovering.py",),
    ),
    94: Mutant(
        "the length of the log ends recovery",
        "Recovering nodes",
        ("tests/core/test_recovering.py",),
    ),
    95: Mutant(
        "entries that are not yet durable end recovery",
        "Recovering nodes",
        ("tests/core/test_recovering.py",),
    ),
    96: Mutant(
        "a clean shutdown ends recovery",
        "Recovering nodes",
        ("tests/core/test_meta.py::test_clean_shutdown_neither_sets_nor_clears_recovering",),
    ),
    97: Mutant(
        "a failed sync does not set the recovering flag",
        "Recovering nodes",
        ("tests/core/test_cluster.py",),
    ),
    98: Mutant(
        "the recovering flag depends on the current strategy, not the previous",
        "Recovering nodes",
        ("tests/core/test_meta.py",),
    ),
    99: Mutant("the new boot id is saved without the recovering flag", "Recovering nodes"),
    100: Mutant(
        "a snapshot is renamed before it is synced",
        "Snapshots",
        ("tests/core/test_snapshot_crashes.py::test_power_failure_after_each_step",),
    ),
    101: Mutant(
        "a snapshot is renamed without being read back",
        "Snapshots",
        ("tests/core/test_snapshot_crashes.py::test_file_corrupted_on_disk_is_not_renamed",),
    ),
    102: Mutant(
        "the footer of a snapshot is not checked against its contents",
        "Snapshots",
        ("tests/core/test_snapshot.py::test_invalid_contents_are_refused_with_bounded_memory",),
    ),
    103: Mutant(
        "snapshot frames that do not continue the CRC chain are accepted",
        "Snapshots",
        ("tests/core/test_snapshot.py::test_missing_duplicate_or_reordered_frames_are_detected",),
    ),
    104: Mutant(
        "a snapshot reads the live store instead of the pinned view",
        "Snapshots",
        ("tests/core/test_snapshot.py::test_snapshot_reflects_the_state_at_its_start",),
    ),
    105: Mutant(
        "the name of a snapshot is not made durable",
        "Snapshots",
        ("tests/core/test_snapshot_crashes.py::test_power_failure_after_each_step",),
    ),
    106: Mutant(
        "the declared size of a snapshot frame is allocated unchecked",
        "Snapshots",
        ("tests/core/test_snapshot.py::test_invalid_contents_are_refused_with_bounded_memory",),
    ),
    107: Mutant(
        "a snapshot with unsorted keys is loaded",
        "Snapshots",
        ("tests/core/test_snapshot.py::test_invalid_contents_are_refused_with_bounded_memory",),
    ),
    110: Mutant(
        "the revision does not jump when acknowledged entries may be lost", "Recovering nodes"
    ),
    111: Mutant(
        "the loss of the newest segments is not detected",
        "Recovery",
        ("tests/core/test_checkpoint.py::test_missing_log_or_snapshots_are_detected",),
    ),
    112: Mutant(
        "an election ends recovery before the no-op is durable",
        "Recovering nodes",
        ("tests/core/test_recovering.py",),
    ),
    113: Mutant("log corruption in a cluster does not set the recovering flag", "Recovering nodes"),
    114: Mutant(
        "a log that conflicts with the snapshot is kept",
        "Snapshots",
        ("tests/core/test_checkpoint.py",),
    ),
    115: Mutant(
        "the log is compacted up to the newest snapshot",
        "Snapshots",
        ("tests/core/test_checkpoint.py",),
    ),
    116: Mutant("a snapshot is installed without being synced", "Snapshots"),
    117: Mutant("the log is deleted before an installed snapshot's name is durable", "Snapshots"),
    118: Mutant(
        "a snapshot is taken before its term is persisted",
        "Snapshots",
        ("tests/core/test_checkpoint.py",),
    ),
    119: Mutant(
        "a snapshot is installed over committed entries",
        "Snapshots",
        ("tests/core/test_checkpoint.py",),
    ),
    120: Mutant("the leader of an unsaved term is reported with the previous term", "Node"),
    121: Mutant(
        "the loss of a corrupt snapshot's entries is not detected",
        "Recovery",
        ("tests/core/test_checkpoint.py",),
    ),
    126: Mutant("a follower whose entries were compacted is not offered a snapshot", "Snapshots"),
    127: Mutant(
        "a full disk is never retried",
        "Disk space",
        ("tests/core/test_log.py::test_segment_creation_is_retried_after_a_transient_error",),
    ),
    128: Mutant(
        "a node with a full disk accepts all entries",
        "Disk space",
        ("tests/core/test_free_space.py",),
    ),
    129: Mutant(
        "a leader ignores that a follower's disk is full",
        "Disk space",
        ("tests/scenarios/test_scenarios.py",),
    ),
    130: Mutant("a follower gets no entries after its disk has space again", "Disk space"),
    131: Mutant(
        "writes are proposed although the disks are full",
        "Disk space",
        ("tests/scenarios/test_scenarios.py",),
    ),
    132: Mutant(
        "a node with a full disk stays leader", "Disk space", ("tests/scenarios/test_scenarios.py",)
    ),
    133: Mutant(
        "a segment is recycled without being zeroed",
        "Preallocation",
        ("tests/core/test_recycling.py",),
    ),
    134: Mutant(
        "the previous segment gets no watermark for the new one",
        "Syncing",
        ("tests/core/test_recovery.py",),
    ),
    135: Mutant(
        "a node that lost its vote can vote again in the latest term",
        "Recovering nodes",
        ("tests/cli/test_rejoin.py",),
    ),
    136: Mutant(
        "a node that lost its vote is not recovering",
        "Recovering nodes",
        ("tests/cli/test_rejoin.py",),
    ),
    137: Mutant(
        "an older copy of a data directory is accepted as current",
        "Recovering nodes",
        ("tests/cli/test_rejoin.py",),
    ),
    138: Mutant(
        "a retried write is applied again", "Retries, D 6.3", ("tests/core/test_sessions.py",)
    ),
    139: Mutant("an abandoned write is applied", "Retries", ("tests/core/test_sessions.py",)),
    140: Mutant(
        "a write that arrives in a snapshot gets no response",
        "Retries",
        ("tests/core/test_sessions.py",),
    ),
    141: Mutant(
        "pending writes are not resent to the next leader",
        "Retries",
        ("tests/core/test_sessions.py",),
    ),
    142: Mutant("a snapshot omits session results", "Retries", ("tests/core/test_sessions.py",)),
    143: Mutant(
        "a write sent to two leaders is reported as not proposed",
        "Retries",
        ("tests/core/test_sessions.py",),
    ),
    144: Mutant(
        "a leader keeps its lease during a transfer",
        "Leadership transfer",
        ("tests/core/test_leadership_transfer.py",),
    ),
    145: Mutant(
        "TimeoutNow from an earlier term is obeyed",
        "Leadership transfer",
        ("tests/core/test_leadership_transfer.py",),
    ),
    146: Mutant(
        "a leader regains its lease after a transfer",
        "Leadership transfer",
        ("tests/core/test_leadership_transfer.py",),
    ),
    147: Mutant(
        "TimeoutNow is obeyed although the logs differ",
        "Leadership transfer",
        ("tests/core/test_leadership_transfer.py",),
    ),
    148: Mutant(
        "writes are proposed during a transfer",
        "Leadership transfer, D 3.10",
        ("tests/core/test_leadership_transfer.py",),
    ),
    149: Mutant(
        "a retry with an Idempotency-Key is applied again",
        "Retries",
        ("tests/core/test_idempotency.py",),
    ),
    150: Mutant(
        "a different request gets the result stored for its Idempotency-Key",
        "Retries",
        ("tests/core/test_idempotency.py",),
    ),
    151: Mutant(
        "a snapshot omits the results stored by Idempotency-Key",
        "Retries",
        ("tests/core/test_idempotency.py",),
    ),
    152: Mutant(
        "time without any deadline advances the cluster clock",
        "Time, leases and locks",
        ("tests/core/test_idempotency.py",),
    ),
    153: Mutant("a stored result expires early", "Retries", ("tests/core/test_keys.py",)),
    154: Mutant(
        "voters change in one step, without a joint configuration",
        "Membership, D 4.3",
        ("tests/core/test_membership.py",),
    ),
    155: Mutant(
        "a truncated configuration stays in effect",
        "Membership, D 4.1",
        ("tests/core/test_membership.py",),
    ),
    156: Mutant(
        "the configuration changes before the term has committed an entry",
        "Membership, D 4.1",
        ("tests/core/test_membership.py",),
    ),
    157: Mutant(
        "a majority of the new voters suffices in a joint configuration",
        "Membership, D 4.3",
        ("tests/core/test_membership.py",),
    ),
    158: Mutant(
        "a learner is promoted before it has caught up",
        "Membership, D 4.2.1",
        ("tests/core/test_membership.py::test_learner_is_not_promoted_before_it_catches_up",),
    ),
    159: Mutant(
        "the session of a removed node stays open", "Retries", ("tests/core/test_membership.py",)
    ),
    160: Mutant("a removed node can register a session", "Retries", ("tests/core/test_frames.py",)),
    161: Mutant(
        "a voter is removed although the rest cannot form a quorum",
        "Membership",
        ("tests/core/test_membership.py",),
    ),
    162: Mutant(
        "a member added by a later configuration is ignored",
        "Membership, D 4.1",
        ("tests/core/test_membership.py",),
    ),
    163: Mutant(
        "a configuration counts as durable before it is synced",
        "Membership",
        ("tests/core/test_membership.py",),
    ),
    164: Mutant(
        "a lagging member evicts a node that was added later",
        "Membership",
        ("tests/core/test_membership.py",),
    ),
    165: Mutant(
        "a leader backtracks to compacted entries", "Snapshots", ("tests/core/test_replication.py",)
    ),
    166: Mutant(
        "a peer's configuration index is only read from its handshake",
        "Membership",
        ("tests/core/test_membership.py",),
    ),
    167: Mutant(
        "a node does not notice that its own session has ended",
        "Retries",
        ("tests/core/test_membership.py",),
    ),
    168: Mutant(
        "a newer snapshot replaces one that is being transferred",
        "Snapshots",
        ("tests/core/test_checkpoint.py",),
    ),
    169: Mutant(
        "a follower is not notified that the snapshot it is fetching is gone",
        "Snapshots",
        ("tests/core/test_checkpoint.py",),
    ),
    170: Mutant(
        "the log is compacted past a snapshot that is being transferred",
        "Snapshots",
        ("tests/core/test_checkpoint.py",),
    ),
    171: Mutant(
        "a voter removed by an uncommitted configuration does not campaign",
        "Membership, D 4.2.2",
        ("tests/core/test_membership.py",),
    ),
    172: Mutant("a batch is applied only in part", "Store"),
    173: Mutant("a batch increments the revision for each change", "Store"),
    174: Mutant("a batch without changes increments the revision", "Store"),
    175: Mutant(
        "a batch is applied up to an invalid change", "Store", ("tests/core/test_codec.py",)
    ),
    176: Mutant(
        "a put uses its prefetched slot without checking it again",
        "Data structures",
        ("tests/core/test_apply.py",),
    ),
    177: Mutant(
        "delayed zeroing overwrites records", "Preallocation", ("tests/core/test_preallocation.py",)
    ),
    178: Mutant(
        "a leader accepts a batch that is too large for a record",
        "Store",
        ("tests/core/test_codec.py",),
    ),
    179: Mutant(
        "a dead segment is deleted while a later dead one has the newest watermark",
        "Recovery",
        ("tests/core/test_log.py",),
    ),
    180: Mutant(
        "a founder whose corrupt log lists no peers restarts as a single node",
        "Recovery",
        ("tests/core/test_membership.py",),
    ),
    181: Mutant(
        "a single-node directory from another cluster is accepted",
        "Membership",
        ("tests/store/test_directory.py",),
    ),
    182: Mutant(
        "a leader that removed itself keeps its lease",
        "Membership",
        ("tests/core/test_single_node.py",),
    ),
    183: Mutant(
        "a step blocks on freeing an unlinked snapshot",
        "Snapshots",
        ("tests/core/test_checkpoint.py",),
    ),
    184: Mutant(
        "a node deletes the older snapshot that it started from",
        "Snapshots",
        ("tests/core/test_checkpoint.py",),
    ),
    185: Mutant(
        "corruption covered by a snapshot discards the entries after it",
        "Recovery",
        ("tests/core/test_behind_snapshot.py",),
    ),
    186: Mutant(
        "a leader offers a corrupt snapshot forever",
        "Snapshots",
        ("tests/core/test_bad_blocks.py",),
    ),
    187: Mutant(
        "a node without a session mistakes single-node writes for its own",
        "Retries",
        ("tests/core/test_leaving.py",),
    ),
    188: Mutant(
        "a voter removed by an uncommitted configuration is ignored",
        "Membership, D 4.2.2",
        ("tests/core/test_leaving.py",),
    ),
    189: Mutant(
        "after a pause, a write whose Idempotency-Key expired is applied again",
        "Retries",
        ("tests/core/test_idempotency.py",),
    ),
    190: Mutant(
        "startup deletes the log for a snapshot whose name is not durable",
        "Snapshots",
        ("tests/core/test_snapshot_crashes.py",),
    ),
    191: Mutant(
        "a node with an uncommitted configuration accepts only its members",
        "Membership, D 4.1",
        ("tests/core/test_leaving.py",),
    ),
    192: Mutant(
        "a node keeps campaigning while its hard state is not saved",
        "Elections",
        ("tests/core/test_slow_disks.py",),
    ),
    193: Mutant(
        "replies pile up while the hard state is not saved",
        "Elections",
        ("tests/core/test_slow_disks.py",),
    ),
    194: Mutant(
        "a leader crashes when a follower needs a permanently unreadable block",
        "The log",
        ("tests/core/test_bad_blocks.py",),
    ),
    195: Mutant(
        "a failed inline write does not set the recovering flag",
        "Recovering nodes",
        ("tests/core/test_cluster.py",),
    ),
    196: Mutant("a remounted volume is trusted to have its unsynced data", "Recovering nodes"),
    197: Mutant(
        "a resumed watch skips the event that it was last given",
        "Watches",
        ("tests/store/test_watches.py",),
    ),
    198: Mutant(
        "a key changed twice in one revision reports the wrong previous value",
        "Watches",
        ("tests/store/test_watches.py",),
    ),
    199: Mutant(
        "a watcher behind the retained history continues without an error",
        "Watches",
        ("tests/core/test_watchers.py",),
    ),
    200: Mutant(
        "a revision jump does not end watches", "Watches", ("tests/core/test_watchers.py",)
    ),
    201: Mutant(
        "the history continues across an installed snapshot without a gap",
        "Watches",
        ("tests/core/test_watchers.py",),
    ),
    202: Mutant(
        "waiting watchers are not woken when the history is reset",
        "Watches",
        ("tests/core/test_watchers.py",),
    ),
    203: Mutant(
        "a watch includes the revision after which it should start",
        "Watches",
        ("tests/store/test_watches.py",),
    ),
    220: Mutant(
        "a lease's TTL counts from the latest tick",
        "Time, leases and locks",
        ("tests/core/test_lease_time.py",),
    ),
    221: Mutant(
        "a leader does not timestamp forwarded commands",
        "Time, leases and locks",
        ("tests/core/test_lease_time.py",),
    ),
    223: Mutant(
        "an overwritten key stays attached to its old lease",
        "Time, leases and locks",
        ("tests/core/test_expiry.py",),
    ),
    224: Mutant(
        "a key is attached to an expired lease",
        "Time, leases and locks",
        ("tests/core/test_leases.py",),
    ),
    225: Mutant(
        "a renewal is confirmed before it is committed",
        "Time, leases and locks",
        ("tests/core/test_lease_time.py",),
    ),
    226: Mutant(
        "a tick expires an unlimited number of keys",
        "Time, leases and locks",
        ("tests/core/test_expiry.py",),
    ),
    227: Mutant(
        "a lease expires in the tick that renews it",
        "Time, leases and locks",
        ("tests/core/test_expiry.py",),
    ),
    228: Mutant(
        "lease ids are reused after loading a snapshot",
        "Snapshots",
        ("tests/core/test_lease_time.py",),
    ),
    229: Mutant(
        "a tick omits the renewals that do not fit on the disk",
        "Time, leases and locks",
        ("tests/core/test_lease_time.py",),
    ),
    233: Mutant(
        "a follower forwards writes below the live cluster version",
        "Node",
        ("tests/core/test_cluster_version.py",),
    ),
    234: Mutant(
        "a leader leaves the cluster at its old version",
        "Node",
        ("tests/core/test_cluster_version.py",),
    ),
    236: Mutant(
        "a snapshot loses the cluster version", "Node", ("tests/core/test_cluster_version.py",)
    ),
    240: Mutant(
        "the number of keys that a transaction changes is unlimited",
        "Store",
        ("tests/core/test_txn.py::test_limit_on_changed_keys",),
    ),
    241: Mutant(
        "the number of keys that a transaction reads is unlimited",
        "Store",
        ("tests/core/test_txn.py::test_limit_on_scanned_keys",),
    ),
    242: Mutant(
        "keys put by a transaction do not count towards its scan limit",
        "Store",
        ("tests/core/test_txn.py",),
    ),
    243: Mutant(
        "an add to a non-number is detected only after earlier changes",
        "Store",
        ("tests/core/test_txn.py",),
    ),
    244: Mutant("a transaction increments the revision for each change", "Store"),
    245: Mutant("a transaction without changes increments the revision", "Store"),
    246: Mutant(
        "a nested comparison sees the changes of earlier operations",
        "Store",
        ("tests/store/test_transactions.py::test_store_matches_the_model",),
    ),
    247: Mutant(
        "a missing key matches any value",
        "Store",
        ("tests/store/test_transactions.py::test_store_matches_the_model",),
    ),
    248: Mutant(
        "a modified key in a range that was read is not detected",
        "Store",
        ("tests/store/test_transactions.py",),
    ),
    249: Mutant(
        "a key deleted from a range that was read is not detected",
        "Store",
        ("tests/store/test_transactions.py",),
    ),
    250: Mutant(
        "a retried transaction does not get its numeric result",
        "Retries",
        ("tests/core/test_txn.py",),
    ),
    251: Mutant(
        "a retried transaction is treated as a different request",
        "Retries",
        ("tests/core/test_txn.py",),
    ),
    252: Mutant(
        "transact retries although the outcome is unknown",
        "Store",
        ("tests/store/test_transactions.py::test_transact_reruns_only_after_a_failed_comparison",),
    ),
    253: Mutant(
        "transact raises an exception although its reads are stale",
        "Store",
        (
            "tests/store/test_transactions.py::"
            "test_exception_propagates_only_if_the_reads_are_still_valid",
        ),
    ),
    254: Mutant(
        "transact does not compare a range that it read",
        "Store",
        (
            "tests/store/test_transactions.py::"
            "test_transact_detects_changes_in_a_range_that_it_read",
        ),
    ),
    260: Mutant(
        "the fencing token is not compared",
        "Time, leases and locks",
        ("tests/api/test_locks.py::test_revoked_lease_fences_off_the_old_holder",),
    ),
    261: Mutant(
        "fencing token 0 matches a lock without a holder",
        "Time, leases and locks",
        ("tests/contract/test_locks.py::test_invalid_fence_is_rejected",),
    ),
    270: Mutant("a snapshot omits a state machine command", "State machines"),
    271: Mutant(
        "a command is dropped although the saved state does not include it", "State machines"
    ),
    272: Mutant("the compaction revision can decrease", "Store", ("tests/store/test_history.py",)),
    273: Mutant(
        "a snapshot loses the compaction revision", "Snapshots", ("tests/store/test_history.py",)
    ),
    274: Mutant(
        "a historical read returns the value before the key's latest change",
        "Store",
        ("tests/store/test_history.py",),
    ),
    275: Mutant(
        "a failed command stays partly applied", "State machines", ("tests/machines/test_store.py",)
    ),
    276: Mutant(
        "a retried command is executed again", "State machines", ("tests/machines/test_http.py",)
    ),
    280: Mutant(
        "a snapshot loses the tokens",
        "Security",
        ("tests/security/test_tokens.py::test_backup_includes_tokens",),
    ),
    281: Mutant(
        "a node that was disconnected accepts a revoked token",
        "Security",
        (
            "tests/security/test_tokens.py::test_write_that_waits_for_a_leader_is_authorized_again",
            "tests/security/test_tokens.py::"
            "test_restarted_node_rejects_a_token_revoked_while_it_was_down",
        ),
    ),
    282: Mutant(
        "a write's permissions are not checked again when its body arrives",
        "Security",
        ("tests/security/test_tokens.py::test_token_revoked_before_the_body_arrives_is_rejected",),
    ),
    283: Mutant(
        "a new token can take the name of an existing one",
        "Security",
        ("tests/security/test_tokens.py::test_token_names_are_unique",),
    ),
    291: Mutant(
        "records are written while zeroing is in flight",
        "Preallocation",
        ("tests/core/test_preallocation.py",),
    ),
    292: Mutant(
        "records are written to a file that is still named as the reserve",
        "Preallocation",
        ("tests/core/test_preallocation.py",),
    ),
    293: Mutant(
        "a sync that failed for lack of space is never retried",
        "Preallocation",
        ("tests/core/test_preallocation.py",),
    ),
    294: Mutant("a step blocks on a sync", "Preallocation"),
    295: Mutant(
        "a file with records is renamed back to the reserve",
        "Preallocation",
        ("tests/core/test_preallocation.py",),
    ),
    296: Mutant(
        "startup trusts a file name that is not durable",
        "Preallocation",
        ("tests/core/test_preallocation.py",),
    ),
    297: Mutant(
        "the flusher syncs the directory after another worker's sync failed",
        "Preallocation",
        ("tests/core/test_preallocation.py",),
    ),
    298: Mutant(
        "lease ids lost in a power failure are reused",
        "Time, leases and locks",
        ("tests/core/test_lease_time.py",),
    ),
    299: Mutant(
        "lease ids lost together with the cluster version upgrade are reused",
        "Time, leases and locks",
        ("tests/core/test_lease_time.py",),
    ),
    301: Mutant(
        "a command that apply would reject is appended",
        "Node",
        ("tests/core/test_cluster.py::test_invalid_command_is_rejected_before_it_is_appended",),
    ),
    302: Mutant("a full disk rejects deletes", "Disk space", ("tests/core/test_free_space.py",)),
    303: Mutant(
        "a leader steps down while its followers receive a long frame",
        "Node",
        ("tests/node/test_slow_links.py",),
    ),
    304: Mutant(
        "a follower campaigns while a long frame is arriving",
        "Node",
        ("tests/node/test_slow_links.py",),
    ),
    305: Mutant(
        "a mapped write that faulted counts as written",
        "Memory mapping",
        ("tests/core/test_mapped_writes.py",),
    ),
    306: Mutant(
        "pwrite retries a mapped write that faulted on a truncated file",
        "Memory mapping",
        ("tests/core/test_mapped_writes.py",),
    ),
    307: Mutant(
        "a record is appended without checking that there is space",
        "Disk space",
        ("tests/core/test_free_space.py",),
    ),
    308: Mutant(
        "a record is withdrawn although it may be in the file",
        "Disk space",
        ("tests/core/test_mapped_writes.py",),
    ),
    309: Mutant(
        "a mapped read that faulted counts as successful",
        "Memory mapping",
        ("tests/core/test_mapped_writes.py",),
    ),
    310: Mutant(
        "a segment is freed while it is mapped",
        "Memory mapping",
        ("tests/core/test_mapped_writes.py",),
    ),
    311: Mutant(
        "a sync does not detect that its file was truncated",
        "Memory mapping",
        ("tests/core/test_mapped_writes.py",),
    ),
    312: Mutant(
        "a full follower keeps its reserved space although the leader needs it",
        "Disk space",
        ("tests/core/test_free_space.py",),
    ),
    313: Mutant(
        "a full follower gets no snapshot after the deletes",
        "Disk space",
        ("tests/core/test_free_space.py",),
    ),
    320: Mutant(
        "a failure is reported before the log records it",
        "State machines",
        ("tests/machines/test_history.py",),
    ),
    321: Mutant(
        "a successful command that cannot be replayed is skipped",
        "State machines",
        ("tests/machines/test_history.py",),
    ),
    322: Mutant(
        "a command stays applied although the log records that it failed",
        "State machines",
        ("tests/machines/test_outcomes.py",),
    ),
    323: Mutant(
        "a state is saved before its outcomes are final",
        "State machines",
        ("tests/machines/test_history.py",),
    ),
    324: Mutant(
        "a single vote makes a failure final",
        "State machines",
        ("tests/machines/test_verdicts.py",),
    ),
    500: Mutant(
        "a success is reported before the log records it",
        "State machines",
        ("tests/machines/test_outcomes.py",),
    ),
    501: Mutant(
        "a query reports an effect that the log has not recorded",
        "State machines",
        ("tests/machines/test_outcomes.py",),
    ),
    502: Mutant(
        "a record counts although its node assumed other outcomes",
        "State machines",
        ("tests/machines/test_verdicts.py",),
    ),
    503: Mutant(
        "a later failure replaces a recorded success",
        "State machines",
        ("tests/machines/test_verdicts.py",),
    ),
    504: Mutant(
        "a broken node copies the state for every command",
        "State machines",
        ("tests/machines/test_outcomes.py",),
    ),
    505: Mutant(
        "a node that cannot reproduce a success accepts commands",
        "State machines",
        ("tests/machines/test_outcomes.py",),
    ),
    325: Mutant(
        "a transaction can delete the key of a lock",
        "Time, leases and locks",
        (
            "tests/api/test_lock_keys.py::"
            "test_lock_key_is_still_protected_after_a_snapshot_and_a_restart",
        ),
    ),
    326: Mutant(
        "expiry pauses between two ticks",
        "Time, leases and locks",
        ("tests/core/test_lease_time.py::test_mass_expiry_does_not_pause_between_ticks",),
    ),
    327: Mutant(
        "a watch skips a change to its key that is no longer retained",
        "Watches",
        ("tests/store/test_watches.py::test_changes_of_other_keys_never_end_a_watch",),
    ),
    400: Mutant(
        "entries are applied without the sequence lock",
        "Shared stores",
        ("tests/shared/test_campaign.py::test_readers_see_whole_batches",),
    ),
    401: Mutant(
        "a direct read does not check the sequence",
        "Shared stores",
        ("tests/shared/test_campaign.py::test_readers_see_whole_batches",),
    ),
    402: Mutant(
        "a snapshot is installed without the sequence lock",
        "Shared stores",
        ("tests/core/test_checkpoint.py",),
    ),
    403: Mutant(
        "linearizable reads stay direct after a membership change",
        "Shared stores",
        ("tests/shared/test_direct.py::test_new_member_ends_linearizable_reads",),
    ),
    404: Mutant(
        "the memory of a dead node is read",
        "Shared stores",
        ("tests/shared/test_direct.py::test_dead_node_is_not_read",),
    ),
    405: Mutant(
        "a key is read beyond its TTL while its node is paused",
        "Shared stores",
        ("tests/shared/test_direct.py::test_overdue_key_is_not_read",),
    ),
    406: Mutant(
        "linearizable reads are direct in a cluster",
        "Shared stores",
        ("tests/shared/test_nodes.py::test_only_eventual_reads_are_direct_in_a_cluster",),
    ),
    407: Mutant(
        "a retry in a client session is applied again",
        "Retries",
        ("tests/shared/test_sessions.py::test_retry_is_not_applied_again",),
    ),
    408: Mutant(
        "client sessions are missing from snapshots",
        "Retries",
        ("tests/shared/test_sessions.py::test_sessions_survive_in_a_snapshot",),
    ),
    409: Mutant(
        "a retry is applied again after its client session has expired",
        "Retries",
        ("tests/shared/test_sessions.py::test_retry_of_an_expired_session_is_unknown",),
    ),
    410: Mutant(
        "a retry in a client session loses the results of its transaction",
        "Retries",
        ("tests/shared/test_sessions.py::test_retry_gets_the_results_of_its_transaction",),
    ),
    411: Mutant(
        "a snapshot forgets that client sessions have expired",
        "Retries",
        ("tests/shared/test_sessions.py::test_retry_of_an_expired_session_is_unknown",),
    ),
    412: Mutant(
        "touch ignores its TTL",
        "Time, leases and locks",
        ("tests/values/test_touch.py::test_touch_is_replayed",),
    ),
    413: Mutant(
        "touch can detach a lock's key from its lease",
        "Time, leases and locks",
        ("tests/contract/test_values.py::test_touch_cannot_detach_a_lock",),
    ),
    540: Mutant(
        "the core reaches its files by path, and not through the open directory",
        "The data directory",
        ("tests/store/test_moved_directory.py::test_store_keeps_to_its_own_files",),
    ),
    541: Mutant(
        "a store overwrites the files of another program",
        "The data directory",
        ("tests/store/test_foreign_files.py::test_file_with_a_reserved_name_is_kept",),
    ),
    414: Mutant(
        "a node that hears its leader counts as available, however far behind it is",
        "Node",
        ("tests/core/test_availability.py::test_follower_that_cannot_store_entries",),
    ),
    415: Mutant(
        "an unavailable node fails the requests of callers that have no other node",
        "Node",
        ("tests/core/test_availability.py::test_node_that_is_cut_off",),
    ),
    420: Mutant(
        "a lease counts from the response to its grant",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_lease_is_valid_for_a_fraction_of_its_ttl",),
    ),
    421: Mutant(
        "an async lease counts from the response to its grant",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_async_lease_counts_from_its_requests",),
    ),
    422: Mutant(
        "a lease counts from the response to its renewal",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_renewal_counts_from_its_request",),
    ),
    423: Mutant(
        "an async lease counts from the response to its renewal",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_async_lease_counts_from_its_requests",),
    ),
    424: Mutant(
        "a holder trusts the whole TTL",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_lease_is_valid_for_a_fraction_of_its_ttl",),
    ),
    425: Mutant(
        "a holder does not count the time in suspend",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_lease_is_valid_for_a_fraction_of_its_ttl",),
    ),
    426: Mutant(
        "a late renewal revives a lost lease",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_lease_is_valid_for_a_fraction_of_its_ttl",),
    ),
    427: Mutant(
        "using a lease does not check its deadline",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_lease_is_valid_for_a_fraction_of_its_ttl",),
    ),
    428: Mutant(
        "the block of a lost lease ends without an error",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_lease_is_valid_for_a_fraction_of_its_ttl",),
    ),
    429: Mutant(
        "the block of a lost async lease is not cancelled",
        "Time, leases and locks",
        ("tests/api/test_leases.py::test_body_is_cancelled_when_its_lease_is_lost",),
    ),
    430: Mutant(
        "a lease that the cluster reports as gone counts as renewed",
        "Time, leases and locks",
        ("tests/api/test_lease_validity.py::test_leases_are_renewed_together",),
    ),
    431: Mutant(
        "a forked child holds the leases of its parent",
        "Time, leases and locks",
        ("tests/api/test_leases.py::test_forked_child_does_not_inherit_a_lease",),
    ),
    435: Mutant(
        "a waiter whose key is gone acquires the lock",
        "Time, leases and locks",
        ("tests/api/test_lock_rules.py::test_waiter_whose_key_is_gone_queues_again",),
    ),
    436: Mutant(
        "a lock is acquired with an expired lease",
        "Time, leases and locks",
        ("tests/api/test_lock_rules.py::test_lock_has_one_holder",),
    ),
    438: Mutant(
        "nested lock names share a queue",
        "Time, leases and locks",
        ("tests/api/test_lock_rules.py::test_lock_has_one_holder",),
    ),
    439: Mutant(
        "a waiter acquires the lock when the waiter ahead of it leaves",
        "Time, leases and locks",
        ("tests/api/test_lock_rules.py::test_waiter_stays_behind_the_holder_when_another_leaves",),
    ),
    440: Mutant(
        "a candidate revokes its old lease id although another process has it",
        "Time, leases and locks",
        ("tests/api/test_lock_rules.py::test_candidate_revokes_only_its_own_abandoned_lease",),
    ),
    441: Mutant(
        "a transaction ignores its fence",
        "Time, leases and locks",
        (
            "tests/api/test_lock_keys.py::test_fence_guards_a_transaction_whose_comparisons_are_none",
        ),
    ),
    442: Mutant(
        "two threads can enter one lock object",
        "Time, leases and locks",
        ("tests/api/test_locks.py::test_lock_object_is_reusable_but_not_concurrently",),
    ),
    443: Mutant(
        "two tasks can enter one lock object",
        "Time, leases and locks",
        ("tests/api/test_locks.py::test_async_lock_object_cannot_be_entered_twice",),
    ),
    520: Mutant(
        "a revocation is applied without checking its scope",
        "Security",
        ("tests/security/test_isolation.py::test_token_reaches_no_other_key",),
    ),
    521: Mutant(
        "a transaction is applied without checking its scope",
        "Security",
        ("tests/security/test_isolation.py::test_token_reaches_no_other_key",),
    ),
    524: Mutant(
        "a token can renew a lease that does not exist yet",
        "Security",
        ("tests/security/test_isolation.py::test_token_reaches_no_other_key",),
    ),
    525: Mutant(
        "a token can list the keys of any lease",
        "Security",
        ("tests/security/test_isolation.py::test_token_reaches_no_other_key",),
    ),
    526: Mutant(
        "an operation without a permission counts as a read",
        "Security",
        ("tests/security/test_access.py::test_operation_without_a_row_is_denied",),
    ),
    560: Mutant(
        "downtime within one boot is measured by the wall clock",
        "Stores that are open for a moment",
        ("tests/api/test_downtime.py::test_setting_the_clock_is_no_downtime",),
    ),
    561: Mutant(
        "a step of the wall clock is not recorded while the store is open",
        "Stores that are open for a moment",
        ("tests/api/test_downtime.py::test_a_step_is_recorded_before_a_power_cut",),
    ),
    562: Mutant(
        "an idempotency result gets the time of an idle store's last tick",
        "Stores that are open for a moment",
        ("tests/core/test_idle.py::test_a_result_after_an_idle_time_is_kept_for_its_retention",),
    ),
    590: Mutant(
        "an etcd watch resumes across a deletion that the history has lost",
        "Watches",
        ("tests/etcd/test_resuming.py::test_only_watches_that_missed_nothing_survive_restarts",),
    ),
    591: Mutant(
        "an etcd watch resumes across a write that the history has lost",
        "Watches",
        ("tests/etcd/test_resuming.py::test_only_watches_that_missed_nothing_survive_restarts",),
    ),
    600: Mutant(
        "a command gets the unset fields of a model as None",
        "State machines",
        ("tests/machines/test_models.py::test_a_partial_update_erases_nothing",),
    ),
    601: Mutant(
        "unset fields are omitted although a union needs them",
        "State machines",
        ("tests/machines/test_models.py::test_unset_fields_stay_if_a_union_needs_them",),
    ),
    1400: Mutant(
        "a value that is read back changed is stored",
        "Python values",
        ("tests/values/test_losses.py::test_a_field_that_would_change_is_refused",),
    ),
    1401: Mutant(
        "a record's own `__eq__` hides a loss",
        "Python values",
        ("tests/values/test_losses.py::test_a_loss_is_refused_with_its_place",),
    ),
    1402: Mutant(
        "a dict loses the keys that its declared class lacks",
        "Python values",
        ("tests/values/test_round_trips.py::test_a_value_that_would_be_destroyed_is_never_stored",),
    ),
    1403: Mutant(
        "a secret in a result is masked",
        "Python values",
        ("tests/machines/test_models.py::test_a_secret_in_an_undeclared_result_is_not_masked",),
    ),
    1404: Mutant(
        "text is read as another member of its union",
        "Python values",
        ("tests/values/test_losses.py::test_a_field_that_would_change_is_refused",),
    ),
    1405: Mutant(
        "modify drops the fields that its class lacks",
        "Python values",
        ("tests/values/test_unknown_fields.py::test_old_and_new_workers_run_side_by_side",),
    ),
    1406: Mutant(
        "a datetime loses its offset in msgpack",
        "Python values",
        ("tests/values/test_round_trips.py::test_an_aware_datetime_keeps_its_offset",),
    ),
    1408: Mutant(
        "a memoized result is not converted from its attributes",
        "Python values",
        ("tests/values/test_results.py::test_another_class_is_converted_from_its_attributes",),
    ),
    1409: Mutant(
        "a memoized response is converted to the declared model",
        "Python values",
        ("tests/values/test_results.py::test_the_caller_gets_its_own_result_with_one_warning",),
    ),
    1410: Mutant(
        "a memoized row loses its related rows",
        "Python values",
        ("tests/values/test_rows.py::test_a_memoized_row_never_loses_its_related_rows",),
    ),
    1411: Mutant(
        "an annotation that cannot be used fails a memoized call",
        "Python values",
        ("tests/values/test_results.py::test_the_caller_gets_its_own_result_with_one_warning",),
    ),
    1412: Mutant(
        "a memoized row gets a column that was not loaded",
        "Python values",
        ("tests/values/test_rows.py::test_memoize_neither_loads_nor_invents_a_deferred_column",),
    ),
    1416: Mutant(
        "an expired row inside a model is stored empty",
        "Python values",
        ("tests/values/test_rows.py::test_an_expired_row_in_a_model_is_stored_whole",),
    ),
    1417: Mutant(
        "structured arrays share one dtype",
        "Python values",
        ("tests/values/test_numpy.py::test_arrays_that_are_read_share_no_field_names",),
    ),
    1418: Mutant(
        "a key lacks the global objects of a notebook",
        "Python values",
        ("tests/values/test_memoize.py::test_notebooks_tell_globals_apart_that_have_no_equality",),
    ),
    1419: Mutant(
        "a key lacks the attributes of an array",
        "Python values",
        ("tests/values/test_numpy.py::test_a_key_has_the_attributes_of_an_array",),
    ),
    1423: Mutant(
        "memoize loads a relationship that the model lacks",
        "Python values",
        ("tests/values/test_rows.py::test_memoize_loads_only_what_the_model_declares",),
    ),
    1424: Mutant(
        "a hit runs a default factory again",
        "Python values",
        ("tests/values/test_results.py::test_a_hit_has_the_defaults_that_the_function_made",),
    ),
    1425: Mutant(
        "refreshing an expired row loads its relationships",
        "Python values",
        ("tests/values/test_rows.py::test_storing_an_expired_row_does_not_load_its_related_rows",),
    ),
    1426: Mutant(
        "a state machine decodes an iterable differently from 0.6",
        "Python values",
        (
            "tests/values/test_round_trips.py::test_a_command_takes_only_plain_items_for_an_iterable",
        ),
    ),
    1427: Mutant(
        "a key lacks the body of a notebook's class",
        "Python values",
        ("tests/values/test_memoize.py::test_a_notebooks_class_counts_with_its_body",),
    ),
    1428: Mutant(
        "memoize uses an iterable or a type variable as its result type",
        "Python values",
        ("tests/values/test_results.py::test_the_caller_gets_its_own_result_with_one_warning",),
    ),
    1430: Mutant(
        "a leader's own keyed write gets the time of an old tick",
        "Time, leases and locks",
        ("tests/core/test_idle.py::test_a_result_after_an_idle_time_is_kept_for_its_retention",),
    ),
    1431: Mutant(
        "a forwarded keyed write gets the time of an old tick",
        "Time, leases and locks",
        ("tests/core/test_idle.py::test_a_result_after_an_idle_time_is_kept_for_its_retention",),
    ),
    1432: Mutant(
        "a follower without a leader reports that leases run out",
        "Time, leases and locks",
        ("tests/core/test_idle.py::test_a_follower_without_a_leader_stops_counting",),
    ),
    1433: Mutant(
        "ticks stay rare although a deadline is near",
        "Time, leases and locks",
        ("tests/core/test_idle.py::test_a_leader_ticks_once_a_second_until_a_deadline_is_near",),
    ),
    1434: Mutant(
        "direct reads go by the time of an old tick",
        "Time, leases and locks",
        ("tests/shared/test_direct.py::test_overdue_key_is_not_read",),
    ),
    1435: Mutant(
        "a backup or a deletion shortens the past",
        "Snapshots",
        (
            "tests/past/test_reach.py::test_other_snapshots_change_neither_the_reach_nor_the_regular_ones",
        ),
    ),
    1436: Mutant(
        "the loader trusts the header's number of keys",
        "Snapshots",
        ("tests/core/test_snapshot.py::test_the_number_of_keys_in_a_header_reserves_little",),
    ),
    602: Mutant(
        "the connection of an interrupted request returns to the pool",
        "Clients",
        ("tests/client/test_open_connections.py::test_interrupt_at_every_line",),
    ),
    610: Mutant(
        "a read-only transaction skips the read index",
        "Reads and the leader lease",
        ("tests/node/test_remote_reads.py",),
    ),
    611: Mutant(
        "a node that has never held the data serves eventual reads",
        "Reads and the leader lease",
        ("tests/node/test_remote_reads.py",),
    ),
    444: Mutant(
        "a reader does not check a length against its mapping",
        "Shared stores",
        ("tests/shared/test_campaign.py::test_reader_survives_any_memory",),
    ),
    445: Mutant(
        "a reader does not check the size of a tree node",
        "Shared stores",
        ("tests/shared/test_campaign.py::test_reader_survives_any_memory",),
    ),
    446: Mutant(
        "a reader allocates whatever a length says",
        "Shared stores",
        ("tests/shared/test_campaign.py::test_reader_survives_any_memory",),
    ),
    447: Mutant(
        "a reader probes a full bucket for ever",
        "Shared stores",
        ("tests/shared/test_campaign.py::test_reader_survives_any_memory",),
    ),
    448: Mutant(
        "a closed table is taken for the death of its node",
        "Shared stores",
        ("tests/shared/test_memory.py::test_closed_table_proves_no_death",),
    ),
    449: Mutant(
        "a forked child of the node keeps the memory file",
        "Shared stores",
        ("tests/shared/test_memory.py::test_forked_child_of_the_node_changes_nothing",),
    ),
    451: Mutant(
        "the applied index is not published",
        "Shared stores",
        (
            "tests/shared/test_direct.py::test_table_has_its_progress_where_the_last_release_reads_it",
        ),
    ),
    452: Mutant(
        "the memory of a stopped node is read",
        "Shared stores",
        ("tests/shared/test_direct.py::test_stopped_node_is_not_read",),
    ),
    453: Mutant(
        "the memory limit ignores the memory file",
        "Shared stores",
        ("tests/shared/test_memory.py::test_memory_limit_counts_it",),
    ),
    454: Mutant(
        "a range has a key beyond its TTL",
        "Shared stores",
        ("tests/shared/test_direct.py::test_overdue_key_is_not_read",),
    ),
    455: Mutant(
        "a function of `transact` can hide that a read lost its revision",
        "Shared stores",
        ("tests/shared/test_direct.py::test_transact_sees_one_revision_without_a_pin",),
    ),
    456: Mutant(
        "another user can write to the node's memory",
        "Shared stores",
        ("tests/shared/test_memory.py::test_another_user_gets_it_read_only",),
    ),
    457: Mutant(
        "a shared `transact` reads a range after its revision",
        "Shared stores",
        ("tests/shared/test_direct.py::test_transact_sees_one_revision_without_a_pin",),
    ),
    458: Mutant(
        "a forked child of the node can close its table",
        "Shared stores",
        ("tests/shared/test_memory.py::test_forked_child_of_the_node_changes_nothing",),
    ),
    459: Mutant(
        "a node looks alive without a futex that the kernel marks",
        "Shared stores",
        ("tests/shared/test_direct.py::test_dead_node_is_not_read",),
    ),
    620: Mutant(
        "releasing a pin lets writes change what a scan still reads",
        "Store",
        ("tests/store/test_ranges.py",),
    ),
    621: Mutant(
        "a shared `transact` reads changes after its revision",
        "Shared stores",
        ("tests/shared/test_round_trips.py",),
    ),
    622: Mutant(
        "a shared iterator keeps no pin after its first page",
        "Shared stores",
        ("tests/shared/test_round_trips.py",),
    ),
    623: Mutant(
        "a read-only open takes no lock", "The data directory", ("tests/store/test_readonly.py",)
    ),
    624: Mutant(
        "a read-only open shows expired keys",
        "The data directory",
        ("tests/store/test_readonly.py",),
    ),
    700: Mutant(
        "a write whose connection was lost counts as not applied",
        "Clients",
        (
            "tests/client/test_simulated.py::test_writes_are_applied_as_reported_and_only_by_the_own_cluster",
        ),
    ),
    701: Mutant(
        "a write that got a 504 counts as not applied",
        "Clients",
        (
            "tests/client/test_simulated.py::test_writes_are_applied_as_reported_and_only_by_the_own_cluster",
        ),
    ),
    702: Mutant(
        "a write without a response counts as not applied",
        "Clients",
        (
            "tests/client/test_simulated.py::test_writes_are_applied_as_reported_and_only_by_the_own_cluster",
        ),
    ),
    703: Mutant(
        "one node's rejection is final although another may have applied the write",
        "Clients",
        (
            "tests/client/test_simulated.py::test_writes_are_applied_as_reported_and_only_by_the_own_cluster",
        ),
    ),
    704: Mutant(
        "a write is retried after the nodes have forgotten its key",
        "Clients",
        ("tests/client/test_async_client.py::test_no_retry_is_sent_after_the_loop_was_blocked",),
    ),
    705: Mutant(
        "a retry that is delayed while it connects is still sent",
        "Clients",
        (
            "tests/client/test_simulated.py::test_retry_is_not_sent_if_connecting_outlasts_the_window",
        ),
    ),
    706: Mutant(
        "the attempt on an open connection does not start the retry window",
        "Clients",
        ("tests/client/test_open_connections.py::test_first_attempt_starts_the_retry_window",),
    ),
    707: Mutant(
        "an abandoned attempt is closed without a reset",
        "Clients",
        (
            "tests/client/test_simulated.py::test_writes_are_applied_as_reported_and_only_by_the_own_cluster",
        ),
    ),
    708: Mutant(
        "a deduplicated response replaces the results of a transaction",
        "Clients",
        ("tests/client/test_slow_nodes.py::test_results_of_the_first_attempt_are_awaited",),
    ),
    709: Mutant(
        "a refusal counts as final although the proxy has tried another node",
        "Clients",
        ("tests/client/test_client.py::test_outcome_is_unknown_if_a_proxy_may_have_retried",),
    ),
    710: Mutant(
        "a client connects to a host's old address without a lookup",
        "Clients",
        (
            "tests/client/test_simulated.py::test_writes_are_applied_as_reported_and_only_by_the_own_cluster",
        ),
    ),
    711: Mutant(
        "a client keeps the addresses of a name that does not exist",
        "Clients",
        (
            "tests/client/test_simulated.py::test_writes_are_applied_as_reported_and_only_by_the_own_cluster",
        ),
    ),
    712: Mutant(
        "a client drops its addresses while the resolver is down",
        "Clients",
        (
            "tests/client/test_simulated.py::test_last_addresses_are_used_while_the_resolver_is_down",
        ),
    ),
    713: Mutant(
        "an address that has closed its connection is used without a lookup",
        "Clients",
        (
            "tests/client/test_simulated.py::test_closed_connection_makes_an_address_suspect_at_once",
        ),
    ),
    714: Mutant(
        "the search for the leader connects to outdated addresses",
        "Clients",
        ("tests/client/test_simulated.py::test_search_for_the_leader_stays_in_the_cluster",),
    ),
    715: Mutant(
        "a client moves to any node that says that it leads",
        "Clients",
        ("tests/client/test_simulated.py::test_client_does_not_move_to_a_deposed_leader",),
    ),
    716: Mutant(
        "a client's `transact` reads with the nodes' default consistency",
        "Clients",
        ("tests/node/test_eventual_default.py",),
    ),
    717: Mutant(
        "`once` and caches decide on reads with the default consistency",
        "Clients",
        ("tests/node/test_eventual_default.py",),
    ),
    718: Mutant(
        "an Engine's `transact` reads with the default consistency",
        "Clients",
        ("tests/node/test_eventual_default.py",),
    ),
    730: Mutant(
        "applying an entry refuses a key at cluster version 5",
        "Retries",
        ("tests/core/test_full_table.py",),
    ),
    731: Mutant(
        "applying an entry exceeds the limit of older releases",
        "Retries",
        ("tests/core/test_full_table.py",),
    ),
    732: Mutant(
        "the leader refuses the retry of a known key", "Retries", ("tests/core/test_full_table.py",)
    ),
    733: Mutant(
        "a new leader refuses keys before it has applied its predecessor's",
        "Retries",
        ("tests/core/test_full_table.py",),
    ),
    734: Mutant(
        "the leader refuses a retry whose first attempt is only in the log",
        "Retries",
        ("tests/core/test_full_table.py",),
    ),
    735: Mutant(
        "a forwarded refusal loses its reason", "Retries", ("tests/core/test_full_table.py",)
    ),
    736: Mutant(
        "the refusal of a resent write is final", "Retries", ("tests/core/test_full_table.py",)
    ),
    737: Mutant(
        "every key of a lock is said to be first",
        "Time, leases and locks",
        ("tests/core/test_lock_command.py",),
    ),
    738: Mutant(
        "a retry is told that its key is first",
        "Time, leases and locks",
        ("tests/core/test_lock_command.py",),
    ),
    739: Mutant(
        "a lock takes over the ID of another lease",
        "Time, leases and locks",
        ("tests/core/test_lock_command.py",),
    ),
    740: Mutant(
        "a lock's TTL counts from the last tick",
        "Time, leases and locks",
        ("tests/core/test_lock_command.py",),
    ),
    742: Mutant(
        "a lock's lease is not revoked after a lost response",
        "Time, leases and locks",
        ("tests/api/test_locks.py::test_lock_is_released_if_its_response_is_lost",),
    ),
    743: Mutant(
        "a key that is not first holds the lock",
        "Time, leases and locks",
        ("tests/api/test_locks.py::test_waiter_that_times_out_leaves_the_queue",),
    ),
    744: Mutant(
        "a failed request takes the lock after its lease was revoked",
        "Time, leases and locks",
        ("tests/http/test_locks.py",),
    ),
    745: Mutant(
        "a delayed request takes a released lock again",
        "Time, leases and locks",
        ("tests/http/test_locks.py",),
    ),
    746: Mutant(
        "a key without its lease holds a lock over HTTP",
        "Time, leases and locks",
        ("tests/http/test_locks.py",),
    ),
    747: Mutant(
        "locks over HTTP need no permission on their keys",
        "Security",
        ("tests/security/test_isolation.py::test_token_reaches_no_other_key",),
    ),
    748: Mutant(
        "a lock over HTTP attaches its key to another token's lease",
        "Security",
        ("tests/security/test_isolation.py::test_token_reaches_no_other_key",),
    ),
    749: Mutant(
        "a revocation needs room for its Idempotency-Key",
        "Retries",
        ("tests/node/test_full_table.py",),
    ),
    760: Mutant(
        "pop takes the nodes' default consistency",
        "Reads",
        ("tests/contract/test_dict.py::test_pop_and_setdefault",),
    ),
    761: Mutant(
        "stored bytes are read as an array of pointers",
        "Python values",
        ("tests/values/test_numpy.py::test_a_bad_value_is_a_decode_error",),
    ),
    762: Mutant(
        "a leader refuses forwarded writes while their acknowledgements wait behind them",
        "Retries",
        ("tests/core/test_availability.py",),
    ),
    790: Mutant(
        "a client takes an outage of DNS for a name that does not exist",
        "Clients",
        ("tests/client/test_resolver.py::test_last_address_is_used_in_an_outage",),
    ),
    791: Mutant(
        "a client takes a missing name for an outage, whatever nsswitch.conf lists",
        "Clients",
        ("tests/client/test_resolver.py::test_last_address_is_not_used_if_the_name_is_gone",),
    ),
    792: Mutant(
        "a client takes a missing name for an outage although another one resolves",
        "Clients",
        ("tests/client/test_resolver.py::test_last_address_is_not_used_if_the_name_is_gone",),
    ),
    793: Mutant(
        "a name in /etc/hosts shows that DNS works",
        "Clients",
        ("tests/client/test_resolver.py::test_last_address_is_used_in_an_outage",),
    ),
    794: Mutant(
        "a lookup that cannot start revives a name that does not exist",
        "Clients",
        ("tests/client/test_simulated.py::test_lookup_that_cannot_start_is_an_outage",),
    ),
    795: Mutant(
        "a client drops its addresses if a lookup cannot start",
        "Clients",
        ("tests/client/test_simulated.py::test_lookup_that_cannot_start_is_an_outage",),
    ),
    1437: Mutant(
        "the clock wraps around in the step that starts it",
        "Time, leases and locks",
        (
            "tests/api/test_downtime.py::test_a_renewal_in_the_step_that_starts_the_clock_expires_nothing",
        ),
    ),
    1440: Mutant(
        "a scan does not check that the node still holds its pin",
        "Shared stores",
        ("tests/shared/test_scans.py",),
    ),
    1441: Mutant(
        "a scan reads the pin of a dead node",
        "Shared stores",
        ("tests/shared/test_scans.py::test_only_a_pin_that_the_node_holds_is_read",),
    ),
    1442: Mutant(
        "a node drops a pin without telling its readers",
        "Shared stores",
        ("tests/shared/test_scans.py::test_only_a_pin_that_the_node_holds_is_read",),
    ),
    1443: Mutant(
        "a get joins a group that has been sent",
        "Clients",
        ("tests/client/test_groups.py::test_get_does_not_join_a_group_that_was_sent",),
    ),
    1444: Mutant(
        "a group of gets is an eventual read",
        "Clients",
        ("tests/client/test_groups.py::test_history_is_linearizable",),
    ),
    1445: Mutant(
        "a get of any consistency joins a group",
        "Clients",
        ("tests/client/test_groups.py::test_gets_that_go_alone",),
    ),
    1446: Mutant(
        "the gets of a failed group find no value",
        "Clients",
        ("tests/client/test_groups.py::test_forbidden_key_affects_one_get",),
    ),
    1450: Mutant(
        "pop takes a lost response for a missing key",
        "Clients",
        ("tests/client/test_pop.py::test_watch_supplies_the_value_of_a_lost_response",),
    ),
    1451: Mutant(
        "pop returns the previous value of another write",
        "Clients",
        ("tests/client/test_pop.py::test_watch_supplies_the_value_of_a_lost_response",),
    ),
    1452: Mutant(
        "pop goes on after it has lost a value",
        "Clients",
        ("tests/client/test_pop.py::test_value_that_cannot_be_recovered_is_an_error",),
    ),
    1453: Mutant(
        "a client's pop deletes before it has a watch",
        "Clients",
        ("tests/client/test_pop.py::test_popped_counts_add_up",),
    ),
    1454: Mutant(
        "a watch skips the chunk that follows its backlog",
        "Watches",
        ("tests/store/test_watches.py::test_evictions_never_skip_or_split_an_event",),
    ),
    1455: Mutant(
        "a backlog is cleared although another watch still needs it",
        "Watches",
        ("tests/store/test_watches.py::test_evictions_never_skip_or_split_an_event",),
    ),
    1456: Mutant(
        "a watch that has yet to be woken counts as caught up",
        "Watches",
        (
            "tests/core/test_watchers.py::test_backlog_is_kept_for_a_watcher_that_has_yet_to_be_woken",
        ),
    ),
    1500: Mutant(
        "a node obeys REMOVED from a peer that it does not know", "Nodes of another cluster"
    ),
    1501: Mutant(
        "REMOVED is sent without a handshake",
        "Nodes of another cluster",
        ("tests/campaigns/operations/test_slips.py::test_removed_node_stops_at_every_start",),
    ),
    1502: Mutant(
        "votes are requested from a peer that does not count",
        "Nodes of another cluster",
        (
            "tests/core/test_other_cluster.py::test_follower_sends_no_request_to_the_namesake_of_its_leader",
        ),
    ),
    1503: Mutant(
        "the incarnation of a non-member is recorded",
        "Nodes of another cluster",
        (
            "tests/core/test_other_cluster.py::test_leader_sends_no_entries_to_a_peer_that_claims_a_newer_configuration",
        ),
    ),
    1504: Mutant(
        "a leader serves a peer that does not count",
        "Nodes of another cluster",
        ("tests/core/test_other_cluster.py::test_leader_serves_no_stranger",),
    ),
    1505: Mutant(
        "a follower forwards to whoever has its leader's slot",
        "Nodes of another cluster",
        (
            "tests/core/test_other_cluster.py::test_follower_sends_no_request_to_the_namesake_of_its_leader",
        ),
    ),
    1506: Mutant(
        "a follower takes a read index from any peer",
        "Nodes of another cluster",
        ("tests/core/test_other_cluster.py::test_follower_takes_no_read_index_from_a_stranger",),
    ),
    1507: Mutant("a learner is bound to a directory with unknown data", "Nodes of another cluster"),
    1510: Mutant(
        "an outdated copy starts again",
        "Old copies and restores",
        ("tests/campaigns/operations/test_slips.py::test_outdated_copy_stays_refused",),
    ),
    1511: Mutant(
        "another directory makes a peer forget the member's start",
        "Old copies and restores",
        (
            "tests/core/test_starts.py::test_copy_is_refused_after_a_restart_however_often_it_has_started",
        ),
    ),
    1512: Mutant(
        "a clone with a later start displaces the connected member",
        "Old copies and restores",
        ("tests/campaigns/operations/test_slips.py::test_clone_does_not_lock_out_the_member",),
    ),
    1513: Mutant(
        "a restored node does not record its rivals",
        "Old copies and restores",
        (
            "tests/campaigns/operations/test_slips.py::test_restore_waits_until_each_recorded_peer_is_empty",
        ),
    ),
    1514: Mutant(
        "a refused restore responds to queries",
        "Old copies and restores",
        (
            "tests/campaigns/operations/test_slips.py::test_refused_restore_does_not_keep_the_serving_one_from_starting",
        ),
    ),
    1515: Mutant(
        "a node that has served records its rivals",
        "Old copies and restores",
        ("tests/campaigns/operations/test_slips.py::test_node_that_has_served_records_no_refusal",),
    ),
    1516: Mutant(
        "a sole member starts although its cluster has grown",
        "Old copies and restores",
        (
            "tests/campaigns/operations/test_slips.py::test_copy_from_before_the_growth_neither_rejoins_nor_starts",
        ),
    ),
    1517: Mutant(
        "a sole member ignores a newer peer that dials it",
        "Old copies and restores",
        (
            "tests/campaigns/operations/test_slips.py::test_copy_from_before_the_growth_stops_when_it_is_dialled",
        ),
    ),
    1518: Mutant(
        "rejoin accepts the directory of a sole voter",
        "Old copies and restores",
        (
            "tests/campaigns/operations/test_slips.py::test_copy_from_before_the_growth_neither_rejoins_nor_starts",
        ),
    ),
    1519: Mutant(
        "rejoin lowers the term",
        "Old copies and restores",
        (
            "tests/cli/test_rejoin.py::test_rejoin_with_meta_in_place_lowers_neither_term_nor_sequence",
        ),
    ),
    1520: Mutant(
        "rejoin lowers the sequence",
        "Old copies and restores",
        (
            "tests/cli/test_rejoin.py::test_rejoin_with_meta_in_place_lowers_neither_term_nor_sequence",
        ),
    ),
    1521: Mutant(
        "rejoin does without a voter",
        "Old copies and restores",
        (
            "tests/cli/test_rejoin.py::test_rejoin_with_meta_in_place_lowers_neither_term_nor_sequence",
        ),
    ),
    1522: Mutant(
        "rejoin accepts a copy of a running member",
        "Old copies and restores",
        ("tests/campaigns/operations/test_slips.py::test_clone_does_not_lock_out_the_member",),
    ),
    1523: Mutant(
        "rejoin takes the terms of another cluster",
        "Old copies and restores",
        ("tests/campaigns/operations/test_slips.py::test_rejoin_tells_apart_clusters_with_one_id",),
    ),
    1530: Mutant(
        "only the first host of a list gets its scheme",
        "Clients",
        ("tests/security/test_addresses.py::test_first_bytes_on_the_wire",),
    ),
    1531: Mutant(
        "a CA is ignored for an address without a scheme",
        "Clients",
        ("tests/security/test_addresses.py::test_first_bytes_on_the_wire",),
    ),
    1532: Mutant(
        "any failed handshake leads to plaintext",
        "Clients",
        ("tests/security/test_addresses.py::test_first_bytes_on_the_wire",),
    ),
    1540: Mutant("only a node's own clock limits the age of a write, as in 0.7", "Retries"),
    1541: Mutant(
        "a node has caught up before it has applied the term's no-op",
        "Retries",
        ("tests/core/test_deadlines.py",),
    ),
    1542: Mutant(
        "a follower has caught up as soon as it hears the leader",
        "Retries",
        ("tests/core/test_deadlines.py",),
    ),
    1543: Mutant(
        "a new connection to the same leader needs no catching up",
        "Retries",
        ("tests/core/test_deadlines.py",),
    ),
    1544: Mutant(
        "a write that became late while it was held is sent",
        "Retries",
        ("tests/core/test_deadlines.py",),
    ),
    1545: Mutant(
        "a handshake cannot predate a pause", "Retries", ("tests/core/test_deadlines.py",)
    ),
    1546: Mutant("a resend ignores the deadline", "Retries", ("tests/core/test_deadlines.py",)),
    1547: Mutant(
        "a request's age counts from its arrival",
        "Retries",
        (
            "tests/client/test_retry_window.py::test_retry_that_arrives_seconds_after_a_paused_machine_resumes",
        ),
    ),
    1548: Mutant("a client's deadline is ignored", "Retries", ("tests/client/test_deadline.py",)),
    1549: Mutant(
        "the writes of Python handlers have no deadline",
        "Retries",
        (
            "tests/client/test_retry_window.py::test_retry_that_arrives_seconds_after_a_paused_machine_resumes",
        ),
    ),
    1550: Mutant(
        "a write with an unknown outcome gets a new deadline",
        "Retries",
        ("tests/client/test_deadline.py",),
    ),
    1551: Mutant(
        "a write gets a new deadline while an attempt is in flight",
        "Retries",
        ("tests/client/test_deadline.py",),
    ),
    1560: Mutant(
        "a command uses its caller's decimal context",
        "State machines",
        ("tests/machines/test_decimal.py",),
    ),
    1561: Mutant(
        "a save uses its caller's decimal context",
        "State machines",
        ("tests/machines/test_decimal.py",),
    ),
    1562: Mutant(
        "the caller's decimal context is not restored",
        "State machines",
        ("tests/machines/test_decimal.py",),
    ),
    1563: Mutant(
        "the opener's decimal context is not copied",
        "State machines",
        ("tests/machines/test_decimal.py",),
    ),
    1564: Mutant(
        "an engine with its own thread uses the opener's decimal context",
        "State machines",
        ("tests/machines/test_decimal.py",),
    ),
    1565: Mutant(
        "state without a cycle gets another digest",
        "State machines",
        ("tests/machines/test_cycles.py::test_state_without_a_cycle_keeps_its_digest_and_bytes",),
    ),
    1566: Mutant(
        "a saved cycle is not loaded back", "State machines", ("tests/machines/test_cycles.py",)
    ),
    1570: Mutant(
        "a grouped put has another command than a single one",
        "Clients",
        ("tests/client/test_put_groups.py::test_either_route_recognizes_a_retry_of_the_other",),
    ),
    1571: Mutant(
        "a lost group does not count as an attempt",
        "Clients",
        (
            "tests/client/test_put_groups.py::test_what_a_group_tells_about_a_put_whose_retry_is_refused",
        ),
    ),
    1572: Mutant(
        "the retry window starts after a lost group",
        "Clients",
        ("tests/client/test_put_groups.py::test_retry_window_starts_with_the_group",),
    ),
    1573: Mutant(
        "a refusal in a group is final behind a proxy",
        "Clients",
        (
            "tests/client/test_put_groups.py::test_what_a_group_tells_about_a_put_whose_retry_is_refused",
        ),
    ),
    1574: Mutant(
        "a group is sent without a deadline",
        "Clients",
        (
            "tests/client/test_put_groups.py::test_what_a_group_tells_about_a_put_whose_retry_is_refused",
        ),
    ),
    1575: Mutant(
        "a node gives grouped puts no deadline",
        "Clients",
        (
            "tests/client/test_retry_window.py::test_retry_that_arrives_seconds_after_a_paused_machine_resumes",
        ),
    ),
    1576: Mutant(
        "the keys of a group are not authorized",
        "Clients",
        ("tests/client/test_put_groups.py::test_forbidden_key_and_a_lost_leader",),
    ),
    1577: Mutant(
        "the keys of a group may exceed the limit",
        "Clients",
        ("tests/client/test_put_groups.py::test_limits_apply_to_each_put",),
    ),
    1578: Mutant(
        "metrics leave out combined calls",
        "Clients",
        ("tests/client/test_put_groups.py::test_metrics_count_each_call",),
    ),
    1579: Mutant(
        "a logged command runs with an edited source",
        "State machines",
        ("tests/machines/test_edits.py",),
    ),
    1580: Mutant(
        "a canary announces an edited command",
        "State machines",
        (
            "tests/campaigns/rollouts/test_rollback.py::test_canary_with_an_edit_stops_until_it_is_declared",
        ),
    ),
    1581: Mutant(
        "an undo replays in the latest decimal context",
        "State machines",
        ("tests/machines/test_decimal.py",),
    ),
    1582: Mutant(
        "a restart of the runner replays in the latest decimal context",
        "State machines",
        ("tests/machines/test_decimal.py",),
    ),
    1583: Mutant(
        "the log is replayed from another initial value",
        "State machines",
        (
            "tests/campaigns/rollouts/test_rollback.py::test_all_nodes_restart_with_another_initial_value",
        ),
    ),
    1584: Mutant(
        "the state that a store logged when it closed is ignored",
        "State machines",
        ("tests/machines/test_edits.py",),
    ),
    1585: Mutant(
        "a refused command is not undone", "State machines", ("tests/machines/test_refusals.py",)
    ),
    1586: Mutant(
        "a refusal is undone although a member does not do so",
        "State machines",
        ("tests/machines/test_refusals.py::test_all_nodes_undo_or_none_does",),
    ),
    1587: Mutant(
        "a node whose state differs keeps serving",
        "State machines",
        ("tests/machines/test_votes.py",),
    ),
    1588: Mutant(
        "a field of the saved state is dropped in silence",
        "State machines",
        ("tests/campaigns/rollouts/test_fields.py::test_value_is_dropped_only_on_request",),
    ),
    1589: Mutant(
        "a field in the log is dropped in silence",
        "State machines",
        ("tests/campaigns/rollouts/test_fields.py::test_value_is_dropped_only_on_request",),
    ),
    1590: Mutant(
        "a machine that is in use may be skipped",
        "State machines",
        (
            "tests/campaigns/rollouts/test_fields.py::test_machine_can_be_removed_once_it_is_back_in_its_initial_state",
        ),
    ),
    1591: Mutant(
        "a query sees the time of the last command",
        "State machines",
        ("tests/machines/test_time.py",),
    ),
    1592: Mutant(
        "a command sees the node's clock", "State machines", ("tests/machines/test_time.py",)
    ),
    1593: Mutant(
        "a field with a default counts as set in a command",
        "State machines",
        ("tests/machines/test_models.py::test_a_field_with_any_default_stays_unset",),
    ),
    1594: Mutant(
        "a postponed range reads a later revision",
        "The server",
        ("tests/http/test_postponed.py::test_range_reads_the_revision_at_which_it_was_allowed",),
    ),
    1595: Mutant(
        "a write's deadline is checked before it is postponed",
        "The server",
        ("tests/http/test_postponed.py::test_write_that_has_become_late_meanwhile_is_refused",),
    ),
    1596: Mutant(
        "a postponed write is applied after its Dengine-Deadline",
        "The server",
        (
            "tests/node/test_postponed.py::test_deadline_of_a_write_without_a_key_is_checked_after_the_wait",
        ),
    ),
    1597: Mutant(
        "a snapshot piece is written although an earlier one is missing",
        "Snapshots",
        ("tests/core/test_transfer_window.py",),
    ),
    1598: Mutant(
        "pieces that follow a failed write are written later",
        "Snapshots",
        ("tests/core/test_transfer_window.py",),
    ),
    1599: Mutant(
        "a piece is written before the last write has ended",
        "Snapshots",
        ("tests/core/test_transfer_window.py",),
    ),
    1600: Mutant(
        "a stale deadline is replaced after the write was sent",
        "Clients",
        (
            "tests/client/test_deadline.py::test_deadline_that_was_sent_is_kept_although_it_is_stale",
        ),
    ),
    1601: Mutant(
        "a write after an outage has a stale deadline, or none",
        "Clients",
        ("tests/client/test_deadline.py::test_write_after_an_outage_has_a_current_deadline",),
    ),
    1602: Mutant(
        "a put of a lost group that gets no slot reports that nothing was changed",
        "Clients",
        ("tests/client/test_put_groups.py::test_put_of_a_lost_group_that_gets_no_slot_is_unknown",),
    ),
    1603: Mutant(
        "a restarted helper serves an older store",
        "Shared stores",
        ("tests/store/test_missing_files.py::test_restarted_helper_does_not_serve_an_older_store",),
    ),
    1604: Mutant(
        "a new field is known only by its name",
        "State machines",
        ("tests/campaigns/rollouts/test_shapes.py",),
    ),
    1605: Mutant(
        "a new field is logged although old nodes reject it",
        "State machines",
        ("tests/campaigns/rollouts/test_shapes.py",),
    ),
    1606: Mutant(
        "a write without a deadline is retried for as long as one with it",
        "Clients",
        ("tests/client/test_client.py::test_no_retry_is_sent_after_the_retry_window",),
    ),
    1607: Mutant(
        "a request that has waited is served with a revoked token",
        "The server",
        ("tests/node/test_postponed.py::test_read_follows_a_token_that_is_changed_meanwhile",),
    ),
    1608: Mutant(
        "a write is applied again if its token changes before the response",
        "The server",
        ("tests/node/test_postponed.py::test_write_is_applied_once_if_its_token_is_changed",),
    ),
    1609: Mutant("MemFirst: a switch entry begins a term, and counts before its sync", "Syncing"),
    1650: Mutant(
        "a restart forgets the starts of peers",
        "Old copies and restores",
        (
            "tests/core/test_starts.py::test_copy_is_refused_after_a_restart_however_often_it_has_started",
        ),
    ),
    1651: Mutant(
        "the start of a peer waits for another reason to save",
        "Old copies and restores",
        (
            "tests/core/test_starts.py::test_start_is_remembered_before_the_peer_has_saved_anything_more",
        ),
    ),
    1652: Mutant(
        "a copy becomes current by restarting alone",
        "Old copies and restores",
        (
            "tests/core/test_starts.py::test_copy_is_refused_after_a_restart_however_often_it_has_started",
        ),
    ),
    1653: Mutant(
        "peers learn of skipped sequences before those are saved",
        "Old copies and restores",
        (
            "tests/core/test_starts.py::test_start_is_remembered_before_the_peer_has_saved_anything_more",
        ),
    ),
    1654: Mutant(
        "a write to a deleted segment is acknowledged",
        "Syncing",
        (
            "tests/node/test_cleaners.py::test_write_is_acknowledged_only_once_its_segment_exists_again",
        ),
    ),
    1655: Mutant(
        "writes go on into the mapping of a deleted segment",
        "The log",
        ("tests/node/test_cleaners.py::test_store_keeps_running",),
    ),
    1656: Mutant(
        "recycling a deleted segment stops the node",
        "The log",
        ("tests/node/test_cleaners.py::test_store_keeps_running",),
    ),
}
