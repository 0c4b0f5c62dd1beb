"""System call wrappers for the Io interface. They return -errno and retry on EINTR.

These need only POSIX, and form the portable backend. On Linux, linux.pyx replaces some of them.

No file is opened with a descriptor below 3. Otherwise a daemon that closed its standard streams
could later print into that file.
"""
from os import fsencode, strerror

from cpython.pycapsule cimport PyCapsule_New
from libc.errno cimport EINTR, EMFILE, ENFILE, ENOENT, EOPNOTSUPP, errno
from libc.stdint cimport int64_t, uint64_t
from libc.stdio cimport SEEK_END
from libc.string cimport strncmp
from posix.mman cimport (MAP_FAILED, MAP_SHARED, MS_INVALIDATE, MS_SYNC, PROT_READ, mmap, msync,
                         munmap)
from posix.resource cimport RLIMIT_NOFILE, getrlimit, rlimit, setrlimit
from posix.stat cimport fstat, struct_stat
from posix.unistd cimport lseek

from dengine._core.base.clock cimport now_us
from dengine._core.base.interfaces cimport CACHE_UNTRACKED, Mapping, iovec

from dengine._system.backend import PORTABLE

cdef extern from "system.h" nogil:
    int sync_data(int fd)
    int sync_all(int fd)
    int FILES_EXTRA
    ctypedef struct pthread_mutex_t:
        pass
    int pthread_mutex_init(pthread_mutex_t *, const void *)
    int pthread_mutex_lock(pthread_mutex_t *)
    int pthread_mutex_unlock(pthread_mutex_t *)

cdef extern from "<fcntl.h>" nogil:
    int c_open "open"(const char *path, int flags, ...)
    int openat(int at, const char *path, int flags, ...)
    int c_fcntl "fcntl"(int fd, int command, ...)
    int O_ACCMODE, O_DIRECTORY, O_RDONLY, O_RDWR, O_CLOEXEC, F_GETFD, F_DUPFD_CLOEXEC, AT_FDCWD

cdef extern from "<unistd.h>" nogil:
    int c_close "close"(int fd)
    int unlinkat(int at, const char *path, int flags)
    int64_t c_pread "pread"(int fd, void *to, size_t n, long offset)
    int64_t c_pwrite "pwrite"(int fd, const void *bytes, size_t n, long offset)

cdef extern from * nogil:
    """
    static int exchange(int *at, int value)
    { return __atomic_exchange_n(at, value, __ATOMIC_ACQ_REL); }
    """
    int exchange(int *at, int value)

cdef extern from "<stdio.h>" nogil:
    int renameat(int old_at, const char *old, int new_at, const char *new)

cdef extern from "<sys/uio.h>" nogil:
    int64_t c_pwritev "pwritev"(int fd, const iovec *parts, int n, long offset)

cdef extern from "<sys/statvfs.h>" nogil:
    struct struct_statvfs "statvfs":
        uint64_t f_frsize, f_blocks, f_bavail
    int fstatvfs(int fd, struct_statvfs *to)

cdef enum:
    STREAMS = 3                 # stdin, stdout and stderr
    BRIEF_FILES = 3             # short-lived descriptors of workers, which stay low

ctypedef struct Root:           # the `ctx` of an Io from kernel_at
    int fd
    const char *path
    size_t length


cdef class RootedIo:
    cdef Io io
    cdef Root root
    cdef bytes path


cdef int resolve(void *ctx, const char **path) noexcept nogil:
    """Make a path in the open directory relative to it. Return the descriptor to start from."""
    cdef const Root *root = <const Root *>ctx
    if root == NULL or strncmp(path[0], root.path, root.length):
        return AT_FDCWD
    if path[0][root.length] == 0:
        path[0] = b"."
    elif path[0][root.length] == c'/':
        path[0] += root.length + 1
    else:
        return AT_FDCWD
    return root.fd


cdef int fill_streams() noexcept nogil:
    """Open /dev/null on any closed standard stream. Return 0 or -errno."""
    cdef int stream, fd
    for stream in range(STREAMS):
        if c_fcntl(stream, F_GETFD) < 0:
            fd = c_open(b"/dev/null", O_RDWR)
            if fd < 0:
                return -errno
            # Another thread has opened the missing stream meanwhile, so this one is not needed.
            if fd >= STREAMS:
                c_close(fd)
    return 0


cdef bint can_raise(rlimit *limit) noexcept nogil:
    return getrlimit(RLIMIT_NOFILE, limit) == 0 and limit.rlim_cur < limit.rlim_max


