# Limits, structs and the four interfaces shared by the packages of the core.
#
# Declarations only: this file contains no logic.
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

cdef extern from "<sys/uio.h>" nogil:
    struct iovec:
        void *iov_base
        size_t iov_len

cdef extern from "native.h" nogil:
    bint likely(bint)
    bint unlikely(bint)

cdef extern from *:
    """
    typedef uint64_t __attribute__((aligned(4))) packed_u64;
    """
    ctypedef uint64_t packed_u64        # needs no padding after a 32-bit field


# ---------------------------------------------------------------- limits
cdef enum:
    MAX_MEMBERS = 16            # slots in every per-member array; a cluster has 3 to 7 voters
    MAX_KEY = 4096              # bytes; a key is compared at every level of the tree
    MAX_VALUE = 16 << 20        # bytes; a value is replicated and applied in one piece
    MAX_BATCH = MAX_VALUE + (128 << 10)     # encoded size: 16 MiB of data in up to 10,000 changes
    MAX_COMMAND = MAX_VALUE + (512 << 10)   # the largest batch plus transaction conditions
    LARGE_COMMAND = MAX_KEY + (1 << 20) + 256   # above a 1 MiB value, a write must ask for room
    RECORD_HEADER = 32          # bytes before the payload of a record
    MAX_RECORD = RECORD_HEADER + MAX_COMMAND
    PAGE = 4096                 # headers, watermarks and meta slots each have their own page


# ---------------------------------------------------------------- shared structs
ctypedef struct Item:
    # One version of one key. Immutable once published, and freed when the atomic `refs` reaches 0.
    int32_t refs
    uint32_t key_size           # bytes
    uint32_t value_size         # bytes
    packed_u64 create_revision
    packed_u64 mod_revision
    packed_u64 version          # 1 at creation, +1 at each put
    packed_u64 lease            # 0: none
    char data[0]                # the key, then the value


ctypedef struct Position:
    # The log position that a sync covers: the end of record `index`.
    uint64_t epoch              # of the segment
    uint64_t offset             # file offset just past the record
    uint64_t index
    uint64_t term
    uint64_t commit
    uint32_t crc                # of record `index`
    uint32_t shared             # 1: the latest configuration up to here has other voters


cpdef enum Status:              # result of a request; see dengine/_model/outcomes.py
    OK = 0
    MISSING = 1                 # a read or delete found no such key
    CONFLICT = 2                # a compare failed: not applied
    NOT_PROPOSED = 3            # never reached a leader: safe to retry
    UNKNOWN = 4                 # may or may not be applied
    UNAVAILABLE = 5             # a read found no leader before its deadline
    STOPPED = 6                 # the node has stopped
    NO_SPACE = 7                # never proposed: the disks of a majority are full
    MISMATCH = 8                # Idempotency-Key reused for another request: not applied
    KEYS_FULL = 9               # too many Idempotency-Keys are stored: not applied
    OVERLOADED = 10             # too many pending requests: not started
    NO_MEMORY = 11              # not enough memory for the write: never proposed
    # 12 is unused. The processes of two releases exchange these numbers, so they never change.
    LEASE_GONE = 13             # a put on an expired or revoked lease: not applied
    TOO_MUCH = 14               # a transaction touches too many keys: not applied
    NO_NUMBER = 15              # an increment of a non-numeric value: not applied
    TOO_LARGE = 16              # a value or the whole command exceeds its limit: never proposed
    MALFORMED = 17              # the command does not decode: never proposed
    LOCK_KEY = 18               # a write to the key of a lock: not applied
    STATUSES                    # number of statuses


ctypedef struct Outcome:        # result of a request
    int status                  # Status
    uint64_t revision           # revision of the write; for CONFLICT, that of the key
    uint64_t number             # additional result of some commands, otherwise 0


cdef enum Policy:               # read consistency
    LINEARIZABLE = 0
    LEASE = 1
    EVENTUAL = 2
    RENEWAL = 3                 # not a read: a lease renewal, which waits like one


cdef enum CacheState:           # state of a node's page cache; see Io.set_cache_state
    CACHE_UNKNOWN = 0           # the kernel has loaded the inode afresh
    CACHE_INTACT = 1            # the cache holds everything written since the node started
    CACHE_LOST = 2              # a write or sync failed: the cache may differ from the disk
    CACHE_UNTRACKED = 256       # never set: the portable backend cannot detect a loss


# How full the disk is. Preallocator.on_shortage detects that no new file can be allocated, and
# disk/jobs that an overwrite fails for lack of space. Log.update_disk_space derives this state, and
# the driver passes it on to Raft, the operator and the snapshot scheduler, which frees space.
cdef enum DiskSpace:
    SPACE_AMPLE = 0             # writes are accepted: the next segment and the reserve both exist
    SPACE_RESERVE = 1           # no new data: the log uses the prepared segment, then the reserve
    SPACE_SPENT = 2             # not even the first entries of a new term fit
    SPACE_NONE = 3              # even overwriting existing bytes fails


