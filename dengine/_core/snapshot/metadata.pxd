# The engine's metadata in a snapshot: configuration, sessions, replicated time and cluster version.
#
# Contents of the ENGINE frames (fields in brackets exist from format 2):
#   u64 index of the configuration, u32 length, its payload
#   u32 number of sessions, and for each:
#     u64 node, u64 incarnation, u64 nonce, u64 id, u64 floor, u32 number of results, and for each:
#       u64 sequence, u64 revision, u8 status, [u64 number]
#   [u32 cluster version, u64 lease ids issued, u64 `compacted`, u64 number of commands
#    included in the state machines' saved state, i64 Clock.wall_offset_ms (0 below version 4)]
#   u64 replicated time in ms
#   u64 time before which results stored under an Idempotency-Key may expire
# Those results, leases, state machine commands, tokens and client sessions have their own frames.
from dengine._core.raft.members cimport ConfigEntry
from dengine._core.snapshot.file cimport SnapshotReader
from dengine._core.store.state cimport ReplicatedState

cdef bytes engine_encode(ConfigEntry config, ReplicatedState state)
# Restore everything but the store's items into `state`, and return the configuration.
cdef ConfigEntry engine_decode(SnapshotReader loaded, ReplicatedState state)