cdef int open_above_limit(int at, const char *path, int flags, int mode) noexcept nogil:
    """Open a file without exhausting the descriptors of the application.

    Every log segment stays open, and the soft RLIMIT_NOFILE is often 1,024. Raising it permanently
    is unsafe, because select() needs low descriptors and child processes inherit the limit. But an
    open descriptor may lie above the limit. So a long-lived (O_RDWR) one that would fall in the
    upper half of the range is moved above the limit, which is raised just for that call.
    """
    cdef rlimit limit, wider
    cdef int fd = openat(at, path, flags, mode), other
    fd = fd if fd >= 0 else -errno
    if ((fd != -EMFILE if fd < 0 else flags & O_ACCMODE != O_RDWR) or not can_raise(&limit)
            or 0 <= fd < <int>(limit.rlim_cur // 2) - BRIEF_FILES):
        return fd
    pthread_mutex_lock(&RAISING)                    # or another thread could keep the raised limit
    if can_raise(&limit):
        wider = limit
        wider.rlim_cur = min(limit.rlim_cur + FILES_EXTRA, limit.rlim_max)
        if setrlimit(RLIMIT_NOFILE, &wider) == 0:
            if fd < 0:
                fd = openat(at, path, flags, mode)
                fd = fd if fd >= 0 else -errno
            else:
                other = c_fcntl(fd, F_DUPFD_CLOEXEC, <int>limit.rlim_cur)
                if other >= 0:
                    c_close(fd)
                    fd = other
            setrlimit(RLIMIT_NOFILE, &limit)
    pthread_mutex_unlock(&RAISING)
    return fd


cdef int do_open(void *ctx, const char *path, int flags, int mode) noexcept nogil:
    cdef int fd = fill_streams(), at = resolve(ctx, &path), low
    while fd == 0:
        fd = open_above_limit(at, path, flags, mode)
        if fd < 0:
            fd = 0 if fd == -EINTR else fd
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
        # For a single buffer, pwrite saves the kernel from copying the iovec.
        if n == 1:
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
    cdef int old_at = resolve(ctx, &old), new_at = resolve(ctx, &new)
    while renameat(old_at, old, new_at, new):
        if errno == ENOENT and interrupted:         # the interrupted attempt succeeded
            return 0
        if errno != EINTR:
            return -errno
        interrupted = True
    return 0


cdef int do_unlink(void *ctx, const char *path) noexcept nogil:
    cdef bint interrupted = False
    cdef int at = resolve(ctx, &path)
    while unlinkat(at, path, 0):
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
    cdef int fd = do_open(ctx, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0)
    if fd < 0:
        return fd
    cdef int64_t free = available(fd)
    c_close(fd)
    return free


cdef int64_t available(int fd) noexcept nogil:
    cdef struct_statvfs st
    if fstatvfs(fd, &st):
        return -errno
    return <int64_t>(st.f_bavail * st.f_frsize) if st.f_blocks else 1LL << 50   # no size reported


cdef uint64_t do_now_us(void *ctx) noexcept nogil:
    return now_us()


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


cdef uint64_t no_id(void *ctx, int fd) noexcept nogil:
    return 0


cdef pthread_mutex_t RAISING    # held while the limit on open files is raised
pthread_mutex_init(&RAISING, NULL)
cdef int SPARE = -1             # descriptor to close when do_sync_dir finds none free
# A RootedIo for each descriptor number. They are reused but never freed, because a closed node
# still reads the clock through its Io.
cdef dict ROOTED = {}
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
KERNEL.mount = no_id
KERNEL.file_id = no_id
KERNEL.now_us = do_now_us
if not PORTABLE:
    from dengine._core.base.linux import extend

    extend(PyCapsule_New(&KERNEL, b"Io", NULL))


cdef const Io *kernel() noexcept nogil:
    return &KERNEL


cdef const Io *kernel_at(object files) except NULL:
    cdef bytes path = fsencode(files.path)
    cdef int fd = files.fd
    cdef RootedIo rooted = ROOTED.setdefault(fd, RootedIo())
    if rooted.path != path:                         # otherwise workers may be using it
        rooted.path = path
        rooted.root = Root(fd, path, len(path))
        rooted.io = KERNEL
        rooted.io.ctx = &rooted.root
    return &rooted.io


def free_bytes(files) -> int:
    """Return the free space that the log sees in a directory. Raise OSError on failure."""
    cdef Root root = Root(files.fd, b"", 0)
    cdef int64_t free
    with nogil:
        free = KERNEL.free_space(&root, root.path)
        if free == -EMFILE or free == -ENFILE:
            free = available(root.fd)
    if free < 0:
        raise OSError(-free, strerror(-free), files.path)
    return free