cdef enum Strategy:
    DISK_FIRST = 0
    MEM_FIRST = 1


# ---------------------------------------------------------------- interface 1: request completion
cdef class Waiter:
    # A pending request. The driver holds a reference from submission until `done`.
    cdef public uint64_t deadline_us    # CLOCK_BOOTTIME
    cdef public uint64_t expires_ms     # replicated time, or 0; see node/deadlines.pxd
    cdef uint64_t begun_us              # when it was received; 0: set by the first step to see it
    cdef uint64_t sequence              # of the write in this node's session; 0: not proposed yet
    cdef uint64_t changed_at            # the revision that its entry has created, or 0
    cdef bint sent                      # sent to a leader, which has not rejected it
    cdef bint sent_earlier              # `sent` was true for an earlier leader
    cdef bint can_fail_over             # its caller can go to another node; see Core.unavailable
    cdef bint has_run                   # its entry was executed, and not recognized as a retry
    cdef uint8_t op                     # store/command.Op; GET for a read
    cdef uint8_t policy                 # Policy, for a read
    cdef uint32_t others                # number of additional reads batched into this one
    cdef bytes key                      # key of a read; for a RENEWAL, the u64 lease ids
    cdef bytes command                  # encoded write (store/command), session fields zero
    cdef list results                   # results of a transaction's operations; None: unknown

    # Called exactly once, after the state has changed and outside the part of the step that must
    # not run Python. For a read, OK means that its consistency requirement is met now, so it must
    # read from the node's store during this call.
    cdef int done(self, const Outcome *outcome) except -1
    # For the audit log: its caller's token and address, or None to take those of the current task.
    cdef tuple origin(self)


# ---------------------------------------------------------------- interface 2: peer connection
cdef class Link:
    # `send` copies or transmits the bytes before it returns, and is called at most once per link
    # and step. A broken connection never raises; it is reported to the owner through link_down.
    cdef int send(self, const iovec *parts, int n) except -1
    cdef int close(self) except -1


# ---------------------------------------------------------------- interface 3: worker jobs
cdef enum JobKind:              # bit flags
    JOB_WRITE = 1               # pwritev `iov` at `offset`
    JOB_SYNC = 2                # write a watermark, then fdatasync; covers `position`
    JOB_META = 4                # write and fdatasync one meta slot, without a watermark
    # Create `path` with `size` bytes of zeros and rename it to `to`; sets `fd`. A failure leaves no
    # file behind.
    JOB_CREATE = 8
    JOB_READ = 16               # pread into iov[0] at `offset`
    JOB_REMOVE = 32             # unlink `path` and close `fd` (or -1); slow for large files
    JOB_FREE = 64               # release `owner`; slow for a whole store
    JOB_ZEROS = 128             # zero-fill `path` from `offset` to `size` and sync; see `claim`
    JOB_RENAME = 256            # rename `path` to `to` and sync the directory
    JOB_EXTEND = 512            # extend `fd` with zeros from `offset` to `size`
    JOB_UNMAP = 1024            # unmap the Mapping in `owned`


cdef enum Claim:                # bits of Job.claim
    CLAIM_WRITING = 1           # the job is in the middle of a write
    CLAIM_TAKEN = 2             # the log has taken the file: start no further write


ctypedef struct Job:
    uint16_t kind
    # SYNC: may be delayed until `not_before_us`, and then covers everything written so far
    bint late
    int fd
    int error                   # out: errno, or 0 on success
    int parts
    iovec iov[3]                # owned by the driver; immutable until the job is collected
    int64_t offset
    uint64_t size               # CREATE: in and out. SYNC: fails if the file is shorter
    # CREATE: the size to zero-fill and sync instead if the file system cannot preallocate;
    # 0: always zero-fill
    uint64_t fallback_size
    int32_t claim               # ZEROS: Claim bits, added by driver and worker (acquire/release)
    uint64_t version            # META: the hard state's version
    void *owner                 # for the driver: the Tail that the job writes
    void *owned                 # freed with the job, whether or not it was collected
    void (*release)(void *) noexcept nogil      # FREE: frees `owner`, even if never run
    uint64_t tag                # for the driver
    const char *path            # owned by the driver, like `iov`
    const char *old             # CREATE: current path of `fd` to rename to `path`, or NULL
    const char *to
    void *log_dir               # jobs.LogDirectory. ZEROS: sync it first; out: NULL if not synced
    uint64_t not_before_us
    # SYNC: anything it does not cover was written after this time; an output if `late`
    uint64_t from_us
    uint64_t took_us            # out: duration of the sync
    Position position           # SYNC: what it covers; an output if `late`
    void *state                 # the log's jobs.SyncState


