# The log: records in segments, encoded once and written one batch at a time: in MemFirst by a copy
# into the mapped segment, else with pwritev. They are read from the tail in memory, and what is
# older from the mapping or the file.
#
# log decides when a record's bytes count as written and as synced; where they lie is decided by
# segments.pxd. It knows entries and files, not roles or terms' meaning. It is used under the GIL by
# the turn; jobs for the flusher carry all they need.
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport RECORD_HEADER, DiskRoom, Io, Job, Position, likely
from dengine._core.base.fields cimport padded
from dengine._core.disk.jobs cimport Marks
from dengine._core.disk.recovery cimport Found
from dengine._core.disk.segments cimport Segments
from dengine._core.disk.preallocation cimport Segment, Supply
from dengine._core.disk.worker cimport Worker

cdef enum:
    SMALL = 512                 # bytes of records that may be no-ops

ctypedef struct Tail:
    # Records of one segment that are not written yet, or just were. Appended to until it flies.
    Segment *segment
    uint64_t offset             # in the file, of data[0]
    size_t size
    size_t written              # bytes of it in the file
    size_t capacity
    char *data
    uint64_t last               # index of its last record; 0: none
    uint64_t term               # of that record
    uint32_t crc
    bint flying                 # a job has it: immutable
    char *page                  # header page to be written with it, or NULL
    Tail *next


