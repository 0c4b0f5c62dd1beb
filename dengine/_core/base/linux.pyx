"""The calls of the Io interface that use facilities of Linux. They return -errno.

They replace those of the portable backend in kernel.pyx. Other systems do not build this module.
"""
import os
from faulthandler import is_enabled

from cpython.pycapsule cimport PyCapsule_GetPointer
from libc.errno cimport EAGAIN, EFAULT, EINTR, EOPNOTSUPP, errno
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdio cimport snprintf
from posix.resource cimport getrusage, rusage
from posix.time cimport (CLOCK_BOOTTIME, CLOCK_MONOTONIC_COARSE, CLOCK_THREAD_CPUTIME_ID,
                         clock_gettime, timespec)
from posix.unistd cimport ftruncate, usleep

from dengine._core.base.interfaces cimport MAP_AUTO, MAP_NEVER, PAGE, Io, Mapping, unlikely
from dengine._core.base.native cimport prefetch_all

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

cdef extern from "free_space.h" nogil:
    long bytes_to_free(int fd)
    bint file_is_removed(int fd)
    int64_t free_space_left(const char *directory)
    void btrfs_reclaim(int fd, int64_t size)

cdef extern from "<fcntl.h>" nogil:
    int c_fallocate "fallocate"(int fd, int mode, long offset, long n)
    int posix_fadvise(int fd, long offset, long n, int advice)
    int c_fcntl "fcntl"(int fd, int command, ...)
    int POSIX_FADV_DONTNEED, POSIX_FADV_RANDOM, O_WRONLY, O_CLOEXEC, O_NOFOLLOW, O_NONBLOCK
    int O_RDONLY, O_DIRECTORY

cdef extern from "<unistd.h>" nogil:
    long syscall(long number, ...)

cdef extern from "<sys/syscall.h>":
    long SYS_gettid, SYS_set_robust_list

ctypedef struct RobustFutex:    # with a circular list that holds only this futex
    uint64_t owner
    void *entry
    void *head                  # from here on, the kernel's robust_list_head
    int64_t futex_offset        # from the entry
    void *pending

cdef extern from * nogil:
    """
    #include <sys/ioctl.h>
    #include <sys/syscall.h>
    #include <sys/vfs.h>
    #include <linux/fs.h>
    #include <linux/memfd.h>
    #include <unistd.h>
    /* Missing from older headers. */
    #define GET_HINT 1035           /* F_GET_RW_HINT */
    #define SET_HINT 1036           /* F_SET_RW_HINT */
    #define MOUNT_ID_UNIQUE 0x4000  /* STATX_MNT_ID_UNIQUE, Linux 6.8 */
    #define OVERLAY 0x794c7630      /* OVERLAYFS_SUPER_MAGIC */
    #define BTRFS 0x9123683E        /* BTRFS_SUPER_MAGIC */
    #define XFS 0x58465342          /* XFS_SUPER_MAGIC */
    #define EXT4 0xEF53             /* EXT4_SUPER_MAGIC */
    #define TMPFS 0x01021994        /* TMPFS_MAGIC */
    #define ZFS 0x2FC12FC1
    #define FUSE 0x65735546         /* FUSE_SUPER_MAGIC, also of virtiofs */
    #define PLAN9 0x01021997        /* V9FS_MAGIC, also of gVisor's volumes */
    #define VIRTUALBOX 0x786F4256   /* VBOXSF_SUPER_MAGIC */
    #define FAKEOWNER 0x6A656A63    /* Docker Desktop's bind mounts */
    #define INODE_AND_BIRTH 0x900   /* STATX_INO | STATX_BTIME */
    #define UNSHARE 0x40            /* FALLOC_FL_UNSHARE_RANGE */
    #define ADD_SEALS 1033          /* F_ADD_SEALS */
    #define SEALS 3                 /* F_SEAL_SEAL | F_SEAL_SHRINK */
    #define new_memfd() syscall(SYS_memfd_create, "dengine", MFD_CLOEXEC | MFD_ALLOW_SEALING)
    typedef struct {                /* struct statx */
        uint32_t mask; char a[28]; uint64_t inode; char b[40]; uint64_t birth_s; uint32_t birth_ns;
        char c[52]; uint64_t mount; char d[104];
    } FileStat;
    static int stat_has(int fd, uint32_t mask, FileStat *st)
    {
        return syscall(SYS_statx, fd, "", 0x1000 /* AT_EMPTY_PATH */, mask, st) == 0
            && (st->mask & mask) == mask;
    }
    static long fs_type_of(int fd)
    { struct statfs st; return fstatfs(fd, &st) == 0 ? (long)st.f_type : 0; }
    static int write_in_place(int fd)   /* works for an empty file only */
    {
        int flags = 0;
        if (ioctl(fd, FS_IOC_GETFLAGS, &flags))
            return -1;
        /* btrfs refuses NOCOW until an earlier call has cleared any inherited compression flag. */
        if (flags & (FS_COMPR_FL | FS_NOCOMP_FL)) {
            flags &= ~(FS_COMPR_FL | FS_NOCOMP_FL);
            ioctl(fd, FS_IOC_SETFLAGS, &flags);
        }
        flags |= FS_NOCOW_FL;
        return ioctl(fd, FS_IOC_SETFLAGS, &flags);
    }
    """
    int GET_HINT, SET_HINT, UNSHARE, ADD_SEALS, SEALS
    int new_memfd()
    long OVERLAY, BTRFS, XFS, EXT4, TMPFS, ZFS, FUSE, PLAN9, VIRTUALBOX, FAKEOWNER
    uint32_t MOUNT_ID_UNIQUE, INODE_AND_BIRTH
    ctypedef struct FileStat:
        uint64_t inode, birth_s, mount
        uint32_t birth_ns
    bint stat_has(int fd, uint32_t mask, FileStat *st)
    long fs_type_of(int fd)
    int write_in_place(int fd)

