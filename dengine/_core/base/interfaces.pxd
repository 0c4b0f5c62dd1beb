# Structs, the four borders, and the limits that several rooms share.
#
# What two modules share is declared here and nowhere else. Nothing here allocates or decides.
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

cdef extern from "<sys/uio.h>" nogil:
    struct iovec:
        void *iov_base
        size_t iov_len

cdef extern from "native.h" nogil:
    bint likely(bint)
    bint unlikely(bint)


# ---------------------------------------------------------------- limits, each with its reason
cdef enum:
    MAX_MEMBERS = 16            # slots in every per-member array; a cluster has 3 to 7 voters
    MAX_KEY = 4096              # bytes; a key is compared at every level of the tree
    MAX_VALUE = 16 << 20        # bytes; a value is replicated and applied in one piece
    MAX_BATCH = MAX_VALUE + (128 << 10)     # encoded: 16 MiB of data in up to 10,000 changes
    MAX_COMMAND = MAX_VALUE + (512 << 10)   # such a batch as a transaction, with its conditions
    LEVEL2_VALUE = 1 << 20      # the limits below cluster level 3
    LEVEL2_COMMAND = MAX_KEY + LEVEL2_VALUE + 256
    RECORD_HEADER = 32          # bytes before the payload of a record
    MAX_RECORD = RECORD_HEADER + MAX_COMMAND
    PAGE = 4096                 # header, marks and meta slots lie in blocks of their own


# ---------------------------------------------------------------- shared structs
ctypedef struct Item:
    # One version of one key. Immutable once published; `refs` is atomic, the last one frees.
    int32_t refs
    uint32_t key_size           # bytes
    uint32_t value_size         # bytes
    uint32_t _zero
    uint64_t create_revision
    uint64_t mod_revision
    uint64_t version            # 1 at creation, +1 at each put
    uint64_t lease              # 0: none
    char data[0]                # the key, then the value


ctypedef struct Position:
    # A place in the log that a sync covers: the end of record `index`.
    uint64_t epoch              # of the segment
    uint64_t offset             # in its file, after the record
    uint64_t index
    uint64_t term
    uint64_t commit
    uint32_t crc                # of record `index`
    uint32_t shared             # 1: by the newest configuration up to there, others vote too


cpdef enum Status:              # what a Waiter is told; dengine/_model/outcomes.py says what each means
    OK = 0
    MISSING = 1                 # a read or delete found no such key
    CONFLICT = 2                # a compare failed: nothing was changed
    NOT_PROPOSED = 3            # never reached a leader: safe to repeat
    UNKNOWN = 4                 # may or may not be applied
    UNAVAILABLE = 5             # a read found no leader before its deadline
    STOPPED = 6                 # the node has stopped
    NO_SPACE = 7                # never proposed: the disks of a majority are full
    MISMATCH = 8                # another request under a used Idempotency-Key: nothing was changed
    KEYS_FULL = 9               # no room for one more Idempotency-Key: nothing was changed
    OVERLOADED = 10             # too much waits already: nothing was begun
    NO_MEMORY = 11              # the write needs more memory than there is: never proposed
    NOT_UPGRADED = 12           # not all nodes know this operation, or are there: never proposed
    LEASE_GONE = 13             # a put on a lease that has ended: nothing was changed
    TOO_MUCH = 14               # a transaction would change or read too many keys: likewise
    NO_NUMBER = 15              # what is to be added to is no number: likewise
    TOO_LARGE = 16              # a value or the whole command exceeds its limit: never proposed
    MALFORMED = 17              # the command does not decode: never proposed
    LOCK_KEY = 18               # a write to the key of a lock: nothing was changed
    STATUSES                    # how many


ctypedef struct Outcome:        # what a request came to
    int status                  # Status
    uint64_t revision           # of a write its own; CONFLICT: the key's
    uint64_t number             # one more, of commands that have one; else 0


cdef enum Policy:               # of a read
    LINEARIZABLE = 0
    LEASE = 1
    EVENTUAL = 2
    RENEWAL = 3                 # none: leases are renewed, which waits like a read


cdef enum Memo:                 # what the kernel remembers of a node: see Io.remember
    MEMO_NONE = 0               # its memory of this file is new
    MEMO_INTACT = 1             # it holds whatever was written since the node's start
    MEMO_LOST = 2               # a write or a sync failed: it may hold what no disk has


