# Manages a node's snapshot files: which one to start from, and when to take the next.
#
# For the file format see file.pxd, and for replaying the log see disk/recovery.pxd. The caller
# provides the thread that runs the writer.
#
# A snapshot never starts before its term is saved in `meta`. The thresholds grow with the previous
# snapshot, or a few small writes would rewrite a large store. Each node offsets them, or all nodes
# would write their snapshots at the same moment.
#
# A snapshot is regular if the growth of the log or a lack of disk space has made it due. The node
# keeps the two newest regular ones, with the log since the older, so that `dengine history` can
# read the past. Until there are two, the empty store at the start of the log counts as one.
#
# Any other snapshot, as for a backup, a stop or a large deletion, is kept only while it is the
# newest. It changes neither what else is kept nor when the next regular one is due. No file records
# which kind a snapshot is: `clean_up` tells from the size of the log between them.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io
from dengine._core.disk.recovery cimport Base
from dengine._core.disk.segments cimport Segments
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
    cdef uint64_t regular                   # the index of the newest regular one, or 0
    cdef uint64_t regular_size              # of its file; a floor for `bytes`
    # The index of the one before that, if it is kept, or else the same. The log after it is kept.
    cdef uint64_t keep
    cdef uint64_t entries                   # take a snapshot after this many applied entries
    # If set, `entries` applies only once the log has grown by half of the snapshot's size.
    cdef bint entries_wait
    cdef uint64_t bytes                     # take a snapshot after this many bytes of log
    # Keeps the nodes of a cluster from all taking snapshots at once. Delays this node's first
    # snapshot, and so all later ones, by this fraction of both thresholds.
    cdef uint64_t stagger
    cdef uint64_t wait                      # scales both: WHOLE, plus `stagger` at first
    cdef uint64_t size                      # of the newest file
    cdef uint64_t raw                       # its uncompressed size; 0: unknown
    cdef uint32_t header_crc                # of that file
    cdef uint64_t written                   # log bytes written when `regular` was started
    cdef uint64_t begun                     # log bytes written when the one in progress was started
    cdef uint64_t base_written              # log bytes written when the newest one was started
    cdef bint begun_regular                 # the one in progress is regular
    cdef bint needs_space                   # the next one is to free disk space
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
    # temporary files, snapshots that this log does not continue, and those that are not to be kept.
    cdef int clean_up(self, Segments segments, uint64_t first) except -1
    # Return whether the log has grown enough since `regular`, by entry `applied` and `grown` bytes.
    cdef bint has_grown(self, uint64_t applied, uint64_t grown) noexcept
    # Return whether to take a snapshot now. `last` is the log's last index, which truncation may
    # have lowered since startup.
    cdef bint due(self, uint64_t applied, uint64_t last, uint64_t written,
                  uint64_t now_us) noexcept
    # Start a snapshot. The caller fills in the header fields that describe the last entry.
    cdef int begin(self, SnapshotHeader *header, KV kv, bytes engine, PinnedResults cached_results,
                   uint64_t written, uint64_t live) except -1
    cdef int end(self, uint64_t now_us) except -1
    # Drop the past, as when disk space is low: keep only the newest snapshot and the log after it.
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
    return (checkpoint.requested or checkpoint.shrunk_due_us != 0
            or applied - checkpoint.regular >= checkpoint.entries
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