cdef extern from "<sys/resource.h>" nogil:
    int RUSAGE_THREAD

cdef enum:
    FREE_BYTES = 4 << 20        # bytes truncated at a time: about 0.5 ms of CPU
    FREE_PAUSE_US = 500         # pause between truncations, to let the node and its syncs run
    FREE_BUSY_US = 50000        # a truncation this slow means a busy disk: free the rest at once
    AHEAD = 256 << 10           # bytes ahead of a store whose residency is checked at once
    CACHED_US = 10000           # how long resident pages are assumed to stay resident
    LARGE_LOAD = 64 << 10       # bytes; larger loads prefetch instead of faulting page by page

cdef Io POSIX                   # the table before `extend`


def extend(capsule) -> None:
    """Replace the portable calls in the Io that `capsule` points to. Call it only once."""
    global POSIX
    cdef Io *io = <Io *>PyCapsule_GetPointer(capsule, b"Io")
    POSIX = io[0]
    io.allocate = do_allocate
    io.discard = do_discard
    io.is_removed = do_is_removed
    io.drop = do_drop
    io.no_readahead = do_no_readahead
    io.map = do_map
    io.unmap = do_unmap
    io.store = do_store
    io.load = do_load
    io.free_space = do_free_space
    io.unshare = do_unshare
    io.set_cache_state = do_set_cache_state
    io.get_cache_state = do_get_cache_state
    io.mount = do_mount
    io.file_id = do_file_id
    io.now_us = do_now_us
    io.sleeps = do_sleeps
    io.cpu_us = do_cpu_us
    io.coarse_us = do_coarse_us
    map_begin(is_enabled)


def sealed_memory(long size) -> int:
    """Return an anonymous file that cannot shrink. Conda's Python lacks os.memfd_create."""
    cdef int error, fd = new_memfd()
    if fd >= 0 and ftruncate(fd, size) == 0 and c_fcntl(fd, ADD_SEALS, SEALS) == 0:
        return fd
    error = errno
    POSIX.close(NULL, fd)
    raise OSError(error, os.strerror(error))


def has_private_locks(int fd) -> bool:
    cdef long fs_type = fs_type_of(fd)
    return fs_type in (FUSE, PLAN9, VIRTUALBOX, FAKEOWNER)


def hold_until_exit(size_t address) -> bool:
    """Hold a robust futex in these five words. Return whether the kernel will mark it at exit.

    It replaces the thread's list of robust mutexes; store/published.pxd gives the reason.
    """
    cdef RobustFutex *futex = <RobustFutex *>address
    futex[0] = RobustFutex(syscall(SYS_gettid), &futex.head, &futex.entry,
                           <char *>&futex.owner - <char *>&futex.entry, NULL)
    return syscall(SYS_set_robust_list, &futex.head, 3 * sizeof(void *)) == 0


cdef int do_allocate(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    cdef int _
    for _ in range(9):                              # bounded: a signal may undo all progress
        if c_fallocate(fd, 0, offset, n) == 0:
            return 0
        if errno != EINTR:
            break
    return -errno


cdef int do_discard(void *ctx, const char *path, int fd) noexcept nogil:
    cdef int64_t whole, size
    cdef uint64_t start
    cdef int result = 0
    if path != NULL:
        if fd < 0:
            fd = POSIX.open(ctx, path, O_WRONLY | O_NONBLOCK | O_CLOEXEC | O_NOFOLLOW, 0)
        result = POSIX.unlink(ctx, path)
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
    return POSIX.close(ctx, fd) or result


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
        release_before(m, offset)
    prefetch_all(m.at + end, n)                 # for the next store; a prefetch never faults
    return map_copy(m.at + offset, bytes, n, m.at + offset)


cdef void release_before(Mapping *m, uint64_t offset) noexcept nogil:
    """Keep the pages that the log has passed out of the process's resident memory."""
    if offset >= m.released + AHEAD:
        map_release(m.at, m.released, offset // PAGE * PAGE)
        m.released = offset // PAGE * PAGE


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
    release_before(m, offset)
    if n >= LARGE_LOAD:
        map_prefetch(m.at, offset, offset + n)
    return map_copy(to, m.at + offset, n, m.at + offset)


cdef int64_t do_free_space(void *ctx, const char *path) noexcept nogil:
    cdef int fd = POSIX.open(ctx, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0)
    if fd < 0:
        return fd
    cdef char name[32]
    snprintf(name, sizeof(name), b"/proc/self/fd/%d", fd)
    cdef int64_t free = free_space_left(name)
    POSIX.close(ctx, fd)
    return free if free >= 0 else POSIX.free_space(ctx, path)   # there may be no /proc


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
    cdef FileStat st
    return st.mount if stat_has(fd, MOUNT_ID_UNIQUE, &st) else 0


cdef uint64_t do_file_id(void *ctx, int fd) noexcept nogil:
    """A copy can reuse the inode's number, but not its birth time. Other file systems may make up
    both at each mount."""
    cdef FileStat st
    cdef long fs_type = fs_type_of(fd)
    if fs_type not in (EXT4, XFS, BTRFS, ZFS, TMPFS) or not stat_has(fd, INODE_AND_BIRTH, &st):
        return 0
    return (st.birth_s * 1000000000 + st.birth_ns) ^ (st.inode << 32)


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
