# What a node starts from: its newest snapshot and the log behind it. And when the next one is due.
#
# checkpoint knows which snapshots there are and what the newest covers; file.pxd knows the bytes of
# the file, recovery.pxd those of the log. A thread of its owner steps the writer.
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
    cdef Worker preparer                    # files go there: to unlink a large one takes long
    cdef Base base                          # the newest
    # The log is kept from here: with the snapshot before the newest it makes the same state.
    cdef uint64_t keep
    cdef uint64_t entries                   # applied since the newest: then the next one is due
    cdef uint64_t bytes                     # likewise, written to the log
    # The nodes of a cluster, which have one log, shall not all write at once: a node's first one is
    # so much later, in 256ths of both limits, and so are all that follow it.
    cdef uint64_t place
    cdef uint64_t wait                      # 256ths until the next one: 256, and `place` at first
    cdef uint64_t size                      # of the newest file: less log than that is not much
    cdef uint64_t raw                       # bytes in it before lz4; 0: not known
    cdef uint32_t header_crc                # of that file
    cdef uint64_t written                   # bytes of the log when the newest was begun
    cdef uint64_t begun                     # likewise, of the one that is being written
    cdef uint64_t again_us                  # none is begun before
    cdef uint64_t replayed                  # nor before the last entry of the start is applied
    cdef bint asked                         # somebody asked for one
    cdef list indexes                       # of the complete files, newest first
    cdef list stale                         # names that may go, and damaged ones, at the start
    cdef list damaged
    cdef readonly SnapshotWriter writer     # None: none is being written
    cdef readonly uint64_t taken            # counters
    cdef readonly uint64_t failed

    # What is loaded is in `kv` and in `loaded`. Files that are damaged are left out, with a note.
    # Raises StorageError, FormatError.
    cdef KV open(self, const Io *io, bytes directory, list names, uint64_t cluster,
                 Worker preparer, list notes, object progress)
    cdef SnapshotReader loaded              # of the snapshot that the node starts from; None
    # Before anything is removed because of the newest.
    cdef int settle(self) except -1
    # After recovery of a log that begins at `first`: damaged files are renamed, what a writer left
    # goes, and so do snapshots that this log does not lead on from.
    cdef int tidy(self, uint64_t first) except -1
    # `last`: of the log, which may have been cut since the start.
    cdef bint due(self, uint64_t applied, uint64_t last, uint64_t written,
                  uint64_t now_us) noexcept
    # The caller fills in what the header says of the entry.
    cdef int begin(self, SnapshotHeader *header, KV kv, bytes engine, PinnedResults answers,
                   uint64_t written) except -1
    cdef int end(self, uint64_t now_us) except -1
    # The disk has no room for the past: only the newest is kept, and the log behind it.
    cdef int thin(self) except -1
    # A snapshot that came from the leader is the newest one, the only one.
    cdef int replace(self, const Offer *offer, uint64_t written) except -1
    # One that came too late: only what the log leads on from is kept.
    cdef int discard(self, uint64_t index) except -1
    cdef int remove(self, uint64_t index) except -1
    cdef bint offer(self, Offer *out) noexcept                  # False: there is none
