"""The two tiers of the in-memory file system, and how crashes affect them. See memfs.pxd."""
from libc.errno cimport EIO, ENAMETOOLONG, ENOSPC
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset, strcmp, strcpy, strlen, strncmp, strrchr

cdef Fault DEAD                 # the fault of every call on a dead disk
DEAD.error = EIO


cdef uint64_t draw(State *d) noexcept nogil:
    """Return the next number of a splitmix64 sequence."""
    d.random += <uint64_t>0x9E3779B97F4A7C15
    cdef uint64_t x = d.random
    x = (x ^ (x >> 30)) * <uint64_t>0xBF58476D1CE4E5B9
    x = (x ^ (x >> 27)) * <uint64_t>0x94D049BB133111EB
    return x ^ (x >> 31)


cdef const Fault *count_call(State *d, int call) noexcept nogil:
    """Count the call, and return the fault armed for it or NULL."""
    cdef const Fault *fault = next_fault(d, call)
    d.calls[call] += 1
    if fault != NULL and fault != &DEAD:
        d.ended = fault.last
    return fault


cdef const Fault *next_fault(State *d, int call) noexcept nogil:
    cdef int i
    if (d.dead or d.ended) and call != CALL_CLOSE:
        return &DEAD
    for i in range(d.fault_count):
        if d.faults[i].call == call and d.faults[i].at == d.calls[call] + 1:
            return &d.faults[i]
    return NULL


cdef int call_error(State *d, int call) noexcept nogil:
    cdef const Fault *fault = count_call(d, call)
    return 0 if fault == NULL else -fault.error


# ------------------------------------------------------------------------------------- names
cdef Name *name_of(State *d, const char *path) noexcept nogil:
    cdef int i
    for i in range(d.name_count):
        if strcmp(d.names[i].path, path) == 0:
            return &d.names[i]
    return NULL


cdef Name *ensure_name(State *d, const char *path) noexcept nogil:
    """Return the path's entry, creating it if needed; NULL if the table is full or it too long."""
    cdef Name *name = name_of(d, path)
    if name != NULL or d.name_count == FILES or strlen(path) >= PATH:
        return name
    name = &d.names[d.name_count]
    d.name_count += 1
    strcpy(name.path, path)
    name.file = -1
    name.synced_file = -1
    return name


cdef int change(State *d, const char *path, int file) noexcept nogil:
    """Link or remove a name in the cache. The next sync_dir makes the change durable."""
    cdef Name *name = ensure_name(d, path)
    if name == NULL:
        return -ENAMETOOLONG
    if d.change_count == CHANGES:
        return -ENOSPC
    name.file = file
    strcpy(d.changes[d.change_count].path, path)
    d.changes[d.change_count].file = file
    d.change_count += 1
    return 0


cdef bint is_in_directory(const char *path, const char *directory) noexcept nogil:
    cdef size_t n = strlen(directory)
    return strncmp(path, directory, n) == 0 and strrchr(path, c'/') == path + n


cdef void release(State *d) noexcept nogil:
    """Drop names without a file, then free the files that no tier or handle refers to."""
    cdef bint held[FILES]
    cdef int i, kept = 0
    memset(held, 0, sizeof(held))
    for i in range(d.name_count):
        if d.names[i].file < 0 and d.names[i].synced_file < 0:
            continue
        d.names[kept] = d.names[i]
        kept += 1
        if d.names[i].file >= 0:
            held[d.names[i].file] = True
        if d.names[i].synced_file >= 0:
            held[d.names[i].synced_file] = True
    d.name_count = kept
    for i in range(d.change_count):
        if d.changes[i].file >= 0:
            held[d.changes[i].file] = True
    for i in range(FILES):
        if d.files[i].used and not held[i] and d.files[i].handles == 0:
            free_file(d, i)


