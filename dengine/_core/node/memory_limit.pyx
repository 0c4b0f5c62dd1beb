"""Compares the memory in use with the node's limit. See memory_limit.pxd."""
cimport cython
from libc.stdint cimport INT64_MAX
from libc.stdio cimport sscanf
from libc.string cimport strlen, strstr
from posix.fcntl cimport O_CLOEXEC, O_RDONLY, open as open_file
from posix.stat cimport fstat, struct_stat
from posix.unistd cimport _SC_PAGESIZE, close, read, sysconf

from dengine._core.base.memory cimport HEADROOM, can_allocate, has_reserve
from dengine._core.store.tree cimport (bytes_reusable, bytes_unused, heap_file, is_trim_due, trim,
                                       trim_step)

cdef enum:
    CHECK_US = 10000            # interval between checks; replaying a log adds 10 MB in this time
    CGROUPS_US = 100000         # their statistics are slower to read than the process's
    UNLIMITED_US = 1000000      # interval between looks for a new limit
    TRIM_PAUSE = 100            # unless the data shrinks, trims take a hundredth of the time
    TRIM_DELAY_US = 5000000     # the data may grow again, as in a queue
    TRIM_STEP_US = 2000         # time for returning memory in one check
    KEY_OVERHEAD = 100          # bytes that the store needs for a key, apart from key and value
    FILE_BYTES = 8192           # enough for the start of memory.stat and meminfo

cdef int64_t UNLIMITED = <int64_t>1 << 62   # cgroup v1 writes "no limit" as a number above this