cdef class Log:
    cdef const Io *io
    cdef readonly Segments segments
    cdef readonly Supply supply             # of the segments
    # set by who opens it
    cdef uint8_t strategy
    cdef uint64_t threshold                 # entries, MemFirst
    cdef uint64_t interval_us               # MemFirst; 0: sync at once
    cdef uint64_t max_unflushed_us
    cdef bint shared                        # by the newest configuration others vote too

    cdef uint64_t last                      # newest index
    cdef uint64_t last_term
    cdef uint32_t last_crc
    cdef uint64_t written                   # in the files, that is in the page cache, up to here
    cdef uint64_t synced                    # on disk up to here
    # newest no-op or configuration appended: counts only once synced
    cdef uint64_t noop
    cdef uint64_t first_noop                # oldest one that may not be synced
    # since when something written or submitted waits for a sync; 0
    cdef uint64_t unsynced_us
    cdef uint64_t bytes_written
    cdef Tail *oldest
    cdef Tail *filling
    cdef Tail *spare
    cdef bint must_roll                     # the last segment is not to be appended to
    cdef bint skipped                       # a sync was not made, for want of room
    cdef uint64_t late                      # number of the newest late SYNC job; 0: none
    cdef uint64_t late_epoch                # of its segment
    cdef uint64_t synced_epoch              # of the segment that the newest sync covered
    cdef uint64_t marked_epoch              # likewise, the sync before it: a mark says so
    cdef Marks marks

    # From what a start found. It can be read then; no file is changed yet.
    cdef int open(self, Found found) except -1
    # The start goes on with it: files that hold nothing live go, and the log can be appended to.
    # Doubt is saved before, where entries are missing. `shared` is set.
    cdef int make_ready(self, Found found) except -1
    cdef int close(self) except -1          # after the flusher has stopped
    cdef uint64_t first(self) noexcept      # index of the oldest record

    # Changes. All raise StorageError.
    cdef uint64_t append(self, uint64_t term, uint8_t kind, const char *payload, size_t n) except 0
    # checked; as it came from the leader
    cdef int append_record(self, const char *record) except -1
    cdef int cut(self, uint64_t to) except -1
    # Drops the records that a full disk did not take, if no start can find any of them. Returns
    # whether it did. No job may be under way.
    cdef bint retract(self) except -1
    # Brings what was appended to the file: inline, or as jobs. commit goes into the marks.
    cdef int write(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1
    # At the start: what is to be written over is shared with no copy of this directory.
    cdef int own(self) except -1
    # A write found no room, and none is tried now; nor is the hard state saved.
    cdef bint is_stuck(self, Worker flusher, uint64_t now_us) noexcept
    # A snapshot took the place of all records; nothing of them may be under way.
    cdef int restart(self, uint64_t index, uint64_t term, uint32_t crc) except -1
    # Entries up to `to` are in a snapshot: whole segments of them go. True: some did.
    # `spare` bytes of them stay for peers that lack more than `needed`.
    cdef bint compact(self, uint64_t to, uint64_t needed, uint64_t spare) except -1
    cdef int finished(self, const Job *job, uint64_t now_us) except -1      # a job of the flusher's
    # May records of `size` bytes be appended, behind a cut if one is due? True is a proof: the
    # active segment, a prepared one or the reserve has the room. It may allocate a file for that.
    cdef bint takes(self, size_t size, bint cut) except -1
    # Likewise for a full log and records without which no space comes back: they may use the room
    # of the next snapshot.
    cdef bint takes_urgent(self, size_t size, bint cut) except -1
    # What the disk has room for now. For data: once all is written, and segment and reserve are
    # there again.
    cdef DiskRoom look_at_room(self) noexcept
    # How far the own log counts for acknowledgements, by the durability table.
    cdef uint64_t durable(self, uint64_t now_us) noexcept

    # Reads: a contiguous piece from `first`, up to `last` and about max_bytes, at least one record;
    # of the two newest segments also from the file. Returns bytes, 0: to be read by the preparer.
    # Valid until the next change, or `plan`.
    cdef size_t span(self, uint64_t first, uint64_t last, size_t max_bytes, const char **at,
                     uint64_t *count) noexcept
    # Where written records from `first` lie in their file, up to `last` and about max_bytes, one or
    # more. Returns bytes, 0: none is there.
    cdef size_t place(self, uint64_t first, uint64_t last, size_t max_bytes, int *fd,
                      int64_t *offset, uint64_t *count) noexcept
    cdef const char *record(self, uint64_t index) except NULL   # from memory or from its file
    cdef uint32_t crc_at(self, uint64_t index) except? 0xFFFFFFFF

    # private
    cdef void end_of(self, const Segment *s, uint64_t commit, Position *to) noexcept
    cdef uint64_t term_of(self, uint64_t index) except? 0
    cdef char *in_memory(self, Segment *s, uint64_t offset, size_t *left) noexcept
    cdef const char *find_record(self, uint64_t index) except NULL
    cdef void note_noop(self) noexcept
    cdef char *place_for(self, size_t size) except NULL
    cdef int appended(self, size_t size, uint64_t term, uint32_t crc) except -1
    cdef int drop_above(self, uint64_t to) except -1
    cdef bint has_room_for(self, size_t size, bint cut) noexcept
    cdef int write_records(self, const Tail *t, uint64_t now_us) noexcept
    cdef int roll(self, size_t size) except -1
    cdef int open_tail(self, Segment *s) except -1
    # False: it found no room
    cdef bint write_inline(self, Tail *t, uint64_t commit, uint64_t now_us) except -1
    cdef int failed(self, int error) except -1
    cdef int submit(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1
    cdef int ask_sync(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1
    cdef int sync_before_roll(self, Worker flusher, Tail *t, uint64_t commit,
                              uint64_t now_us) except -1
    cdef int sync_skipped(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1
    cdef void position(self, const Tail *t, uint64_t commit, Position *to) noexcept
    cdef void retire(self) noexcept


cdef inline bint goes_on(Log log, size_t size) noexcept:
    """Does a record of `size` bytes go into the segment that the log ends in?"""
    cdef const Tail *t = log.filling
    return likely(t != NULL and not log.must_roll and t.segment.end + size <= t.segment.size)


cdef inline size_t room_for(size_t payload) noexcept:
    """Returns the size to ask `takes` for, for a command: it never gets the room of the no-ops."""
    return max(padded(RECORD_HEADER + payload), <size_t>SMALL + 1)


cdef inline bint has_file_for(Log log, size_t payload) except -1:
    """False: the file for this entry is being made, and whoever can wait for that does."""
    cdef size_t size = padded(RECORD_HEADER + payload)
    return goes_on(log, size) or log.supply.is_ready(size, log.segments.active())