cdef void free_file(State *d, int i) noexcept nogil:
    """Free a file, keeping its zeroed buffers for reuse."""
    cdef File *f = &d.files[i]
    if d.syncing_file == i:
        d.syncing_file = -1
    if d.spare_count < SPARE:
        memset(f.cache, 0, f.extent)
        memset(f.stable, 0, f.extent)
        memset(f.sectors, 0, d.capacity // SECTOR)
        d.spare[d.spare_count] = f.cache
        d.spare_count += 1
    else:
        free(f.cache)
    memset(f, 0, sizeof(File))


cdef int new_file(State *d) noexcept nogil:
    """Return a new inode or -errno. One allocation holds cache, stable, flight and sectors."""
    cdef File *f
    cdef int i
    for i in range(FILES):
        f = &d.files[i]
        if not f.used:
            if d.spare_count:
                d.spare_count -= 1
                f.cache = <char *>d.spare[d.spare_count]
            else:
                f.cache = <char *>calloc(1, 3 * d.capacity + d.capacity // SECTOR)
            if f.cache == NULL:
                return -ENOSPC
            f.stable = f.cache + d.capacity
            f.flight = f.stable + d.capacity
            f.sectors = <uint8_t *>(f.flight + d.capacity)
            f.low = d.capacity // SECTOR
            f.used = True
            return i
    return -ENOSPC


cdef uint64_t used_space(const State *d) noexcept nogil:
    """Return the bytes in use. Closed, unlinked files are free, although a crash may revive one."""
    cdef uint64_t total = 0
    cdef int i
    for i in range(FILES):
        if d.files[i].used and d.files[i].handles:
            total += d.files[i].size
    for i in range(d.name_count):
        if d.names[i].file >= 0 and d.files[d.names[i].file].handles == 0:
            total += d.files[d.names[i].file].size
    return min(total, d.space)


# ------------------------------------------------------------------------------------- files
cdef File *file_at(State *d, int fd) noexcept nogil:
    cdef int at = fd % HANDLES
    if fd < 0 or <uint64_t>(fd // HANDLES) != d.life or d.handles[at].file < 0:
        return NULL
    return &d.files[d.handles[at].file]


cdef File *file_named(State *d, const char *path) noexcept nogil:
    cdef Name *name = name_of(d, path)
    return NULL if name == NULL or name.file < 0 else &d.files[name.file]


cdef void dirty(File *f, uint64_t from_, uint64_t to) noexcept nogil:
    cdef uint64_t i, low = from_ // SECTOR, high = (to + SECTOR - 1) // SECTOR
    if to <= from_:
        return
    for i in range(low, high):
        f.sectors[i] = (f.sectors[i] & SYNCING) | DIRTY
    f.low = low if low < f.low else f.low
    f.high = high if high > f.high else f.high
    f.extent = to if to > f.extent else f.extent


cdef void finish_sync(State *d) noexcept nogil:
    """Complete the sync in progress, moving its bytes to stable storage."""
    cdef File *f
    cdef uint64_t i
    if d.syncing_file < 0:
        return
    f = &d.files[d.syncing_file]
    d.syncing_file = -1
    for i in range(f.flight_low, f.flight_high):
        if f.sectors[i] & SYNCING:
            memcpy(f.stable + i * SECTOR, f.flight + i * SECTOR, SECTOR)
            f.sectors[i] &= ~SYNCING
    if f.flight_size > f.synced_size or f.size == f.flight_size:
        f.synced_size = f.flight_size
    if d.late >= 0:                             # perform the deferred write
        f = &d.files[d.late]
        d.late = -1
        memcpy(f.cache + d.late_at, d.late_bytes, d.late_size)
        dirty(f, d.late_at, d.late_at + d.late_size)


cdef void begin_sync(State *d, int file) noexcept nogil:
    """Start a sync of the sectors that are dirty now."""
    cdef File *f = &d.files[file]
    cdef uint64_t i
    finish_sync(d)
    for i in range(f.low, f.high):
        if f.sectors[i] == DIRTY:
            memcpy(f.flight + i * SECTOR, f.cache + i * SECTOR, SECTOR)
            f.sectors[i] = SYNCING
    f.flight_low, f.flight_high, f.flight_size = f.low, f.high, f.size
    f.low, f.high = d.capacity // SECTOR, 0
    d.syncing_file = file


cdef uint64_t clock_us(const Clock *c) noexcept nogil:
    cdef int64_t now
    if c.base_us == NULL:
        return c.offset_us
    now = <int64_t>c.base_us[0]
    return c.offset_us + <uint64_t>(now + now // 1000000 * c.drift_ppm
                                    + now % 1000000 * c.drift_ppm // 1000000)


cdef int arm(State *d, int call, uint64_t nth, int error, uint64_t keep) noexcept nogil:
    """Make the nth next call of this kind fail or stop after `keep` bytes. Return -1 if full."""
    cdef Fault *fault
    if d.fault_count == FAULTS:
        return -1
    fault = &d.faults[d.fault_count]
    fault.call = call
    fault.at = d.calls[call] + nth
    fault.error = error
    fault.keep = keep
    fault.last = False
    d.fault_count += 1
    return 0


# ------------------------------------------------------------------------------------- crashes
cdef void kill_process(State *d) noexcept nogil:
    cdef int i
    d.late = -1
    d.ended = False
    finish_sync(d)
    d.hold = False
    for i in range(FILES):
        d.files[i].handles = d.files[i].maps = 0
    for i in range(HANDLES):
        d.handles[i].file = -1
    d.life = (d.life + 1) % (1 << 20)
    d.fault_count = 0
    release(d)


cdef bint keeps(State *d) noexcept nogil:
    return not d.loses_unsynced and draw(d) & 1


cdef void cut_file(State *d, File *f) noexcept nogil:
    """Keep a random one of the versions that each sector had since it was last synced."""
    cdef uint64_t i, low = f.low, high = f.high
    cdef char *from_
    if f.flight_high and low > f.flight_low:
        low = f.flight_low
    high = max(high, f.flight_high)
    for i in range(low, high):
        from_ = f.stable
        if f.sectors[i] & SYNCING and keeps(d):
            from_ = f.flight
        if f.sectors[i] & DIRTY and keeps(d):
            from_ = f.cache
        if from_ != f.stable:
            memcpy(f.stable + i * SECTOR, from_ + i * SECTOR, SECTOR)
        f.sectors[i] = CLEAN
    if f.size != f.synced_size and keeps(d):
        f.synced_size = f.size
    f.size = f.synced_size
    f.low, f.high = d.capacity // SECTOR, 0
    f.flight_low = f.flight_high = 0
    if f.extent > f.size:
        memset(f.stable + f.size, 0, f.extent - f.size)
    memcpy(f.cache, f.stable, f.extent)


cdef bint in_memory(const char *path) noexcept nogil:
    return strncmp(path, b"/dev/shm/", 9) == 0


cdef void cut_power(State *d) noexcept nogil:
    cdef int i
    for i in range(d.name_count):
        if in_memory(d.names[i].path):
            d.names[i].file = d.names[i].synced_file = -1
    lose_cache(d)


cdef void mount_again(State *d) noexcept nogil:
    cdef int i
    for i in range(d.name_count):
        if in_memory(d.names[i].path):
            d.names[i].synced_file = d.names[i].file
    lose_cache(d)


cdef void lose_cache(State *d) noexcept nogil:
    cdef int i
    d.dead = False
    d.mount += 1
    d.syncing_file = -1
    for i in range(d.change_count):
        if not in_memory(d.changes[i].path) and keeps(d):
            ensure_name(d, d.changes[i].path).synced_file = d.changes[i].file
    d.change_count = 0
    for i in range(d.name_count):
        d.names[i].file = d.names[i].synced_file
    for i in range(FILES):
        if d.files[i].used:
            d.files[i].cache_state = 0
            cut_file(d, &d.files[i])
    kill_process(d)
