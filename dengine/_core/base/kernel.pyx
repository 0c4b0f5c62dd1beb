"""System call wrappers for the Io interface. They return -errno and retry on EINTR.

No file is opened with a descriptor below 3. Otherwise a daemon that closed its standard streams
could later print into that file.
"""
from faulthandler import is_enabled
from os import fsdecode, strerror

from libc.errno cimport EAGAIN, EFAULT, EINTR, EMFILE, ENFILE, ENOENT, EOPNOTSUPP, errno
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdio cimport SEEK_END
from posix.unistd cimport lseek

from dengine._core.base.interfaces cimport MAP_AUTO, MAP_NEVER, PAGE, Mapping, iovec, unlikely

cdef extern from "files.h" nogil:
    int open_above_limit(const char *path, int flags, int mode)
    long bytes_to_free(int fd)

cdef extern from "mapped.h" nogil:
    uint64_t map_generation
    void map_begin(object is_enabled)
    bint map_is_suitable(int fd, uint64_t size)
    char *map_file(int fd, size_t size)
    bint map_is_guarded(uint64_t now_us)
    int map_copy(void *to, const void *from_, size_t n, const char *mapped)
    void map_prefetch(char *at, uint64_t from_, uint64_t to)
    void map_release(char *at, uint64_t from_, uint64_t to)
    uint64_t map_resident(char *at, uint64_t from_, uint64_t to)
    int munmap(void *at, size_t n)

cdef extern from "native.h" nogil:
    void prefetch_all(const void *at, size_t n)

cdef extern from "free_space.h" nogil:
    bint file_is_removed(int fd)
    int64_t free_space_left(const char *directory)
    void btrfs_reclaim(int fd, int64_t size)

cdef extern from "<fcntl.h>" nogil:
    int c_open "open"(const char *path, int flags, ...)
    int c_fallocate "fallocate"(int fd, int mode, long offset, long n)
    int posix_fadvise(int fd, long offset, long n, int advice)
    int c_fcntl "fcntl"(int fd, int command, ...)
    int POSIX_FADV_DONTNEED, O_DIRECTORY, O_RDONLY, O_WRONLY, O_RDWR, O_CLOEXEC, O_NOFOLLOW
    int POSIX_FADV_RANDOM, O_NONBLOCK, F_GETFD, F_DUPFD_CLOEXEC

cdef extern from "<unistd.h>" nogil:
    int c_close "close"(int fd)
    int c_fdatasync "fdatasync"(int fd)
    int c_fsync "fsync"(int fd)
    int c_unlink "unlink"(const char *path)
    int64_t c_pread "pread"(int fd, void *to, size_t n, long offset)
    int64_t c_pwrite "pwrite"(int fd, const void *bytes, size_t n, long offset)
    int ftruncate(int fd, long size)
    int usleep(unsigned int us)

cdef extern from * nogil:
    """
    static int exchange(int *at, int value)
    { return __atomic_exchange_n(at, value, __ATOMIC_ACQ_REL); }
    """
    int exchange(int *at, int value)

cdef extern from "<stdio.h>" nogil:
    int c_rename "rename"(const char *old, const char *new)

cdef extern from "<sys/uio.h>" nogil:
    int64_t c_pwritev "pwritev"(int fd, const iovec *parts, int n, long offset)

cdef extern from * nogil:
    """
    #include <sys/ioctl.h>
    #include <sys/syscall.h>
    #include <sys/vfs.h>
    #include <linux/fs.h>
    #include <unistd.h>
    /* Missing from older headers. */
    #define GET_HINT 1035           /* F_GET_RW_HINT */
    #define SET_HINT 1036           /* F_SET_RW_HINT */
    #define MOUNT_ID_UNIQUE 0x4000  /* STATX_MNT_ID_UNIQUE, Linux 6.8 */
    #define OVERLAY 0x794c7630      /* OVERLAYFS_SUPER_MAGIC */
    #define BTRFS 0x9123683E        /* BTRFS_SUPER_MAGIC */
    #define XFS 0x58465342          /* XFS_SUPER_MAGIC */
    #define UNSHARE 0x40            /* FALLOC_FL_UNSHARE_RANGE */
    struct mount_stat { uint32_t mask; char before[140]; uint64_t mount; char after[104]; };
    static uint64_t unique_mount(int fd)
    {
        struct mount_stat st = {0};
        if (syscall(SYS_statx, fd, "", 0x1000 /* AT_EMPTY_PATH */, MOUNT_ID_UNIQUE, &st))
            return 0;
        return st.mask & MOUNT_ID_UNIQUE ? st.mount : 0;
    }
    static long fs_type_of(int fd)
    { struct statfs st; return fstatfs(fd, &st) == 0 ? (long)st.f_type : 0; }
    static int write_in_place(int fd)   /* works for an empty file only */
    {
        int flags = 0;
        if (ioctl(fd, FS_IOC_GETFLAGS, &flags))
            return -1;
        flags |= FS_NOCOW_FL;
        return ioctl(fd, FS_IOC_SETFLAGS, &flags);
    }
    """
    int GET_HINT, SET_HINT, UNSHARE
    long OVERLAY, BTRFS, XFS
    long fs_type_of(int fd)
    int write_in_place(int fd)
    uint64_t unique_mount(int fd)

