# Log recovery at startup: finds the longest valid chain of records on disk.
#
# `recover` only reads, and returns everything needed to open the log. The caller inspects the
# result and may refuse to start. Only then do `repair` and `remove_stale` modify files; see
# Log.activate.
#
# cli/fsck/verify.py implements the same rules separately:
# - Every segment is synced. The one with the newest watermark and all later ones are dropped from
#   the page cache, so that they are read from the disk. The chain follows the segments in epoch
#   order.
# - A segment's anchor must be in the chain, or the snapshot must cover the gap. Records beyond a
#   newer segment's anchor are dead. A segment of another incarnation is rejected.
# - A bad record after the watermark is a torn tail, and ends the log. One before it is corruption.
# - The log is also corrupt if it ends before MetaSlot.known, or before the index of a damaged
#   snapshot. `known` is saved once the log has passed a new snapshot, so that losing all segments
#   shows.
# - Damage within the range of the snapshot is harmless. The chain restarts at the record that
#   follows the snapshot's last entry, or the log starts empty there.
# - A damaged segment header is rebuilt from the first record, and a truncated file regains its
#   length.
# - A term in the log above the one in `meta` means that `meta` is stale and may have lost a vote.
# - The newest segment is continued only if nothing but zeros follows its last record. Other bytes
#   could be part of an old write that a later crash makes readable again.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Position
from dengine._core.disk.jobs cimport HardState
from dengine._core.disk.segments cimport Segments
from dengine._core.raft.terms cimport Terms


ctypedef struct Base:
    # The snapshot that the store was loaded from. All zero if there is none.
    uint64_t index              # of the last entry in it
    uint64_t term               # of that entry
    uint32_t crc
    uint64_t newest             # index of the newest snapshot file, even if it is damaged


cdef class RecoveredLog:
    # The chain of records, from the start of `segments` up to `last`
    cdef Segments segments                  # oldest first; the log takes them over
    cdef readonly uint64_t last             # last index; without records, that of the anchor
    cdef uint64_t last_term                 # of that entry
    cdef uint32_t last_crc                  # its checksum, which the next record is chained to
    cdef Terms terms                        # of all entries; Raft takes them over
    cdef readonly list configs              # indexes of configurations, ascending
    cdef readonly uint64_t commit           # commit index in the newest watermark
    # Evidence of what was synced
    cdef Position mark                      # the newest valid watermark; epoch 0 if there is none
    cdef uint64_t sequence                  # of that watermark; the next one gets a higher number
    # Problems found
    cdef readonly bint corrupt              # entries known to be synced are damaged or missing
    cdef readonly str fault                 # the first such problem; later ones follow from it
    cdef readonly list warnings             # log messages about what is discarded and why
    # Pending repairs
    cdef list stale                         # names of files without live records, to be removed
    cdef set headless                       # epochs of segments whose header must be rewritten


# Load the files `names` into the empty `segments`. Entries up to `known` must be in the log or in
# the snapshot `base`. The log ends before the first corrupt record. A failed sync is persisted
# through `hard`, unless that is NULL. Raise FormatError or StorageError after closing all files.
cdef RecoveredLog recover(Segments segments, list names, const Base *base, uint64_t known,
                          HardState *hard, object progress)
# Restore the length and header of damaged files. Return True if the log may keep appending to its
# last segment, because no stale bytes follow the last record.
cdef bint repair(RecoveredLog found) except -1
# Remove stale files, or rename them if entries are missing, then sync the directory. A watermark
# in a live segment must already be on disk.
cdef int remove_stale(RecoveredLog found) except -1
