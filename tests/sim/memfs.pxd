# An in-memory file system with two tiers, page cache and stable storage, and seeded faults.
#
# A write changes the cache, and a sync copies it to stable storage. Names are also created, moved
# and removed in the cache, and become durable when their directory is synced. A power cut keeps or
# loses each unsynced sector and each unsynced directory change independently.
#
# While `hold` is set, a sync only starts. `finish_sync` completes it with the bytes as they were
# at its start. A write issued after it is deferred until then, and dropped if the process dies.
#
# No function here runs Python code, takes the GIL or reads a real clock.
from libc.stdint cimport int64_t, uint8_t, uint64_t

from dengine._core.base.interfaces cimport PAGE

cdef enum:
    SECTOR = 512                # bytes that a power cut keeps or loses together
    FILES = 640                 # inodes of one disk
    HANDLES = 640               # open at once
    PATH = 128                  # bytes of a path, including the NUL
    CHANGES = 1024              # unsynced directory changes
    FAULTS = 64                 # armed at once
    SPARE = 32                  # buffers kept for the next files

cdef enum SectorState:
    CLEAN = 0                   # both tiers agree
    DIRTY = 1                   # written, not synced
    FALSELY_CLEAN = 2           # its sync failed: marked clean, but never written
    SYNCING = 4                 # flag: its sync is in progress

cdef enum Call:
    CALL_OPEN = 0
    CALL_CLOSE = 1
    CALL_WRITE = 2
    CALL_READ = 3
    CALL_SYNC = 4
    CALL_RENAME = 5
    CALL_UNLINK = 6
    CALL_SYNC_DIR = 7
    CALL_SIZE = 8
    CALL_DROP = 9
    CALLS = 10

ctypedef struct File:
    bint used
    char *cache                 # `capacity` bytes, never moved: maps point into it
    char *stable
    char *flight                # bytes of the sync in progress
    uint8_t *sectors            # SectorState of each
    uint64_t extent             # bytes that were ever written; the rest is zeros
    uint64_t low, high          # half-open range of sectors that may be dirty
    uint64_t flight_low, flight_high
    uint64_t flight_size
    uint64_t size               # bytes, in the cache
    uint64_t synced_size        # bytes, in stable storage
    int handles
    int maps                    # number of mappings
    int cache_state             # set by Io.set_cache_state; lost with the cache

ctypedef struct Name:           # file -1: this tier has no such name
    char path[PATH]
    int file
    int synced_file

ctypedef struct Change:         # a name that was linked (file) or removed (-1)
    char path[PATH]
    int file

ctypedef struct Handle:
    int file                    # -1: closed

ctypedef struct Fault:
    uint8_t call
    uint64_t at                 # the number of the call that fails
    int error                   # errno; 0: a write that stops after `keep` bytes
    uint64_t keep
    bint last                   # kills the process: all its later calls fail

ctypedef struct Clock:          # a node's view of simulated time
    const uint64_t *base_us     # NULL: `offset_us` alone is the time
    uint64_t offset_us
    int64_t drift_ppm

ctypedef struct State:
    uint64_t random
    uint64_t capacity           # bytes of every file
    uint64_t space              # total bytes of all files before ENOSPC
    Clock clock
    uint64_t sync_us            # duration of each sync
    bint loses_unsynced         # lose all unsynced data instead of a random part
    uint64_t life               # generation: each crash invalidates older descriptors
    uint64_t calls[CALLS]
    uint64_t freed              # unlinked files freed by a close outside a worker
    uint64_t freed_mapped       # files that were discarded while they were mapped
    uint64_t stores             # successful copies into mappings
    uint64_t torn_stores
    File files[FILES]
    Name names[FILES]
    int name_count
    Change changes[CHANGES]
    int change_count
    Handle handles[HANDLES]
    Fault faults[FAULTS]
    int fault_count
    bint ended                  # the process is about to die: every call fails
    bint dead                   # every call fails, until the disk is mounted again
    uint64_t mount              # returned by Io.mount
    bint no_cache_state         # the kernel cannot store the cache state
    bint copies                 # copy-on-write: overwriting needs free space
    bint hold
    int syncing_file            # the file being synced, or -1
    int late                    # the file of a write deferred until that sync ends, or -1
    uint64_t late_at
    uint64_t late_size
    char late_bytes[PAGE]
    void *spare[SPARE]          # zeroed buffers of deleted files
    int spare_count


# Fault injection
cdef uint64_t draw(State *d) noexcept nogil
cdef const Fault *count_call(State *d, int call) noexcept nogil     # returns its fault, or NULL
cdef const Fault *next_fault(State *d, int call) noexcept nogil     # the same, without counting
cdef int call_error(State *d, int call) noexcept nogil              # counts it; 0 or -errno
cdef int arm(State *d, int call, uint64_t nth, int error, uint64_t keep) noexcept nogil

# Names and files
cdef Name *name_of(State *d, const char *path) noexcept nogil
cdef Name *ensure_name(State *d, const char *path) noexcept nogil
cdef int change(State *d, const char *path, int file) noexcept nogil
cdef bint is_in_directory(const char *path, const char *directory) noexcept nogil
cdef int new_file(State *d) noexcept nogil
cdef File *file_at(State *d, int fd) noexcept nogil             # NULL: not open
cdef File *file_named(State *d, const char *path) noexcept nogil
cdef void release(State *d) noexcept nogil
cdef uint64_t used_space(const State *d) noexcept nogil

# Tiers
cdef void dirty(File *f, uint64_t from_, uint64_t to) noexcept nogil
cdef void begin_sync(State *d, int file) noexcept nogil
cdef void finish_sync(State *d) noexcept nogil
cdef void kill_process(State *d) noexcept nogil
cdef void cut_power(State *d) noexcept nogil
# Loses the same data as a power cut, but without a reboot, so files in /dev/shm survive.
cdef void mount_again(State *d) noexcept nogil
cdef void lose_cache(State *d) noexcept nogil
cdef bint in_memory(const char *path) noexcept nogil

cdef uint64_t clock_us(const Clock *c) noexcept nogil
