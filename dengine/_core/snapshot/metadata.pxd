# What the engine adds to a snapshot of the store: the configuration, the sessions, the time, the
# level of the cluster.
#
# Bytes of the engine (ENGINE frames): u64 index of the configuration, u32 + its payload,
# u32 sessions, then per session u64 node, u64 incarnation, u64 nonce, u64 id, u64 floor,
# u32 results, then per result u64 sequence, u64 revision, u8 status [format 2: u64 number]; then
# [format 2: u32 level, u64 how many ids of leases were made, u64 Machine.compacted, u64
# Orders.kept, RESERVED times u64 0] u64 replicated time in ms, u64 time of before which results
# under an Idempotency-Key may go. These, leases, orders and tokens have frames of their
# own.
from libc.stdint cimport uint32_t

from dengine._core.snapshot.file cimport SnapshotReader
from dengine._core.store.machine cimport Machine

cdef enum:
    RESERVED = 1                # replicated counters to come

# Of a snapshot of this machine: version 0.1 reads one of level 1.
cdef uint32_t format_of(Machine machine) noexcept

# `config`: the (index, payload) of a configuration.
cdef bytes engine_encode(tuple config, Machine machine)
# What was loaded beside the store goes into `machine`. Returns the configuration.
cdef tuple engine_decode(SnapshotReader loaded, Machine machine)
