# Cluster versions. See "Cluster versions" in docs/internals/architecture.md.
#
# A node writes only at LIVE_VERSION. The others say from which version a rule applies when an old
# log is replayed, which must give the same state as in the release that wrote it.
cdef enum:
    LIVE_VERSION = 5                # also the highest that this release supports

    FIRST_VERSION = 1
    EXTENDED_OPS_VERSION = 2        # the ops from TXN to UPGRADE
    LARGE_RESULTS_VERSION = 3       # a transaction may read V3_RESULT_BYTES
    PROTECTED_LOCKS_VERSION = 3     # ordinary writes cannot change the key of a lock
    SETTLED_COMMANDS_VERSION = 3    # the log records which commands of a state machine failed
    WALL_OFFSET_VERSION = 4         # snapshots record the clock's offset, for `count_downtime`
    # The leader, and not every node that applies an entry, refuses a new idempotency key when the
    # table is full. The table may thus exceed V4_MAX_RESULTS, and a tick evicts more results.
    LEADER_ADMITS_KEYS_VERSION = 5