cdef extern from "<sys/resource.h>" nogil:
    struct rusage:
        long ru_nvcsw
    int getrusage(int who, rusage *to)
    int RUSAGE_THREAD

cdef extern from "<time.h>" nogil:
    struct timespec:
        long tv_sec
        long tv_nsec
    int clock_gettime(int clock, timespec *to)
    int CLOCK_BOOTTIME, CLOCK_THREAD_CPUTIME_ID, CLOCK_MONOTONIC_COARSE


cdef enum:
    STREAMS = 3                 # stdin, stdout and stderr
    FREE_BYTES = 4 << 20        # bytes truncated at a time: about 0.5 ms of CPU
    FREE_PAUSE_US = 500         # pause between truncations, to let the node and its syncs run
    FREE_BUSY_US = 50000        # a truncation this slow means a busy disk: free the rest at once
    AHEAD = 256 << 10           # bytes ahead of a store whose residency is checked at once
    CACHED_US = 10000           # how long resident pages are assumed to stay resident
    LARGE_LOAD = 64 << 10       # bytes; larger loads prefetch instead of faulting page by page


cdef int fill_streams() noexcept nogil:
    """Open /dev/null on any closed standard stream. Return 0 or -errno."""
    cdef int stream, fd
    for stream in range(STREAMS):
        if c_fcntl(stream, F_GETFD) < 0:
            fd = c_open(b"/dev/null", O_RDWR)
            if fd < 0:
                return -errno
            if fd >= STREAMS:                       # another thread was faster
                c_close(fd)
    return 0


cdef int do_open(void *ctx, const char *path, int flags, int mode) noexcept nogil:
    cdef int fd = fill_streams(), low
    while fd == 0:
        fd = open_above_limit(path, flags, mode)
        if fd < 0:
            fd = 0 if errno == EINTR else -errno
        elif fd < STREAMS:                          # a stream was closed concurrently
            low = fd
            fd = c_fcntl(low, F_DUPFD_CLOEXEC, STREAMS)
            fd = fd if fd >= 0 else -errno
            c_close(low)
            fill_streams()
    return fd


cdef int do_close(void *ctx, int fd) noexcept nogil:
    return 0 if c_close(fd) == 0 or errno == EINTR else -errno


cdef int64_t do_pwritev(void *ctx, int fd, const iovec *parts, int n,
                        int64_t offset) noexcept nogil:
    cdef int64_t wrote
    while True:
        if n == 1:                                  # saves the kernel copying the iovec
            wrote = c_pwrite(fd, parts.iov_base, parts.iov_len, offset)
        else:
            wrote = c_pwritev(fd, parts, n, offset)
        if wrote >= 0 or errno != EINTR:
            return wrote if wrote >= 0 else -errno


cdef int64_t do_pread(void *ctx, int fd, void *to, size_t n, int64_t offset) noexcept nogil:
    cdef int64_t got
    while True:
        got = c_pread(fd, to, n, offset)
        if got >= 0 or errno != EINTR:
            return got if got >= 0 else -errno