# A full disk is one state of a node. Supply.ran_out notices that no file can be prepared, disk/jobs
# that a write over existing bytes finds no room. Log.look_at_room decides which state it is. And
# Turn.look_at_room tells consensus, the operator, and the snapshots, which make room.
cdef enum DiskRoom:             # what the disk has room for
    ROOM_AMPLE = 0              # data: the next segment and the reserve are both there
    ROOM_RESERVE = 1            # no data: the log goes on in what is prepared, then in the reserve
    ROOM_SPENT = 2              # not even the first entries of a new term
    ROOM_NONE = 3               # nothing at all: a write over existing bytes needs room too


cdef enum Strategy:
    DISK_FIRST = 0
    MEM_FIRST = 1


# ---------------------------------------------------------------- border 1: where a result goes
cdef class Waiter:
    # One request under way. The turn holds a reference from submit to done.
    cdef public uint64_t deadline_us    # CLOCK_BOOTTIME
    cdef uint64_t begun_us              # when it was taken; 0: the turn that sees it first says so
    cdef uint64_t sequence              # of the write in this node's session; 0: not proposed yet
    cdef bint sent                      # a leader has it, and did not refuse it
    cdef bint doubtful                  # likewise, one before the leader of now
    cdef uint8_t op                     # store/command.Op; GET for a read
    cdef uint8_t policy                 # Policy, of a read
    cdef uint8_t level                  # the cluster level that a write needs
    cdef uint32_t others                # of a read: how many more it stands for
    cdef bytes key                      # of a read; of a RENEWAL the ids, u64 each
    cdef bytes command                  # of a write, as store/command has it, session fields zero
    cdef list results                   # of a transaction: what its steps gave; None: not known

    # Called once, after the state has changed, outside the part of the turn that may not run
    # Python. To a read, OK says that its policy holds now: in this call it reads what it wants from
    # the node's store.
    cdef int done(self, const Outcome *outcome) except -1


# ---------------------------------------------------------------- border 2: one peer connection
cdef class Link:
    # Bytes are copied or sent before send returns. Never raises for a broken connection: the owner
    # hears of it as link_down. At most one send per link and turn.
    cdef int send(self, const iovec *parts, int n) except -1
    cdef int close(self) except -1


# ---------------------------------------------------------------- border 3: turn to worker
cdef enum JobKind:
    JOB_WRITE = 1               # bits: pwritev of iov at offset
    JOB_SYNC = 2                # mark, fdatasync; covers `position`
    JOB_META = 4                # one meta slot: pwritev and fdatasync, no mark
    # A file of `size` bytes that read as zeros, made as `path` and renamed to `to`; out: fd. Where
    # that fails, nothing is left of it.
    JOB_MAKE = 8
    JOB_READ = 16               # pread of iov[0] at offset
    JOB_REMOVE = 32             # unlink path, close fd (or -1): of a large file that takes long
    JOB_FREE = 64               # release owner: a whole store takes long
    JOB_ZEROS = 128             # written into `path` from offset to `size`, and synced; see `claim`
    JOB_NAME = 256              # rename path to `to`, sync_dir
    JOB_EXTEND = 512            # the file `fd` grows from offset to `size` bytes of zeros
    JOB_UNMAP = 1024            # the Mapping in `owned`


cdef enum Claim:                # bits of Job.claim
    CLAIM_WRITING = 1           # the job is inside a write
    CLAIM_TAKEN = 2             # the log has taken the file: the job begins no other write


ctypedef struct Job:
    uint16_t kind
    # SYNC: may wait until `not_before_us`, then covers what is written by then
    bint late
    int fd
    int error                   # out: errno, 0 when done
    int parts
    iovec iov[3]                # owned by the turn, immutable until the job is taken back
    int64_t offset
    uint64_t size               # MAKE: in and out. SYNC: fails if the file is shorter
    # MAKE: its size where the file system allocates nothing, so that zeros are written and synced;
    # 0: they are in any case
    uint64_t least
    int32_t claim               # ZEROS: the turn and the worker add to it, with acquire and release
    uint64_t version            # META: the hard state's version
    void *owner                 # the turn's own: the Tail that the job is for
    void *owned                 # freed with the job, when it is given back or never taken
    void (*release)(void *) noexcept nogil      # FREE: of owner, also where the job is never run
    uint64_t tag                # the turn's own
    const char *path            # owned by the turn like iov
    const char *old             # MAKE: the file of `fd`, which becomes `path` first; or NULL
    const char *to
    void *folder                # jobs.Folder. ZEROS: synced first, or NULL; out: NULL if it was not
    uint64_t not_before_us
    # SYNC: what it does not cover was written after this time; out when late
    uint64_t from_us
    uint64_t took_us            # out: time in the sync
    Position position           # SYNC: what it covers; out when late
    void *state                 # jobs.Marks of the log