cdef class Work:
    # An incremental background task that writes or loads a snapshot. A thread calls `step` until it
    # returns False or raises, then calls `close` and notifies the driver.
    cdef readonly uint64_t index            # of the snapshot
    cdef readonly uint64_t size             # of the snapshot, in bytes
    cdef readonly bint complete
    cdef bint ended                         # the thread has finished with it

    cpdef bint step(self) except -1
    cpdef int close(self) except -1


# ---------------------------------------------------------------- interface 4: the kernel
cdef extern from "<fcntl.h>" nogil:     # the flags of Io.open
    int O_ACCMODE, O_RDONLY, O_WRONLY, O_RDWR
    int O_CLOEXEC, O_CREAT, O_EXCL, O_NOFOLLOW, O_NONBLOCK, O_TRUNC


cdef enum MapMode:              # the setting log.mmap
    MAP_NEVER = 0
    MAP_AUTO = 1                # on file systems that write in place and keep mappings coherent
    MAP_ALWAYS = 2


ctypedef struct Mapping:        # a shared mapping of a whole file; only Io touches its bytes
    char *at                    # NULL: the file is not mapped
    uint64_t size
    uint64_t generation         # of the process; a forked child inherits no mappings
    uint64_t unwritten          # offset where allocated, never written blocks begin; set by the log
    uint64_t cached             # pages up to this offset were in the page cache
    uint64_t cached_us          # when `cached` was determined
    uint64_t released           # pages below this offset were dropped from the page table


ctypedef struct Io:
    # Every call returns -errno on failure. `ctx` is the first argument of each.
    void *ctx
    int (*open)(void *ctx, const char *path, int flags, int mode) noexcept nogil
    int (*close)(void *ctx, int fd) noexcept nogil
    int64_t (*pwritev)(void *ctx, int fd, const iovec *parts, int n, int64_t offset) noexcept nogil
    int64_t (*pread)(void *ctx, int fd, void *to, size_t n, int64_t offset) noexcept nogil
    # Allocate blocks past the end of the file. They read as zeros without being written.
    int (*allocate)(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil
    int (*fdatasync)(void *ctx, int fd) noexcept nogil
    int (*rename)(void *ctx, const char *old, const char *new) noexcept nogil
    int (*unlink)(void *ctx, const char *path) noexcept nogil
    # Unlink `path` (or NULL) and close its descriptor `fd` (or -1). A large file is truncated
    # gradually with sleeps in between, so the driver must not call this.
    int (*discard)(void *ctx, const char *path, int fd) noexcept nogil
    int (*sync_dir)(void *ctx, const char *path) noexcept nogil
    int64_t (*size)(void *ctx, int fd) noexcept nogil
    bint (*is_removed)(void *ctx, int fd) noexcept nogil        # the open file was unlinked
    int (*drop)(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil    # cached pages
    # Disable readahead for this descriptor, so that its reads are cached in small folios.
    int (*no_readahead)(void *ctx, int fd) noexcept nogil
    # Map a file, unless `mode` (a MapMode) excludes its file system.
    int (*map)(void *ctx, int fd, uint64_t size, int mode, Mapping *out) noexcept nogil
    int (*unmap)(void *ctx, Mapping *m) noexcept nogil
    # Copy into and out of a mapping, with the GIL held. After a failure any of the bytes may have
    # been copied, and the errno does not identify the cause.
    int (*store)(void *ctx, Mapping *m, uint64_t offset, const void *bytes, size_t n,
                 uint64_t now_us) noexcept nogil
    int (*load)(void *ctx, Mapping *m, uint64_t offset, void *to, size_t n) noexcept nogil
    # Return the bytes available to this process on the file system of a directory.
    int64_t (*free_space)(void *ctx, const char *path) noexcept nogil
    # Disable copy-on-write for a range, or for an empty file's future contents, so that overwriting
    # needs no new space. Returns -errno if that is known to have failed.
    int (*unshare)(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil
    # A CacheState stored with the in-memory inode. It survives the process, but not a reboot or an
    # unmount. The getter returns 0 if none is set, and -errno if the kernel cannot store one.
    int (*set_cache_state)(void *ctx, int fd, int cache_state) noexcept nogil
    int (*get_cache_state)(void *ctx, int fd) noexcept nogil
    # Return the id of the file's mount, unique within this boot, or 0 if unknown.
    uint64_t (*mount)(void *ctx, int fd) noexcept nogil
    # Return a number that the file keeps for life and that no copy has, or 0 if there is none.
    uint64_t (*file_id)(void *ctx, int fd) noexcept nogil
    uint64_t (*now_us)(void *ctx) noexcept nogil                                # CLOCK_BOOTTIME
    # For watchdogs; either all three are set or all are NULL. They return the thread's voluntary
    # context switches, its CPU time, and a clock that is accurate to a few ms and costs 5 ns.
    uint64_t (*sleeps)(void *ctx) noexcept nogil
    uint64_t (*cpu_us)(void *ctx) noexcept nogil
    uint64_t (*coarse_us)(void *ctx) noexcept nogil
