# Snapshot transfer from the leader to a follower that needs entries which were compacted away.
#
# The leader offers its newest snapshot with its heartbeats. The follower requests a window of
# pieces and writes them one by one, so a transfer can resume after either side restarts. It
# stays with the same file for as long as the leader has it open, because on a slow connection new
# snapshots appear faster than one can be sent. The received file is verified and loaded into a new
# store while the old one remains in use, or after it is freed if memory does not hold both. Roles
# and sockets are handled elsewhere.
#
# Data is received into snapshot/<index>.snap.part, which loses its suffix once it is verified.
#
# An installed snapshot is durable before the old log is removed, which waits for a watermark that
# names a newer segment. A crash leaves either the old log or a snapshot that this log does not lead
# to, and recovery can tell which.
from libc.stdint cimport int64_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS, Io, Job, Work
from dengine._core.disk.worker cimport Worker
from dengine._core.raft.wire cimport PieceFields
from dengine._core.snapshot.file cimport SnapshotReader
from dengine._core.snapshot.window cimport Window
from dengine._core.store.kv cimport KV

cdef enum:
    TRANSFER = 1                # tag of transfer jobs

ctypedef struct Offer:          # identifies a snapshot file
    uint64_t index              # of the last entry in it
    uint64_t term
    uint32_t last_crc
    uint32_t header_crc         # distinguishes different nodes' files with the same index
    uint64_t size               # bytes

ctypedef struct Piece:          # a part of the file, being read for a follower
    int slot
    uint64_t number             # of its connection
    uint64_t index
    uint32_t header_crc
    uint64_t offset
    uint64_t size
    char bytes[0]

ctypedef struct Source:         # the file being sent to one follower
    int fd                      # -1: none
    uint64_t index              # 0: none
    uint32_t header_crc
    uint64_t size               # file size in bytes
    bint reading
    int sent                    # times it was sent completely over this connection
    PieceFields request         # the next request, if the slot's bit in `requesting` is set
    uint64_t queued             # further requests, for the pieces that follow it
    uint64_t number             # of the requesting connection
    uint64_t requested_us       # time of the request


cdef class Loader(Work):
    # Verifies a received file, loads it into a new store and renames it.
    cdef const Io *io
    cdef bytes directory
    cdef bytes temporary
    cdef uint64_t cluster
    cdef Offer offer
    cdef SnapshotReader reader
    cdef KV kv                              # complete after the last step, like the reader
    cdef bint only_verify                   # may be set at any time; `kv` then ends up as None

    cdef int load(self) except -1           # load the verified file at once, if `kv` is None
    cdef int begin(self) except -1
    cdef int abandon_store(self) except -1
    cdef int discard(self) except -1
    cdef int publish(self) except -1
    cdef int check(self, int error, str what) except -1


cdef class Transfer:
    cdef const Io *io
    cdef bytes directory
    cdef uint64_t cluster
    cdef Worker background
    # the leader's side
    cdef Source sources[MAX_MEMBERS]
    cdef uint32_t requesting                # bit mask of slots with a pending request
    cdef int served_slot                    # most recently, so that followers take turns
    cdef Offer unusable                     # a file that cannot be sent intact; index 0: none
    cdef uint64_t next_us                   # when the next piece may be read, if the log is growing
    cdef uint64_t last                      # the log's last index when a piece was last read
    # the follower's side
    cdef Offer offer                        # index 0: no transfer in progress
    cdef int fd                             # of the .part file, or -1
    cdef uint64_t written                   # bytes in the file
    cdef uint64_t arrived                   # also those in `unwritten` and those being written
    cdef uint64_t requested                 # also those on their way
    cdef list unwritten                     # pieces, in order
    cdef Window window
    cdef uint64_t due_us                    # when to request the next piece again
    cdef uint64_t wait_us                   # request timeout: a multiple of the last piece's time
    cdef bint writing                       # the background worker is writing a piece
    cdef uint64_t unsynced                  # bytes written since the last sync
    cdef uint64_t retry_us                  # when to retry after a disk error
    cdef uint64_t pause_us                  # backoff; doubles with each consecutive error
    cdef Loader loader                      # None until the whole file has arrived
    cdef list parts                         # names of the .part files in the directory
    cdef list warnings                      # the node's log messages; set by the owner
    # Optional callback: returns whether this many more bytes fit on the disk.
    cdef public object has_space
    cdef readonly uint64_t received         # counters: bytes, snapshots
    cdef readonly uint64_t installed

    # `names` are the files in the directory.
    cdef int open(self, const Io *io, bytes directory, list names, uint64_t cluster,
                  Worker background) except -1
    cdef int close(self) except -1
    # Leader side. Record a request from the node in `slot`, received over connection `number`.
    cdef int on_request(self, int slot, uint64_t number, const PieceFields *request,
                        uint64_t now_us) noexcept
    # Call every step to start reading one requested piece. `last` is the log's last index. Return
    # the slot of a follower that must be notified that its file is gone, or -1.
    cdef int serve(self, uint64_t now_us, uint64_t last) except -2
    # Return the piece, borrowed from the job, or NULL if the read failed.
    cdef Piece *on_read(self, const Job *job) except? NULL
    # Close the file being sent to this slot, unless a read is in progress. It may be unlinked.
    cdef int close_source(self, int slot) except -1
    # Follower side.
    cdef int reconnected(self) noexcept     # the pending requests may have been lost
    # `commit` is the follower's commit index. Return True if pieces must be requested.
    cdef bint on_offer(self, const Offer *offer, uint64_t commit, uint64_t now_us) except -1
    # Return the offset of a piece that the caller must request, or -1.
    cdef int64_t next_request(self, uint64_t now_us) noexcept
    # Return None, or a description of the protocol error. An empty piece means that the file is
    # gone, and the next offer will be accepted.
    cdef object on_piece(self, uint64_t index, uint32_t header_crc, uint64_t offset,
                         const char *bytes, size_t n, uint64_t now_us)
    cdef bint on_written(self, const Job *job, uint64_t now_us) except -1   # True: request more
    cdef bint complete(self) noexcept                           # ready to be loaded
    cdef Loader load(self)
    cdef int on_loaded(self, bint complete, uint64_t now_us) except -1  # the loader has finished
    cdef int reset(self) except -1                              # end the transfer
    cdef int cancel(self) except -1                             # also remove the .part file

    # private
    cdef int mark_unusable(self, const PieceFields *request) noexcept
    cdef bint read(self, int slot) except -1
    cdef int close_file(self, int fd) except -1
    cdef bint find(self, int slot) except -1
    cdef int begin(self, const Offer *offer) except -1
    cdef int write_next(self) except -1
    cdef bint failed(self, int error, uint64_t now_us) except -1
    cdef uint64_t resume_offset(self) noexcept
    cdef bytes part(self, uint64_t index)
    cdef int remove(self) except -1