@cython.final
cdef class MemoryLimit:
    def enable(self, int64_t configured, list cgroups not None, bytes machine not None):
        """Measure against `configured` bytes, or if that is -1, against the limits of `cgroups`."""
        self.enabled = True
        self.configured = configured
        self.limit = max(configured, 0)
        self.cgroups = cgroups
        self.machine = machine

    cdef int check(self, const Io *io, KV kv, uint64_t written, uint64_t now_us) except -1:
        cdef int64_t data = kv.bytes + KEY_OVERHEAD * kv.count, margin
        self.due_bytes = written + CHECK_BYTES
        if self.enabled:
            self.measure(io, data, now_us)
        self.due_us = now_us + (CHECK_US if self.limit else UNLIMITED_US)
        self.return_unused(io, now_us)
        if not (has_reserve() and (can_allocate(HEADROOM) or bytes_unused() >= HEADROOM)):
            self.full = self.critical = self.nearly_full = True
        elif self.limit:
            margin = margin_of(self.limit, data)
            self.critical = self.spare < 0
            self.nearly_full = self.spare < margin
            # An episode ends a little below where it began, so that the state does not flap.
            self.full = self.critical or (
                self.limit - self.used < margin + (margin // 16 if self.full else 0))
        else:
            self.full = self.critical = self.nearly_full = False
        # Check in every step while full, so that a write right after a delete finds the memory that
        # the delete has freed.
        if self.full:
            self.due_us = 0
        self.has_news = self.full != self.reported_full or self.machine_low != self.reported_low
        return 0

    cdef void return_unused(self, const Io *io, uint64_t now_us) noexcept:
        """Return memory to the kernel once it has stayed unused for a while, a little at a time."""
        cdef uint64_t end_us
        if not is_trim_due():
            self.unused_since_us = 0
        elif self.unused_since_us == 0:
            self.unused_since_us = now_us
        elif now_us >= self.unused_since_us + TRIM_DELAY_US:
            end_us = io.now_us(io.ctx) + TRIM_STEP_US
            while trim_step() and io.now_us(io.ctx) < end_us:
                pass
            self.due_us = now_us + CHECK_US

    cdef int measure(self, const Io *io, int64_t data, uint64_t now_us) except -1:
        """Update the figures. Freed memory counts until it is trimmed, so do that first."""
        cdef int64_t own = anonymous_bytes(), margin
        cdef uint64_t began_us
        if own < 0:                             # out of descriptors: keep the last figures
            return 0
        if now_us >= self.cgroups_due_us:
            if self.configured < 0:
                self.read_cgroups(own)
            self.read_machine()
            self.cgroups_due_us = now_us + (CGROUPS_US if self.limit else UNLIMITED_US)
        margin = margin_of(self.limit, data)
        self.most_data = max(self.most_data, data)
        if self.limit and (self.most_data - data > self.limit // 64 or (
                self.limit - own - self.others < margin + margin // 16
                and now_us >= self.trim_due_us)):
            began_us = io.now_us(io.ctx)
            trim()
            self.trim_due_us = now_us + CHECK_US + TRIM_PAUSE * (io.now_us(io.ctx) - began_us)
            self.most_data = data
            own = max(anonymous_bytes(), 0) or own
        self.spare = self.limit - own - self.others - margin // 2
        self.used = own + self.others
        # Memory that the store can reuse counts as free, unless the state is critical. That state
        # shows that new data does not fit into the gaps.
        if self.spare >= 0:
            self.used = max(self.used - <int64_t>bytes_reusable(), 0)
        return 0

    cdef int read_cgroups(self, int64_t own) except -1:
        """Of the process's cgroup and its ancestors, take the one with the least memory left."""
        cdef int64_t least = INT64_MAX, limit, used, heap = heap_bytes()
        cdef char text[FILE_BYTES]
        cdef bytes stat, path
        cdef bint innermost = True
        self.limit = self.others = 0
        for stat, limits in self.cgroups:
            limit = UNLIMITED
            used = own
            for path in limits:
                if read_file(path, text):
                    limit = min(limit, number_after(text, b"", UNLIMITED))
            if (innermost or limit < UNLIMITED) and read_file(stat, text):
                # Version 1 also gives the limit of ancestors that a container cannot see.
                limit = min(limit, number_after(text, b"\nhierarchical_memory_limit ", UNLIMITED))
                used = max(own - heap, number_after(text, b"\ntotal_rss ", 0),
                           number_after(text, b"\nanon ", 0))
                used += max(number_after(text, b"\ntotal_shmem ", 0),   # such as files on a tmpfs
                            number_after(text, b"\nshmem ", 0), heap)
            if 0 < limit < UNLIMITED and limit - used < least:
                least = limit - used
                self.limit = limit
                self.others = used - own
            innermost = False
        return 0

    cdef int read_machine(self) except -1:
        """The machine is low on memory from a tenth left, until an eighth is available again."""
        cdef char text[FILE_BYTES]
        cdef int64_t total
        if read_file(self.machine, text):
            total = number_after(text, b"\nMemTotal:", 0)
            self.machine_low = number_after(text, b"\nMemAvailable:", total) < (
                total // (8 if self.machine_low else 10))
        return 0

    cdef bint fits(self, size_t n) noexcept:
        return self.limit == 0 or <int64_t>n <= self.spare

    cdef int report(self) except -1:
        cdef list messages = []
        if self.full and not self.reported_full:
            messages.append(
                "memory is full ("
                + (f"{self.used >> 20} of {self.limit >> 20} MiB are in use" if self.limit else
                   "the address space limit is reached")
                + "); new data is refused unless a majority has room; delete keys or raise the "
                "limit")
        elif self.reported_full and not self.full:
            messages.append("memory is available again")
        if self.machine_low and not self.reported_low:
            messages.append("less than a tenth of this machine's memory is available, so the "
                            "kernel may kill this process; free some, or set limits.memory_bytes")
        self.reported_full = self.full
        self.reported_low = self.machine_low
        self.has_news = False
        if self.on_warning is not None:
            for message in messages:
                self.on_warning(message)
        return 0


cdef int64_t margin_of(int64_t limit, int64_t data) noexcept:
    return min(limit // 4, HEADROOM + data)


cdef int64_t anonymous_bytes() noexcept:
    """Return the resident memory of this process that no file on a disk backs, or -1."""
    cdef char text[FILE_BYTES]
    cdef long long resident, shared
    if not read_file(b"/proc/self/statm", text) or (
            sscanf(text, b"%*s %lld %lld", &resident, &shared) != 2):
        return -1
    return (resident - shared) * sysconf(_SC_PAGESIZE) + heap_bytes()


cdef int64_t heap_bytes() noexcept:
    cdef struct_stat file
    return file.st_blocks * 512 if heap_file() >= 0 and fstat(heap_file(), &file) == 0 else 0


cdef bint read_file(const char *path, char *text) noexcept:
    """Read the start of a file as a string, after a newline so that every line follows one."""
    cdef int fd = open_file(path, O_RDONLY | O_CLOEXEC)
    cdef ssize_t n
    if fd < 0:
        return False
    n = read(fd, text + 1, FILE_BYTES - 2)
    close(fd)
    text[0] = b"\n"
    text[1 + max(n, 0)] = 0
    return n > 0


cdef int64_t number_after(const char *text, const char *label, int64_t default) noexcept:
    cdef const char *at = strstr(text, label)
    cdef long long number
    return number if at != NULL and sscanf(at + strlen(label), b"%lld", &number) == 1 else default
