# Manages a node's snapshot files: which one to start from, and when to take the next.
#
# For the file format see file.pxd, and for replaying the log see disk/recovery.pxd. The caller
# provides the thread that runs the writer.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io
from dengine._core.disk.recovery cimport Base
from dengine._core.disk.worker cimport Worker
from dengine._core.snapshot.file cimport SnapshotHeader, SnapshotReader, SnapshotWriter
from dengine._core.snapshot.transfer cimport Offer
from dengine._core.store.idempotency cimport PinnedResults
from dengine._core.store.kv cimport KV


cdef class Checkpoint:
    cdef const Io *io
    cdef bytes directory                    # DIR/snapshot
    cdef Worker background                  # deletes files, which is slow for large ones
    cdef Base base                          # the newest snapshot
    # Keep the log after this index, so that the previous snapshot can rebuild the same state.
    cdef uint64_t keep
    cdef uint64_t entries                   # take a snapshot after this many applied entries
    cdef uint64_t bytes                     # or after this many bytes of log
    # Keeps the nodes of a cluster from all taking snapshots at once. Delays this node's first
    # snapshot, and so all later ones, by this many 256ths of both thresholds.
    cdef uint64_t stagger
    cdef uint64_t wait                      # thresholds in 256ths: 256, plus `stagger` at first
    cdef uint64_t size                      # of the newest file; also a floor for `bytes`
    cdef uint64_t raw                       # its uncompressed size; 0: unknown
    cdef uint32_t header_crc                # of that file
    cdef uint64_t written                   # log bytes written when the newest was started
    cdef uint64_t begun                     # the same for the one in progress
    cdef uint64_t retry_us                  # start no snapshot before this time
    cdef uint64_t replayed                  # nor before the log is replayed up to this index
    cdef bint requested                     # a snapshot was explicitly requested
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
                   uint64_t written) except -1
    cdef int end(self, uint64_t now_us) except -1
    # When disk space is low, keep only the newest snapshot and the log after it.
    cdef int keep_newest_only(self) except -1
    # Replace all snapshots with one received from the leader.
    cdef int replace(self, const Offer *offer, uint64_t written) except -1
    # Remove a snapshot that became obsolete before it was completed.
    cdef int discard(self, uint64_t index) except -1
    cdef int remove(self, uint64_t index) except -1
    cdef bint offer(self, Offer *out) noexcept                  # False if there is no snapshot
