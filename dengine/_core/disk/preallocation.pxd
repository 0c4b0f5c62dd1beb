# Supply: the files that the log goes on in.
#
# It decides how large the next segment is, and when it is made. It knows no records. No call of a
# turn syncs here, or waits for a worker:
#
#   - The maker allocates the next file early, which takes no sync. The log may take it from then
#     on, and the flusher's first sync of it makes its name and its length durable at the latest.
#   - The preparer writes zeros over it, a part at a time as the log grows, which makes later syncs
#     cheaper. It stops where it is when the log takes the file.
#   - A write that can wait does so while the file is being made (`is_ready`). For a record that
#     cannot, the turn allocates one itself.
#
# log/<epoch, 16 hex digits>.seg.new: a file that is being made. log/reserve: zeros, the next
# segment where the disk has no room for one. It holds deletes and the no-ops of later terms, and
# grows with the segments.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io, Job, Mapping
from dengine._core.disk.budget cimport Budget
from dengine._core.disk.jobs cimport Folder
from dengine._core.disk.worker cimport Worker

cdef enum:
    FULL_AGAIN_US = 1000000     # a full disk is tried again this often

ctypedef struct Segment:
    uint64_t epoch
    uint64_t size               # bytes of the file
    int fd
    uint64_t first              # index of its first record
    uint64_t count              # live records
    uint64_t end                # offset after the last record
    uint64_t anchor_term
    uint32_t anchor_crc
    uint32_t format             # of one that a start found
    uint32_t *offsets           # of each record, in units of 8 bytes
    size_t capacity
    Mapping map                 # of the two newest segments, where the log maps any


cdef class Supply:
    cdef const Io *io
    cdef bytes directory
    cdef Folder folder                      # the same, as the workers sync it
    cdef Budget budget
    cdef Worker maker                       # of its own: nothing that takes long is before its job
    cdef Worker preparer
    cdef uint64_t segment_bytes             # largest size
    cdef uint64_t part                      # bytes of zeros that are written in one go
    cdef Segment *prepared                  # the next one; NULL
    cdef uint64_t zeroed                    # bytes of it that have zeros, or are getting them
    cdef uint64_t zeroed_from               # end of the active segment when it was ordered
    cdef uint64_t zeroed_at                 # and when zeros were last asked for
    cdef uint64_t named                     # files up to this epoch have durable names
    cdef Job *zeroing                       # under way, its tag is the epoch; NULL
    cdef Job *making                        # likewise
    cdef uint64_t making_size               # of that file; the job itself is the maker's
    # While one of these is true, nothing may be written to the log:
    cdef bint overwriting                   # a write of zeros to its newest segment is under way
    cdef bint naming                        # that segment still has the name of the reserve
    cdef uint64_t next_epoch
    cdef uint64_t next_size
    cdef Segment *reserve                   # its epoch is 0 until it is taken
    cdef bint extending                     # the maker enlarges it
    cdef bint spent                         # the preparer may still be removing it
    # the next segment or the reserve could not be prepared: nothing but what is prepared is there
    cdef bint full
    cdef int why                            # full: the errno that said so
    cdef int error                          # errno of the newest StorageError that `check` raised
    cdef uint64_t again_us                  # not tried before; 0: the last time went well
    cdef bint costly                        # this file system allocates nothing that is not written
    cdef uint64_t fulls                     # times that it was
    cdef uint64_t stalls                    # times that the log had to wait for a segment
    cdef uint64_t stall_us                  # how long, together
    cdef uint64_t stalled_us                # since when a write waits for the maker; 0: none does
    cdef uint64_t recycled                  # segments made of old ones
    cdef uint64_t blocked_us                # of turns, in system calls that may block

    cdef int stock(self, const Io *io, bytes directory, uint64_t segment_bytes,
                   Worker preparer) except -1
    cdef int shut(self) except -1           # when its workers have stopped
    cdef int check(self, int error, str what) except -1         # raises StorageError
    # At the start: the reserve is there from now on, or the log is full.
    cdef int keep_reserve(self) except -1
    # `active` is the segment that the log ends in; NULL: none.
    # False: the file for a record of `size` bytes is being made; ask again after `reap`.
    cdef bint is_ready(self, size_t size, const Segment *active) except -1
    # Prepares a file for `size` bytes of records now, if the maker has not. False: the log is full.
    cdef bint secure(self, size_t size, const Segment *active) except -1
    # Returns whether the budget has room for the file of a large record. If not, the log is not
    # full for that: a leader would step down, and the next one would meet the same record.
    cdef bint affords(self, size_t size, const Segment *active) noexcept
    # Prepares a small file for a full log, in the room that the budget keeps for the next snapshot.
    # The log stays full.
    cdef int overdraw(self, size_t size) except -1
    # The next segment, the caller's from now on; it has room for a record of `size` bytes.
    cdef Segment *take(self, size_t size, const Segment *active) except NULL
    cdef int plan(self, const Segment *active) except -1        # each turn: what is due for it
    cdef int reap(self) except -1                               # what the maker has finished
    cdef int was_zeroed(self, const Job *job) except -1         # a job of the preparer's
    cdef Worker awaited(self)               # whose job the log or a write waits for; or None
    cdef void grow(self, uint64_t size) noexcept
    cdef uint64_t due_size(self) noexcept   # of the next segment, on the disk as it is now
    # May the file of `s`, which nothing needs, become the next one? Else it is the caller's.
    cdef bint recycle(self, const Segment *s, const Segment *active) except -1
    # Removes the reserve of a full log, so that a snapshot fits. It is made again afterwards.
    cdef int spend_reserve(self) except -1
    cdef bytes path(self, uint64_t epoch)

    # A file found no room: the log is full, and it is tried again later. `needed`: it cannot wait.
    # Raises StorageError for any other errno.
    cdef int ran_out(self, int error, str what, bint needed) except -1

    # private
    cdef int order(self, uint64_t least, const Segment *active) except -1
    cdef int describe(self, Job *job, uint64_t epoch, uint64_t size, bytes old) except -1
    cdef int was_made(self, const Job *job) except -1
    cdef int zero_more(self, const Segment *active) except -1
    cdef bint stop_zeros(self) noexcept
    cdef bint fits(self, size_t size) except -1
    cdef int discard(self, uint64_t epoch, int fd) except -1
    cdef int pass_over(self) except -1
    cdef Segment *make_here(self, uint64_t epoch, uint64_t size, uint64_t least,
                            int *error) except? NULL
    cdef int prepare_here(self, uint64_t least, const Segment *active) except -1
    cdef uint64_t reserve_size(self) noexcept
    cdef int extend_reserve(self) except -1
    cdef int was_extended(self, const Job *job) except -1
    cdef Segment *take_reserve(self, uint64_t least) except NULL


cdef Segment *segment_new(uint64_t epoch, uint64_t size, int fd) except NULL
cdef void segment_free(Segment *s) noexcept
# Does an errno say that something was short, room or files or memory? Nothing is lost by that.
cdef bint is_shortage(int error) noexcept
