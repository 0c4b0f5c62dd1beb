# Manages a node's snapshot files: which one to start from, and when to take the next.
#
# For the file format see file.pxd, and for replaying the log see disk/recovery.pxd. The caller
# provides the thread that runs the writer.
#
# A snapshot never starts before its term is saved in `meta`. The thresholds grow with the previous
# snapshot, or a few small writes would rewrite a large store. Each node offsets them, or all nodes
# would write their snapshots at the same moment.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io
from dengine._core.disk.recovery cimport Base
from dengine._core.disk.worker cimport Worker
from dengine._core.snapshot.file cimport SnapshotHeader, SnapshotReader, SnapshotWriter
from dengine._core.snapshot.transfer cimport Offer
from dengine._core.store.idempotency cimport PinnedResults
from dengine._core.store.kv cimport KV

cdef enum:
    WHOLE = 256                             # `stagger` and `wait` are fractions of this


cdef class Checkpoint:
    cdef const Io *io
    cdef bytes directory                    # DIR/snapshot
    cdef Worker background                  # deletes files, which is slow for large ones
    cdef Base base                          # the newest snapshot
    # Keep the log after this index, so that the previous snapshot can rebuild the same state.
    cdef uint64_t keep
    cdef uint64_t entries                   # take a snapshot after this many applied entries
    cdef bint entries_wait                  # but not before the log has grown by half of `size`
    cdef uint64_t bytes                     # or after this many bytes of log
    # Keeps the nodes of a cluster from all taking snapshots at once. Delays this node's first
    # snapshot, and so all later ones, by this fraction of both thresholds.
    cdef uint64_t stagger
    cdef uint64_t wait                      # scales both: WHOLE, plus `stagger` at first
    cdef uint64_t size                      # of the newest file; also a floor for `bytes`
    cdef uint64_t raw                       # its uncompressed size; 0: unknown
    cdef uint32_t header_crc                # of that file
    cdef uint64_t written                   # log bytes written when the newest was started
    cdef uint64_t begun                     # the same for the one in progress
    cdef uint64_t retry_us                  # start no snapshot before this time
    cdef uint64_t replayed                  # nor before the log is replayed up to this index
    cdef bint requested                     # a snapshot was explicitly requested
    cdef bint is_missing                    # the newest file is gone, so any index is worth one
    # A snapshot also follows once most of the data is gone, so that no start loads it again.
    cdef uint64_t shrink_bytes              # less deleted data is not worth it
    cdef uint64_t shrink_us                 # the delay, which `stagger` may nearly double
    cdef uint64_t peak                      # most live bytes since the newest snapshot
    cdef uint64_t deleted                   # `peak` minus the live bytes
    cdef uint64_t tracked                   # the applied index at the last `track_size`
    cdef uint64_t shrunk_due_us             # when that snapshot is due; 0: the data has not shrunk
    cdef uint64_t begun_live                # live bytes in the snapshot in progress
    cdef bint begun_shrunk                  # the data had shrunk when it was started
    # The previous snapshot and its log hold that data, so another is due at the next entry.
    cdef bint needs_second
    cdef list indexes                       # of the complete files, newest first
    cdef list stale                         # names of obsolete files found at startup
    cdef list damaged
    cdef readonly SnapshotWriter writer     # None unless a snapshot is being written
    cdef readonly uint64_t taken            # counters
    cdef readonly uint64_t failed

    # Load the newest valid snapshot, set `loaded` and return the store. Damaged files are skipped
    # and reported in `warnings`. May raise StorageError or FormatError.
    cdef KV open(self, const Io *io, bytes directory, list names, uint64_t cluster,
                 Worker background, list warnings, object progress)
    cdef SnapshotReader loaded              # reader of the snapshot loaded at startup, or None
    # Make the newest snapshot's name durable. Call before removing anything that it replaces.
    cdef int sync_directory(self) except -1
    # Call after recovering a log that starts at `first`. Renames damaged files, and removes
    # temporary files and snapshots that this log does not continue.
    cdef int clean_up(self, uint64_t first) except -1
    # Return whether to take a snapshot now. `last` is the log's last index, which truncation may
    # have lowered since startup.
    cdef bint due(self, uint64_t applied, uint64_t last, uint64_t written,
                  uint64_t now_us) noexcept
    # Start a snapshot. The caller fills in the header fields that describe the last entry.
    cdef int begin(self, SnapshotHeader *header, KV kv, bytes engine, PinnedResults cached_results,
                   uint64_t written, uint64_t live) except -1
    cdef int end(self, uint64_t now_us) except -1
    # When disk space is low, keep only the newest snapshot and the log after it.
    cdef int keep_newest_only(self) except -1
    # Replace all snapshots with one received from the leader.
    cdef int replace(self, const Offer *offer, uint64_t written) except -1
    # Remove a snapshot that became obsolete before it was completed.
    cdef int discard(self, uint64_t index) except -1
    cdef int remove(self, uint64_t index) except -1
    cdef bint offer(self, Offer *out) noexcept                  # False if there is no snapshot
    cdef uint64_t file_size(self, uint64_t index) except? 0     # 0 if it cannot be read


cdef inline bint has_shrunk(Checkpoint checkpoint, uint64_t before, uint64_t after) noexcept:
    return before > 2 * after and before - after > checkpoint.shrink_bytes


cdef inline bint may_be_due(Checkpoint checkpoint, uint64_t applied, uint64_t written) noexcept:
    """A quick test before `due`, for every step. `wait` only raises these thresholds."""
    return (checkpoint.requested or checkpoint.shrunk_due_us != 0 or checkpoint.needs_second
            or applied - checkpoint.base.index >= checkpoint.entries
            or written - checkpoint.written >= checkpoint.bytes)


cdef inline void track_size(Checkpoint checkpoint, uint64_t live, uint64_t applied,
                            uint64_t now_us) noexcept:
    """Note the size of the live data. Call after applying entries, and before `due`."""
    if not has_shrunk(checkpoint, checkpoint.peak, live):
        checkpoint.peak = max(checkpoint.peak, live)
        checkpoint.shrunk_due_us = 0
    elif checkpoint.tracked < checkpoint.replayed:      # it was deleted before this start
        checkpoint.shrunk_due_us = now_us
    elif checkpoint.shrunk_due_us == 0:
        checkpoint.shrunk_due_us = (now_us + checkpoint.shrink_us
                                    + checkpoint.shrink_us * checkpoint.stagger // WHOLE)
    checkpoint.deleted = checkpoint.peak - live
    checkpoint.tracked = applied
