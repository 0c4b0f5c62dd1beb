"""Creates, zero-fills and recycles log segments ahead of use. See preallocation.pxd."""
from posix.fcntl cimport F_SETFD, FD_CLOEXEC, fcntl
from posix.unistd cimport dup2

cimport cython
from libc.errno cimport (EDQUOT, EFBIG, EIDRM, EMFILE, ENFILE, ENODATA, ENOENT, ENOMEM, ENOSPC,
                         errno)
from libc.stdint cimport int64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, memset, strerror, strlen

from dengine._core.base.interfaces cimport (CLAIM_TAKEN, CLAIM_WRITING, JOB_CREATE, JOB_EXTEND,
                                            JOB_RENAME, JOB_ZEROS, O_CLOEXEC, O_NOFOLLOW, O_RDWR,
                                            PAGE, iovec, unlikely)
from dengine._core.base.invariant cimport invariant
from dengine._core.base.native cimport add_acq_rel
from dengine._core.disk.budget cimport SEGMENT_FIRST
from dengine._core.disk.jobs cimport (SEGMENT_DATA, pthread_mutex_destroy, pthread_mutex_init, run,
                                      write_all)

from os import fsdecode

from dengine.errors import StorageError

cdef enum:
    RESERVE_MIN = 128 << 10     # minimum size of the reserve, in bytes
    RESERVE = 4 << 20           # maximum size of the reserve
    OVERDRAFT = 256 << 10       # size of a segment beyond the budget, unless a record needs more
    COPY_BYTES = 1 << 20        # copied at a time when a deleted segment is written again
    REWRITE_US = 100000         # delay before that, so that `rm -r` of the directory can finish

cdef enum:
    EARLY = 16                  # create the next segment when the active one is 1/16 full
    PARTS = 64                  # a full-size segment is zero-filled in this many parts
    CATCH_UP = 16               # maximum bytes of zeros per byte appended to the log
    FIRST_PARTS = 4             # parts in the first job, so small segments are filled at once

# These complete the error message "the log could not be ...".
cdef str ADD_SEGMENT = "extended with a new segment"
cdef str ADD_RESERVE = "extended with a reserve file"


def segment_name(uint64_t epoch) -> str:
    """Return the file name of a segment, or of the reserve if `epoch` is 0."""
    return f"{epoch:016x}.seg" if epoch else "reserve"