cdef class Work:
    # What a thread beside the node does step by step (a snapshot is written, or loaded): until it
    # says False or raises; then the thread calls `close`, and the turn hears of it.
    cdef readonly uint64_t index            # of the snapshot
    cdef readonly uint64_t size             # bytes of it
    cdef readonly bint complete
    cdef bint ended                         # the thread is done with it

    cpdef bint step(self) except -1
    cpdef int close(self) except -1


# ---------------------------------------------------------------- border 4: the kernel
cdef enum MapMode:              # the setting log.mmap
    MAP_NEVER = 0
    MAP_AUTO = 1                # on file systems that write in place and keep mappings coherent
    MAP_ALWAYS = 2


ctypedef struct Mapping:        # a shared mapping of a whole file; only Io touches its bytes
    char *at                    # NULL: the file is not mapped
    uint64_t size
    uint64_t generation         # of the process: a forked child has none of its parent's mappings
    uint64_t unwritten          # from here on the file has allocated blocks only; the log sets it
    uint64_t cached             # the pages of the next stores are in memory up to here,
    uint64_t cached_us          # as was seen at this time
    uint64_t released           # the page table has no entries of stores below this offset


ctypedef struct Io:
    # Every call returns -errno on failure. `ctx` is the first argument of each.
    void *ctx
    int (*open)(void *ctx, const char *path, int flags, int mode) noexcept nogil
    int (*close)(void *ctx, int fd) noexcept nogil
    int64_t (*pwritev)(void *ctx, int fd, const iovec *parts, int n, int64_t offset) noexcept nogil
    int64_t (*pread)(void *ctx, int fd, void *to, size_t n, int64_t offset) noexcept nogil
    # blocks behind the end of the file, which read as zeros though none are written
    int (*allocate)(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil
    int (*fdatasync)(void *ctx, int fd) noexcept nogil
    int (*rename)(void *ctx, const char *old, const char *new) noexcept nogil
    int (*unlink)(void *ctx, const char *path) noexcept nogil
    # Unlinks `path` (or NULL) and closes `fd` (or -1), its file. It frees a large one in steps, and
    # sleeps between them: no turn calls it.
    int (*discard)(void *ctx, const char *path, int fd) noexcept nogil
    int (*sync_dir)(void *ctx, const char *path) noexcept nogil
    int64_t (*size)(void *ctx, int fd) noexcept nogil
    bint (*is_removed)(void *ctx, int fd) noexcept nogil        # the open file has no name left
    int (*drop)(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil    # cached pages
    # Turns readahead off for this descriptor, so that what it reads is cached in small folios.
    int (*no_readahead)(void *ctx, int fd) noexcept nogil
    # Maps a file, unless `mode` (a MapMode) excludes its file system.
    int (*map)(void *ctx, int fd, uint64_t size, int mode, Mapping *out) noexcept nogil
    int (*unmap)(void *ctx, Mapping *m) noexcept nogil
    # Copy into and out of a mapping, with the GIL held. After a failure any of the bytes may have
    # been copied, and the errno does not tell the cause.
    int (*store)(void *ctx, Mapping *m, uint64_t offset, const void *bytes, size_t n,
                 uint64_t now_us) noexcept nogil
    int (*load)(void *ctx, Mapping *m, uint64_t offset, void *to, size_t n) noexcept nogil
    # bytes that this process may still write on the file system of this directory
    int64_t (*room)(void *ctx, const char *path) noexcept nogil
    # What lies there, or will lie in this file if it is empty, can be written over without new room
    # from now on: it is shared with no copy. -errno: it cannot, as far as this is known.
    int (*own)(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil
    # A small number (Memo) that the kernel keeps with a file while the file is in its memory: gone
    # with a boot and with an unmount, not with a process. 0: none; -errno: this one keeps none.
    int (*remember)(void *ctx, int fd, int memo) noexcept nogil
    int (*recall)(void *ctx, int fd) noexcept nogil
    # of the mount that a file is on: no other one of this boot has it; 0: not known
    uint64_t (*mount)(void *ctx, int fd) noexcept nogil
    uint64_t (*now_us)(void *ctx) noexcept nogil                                # CLOCK_BOOTTIME
    # For watchdogs, all or none (NULL): how often the thread has slept, its CPU time, and a clock
    # to a few ms, for 5 ns.
    uint64_t (*sleeps)(void *ctx) noexcept nogil
    uint64_t (*cpu_us)(void *ctx) noexcept nogil
    uint64_t (*coarse_us)(void *ctx) noexcept nogil
