"""System call wrappers for the Io interface. They return -errno and retry on EINTR.

These need only POSIX, and form the portable backend. On Linux, linux.pyx replaces some of them.

No file is opened with a descriptor below 3. Otherwise a daemon that closed its standard streams
could later print into that file.
"""
from os import fsdecode, strerror

from cpython.pycapsule cimport PyCapsule_New
from libc.errno cimport EINTR, EMFILE, ENFILE, ENOENT, EOPNOTSUPP, errno
from libc.stdint cimport int64_t, uint64_t
from libc.stdio cimport SEEK_END
from posix.mman cimport (MAP_FAILED, MAP_SHARED, MS_INVALIDATE, MS_SYNC, PROT_READ, mmap, msync,
                         munmap)
from posix.stat cimport fstat, struct_stat
from posix.time cimport clock_gettime, timespec
from posix.unistd cimport lseek

from dengine._core.base.interfaces cimport CACHE_UNTRACKED, Mapping, iovec

from dengine._system.backend import PORTABLE

cdef extern from "system.h" nogil:
    int sync_data(int fd)
    int sync_all(int fd)
    int CLOCK_BOOTTIME

cdef extern from "files.h" nogil:
    int open_above_limit(const char *path, int flags, int mode)

cdef extern from "<fcntl.h>" nogil:
    int c_open "open"(const char *path, int flags, ...)
    int c_fcntl "fcntl"(int fd, int command, ...)
    int O_DIRECTORY, O_RDONLY, O_RDWR, O_CLOEXEC, F_GETFD, F_DUPFD_CLOEXEC

cdef extern from "<unistd.h>" nogil:
    int c_close "close"(int fd)
    int c_unlink "unlink"(const char *path)
    int64_t c_pread "pread"(int fd, void *to, size_t n, long offset)
    int64_t c_pwrite "pwrite"(int fd, const void *bytes, size_t n, long offset)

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

cdef extern from "<sys/statvfs.h>" nogil:
    struct struct_statvfs "statvfs":
        uint64_t f_frsize, f_blocks, f_bavail
    int statvfs(const char *path, struct_statvfs *to)

cdef enum:
    STREAMS = 3                 # stdin, stdout and stderr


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


cdef int do_fdatasync(void *ctx, int fd) noexcept nogil:
    """Retry only on EINTR. The kernel reports a disk error once, so a retry would hide it."""
    while sync_data(fd):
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


cdef int do_sync_dir(void *ctx, const char *path) noexcept nogil:
    """Sync a directory. A spare descriptor lets this work even at the open file limit."""
    cdef int fd = do_open(ctx, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0), result
    if fd == -EMFILE or fd == -ENFILE:
        c_close(exchange(&SPARE, -1))
        fd = do_open(ctx, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0)
    if fd < 0:
        return fd
    result = 0
    while sync_all(fd):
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
    cdef struct_stat st
    return fstat(fd, &st) == 0 and st.st_nlink == 0


cdef int do_discard(void *ctx, const char *path, int fd) noexcept nogil:
    cdef int result = do_unlink(ctx, path) if path != NULL else 0
    return (do_close(ctx, fd) if fd >= 0 else 0) or result


cdef int do_drop(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    """POSIX invalidates cached pages only through a mapping, which is never touched here."""
    cdef void *at = mmap(NULL, n, PROT_READ, MAP_SHARED, fd, offset)
    if at == MAP_FAILED:                            # an empty file, or one that cannot be mapped
        return 0
    cdef int result = -errno if msync(at, n, MS_SYNC | MS_INVALIDATE) else 0
    munmap(at, n)
    return result


cdef int64_t do_free_space(void *ctx, const char *path) noexcept nogil:
    cdef struct_statvfs st
    if statvfs(path, &st):
        return -errno
    return <int64_t>(st.f_bavail * st.f_frsize) if st.f_blocks else 1LL << 50   # no size reported


cdef uint64_t do_now_us(void *ctx) noexcept nogil:
    cdef timespec t
    clock_gettime(CLOCK_BOOTTIME, &t)
    return <uint64_t>t.tv_sec * 1000000 + <uint64_t>t.tv_nsec // 1000


# ------------------------------------------------------------------------- what POSIX cannot do
cdef int do_allocate(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    return -EOPNOTSUPP                              # the log writes zeros instead


cdef int do_map(void *ctx, int fd, uint64_t size, int mode, Mapping *out) noexcept nogil:
    return -EOPNOTSUPP                              # so unmap, store and load are never called


cdef int do_no_readahead(void *ctx, int fd) noexcept nogil:
    return -EOPNOTSUPP


cdef int do_unshare(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    return 0


cdef int do_set_cache_state(void *ctx, int fd, int cache_state) noexcept nogil:
    return -EOPNOTSUPP


cdef int do_get_cache_state(void *ctx, int fd) noexcept nogil:
    return CACHE_UNTRACKED


cdef uint64_t do_mount(void *ctx, int fd) noexcept nogil:
    return 0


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
KERNEL.free_space = do_free_space
KERNEL.unshare = do_unshare
KERNEL.set_cache_state = do_set_cache_state
KERNEL.get_cache_state = do_get_cache_state
KERNEL.mount = do_mount
KERNEL.now_us = do_now_us
if not PORTABLE:
    from dengine._core.base.linux import extend

    extend(PyCapsule_New(&KERNEL, b"Io", NULL))


cdef const Io *kernel() noexcept nogil:
    return &KERNEL


def free_bytes(bytes directory not None) -> int:
    """Return the free space that the log sees in `directory`. Raise OSError on failure."""
    cdef const char *path = directory
    cdef int64_t free
    with nogil:
        free = KERNEL.free_space(NULL, path)
    if free < 0:
        raise OSError(-free, strerror(-free), fsdecode(directory))
    return free
