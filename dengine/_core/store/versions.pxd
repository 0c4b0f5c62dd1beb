# The cluster version that introduced each feature. ReplicatedState has the current version, and
# docs/upgrading.md the releases. See "Adding a cluster version" in architecture.md.
#
# Below a feature's version, a node must behave exactly as older releases do: they apply the same
# log, and may take over its files.
cdef enum:
    FIRST_VERSION = 1

    EXTENDED_OPS_VERSION = 2        # the ops from TXN to UPGRADE, and lease IDs in snapshots

    LARGE_COMMANDS_VERSION = 3      # commands and values above 1 MiB
    LARGE_RESULTS_VERSION = 3       # a transaction may read V3_RESULT_BYTES
    CLIENT_SESSIONS_VERSION = 3     # writes of attached processes
    PROTECTED_LOCKS_VERSION = 3     # ordinary writes cannot change the key of a lock
    SETTLED_COMMANDS_VERSION = 3    # the log records which commands of a state machine failed
    TOKEN_SWAP_VERSION = 3          # compare-and-swap of an access token's record
    TOUCH_VERSION = 3               # the `touch` operation of transactions

    LEASE_SCOPE_VERSION = 4         # a token's prefixes are checked when its command is applied
    WALL_OFFSET_VERSION = 4         # snapshots record the clock's offset, for `count_downtime`

    LOCK_OP_VERSION = 5             # one command creates a lock's lease and key
    # The leader, and not every node that applies an entry, refuses a new idempotency key when the
    # table is full. The table may thus exceed V4_MAX_RESULTS, and a tick evicts more results.
    LEADER_ADMITS_KEYS_VERSION = 5

    MAX_VERSION = 5                 # the highest that this release supports
