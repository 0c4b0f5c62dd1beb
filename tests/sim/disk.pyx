"""An in-memory disk with seeded data loss and injected failures. See disk.pxd."""
from libc.errno cimport EBADF, EBUSY, EEXIST, EFAULT, EFBIG, EIO, EMFILE, ENOENT, ENOSPC, ENOTTY
from libc.stdint cimport int64_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcmp, memcpy, memset

from dengine._core.base.interfaces cimport PAGE, Mapping, iovec
from tests.sim.memfs cimport (CALL_CLOSE, CALL_DROP, CALL_OPEN, CALL_READ, CALL_RENAME,
                              CALL_SIZE, CALL_SYNC, CALL_SYNC_DIR, CALL_UNLINK,
                              CALL_WRITE, CLEAN, DIRTY, FALSELY_CLEAN, FILES, HANDLES,
                              SECTOR, Fault, File, Name, State, arm, begin_sync,
                              call_error, change, clock_us, count_call, cut_power, dirty,
                              draw, ensure_name, file_at, finish_sync, in_memory,
                              is_in_directory, kill_process, mount_again, name_of,
                              new_file, next_fault, release, used_space)

cdef extern from "<fcntl.h>" nogil:
    int O_CREAT, O_EXCL, O_TRUNC

cdef extern from *:
    """
    extern int mallopt(int, int);   /* <malloc.h> clashes with live.h in a debug build */
    #define M_MMAP_THRESHOLD (-3)
    """
    const int M_MMAP_THRESHOLD
    int mallopt(int parameter, int value) nogil

# Give each file its own mapping, which is zeroed for free and returned to the OS. By default the C
# library switches to the heap after the first free, where it must clear them and retains gigabytes.
mallopt(M_MMAP_THRESHOLD, 1 << 20)

CALL_NAMES = ("open", "close", "write", "read", "sync", "rename", "unlink", "sync_dir", "size",
              "drop")


# ---------------------------------------------------------------------------------- interface Io
cdef int do_open(void *ctx, const char *path, int flags, int mode) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef Name *name = name_of(d, path)
    cdef int error = call_error(d, CALL_OPEN), file, at
    cdef File *f
    if error and not (d.dead and not d.ended and in_memory(path)):
        return error
    if name == NULL or name.file < 0:
        if not flags & O_CREAT:
            return -ENOENT
        file = new_file(d)
        if file < 0:
            return file
        error = change(d, path, file)
        if error:
            return error
    elif flags & O_EXCL:
        return -EEXIST
    else:
        file = name.file
    f = &d.files[file]
    for at in range(HANDLES):
        if d.handles[at].file < 0:
            break
    else:
        return -EMFILE
    if flags & O_TRUNC:
        memset(f.cache, 0, f.size)
        dirty(f, 0, f.size)
        f.size = 0
    d.handles[at].file = file
    f.handles += 1
    return <int>(d.life * HANDLES) + at


cdef int do_close(void *ctx, int fd) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    cdef int error = call_error(d, CALL_CLOSE), i
    if f == NULL:
        return -EBADF
    d.handles[fd % HANDLES].file = -1
    f.handles -= 1
    if f.handles == 0:
        for i in range(d.name_count):
            if d.names[i].file >= 0 and &d.files[d.names[i].file] == f:
                return error
        d.freed += 1
    return error


cdef bint zeros(const char *at, size_t n) noexcept nogil:
    return n == 0 or (at[0] == 0 and memcmp(at, at + 1, n - 1) == 0)


cdef int64_t do_pwritev(void *ctx, int fd, const iovec *parts, int n,
                        int64_t offset) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    cdef const Fault *fault = count_call(d, CALL_WRITE)
    cdef uint64_t at = offset, left = <uint64_t>-1, size = 0
    cdef int i
    if f == NULL:
        return -EBADF
    if fault != NULL:
        if fault.error:
            return -fault.error
        left = fault.keep
    for i in range(n):
        size += parts[i].iov_len
    if at + size > f.size and at + size - f.size > d.space - used_space(d):
        return -ENOSPC
    if d.copies and d.space <= used_space(d) + PAGE:
        return -ENOSPC
    if d.hold and d.syncing_file >= 0:          # defer it until the sync in progress completes
        if d.late >= 0 or n != 1 or size > PAGE or at + size > f.size:
            return -EBUSY
        d.late = d.handles[fd % HANDLES].file
        d.late_at = at
        d.late_size = min(size, left)
        memcpy(d.late_bytes, parts[0].iov_base, d.late_size)
        return d.late_size
    for i in range(n):
        size = parts[i].iov_len if parts[i].iov_len < left else left
        if at + size > d.capacity:
            return -EFBIG
        if at < f.extent or not zeros(<const char *>parts[i].iov_base, size):
            memcpy(f.cache + at, parts[i].iov_base, size)
            dirty(f, at, at + size)             # otherwise both tiers already hold zeros
        at += size
        left -= size
    if at > f.size:
        f.size = at
    return <int64_t>at - offset


