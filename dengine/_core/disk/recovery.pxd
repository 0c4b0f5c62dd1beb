# What a start finds in the files of a log: the longest chain of records that the disk proves or
# returns.
#
# `recover` reads the files and changes none. What it returns is all that a log opens from. The
# owner of the start looks at it, and may refuse it. Only then `mend` and `tidy` change files: see
# Log.make_ready.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Position
from dengine._core.disk.jobs cimport HardState
from dengine._core.disk.segments cimport Segments
from dengine._core.raft.terms cimport Terms


ctypedef struct Base:
    # What the snapshot holds that the store was loaded from. All zero: there is none.
    uint64_t index              # of the last entry in it
    uint64_t term               # of that entry
    uint32_t crc
    uint64_t newest             # index of the newest snapshot there is, also if it is damaged


cdef class Found:
    # The chain: records from where `segments` begin, up to `last`
    cdef Segments segments                  # the files that hold it, oldest first; the log's, then
    cdef readonly uint64_t last             # the newest entry; without records the one before them
    cdef uint64_t last_term                 # of that entry
    cdef uint32_t last_crc                  # its checksum, which the next record is chained to
    cdef Terms terms                        # of all entries; consensus takes them over
    cdef readonly list configs              # indexes of configurations, ascending
    cdef readonly uint64_t commit           # known to be committed, from the newest mark
    # What proves it
    cdef Position mark                      # the newest valid one; epoch 0: there is none
    cdef uint64_t sequence                  # of that mark: the next one has a higher one
    # What is wrong with it
    cdef readonly bint corrupt              # entries that are proven are bad or missing
    cdef readonly str fault                 # which; of several the first, the others follow from it
    cdef readonly list notes                # what is cut and why, one sentence each
    # What is left to do
    cdef list stale                         # names of files that hold nothing live: they go
    cdef set headless                       # epochs of segments whose header is written again


# Opens `segments`, which are empty, from the files `names` in their directory. Entries up to
# `known` must be there, or in the snapshot `base`; the log ends before what is corrupt. Where a
# sync fails, `hard` is told (NULL: nobody is). Raises FormatError, StorageError: all is closed.
cdef Found recover(Segments segments, list names, const Base *base, uint64_t known,
                   HardState *hard, object progress)
# Files that were damaged get their length and header again. True: the log may go on behind its last
# record in the same file, for nothing is there that could be read later.
cdef bint mend(Found found) except -1
# Files that hold nothing live go, or are renamed where entries are missing. The names that stay are
# durable then. Before, a mark must be on the disk that lies in a live segment.
cdef int tidy(Found found) except -1