cdef int do_allocate(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    cdef int _
    for _ in range(9):                              # bounded: a signal may undo all progress
        if c_fallocate(fd, 0, offset, n) == 0:
            return 0
        if errno != EINTR:
            break
    return -errno


cdef int do_fdatasync(void *ctx, int fd) noexcept nogil:
    """Retry only on EINTR. The kernel reports a disk error once, so a retry would hide it."""
    while c_fdatasync(fd):
        if errno != EINTR:
            return -errno
    return 0


cdef int do_rename(void *ctx, const char *old, const char *new) noexcept nogil:
    cdef bint interrupted = False
    while c_rename(old, new):
        if errno == ENOENT and interrupted:         # the interrupted attempt succeeded
            return 0
        if errno != EINTR:
            return -errno
        interrupted = True
    return 0


cdef int do_unlink(void *ctx, const char *path) noexcept nogil:
    cdef bint interrupted = False
    while c_unlink(path):
        if errno == ENOENT and interrupted:
            return 0
        if errno != EINTR:
            return -errno
        interrupted = True
    return 0


cdef int do_discard(void *ctx, const char *path, int fd) noexcept nogil:
    cdef int64_t whole, size
    cdef uint64_t start
    cdef int result = 0
    if path != NULL:
        if fd < 0:
            fd = do_open(ctx, path, O_WRONLY | O_NONBLOCK | O_CLOEXEC | O_NOFOLLOW, 0)
        result = do_unlink(ctx, path)
    if fd < 0:
        return result
    whole = size = bytes_to_free(fd)
    while size > FREE_BYTES:
        size -= FREE_BYTES
        start = do_now_us(ctx)
        if ftruncate(fd, size) or do_now_us(ctx) - start > FREE_BUSY_US:
            break
        usleep(FREE_PAUSE_US)
    btrfs_reclaim(fd, whole)
    return do_close(ctx, fd) or result


cdef int do_sync_dir(void *ctx, const char *path) noexcept nogil:
    """Sync a directory. A spare descriptor lets this work even at the open file limit."""
    cdef int fd = do_open(ctx, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0), result
    if fd == -EMFILE or fd == -ENFILE:
        c_close(exchange(&SPARE, -1))
        fd = do_open(ctx, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0)
    if fd < 0:
        return fd
    result = 0
    while c_fsync(fd):
        if errno != EINTR:
            result = -errno
            break
    c_close(fd)
    if SPARE < 0:                                   # if two threads race, one spare is closed
        c_close(exchange(&SPARE, do_open(ctx, b"/dev/null", O_RDONLY | O_CLOEXEC, 0)))
    return result


cdef int64_t do_size(void *ctx, int fd) noexcept nogil:
    """Use lseek, not fstat: after a timestamp is queried, the next write must update the inode."""
    cdef int64_t size = lseek(fd, 0, SEEK_END)
    return size if size >= 0 else -errno


cdef bint do_is_removed(void *ctx, int fd) noexcept nogil:
    return file_is_removed(fd)


cdef int do_drop(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    return -posix_fadvise(fd, offset, n, POSIX_FADV_DONTNEED)


cdef int do_no_readahead(void *ctx, int fd) noexcept nogil:
    return -posix_fadvise(fd, 0, 0, POSIX_FADV_RANDOM)


cdef int do_map(void *ctx, int fd, uint64_t size, int mode, Mapping *out) noexcept nogil:
    if mode == MAP_NEVER or (mode == MAP_AUTO and not map_is_suitable(fd, size)):
        return -EOPNOTSUPP
    out[0] = Mapping(map_file(fd, size), size, map_generation, size, 0, 0, 0)
    return 0 if out.at != NULL else -errno


cdef int do_unmap(void *ctx, Mapping *m) noexcept nogil:
    cdef int result = munmap(m.at, m.size) if m.generation == map_generation else 0
    m.at = NULL
    return -errno if result else 0


cdef int do_store(void *ctx, Mapping *m, uint64_t offset, const void *bytes, size_t n,
                  uint64_t now_us) noexcept nogil:
    cdef uint64_t end = offset + n
    if unlikely(m.generation != map_generation or not map_is_guarded(now_us)):
        return -EFAULT
    if (offset - 1) // PAGE != (end - 1) // PAGE and (
            end > m.cached or now_us - m.cached_us > CACHED_US):
        if not is_cached(m, offset, end, now_us):
            return -EAGAIN
        if offset >= m.released + AHEAD:
            map_release(m.at, m.released, offset // PAGE * PAGE)
            m.released = offset // PAGE * PAGE
    prefetch_all(m.at + end, n)                 # for the next store; a prefetch never faults
    return map_copy(m.at + offset, bytes, n, m.at + offset)


cdef bint is_cached(Mapping *m, uint64_t offset, uint64_t end, uint64_t now_us) noexcept nogil:
    """Return whether a store can touch its new pages without reading the disk.

    If the kernel has evicted their zeros, only a pwrite of whole pages avoids the read.
    """
    cdef uint64_t first = (offset + PAGE - 1) // PAGE * PAGE
    cdef uint64_t ahead = min(end + AHEAD, m.size), written = min(ahead, m.unwritten)
    m.cached_us = now_us
    m.cached = map_resident(m.at, first, written) if first < written else first
    if m.cached >= written:
        if ahead > m.unwritten:                 # unwritten blocks need no disk read
            map_prefetch(m.at, max(first, m.unwritten), ahead)
        m.cached = ahead
    return end <= m.cached


cdef int do_load(void *ctx, Mapping *m, uint64_t offset, void *to, size_t n) noexcept nogil:
    if m.generation != map_generation or not map_is_guarded(do_now_us(ctx)):
        return -EFAULT
    if n >= LARGE_LOAD:
        map_prefetch(m.at, offset, offset + n)
    return map_copy(to, m.at + offset, n, m.at + offset)


cdef int64_t do_free_space(void *ctx, const char *path) noexcept nogil:
    cdef int64_t free = free_space_left(path)
    return free if free >= 0 else -errno


cdef int do_unshare(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    """On btrfs, set NOCOW on an empty file. On XFS, unshare reflinked blocks."""
    cdef long fs_type = fs_type_of(fd)
    cdef int result = 0
    if fs_type == BTRFS and n == 0:
        result = write_in_place(fd)
    elif fs_type == XFS and n != 0:
        result = c_fallocate(fd, UNSHARE, offset, n)
    return 0 if result == 0 else -errno


cdef int do_set_cache_state(void *ctx, int fd, int cache_state) noexcept nogil:
    """Store the state as the write lifetime hint, which Linux keeps only in the in-memory inode
    and which is otherwise unused here."""
    cdef uint64_t hint = cache_state
    return 0 if c_fcntl(fd, SET_HINT, &hint) == 0 else -errno


cdef int do_get_cache_state(void *ctx, int fd) noexcept nogil:
    cdef uint64_t hint = 0
    if c_fcntl(fd, GET_HINT, &hint):
        return -errno
    # A container's overlay is remounted at every start, while the underlying page cache survives.
    return -EOPNOTSUPP if hint == 0 and fs_type_of(fd) == OVERLAY else <int>hint


cdef uint64_t do_mount(void *ctx, int fd) noexcept nogil:
    return unique_mount(fd)


cdef uint64_t read_us(int clock) noexcept nogil:
    cdef timespec t
    clock_gettime(clock, &t)
    return <uint64_t>t.tv_sec * 1000000 + <uint32_t>t.tv_nsec // 1000   # below 2^30


cdef uint64_t do_now_us(void *ctx) noexcept nogil:
    return read_us(CLOCK_BOOTTIME)


cdef uint64_t do_sleeps(void *ctx) noexcept nogil:
    cdef rusage used
    return used.ru_nvcsw if getrusage(RUSAGE_THREAD, &used) == 0 else 0


cdef uint64_t do_cpu_us(void *ctx) noexcept nogil:
    return read_us(CLOCK_THREAD_CPUTIME_ID)


cdef uint64_t do_coarse_us(void *ctx) noexcept nogil:
    return read_us(CLOCK_MONOTONIC_COARSE)


cdef int SPARE = -1             # descriptor to close when do_sync_dir finds none free
cdef Io KERNEL
KERNEL.ctx = NULL
KERNEL.open = do_open
KERNEL.close = do_close
KERNEL.pwritev = do_pwritev
KERNEL.pread = do_pread
KERNEL.allocate = do_allocate
KERNEL.fdatasync = do_fdatasync
KERNEL.rename = do_rename
KERNEL.unlink = do_unlink
KERNEL.discard = do_discard
KERNEL.sync_dir = do_sync_dir
KERNEL.size = do_size
KERNEL.drop = do_drop
KERNEL.is_removed = do_is_removed
KERNEL.no_readahead = do_no_readahead
KERNEL.map = do_map
KERNEL.unmap = do_unmap
KERNEL.store = do_store
KERNEL.load = do_load
KERNEL.free_space = do_free_space
KERNEL.unshare = do_unshare
KERNEL.set_cache_state = do_set_cache_state
KERNEL.get_cache_state = do_get_cache_state
KERNEL.mount = do_mount
KERNEL.now_us = do_now_us
KERNEL.sleeps = do_sleeps
KERNEL.cpu_us = do_cpu_us
KERNEL.coarse_us = do_coarse_us
map_begin(is_enabled)


cdef const Io *kernel() noexcept nogil:
    return &KERNEL


def free_bytes(bytes directory not None) -> int:
    """Return the free space that the log sees in `directory`. Raise OSError on failure."""
    cdef const char *path = directory
    cdef int64_t free
    with nogil:
        free = do_free_space(NULL, path)
    if free < 0:
        raise OSError(-free, strerror(-free), fsdecode(directory))
    return free