@cython.final
cdef class Preallocator:
    def __cinit__(self):
        pthread_mutex_init(&self.log_dir.lock, NULL)

    def __dealloc__(self):
        pthread_mutex_destroy(&self.log_dir.lock)
        segment_free(self.prepared)
        segment_free(self.reserve)

    cdef int open(self, const Io *io, bytes directory, uint64_t segment_bytes,
                  Worker background) except -1:
        self.io = io
        self.background = background
        self.allocator = Worker()
        self.allocator.open(io, NULL, 0)
        self.directory = directory
        self.log_dir.path = directory
        self.segment_bytes = segment_bytes
        self.next_epoch = 1
        self.next_size = min(<uint64_t>SEGMENT_FIRST, segment_bytes)
        self.part = whole_pages(segment_bytes // PARTS)     # at least a page
        self.budget = Budget()
        return self.budget.open(io, directory)

    cdef void grow(self, uint64_t size) noexcept:
        """Raise the next segment's size to the power of two above `size`, up to the maximum."""
        while self.next_size <= size and self.next_size < self.segment_bytes:
            self.next_size = min(2 * self.next_size, self.segment_bytes)

    cdef uint64_t due_size(self) noexcept:
        return self.budget.segment_size(self.next_size)

    cdef int close(self) except -1:
        if self.prepared != NULL:
            self.io.close(self.io.ctx, self.prepared.fd)
        if self.creating != NULL and self.creating.fd >= 0 and self.creating.error == 0:
            self.io.close(self.io.ctx, self.creating.fd)
        if self.reserve != NULL:
            self.io.close(self.io.ctx, self.reserve.fd)
        return 0

    cdef int check(self, int error, str what) except -1:
        if unlikely(error):
            self.error = error
            why = ("another process has truncated one of its files" if error == ENODATA
                   else "its files were deleted while it was open" if error in (EIDRM, ENOENT)
                   else strerror(error).decode())
            raise StorageError(
                f"{fsdecode(self.directory)}: the log could not be {what}: {why}; the node stops; "
                "acknowledged writes remain on the disks that stored them; repair the disk and "
                "restart the node")
        return 0

    cdef bint has_full_disk(self) noexcept:
        return self.full and self.full_errno not in (EMFILE, ENFILE, ENOMEM, ENOENT)

    cdef str shortage(self):
        return ("its disk is full" if self.has_full_disk()
                else "its log files were deleted" if self.full_errno == ENOENT
                else "it has no memory for a log file" if self.full_errno == ENOMEM
                else "it has too many open files (see ulimit -n)")

    cdef bytes path(self, uint64_t epoch):
        return self.directory + b"/" + segment_name(epoch).encode()

    # ------------------------------------------------------------------------------------- take
    cdef bint is_ready(self, size_t size, const Segment *active) except -1:
        if self.fits(size):
            return True
        self.request_file(whole_pages(SEGMENT_DATA + size), active)
        # No file can be created now, so there is nothing to wait for: `take` uses the reserve.
        if self.creating == NULL:
            return True
        if self.stalled_us == 0:
            self.stalls += 1
            self.stalled_us = self.io.now_us(self.io.ctx)
        return False

    cdef bint ensure_prepared(self, size_t size, const Segment *active) except -1:
        cdef uint64_t start = self.io.now_us(self.io.ctx), took
        # If the allocator has not begun to create the next file, run its job in this thread. That
        # is done only for a job that needs no sync, since the driver must not wait for one.
        cdef bint stalled = (self.creating != NULL and self.creating.tag + 1 == self.next_epoch
                             and self.creating.tag != 0 and self.creating.old == NULL
                             and not self.needs_zeros and not self.extending
                             and self.allocator.run_here())
        self.reap()
        if not self.fits(size):
            stalled = active != NULL
            self.prepare_inline(whole_pages(SEGMENT_DATA + size), active)
        took = self.io.now_us(self.io.ctx) - start
        self.blocked_us += took
        if stalled:
            self.stalls += 1
            self.stall_us += took
        return self.prepared != NULL

    cdef Segment *take(self, size_t size, const Segment *active) except NULL:
        cdef Segment *s
        if self.ensure_prepared(size, active):
            self.overwriting |= self.stop_zeros()
            if self.zeroing != NULL and self.zeroing.tag == self.prepared.epoch:
                # The job in flight may be stopped before it writes, so its part does not count.
                self.zeroed = self.zeroing.offset
            s = self.prepared
            self.prepared = NULL
        else:
            s = self.take_reserve(whole_pages(SEGMENT_DATA + size))
        invariant(s.size >= SEGMENT_DATA + size, "a new segment has space for its first record")
        return s

    cdef bint fits(self, size_t size) except -1:
        """Return whether the prepared file can hold this record. Discard it if it is too small."""
        if self.prepared != NULL and SEGMENT_DATA + size > self.prepared.size:
            self.discard_prepared()
        return self.prepared != NULL

    cdef int discard_prepared(self) except -1:
        self.stop_zeros()
        self.discard(self.prepared.epoch, self.prepared.fd)
        segment_free(self.prepared)
        self.prepared = NULL
        return 0

    cdef int discard(self, uint64_t epoch, int fd) except -1:
        if self.background.has_slots(1):
            return self.background.remove(self.path(epoch), fd)
        # The worker has no room for the job, so the file stays until the next start removes it.
        self.io.close(self.io.ctx, fd)
        return 0

    cdef Worker blocking_worker(self):
        if self.overwriting:
            return self.background
        return self.allocator if self.renaming or self.stalled_us else None

    # ----------------------------------------------------------------------------------- create
    cdef int plan(self, const Segment *active) except -1:
        """Request the next segment once the active one starts to fill. If the log is full, request
        it and the reserve immediately."""
        if unlikely(self.full):
            return (self.request_file(0, active)
                    if self.prepared == NULL or self.reserve == NULL else 0)
        if active == NULL:
            return 0
        if self.prepared == NULL:
            return self.request_file(0, active) if active.end * EARLY >= active.size else 0
        if self.zeroing == NULL and self.zeroed < self.prepared.size:
            return self.zero_more(active)
        return 0

    cdef int request_file(self, uint64_t min_size, const Segment *active) except -1:
        """Have the allocator create the reserve if a full log lacks it, else the next segment."""
        cdef uint64_t epoch = 0, size
        if self.creating != NULL or self.renaming or self.io.now_us(self.io.ctx) < self.retry_us:
            return 0
        # The old reserve's removal may still be queued, and would remove a new file of that name.
        if self.dropping_reserve and not self.background.idle():
            return 0
        self.dropping_reserve = False
        self.budget.refresh()
        if self.full and self.reserve == NULL:
            size = self.reserve_size()
            if not self.budget.allows(size):
                return self.on_shortage(ENOSPC, ADD_RESERVE, False)
        else:
            size = max(self.due_size(), min_size)
            if not self.budget.allows(size + growth(size, active)):
                return self.on_shortage(ENOSPC, ADD_SEGMENT, False)
            epoch = self.next_epoch
            self.next_epoch += 1
            self.zeroed_from = active.end if active != NULL else 0
        self.creating = self.allocator.slot()
        self.creating_size = size
        self.init_create_job(self.creating, epoch, size, None)
        # Epoch 0 is the reserve, which is always zero-filled and so has no fallback size.
        if epoch:
            self.creating.fallback_size = written_size(size, min_size)
        self.allocator.submit()
        return self.extend_reserve() if epoch else 0

    cdef uint64_t reserve_size(self) noexcept:
        return min(max(self.due_size(), <uint64_t>RESERVE_MIN), <uint64_t>RESERVE)

    cdef int extend_reserve(self) except -1:
        """Extend the reserve in place. Meanwhile the log may still take it at its old size."""
        cdef uint64_t size = self.reserve_size()
        cdef Job *job
        if self.full or self.extending or self.reserve == NULL or self.reserve.size >= size:
            return 0
        job = self.allocator.slot()
        job.kind = JOB_EXTEND
        job.fd = self.reserve.fd
        job.offset = self.reserve.size
        job.size = size
        self.extending = True
        self.allocator.submit()
        return 0

    cdef int on_extended(self, const Job *job) except -1:
        """Handle a finished EXTEND job. After a failure the reserve is usable at its old size."""
        self.extending = False
        if job.error == 0 and self.reserve != NULL:
            self.reserve.size = job.size
        return 0 if job.error == 0 or is_shortage(job.error) else self.check(
            job.error, ADD_RESERVE)

    cdef bint recycle(self, const Segment *s, const Segment *active) except -1:
        """Recycling keeps a small disk's blocks allocated to the log. The file must be completely
        zero-filled first, which takes too long for large segments."""
        if (self.prepared != NULL or self.creating != NULL or s.size != self.due_size()
                or s.size > RESERVE or not self.budget.allows(growth(s.size, active))):
            return False
        invariant(active == NULL or s.epoch != active.epoch, "the active segment is never recycled")
        self.creating = self.allocator.slot()
        self.init_create_job(self.creating, self.next_epoch, s.size, self.path(s.epoch))
        self.creating.fd = s.fd
        self.creating_size = s.size
        self.allocator.submit()
        self.next_epoch += 1
        self.recycled += 1
        return True

    cdef int init_create_job(self, Job *job, uint64_t epoch, uint64_t size, bytes old) except -1:
        """Fill in a CREATE job. `old` is the path of a file to reuse, or None."""
        job.kind = JOB_CREATE
        job.fd = -1
        job.tag = epoch
        job.size = size
        job.log_dir = &self.log_dir
        return set_paths(job, self.path(epoch) + b".new", self.path(epoch), old)

    cdef int reap(self) except -1:
        cdef Job *job = self.allocator.take()
        while job != NULL:
            if job.kind & JOB_RENAME:
                # If the file was deleted, the segment's first sync finds that out and handles it.
                if job.error != ENOENT:
                    self.check(job.error, ADD_RESERVE)
                self.renaming = False
            elif job.kind & JOB_EXTEND:
                self.on_extended(job)
            else:
                self.on_created(job)
            self.allocator.free_slot()
            job = self.allocator.take()
        return 0

    cdef int on_created(self, const Job *job) except -1:
        self.creating = NULL
        if self.stalled_us:
            self.stall_us += self.io.now_us(self.io.ctx) - self.stalled_us
            self.stalled_us = 0
        if job.error == ENOENT and job.old != NULL:     # another program has deleted the old file
            return 0
        if job.error:
            return self.on_shortage(job.error, ADD_SEGMENT, False)
        self.retry_us = 0
        self.needs_zeros |= job.tag != 0 and job.fallback_size == 0 and job.old == NULL
        if job.tag == 0:
            self.reserve = segment_new(0, job.size, job.fd)
        elif job.tag + 1 == self.next_epoch:
            self.prepared = segment_new(job.tag, job.size, job.fd)
            self.zeroed = 0 if job.fallback_size else job.size
        else:
            # The log could not wait for this file, and has created a later one itself.
            self.discard(job.tag, job.fd)
        if unlikely(self.full):
            self.full = self.prepared == NULL or self.reserve == NULL
        return 0

    cdef Segment *create_inline(self, uint64_t epoch, uint64_t size, uint64_t min_size,
                                int *error) except? NULL:
        """Create a file in the calling thread. On failure, return NULL and set `error`."""
        cdef Job job
        memset(&job, 0, sizeof(job))
        self.init_create_job(&job, epoch, size, None)
        job.fallback_size = min_size
        run(&job, self.io)
        free(job.owned)
        self.needs_zeros |= job.fallback_size != min_size
        error[0] = job.error
        return NULL if job.error else segment_new(epoch, job.size, job.fd)

    # ------------------------------------------------------------------------------------ zeros
    cdef int zero_more(self, const Segment *active) except -1:
        """Zero-fill the next part, paced by the growth of the log. Filling a whole segment at once
        would saturate the disk, on all nodes of the cluster at the same time."""
        cdef Segment *s = self.prepared
        cdef uint64_t due = self.zeroed + FIRST_PARTS * self.part, left
        if self.zeroed_from <= active.end < active.size:
            # Pace the zeros so that they are done when half of this remainder has been used.
            left = active.size - self.zeroed_from
            due = min(due, whole_pages(FIRST_PARTS * self.part
                                       + 2 * s.size * (active.end - self.zeroed_from) // left))
        if self.zeroed and self.zeroed_at <= active.end:    # limit bursts after a quiet period
            due = min(due, self.zeroed + whole_pages(CATCH_UP * (active.end - self.zeroed_at)))
        if due < min(s.size, self.zeroed + self.part) or not self.background.has_slots(1):
            return 0
        self.zeroing = self.background.slot()
        self.zeroing.kind = JOB_ZEROS
        self.zeroing.tag = s.epoch
        # The job also syncs the directory, which saves the flusher from doing so later.
        if self.dir_synced_epoch < s.epoch:
            self.zeroing.log_dir = &self.log_dir
        self.zeroed_at = active.end
        self.zeroing.offset = self.zeroed
        self.zeroing.size = self.zeroed = min(due, s.size)
        set_paths(self.zeroing, self.path(s.epoch), b"", None)
        self.background.submit()
        return 0

    cdef bint stop_zeros(self) noexcept:
        """Cancel zero-filling of the prepared file. Return True if a write is still in progress."""
        if self.zeroing == NULL or self.zeroing.tag != self.prepared.epoch:
            return False
        return add_acq_rel(&self.zeroing.claim, CLAIM_TAKEN) & CLAIM_WRITING

    cdef int on_zeroed(self, const Job *job) except -1:
        self.zeroing = NULL
        self.overwriting = False
        if job.log_dir != NULL:
            self.dir_synced_epoch = job.tag
        if job.error == 0:
            return 0
        # The file's blocks could not be written, so discard it unless the log has taken it.
        if not job.claim & CLAIM_TAKEN:
            self.discard_prepared()
        return self.on_shortage(job.error, ADD_SEGMENT, False)

    # -------------------------------------------------------------------------------- full disk
    cdef int prepare_inline(self, uint64_t min_size, const Segment *active) except -1:
        """Allocate the next segment in the driver's thread, for records that cannot wait."""
        cdef uint64_t size
        cdef int error = 0
        self.budget.refresh()
        size = max(self.due_size(), min_size)
        if (not self.full and self.reserve != NULL
                and not self.budget.allows(size + growth(size, active))):
            self.on_shortage(ENOSPC, ADD_SEGMENT, True)
        if self.full:
            return 0
        self.next_epoch += 1
        self.prepared = self.create_inline(self.next_epoch - 1, size, written_size(size, min_size),
                                           &error)
        if error == ENOENT and self.may_rewrite is not None and self.may_rewrite():
            self.prepared = self.create_inline(self.next_epoch - 1, size,
                                               written_size(size, min_size), &error)
        if self.prepared == NULL:
            return self.on_shortage(error, ADD_SEGMENT, True)
        self.zeroed = self.prepared.size if self.needs_zeros else 0
        self.zeroed_from = active.end if active != NULL else 0
        return 0

    cdef bint can_afford(self, size_t size, const Segment *active) noexcept:
        cdef uint64_t bytes = whole_pages(SEGMENT_DATA + size)
        if (self.full or active == NULL or active.end + size <= active.size
                or (self.prepared != NULL and bytes <= self.prepared.size)
                or (self.creating != NULL and bytes <= self.creating_size)):
            return True
        self.budget.refresh()
        if self.budget.allows(bytes + growth(bytes, active)):
            return True
        self.budget.rejected_record = True
        self.budget.due_us = 0
        return False

    cdef int overdraw(self, size_t size) except -1:
        cdef uint64_t bytes = max(whole_pages(SEGMENT_DATA + size), <uint64_t>OVERDRAFT)
        cdef int error = 0
        if self.renaming or self.budget.refresh() < bytes or self.fits(size):
            return 0
        # Make a snapshot due at once, while there is still space for it.
        self.budget.due_us = 0
        self.next_epoch += 1
        self.prepared = self.create_inline(self.next_epoch - 1, bytes, bytes, &error)
        self.zeroed = bytes if self.needs_zeros else 0
        return 0 if self.prepared != NULL else self.on_shortage(error, ADD_SEGMENT, True)

    cdef Segment *take_reserve(self, uint64_t min_size) except NULL:
        cdef Segment *s = self.reserve
        cdef Job *job
        if s == NULL or s.size < min_size:
            self.check(self.full_errno, ADD_SEGMENT)
        s.epoch = self.next_epoch
        self.next_epoch += 1
        job = self.allocator.slot()
        job.kind = JOB_RENAME
        job.log_dir = &self.log_dir
        set_paths(job, self.path(0), self.path(s.epoch), None)
        self.allocator.submit()
        self.renaming = True
        self.reserve = NULL
        return s

    cdef int drop_reserve(self) except -1:
        assert self.full, "only a full log may drop its reserve"
        if self.extending or not self.background.has_slots(1):
            return 0
        self.background.remove(self.path(0), self.reserve.fd)
        segment_free(self.reserve)
        self.reserve = NULL
        self.dropping_reserve = True
        # Do not create a new reserve yet, or it would take the space freed for the snapshot.
        self.retry_us = self.io.now_us(self.io.ctx) + FULL_RETRY_US
        return 0

    cdef int on_shortage(self, int error, str what, bint needed) except -1:
        """A full disk does not stop the node, which uses its prepared files and retries later.
        A transient lack of descriptors, memory or the directory is ignored unless the file is
        needed now."""
        cdef bint transient = error in (EMFILE, ENFILE, ENOMEM, ENOENT)
        if error == EIDRM:
            self.retry_us = self.io.now_us(self.io.ctx) + REWRITE_US
            return 0
        if not (transient or is_shortage(error)):
            return self.check(error, what)
        self.retry_us = self.io.now_us(self.io.ctx) + FULL_RETRY_US
        if transient and not needed and self.reserve != NULL:
            return 0
        self.full = True
        self.full_errno = error
        self.next_size = min(<uint64_t>RESERVE, self.next_size)
        return 0

    cdef int open_reserve(self) except -1:
        cdef int error = 0
        cdef int fd = self.io.open(self.io.ctx, self.path(0), O_RDWR | O_CLOEXEC | O_NOFOLLOW, 0)
        cdef int64_t size = self.io.size(self.io.ctx, fd) if fd >= 0 else 0
        if RESERVE_MIN <= size <= RESERVE and size % PAGE == 0:
            self.io.unshare(self.io.ctx, fd, 0, size)
            self.reserve = segment_new(0, size, fd)
            return 0
        if fd >= 0:
            self.io.close(self.io.ctx, fd)
        self.reserve = self.create_inline(0, self.reserve_size(), 0, &error)
        if self.reserve == NULL:
            self.on_shortage(error, ADD_RESERVE, True)
            self.retry_us = 0
        return 0

    # ---------------------------------------------------------------------------- deleted files
    cdef bint is_missing(self, const Segment *s) except -1:
        cdef int fd = self.io.open(self.io.ctx, self.path(s.epoch), O_RDWR | O_CLOEXEC | O_NOFOLLOW,
                                   0)
        if fd >= 0:
            self.io.close(self.io.ctx, fd)
            # The name exists but the open file was deleted, so another file has taken its place.
            if self.io.is_removed(self.io.ctx, s.fd):
                self.check(EIDRM, "written")
        return fd == -ENOENT

    cdef int replace_missing(self) except -1:
        if self.may_rewrite is None or not self.may_rewrite():
            self.check(EIDRM, "written")
        if self.prepared != NULL and self.is_missing(self.prepared):
            self.discard_prepared()
        if self.reserve != NULL and self.is_missing(self.reserve):
            self.io.close(self.io.ctx, self.reserve.fd)
            segment_free(self.reserve)
            self.reserve = NULL
            self.open_reserve()
        return 0

    cdef bint rewrite(self, const Segment *s) except -1:
        cdef int error = 0
        cdef Segment *copy = self.create_inline(s.epoch, s.size, s.size, &error)
        cdef const char *directory = self.directory
        if copy != NULL:
            with nogil:
                error = copy_file(self.io, s.fd, copy.fd, s.size) or -self.io.sync_dir(
                    self.io.ctx, directory)
            # The workers hold the descriptor too, so it must keep its number.
            if error == 0 and (dup2(copy.fd, s.fd) < 0 or fcntl(s.fd, F_SETFD, FD_CLOEXEC) < 0):
                error = errno
            if error:
                self.io.unlink(self.io.ctx, self.path(s.epoch))
            self.io.close(self.io.ctx, copy.fd)
            segment_free(copy)
        if error:
            self.on_shortage(error, "written again", True)
        return error == 0


cdef int copy_file(const Io *io, int source, int target, uint64_t size) noexcept nogil:
    """Copy and sync `size` bytes. Return 0 or an errno."""
    cdef iovec part = iovec(malloc(COPY_BYTES), 0)
    cdef int error = ENOMEM if part.iov_base == NULL else 0
    cdef uint64_t at = 0
    cdef int64_t got
    while at < size and error == 0:
        got = io.pread(io.ctx, source, part.iov_base, min(size - at, <uint64_t>COPY_BYTES), at)
        if got <= 0:
            error = <int>-got if got else ENODATA
        else:
            part.iov_len = got
            error = write_all(io, target, &part, 1, at)
            at += got
    free(part.iov_base)
    return error or -io.fdatasync(io.ctx, target)


cdef int set_paths(Job *job, bytes path, bytes to, bytes old) except -1:
    """Give the job its own copies of the paths."""
    cdef bytes all = b"\0".join([path, to, old or b""])
    job.owned = malloc(len(all) + 1)
    if job.owned == NULL:
        raise MemoryError
    job.path = <const char *>memcpy(job.owned, <const char *>all, len(all) + 1)
    job.to = job.path + strlen(job.path) + 1
    if old is not None:
        job.old = job.to + strlen(job.to) + 1
    return 0


cdef bint is_shortage(int error) noexcept:
    return error in (ENOSPC, EDQUOT, EFBIG, EMFILE, ENFILE, ENOMEM)


cdef inline uint64_t growth(uint64_t size, const Segment *active) noexcept:
    """Return how much the data can grow before a next segment of this size is full."""
    return size + (active.size - active.end if active != NULL else 0)


cdef inline uint64_t written_size(uint64_t size, uint64_t min_size) noexcept:
    """Return the segment size to use without fallocate, when it must be zero-filled up front."""
    return max(min(size, <uint64_t>RESERVE), min_size)


cdef inline uint64_t whole_pages(uint64_t size) noexcept:
    return (size + PAGE - 1) // PAGE * PAGE


cdef Segment *segment_new(uint64_t epoch, uint64_t size, int fd) except NULL:
    cdef Segment *s = <Segment *>calloc(1, sizeof(Segment))
    if s == NULL:
        raise MemoryError
    s.epoch = epoch
    s.size = size
    s.fd = fd
    s.end = SEGMENT_DATA
    return s


cdef void segment_free(Segment *s) noexcept:
    if s != NULL:
        free(s.offsets)
        free(s)