cdef int64_t do_pread(void *ctx, int fd, void *to, size_t n, int64_t offset) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    cdef int error = call_error(d, CALL_READ)
    if f == NULL or error:
        return -EBADF if f == NULL else error
    if <uint64_t>offset >= f.size:
        return 0
    if n > f.size - offset:
        n = f.size - offset
    memcpy(to, f.cache + offset, n)
    return n


cdef int do_allocate(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    """Extend the file. Both tiers already hold zeros beyond its end."""
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    cdef int error = call_error(d, CALL_WRITE)
    cdef uint64_t end = <uint64_t>(offset + n)
    if f == NULL or error:
        return -EBADF if f == NULL else error
    if end > d.capacity:
        return -EFBIG
    if end > f.size and end - f.size > d.space - used_space(d):
        return -ENOSPC
    f.size = max(f.size, end)
    return 0


cdef int do_fdatasync(void *ctx, int fd) noexcept nogil:
    """Sync the whole file. A failed sync also marks the sectors that it did not write as clean."""
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    cdef bint ended = d.ended                   # the process is already dead
    cdef int error = call_error(d, CALL_SYNC), file
    cdef uint64_t i
    if d.clock.base_us == NULL:
        d.clock.offset_us += d.sync_us
    if f == NULL:
        return -EBADF
    if ended:
        return error
    file = d.handles[fd % HANDLES].file
    if error == 0:
        begin_sync(d, file)
        if not d.hold:
            finish_sync(d)
        return 0
    finish_sync(d)
    for i in range(f.low, f.high):
        if f.sectors[i] != DIRTY:
            continue
        if d.loses_unsynced or draw(d) & 1:
            f.sectors[i] = FALSELY_CLEAN
        else:
            memcpy(f.stable + i * SECTOR, f.cache + i * SECTOR, SECTOR)
            f.sectors[i] = CLEAN
    if not d.loses_unsynced and draw(d) & 1:
        f.synced_size = f.size
    return error


cdef int do_rename(void *ctx, const char *old, const char *new) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef Name *name = name_of(d, old)
    cdef int error = call_error(d, CALL_RENAME), file
    if error == 0 and (name == NULL or name.file < 0):
        error = -ENOENT
    if error:
        return error
    file = name.file
    error = change(d, new, file)
    return error if error else change(d, old, -1)


cdef int do_unlink(void *ctx, const char *path) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef Name *name = name_of(d, path)
    cdef int error = call_error(d, CALL_UNLINK)
    if error == 0 and (name == NULL or name.file < 0):
        error = -ENOENT
    return error if error else change(d, path, -1)


cdef int do_discard(void *ctx, const char *path, int fd) noexcept nogil:
    cdef File *f = file_at(<State *>ctx, fd)
    (<State *>ctx).freed_mapped += f != NULL and f.maps != 0
    cdef int error = do_unlink(ctx, path) if path != NULL else 0
    return (do_close(ctx, fd) if fd >= 0 else 0) or error


cdef int do_sync_dir(void *ctx, const char *path) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef int error = call_error(d, CALL_SYNC_DIR), i, kept = 0
    if d.clock.base_us == NULL:
        d.clock.offset_us += d.sync_us
    if error:
        return error
    for i in range(d.change_count):
        if is_in_directory(d.changes[i].path, path):
            ensure_name(d, d.changes[i].path).synced_file = d.changes[i].file
        else:
            d.changes[kept] = d.changes[i]
            kept += 1
    d.change_count = kept
    release(d)
    return 0


cdef int64_t do_size(void *ctx, int fd) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    cdef int error = call_error(d, CALL_SIZE)
    if error:
        return error
    return -EBADF if f == NULL else <int64_t>f.size


cdef int do_drop(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    """Drop cached pages, so that sectors wrongly marked clean are read from the disk again."""
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    cdef int error = call_error(d, CALL_DROP)
    cdef uint64_t i
    if f == NULL or error:
        return -EBADF if f == NULL else error
    for i in range(<uint64_t>offset // SECTOR, <uint64_t>(offset + n + SECTOR - 1) // SECTOR):
        if i < d.capacity // SECTOR and f.sectors[i] == FALSELY_CLEAN:
            memcpy(f.cache + i * SECTOR, f.stable + i * SECTOR, SECTOR)
            f.sectors[i] = CLEAN
    return 0


cdef bint do_is_removed(void *ctx, int fd) noexcept nogil:
    return False


cdef int do_no_readahead(void *ctx, int fd) noexcept nogil:
    return 0


cdef int do_map(void *ctx, int fd, uint64_t size, int mode, Mapping *out) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    if f == NULL:
        return -EBADF
    f.maps += 1
    out[0] = Mapping(<char *>f, size, d.life, size, 0, 0, 0)
    return 0


cdef int do_unmap(void *ctx, Mapping *m) noexcept nogil:
    if m.generation == (<State *>ctx).life:
        (<File *>m.at).maps -= 1
    m.at = NULL
    return 0


cdef bint is_dirty(const File *f, uint64_t at, size_t n) noexcept nogil:
    """Return whether each page of the range has a dirty sector, so that a store cannot fault."""
    cdef uint64_t page, i
    for page in range(at // PAGE, (at + n - 1) // PAGE + 1):
        for i in range(page * (PAGE // SECTOR), (page + 1) * (PAGE // SECTOR)):
            if f.sectors[i] & DIRTY:
                break
        else:
            return False
    return True


cdef void copy_in(File *f, uint64_t at, const char *bytes, size_t n) noexcept nogil:
    memcpy(f.cache + at, bytes, n)
    dirty(f, at, at + n)


cdef int do_store(void *ctx, Mapping *m, uint64_t offset, const void *bytes, size_t n,
                  uint64_t now_us) noexcept nogil:
    """Copy into a mapping; this counts as a write.

    An interrupted copy leaves an arbitrary part of its bytes, not necessarily a prefix. A write
    that is due to fail faults here, and the pwrite that follows gets the error.
    """
    cdef State *d = <State *>ctx
    cdef File *f = <File *>m.at
    cdef const Fault *fault = next_fault(d, CALL_WRITE)
    cdef bint refused = d.dead or (d.copies and d.space <= used_space(d) + PAGE)
    cdef uint64_t keep, skip
    if m.generation != d.life or d.ended or offset + n > f.size:
        return -EFAULT
    if refused and not is_dirty(f, offset, n):
        return -EFAULT
    if fault == NULL or d.dead:
        d.calls[<int>CALL_WRITE] += 1
        d.stores += 1
        copy_in(f, offset, <const char *>bytes, n)
        return 0
    keep = min(draw(d) % n if fault.error else fault.keep, n)
    skip = draw(d) % (n - keep + 1)
    copy_in(f, offset + skip, <const char *>bytes + skip, keep)
    d.torn_stores += 1
    d.calls[<int>CALL_WRITE] += fault.error == 0
    return -EFAULT


cdef int do_load(void *ctx, Mapping *m, uint64_t offset, void *to, size_t n) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef File *f = <File *>m.at
    if m.generation != d.life or next_fault(d, CALL_READ) != NULL or offset + n > f.size:
        return -EFAULT
    d.calls[<int>CALL_READ] += 1
    memcpy(to, f.cache + offset, n)
    return 0


cdef int64_t do_free_space(void *ctx, const char *path) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef uint64_t used = used_space(d)
    return <int64_t>(min(d.space, <uint64_t>1 << 62) - used) if d.space > used else 0


cdef int do_unshare(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    return 0


cdef int do_set_cache_state(void *ctx, int fd, int cache_state) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    if f == NULL or d.no_cache_state or d.ended:
        return -EBADF if f == NULL else -ENOTTY
    f.cache_state = cache_state
    return 0


cdef int do_get_cache_state(void *ctx, int fd) noexcept nogil:
    cdef State *d = <State *>ctx
    cdef File *f = file_at(d, fd)
    return -EBADF if f == NULL else -ENOTTY if d.no_cache_state else f.cache_state


cdef uint64_t do_mount(void *ctx, int fd) noexcept nogil:
    return (<State *>ctx).mount


cdef uint64_t do_file_id(void *ctx, int fd) noexcept nogil:
    return 0


cdef uint64_t do_now_us(void *ctx) noexcept nogil:
    return clock_us(&(<State *>ctx).clock)


# ------------------------------------------------------------------------------- for Python
cdef class Disk:
    """A disk whose behaviour follows from `seed`; a file holds up to `capacity` bytes."""

    def __cinit__(self, uint64_t seed=0, uint64_t capacity=2 << 20):
        cdef int i
        self.state = <State *>calloc(1, sizeof(State))
        if self.state == NULL:
            raise MemoryError
        self.state.random = seed
        self.state.capacity = (capacity + SECTOR - 1) // SECTOR * SECTOR
        self.state.space = <uint64_t>-1
        self.state.mount = 1
        self.state.syncing_file = -1
        self.state.late = -1
        self.state.clock.offset_us = 1000000
        for i in range(HANDLES):
            self.state.handles[i].file = -1
        self.io = Io(
            ctx=self.state, open=do_open, close=do_close, pwritev=do_pwritev, pread=do_pread,
            allocate=do_allocate, fdatasync=do_fdatasync, rename=do_rename, unlink=do_unlink,
            discard=do_discard, sync_dir=do_sync_dir, size=do_size, drop=do_drop,
            is_removed=do_is_removed,
            no_readahead=do_no_readahead, map=do_map, unmap=do_unmap, store=do_store, load=do_load,
            free_space=do_free_space, unshare=do_unshare, set_cache_state=do_set_cache_state,
            get_cache_state=do_get_cache_state, mount=do_mount, file_id=do_file_id,
            now_us=do_now_us, sleeps=NULL, cpu_us=NULL, coarse_us=NULL)

    def __dealloc__(self):
        cdef int i
        if self.state != NULL:
            for i in range(FILES):
                free(self.state.files[i].cache)
            for i in range(self.state.spare_count):
                free(self.state.spare[i])
            free(self.state)

    # ------------------------------------------------------------------------------- faults
    def kill(self):
        """Kill the process: its descriptors are closed, and the page cache survives."""
        kill_process(self.state)

    def power_cut(self):
        """Cut the power: each unsynced sector and directory change is randomly kept or lost."""
        cut_power(self.state)

    def die(self):
        """Every call fails from now on, until the disk is mounted again."""
        self.state.dead = True

    def mount_again(self):
        """Remount the disk: unsynced data is lost as in a power cut, but without a reboot."""
        mount_again(self.state)

    def evict(self):
        """Simulate memory pressure: the kernel writes back its cache and drops the cache state."""
        cdef int i
        for i in range(FILES):
            self.state.files[i].cache_state = 0

    def keep_no_memo(self):
        """Simulate a kernel that cannot store the cache state."""
        self.state.no_cache_state = True

    def fail(self, str call, int nth, int error, uint64_t keep=0):
        """The nth call of this kind from now on (1: the next) fails with `error`."""
        if arm(self.state, CALL_NAMES.index(call), nth, error, keep):
            raise ValueError("too many faults at once")

    def end(self, str call, int nth):
        """The process dies at the nth call of this kind from now on."""
        self.fail(call, nth, EIO)
        self.state.faults[self.state.fault_count - 1].last = True

    def shorten(self, int nth, uint64_t keep):
        """Make the nth write from now on stop after `keep` bytes."""
        self.fail("write", nth, 0, keep)

    def fill(self, uint64_t left):
        """Leave only `left` bytes of free space."""
        self.state.space = used_space(self.state) + left

    def copy(self):
        """Simulate a reflink copy: overwriting needs free space until `free` is called."""
        self.state.copies = True

    def free(self):
        """Make the free space unlimited."""
        self.state.space = <uint64_t>-1
        self.state.copies = False

    def repair(self):
        """Cancel all pending faults."""
        self.state.fault_count = 0

    def calls(self, str call) -> int:
        """Return the number of calls of this kind so far."""
        return self.state.calls[CALL_NAMES.index(call)]

    def advance(self, uint64_t us):
        """Advance the clock."""
        self.state.clock.offset_us += us

    @property
    def now_us(self) -> int:
        return clock_us(&self.state.clock)

    @property
    def dead(self) -> bool:
        """Whether every call fails."""
        return self.state.dead or self.state.ended

    @property
    def freed(self) -> int:
        """The number of unlinked files that were freed outside a worker."""
        return self.state.freed

    @property
    def stores(self) -> int:
        """The number of successful copies into mappings."""
        return self.state.stores

    @property
    def mappings(self) -> int:
        return sum(self.state.files[i].maps for i in range(FILES))

    @property
    def open_files(self) -> int:
        return sum(self.state.handles[i].file >= 0 for i in range(HANDLES))

    # ------------------------------------------------------------------------------- contents
    cdef int file_of(self, str path) except -1:
        cdef Name *name = name_of(self.state, path.encode())
        if name == NULL or name.file < 0:
            raise FileNotFoundError(path)
        return name.file

    def names(self, str directory) -> list[str]:
        """The names in a directory, sorted."""
        cdef bytes prefix = directory.encode()
        return sorted(self.state.names[i].path.decode()[len(directory) + 1:]
                      for i in range(self.state.name_count)
                      if self.state.names[i].file >= 0
                      and is_in_directory(self.state.names[i].path, prefix))

    def read(self, str path) -> bytes:
        """A file as the process sees it."""
        cdef File *f = &self.state.files[self.file_of(path)]
        return f.cache[:f.size]

    def durable(self, str path) -> bytes:
        """Return the file's contents in stable storage."""
        cdef File *f = &self.state.files[self.file_of(path)]
        return f.stable[:f.synced_size]

    def put(self, str path, bytes data not None):
        """Create or replace a file, fully synced."""
        cdef State *d = self.state
        cdef Name *name = ensure_name(d, path.encode())
        if name == NULL or <uint64_t>len(data) > d.capacity:
            raise ValueError("no space on this disk")
        if name.file < 0:
            name.file = new_file(d)
        name.synced_file = name.file
        cdef File *f = &d.files[name.file]
        memset(f.cache, 0, f.extent)
        memset(f.stable, 0, f.extent)
        memcpy(f.cache, <const char *>data, len(data))
        memcpy(f.stable, <const char *>data, len(data))
        memset(f.sectors, CLEAN, d.capacity // SECTOR)
        f.low, f.high = d.capacity // SECTOR, 0
        f.flight_low = f.flight_high = 0
        f.size = f.synced_size = len(data)
        f.extent = max(f.extent, f.size)

    def leave(self, str path, bytes data not None):
        """Create a file with a durable name but unsynced contents, as a killed process would."""
        cdef File *f
        self.put(path, data)
        f = &self.state.files[self.file_of(path)]
        memset(f.stable, 0, f.extent)
        f.synced_size = 0
        dirty(f, 0, len(data))

    def write(self, str path, uint64_t offset, bytes data not None):
        """Overwrite bytes in both tiers, bypassing the interface."""
        cdef File *f = &self.state.files[self.file_of(path)]
        if offset + len(data) > f.size:
            raise ValueError("beyond the end of the file")
        memcpy(f.cache + offset, <const char *>data, len(data))
        memcpy(f.stable + offset, <const char *>data, len(data))

    def flip(self, str path, uint64_t bit):
        """Flip one bit in both tiers."""
        self.write(path, bit // 8, bytes([self.read(path)[bit // 8] ^ 1 << bit % 8]))

    def truncate(self, str path, uint64_t size):
        """Truncate the file in both tiers."""
        self.put(path, self.read(path)[:size])

    def remove(self, str path):
        """Remove the file from both tiers, if it exists."""
        cdef Name *name = name_of(self.state, path.encode())
        if name != NULL:
            name.file = name.synced_file = -1
            release(self.state)

    def paths(self) -> list[str]:
        return [self.state.names[i].path.decode() for i in range(self.state.name_count)
                if self.state.names[i].file >= 0]

    def files(self) -> dict[str, bytes]:
        """Every file as the process sees it."""
        return {path: self.read(path) for path in self.paths()}

    def holds(self, dict files not None) -> bool:
        """Return `files() == files`, without copying the contents."""
        cdef File *f
        cdef bytes data
        if set(self.paths()) != files.keys():
            return False
        for path, data in files.items():
            f = &self.state.files[self.file_of(path)]
            if f.size != <uint64_t>len(data) or memcmp(f.cache, <const char *>data, f.size):
                return False
        return True
