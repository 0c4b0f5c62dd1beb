"""Creates, zero-fills and recycles log segments ahead of use. See preallocation.pxd."""
cimport cython
from libc.errno cimport EDQUOT, EFBIG, EIDRM, EMFILE, ENFILE, ENODATA, ENOMEM, ENOSPC
from libc.stdint cimport int64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, memset, strerror, strlen

from dengine._core.base.interfaces cimport (CLAIM_TAKEN, CLAIM_WRITING, JOB_EXTEND, JOB_MAKE, JOB_NAME,
                                         JOB_ZEROS, PAGE, unlikely)
from dengine._core.disk.budget cimport SEGMENT_FIRST
from dengine._core.disk.jobs cimport (SEGMENT_DATA, add_acq_rel, pthread_mutex_destroy,
                                      pthread_mutex_init, run)

from os import fsdecode

from dengine.errors import StorageError

cdef enum:
    RESERVE_LEAST = 128 << 10   # minimum size of the reserve, in bytes
    RESERVE = 4 << 20           # maximum size of the reserve
    OVERDRAFT = 256 << 10       # size of a segment beyond the budget, unless a record needs more

cdef extern from "<fcntl.h>" nogil:
    int O_RDWR, O_CLOEXEC, O_NOFOLLOW

cdef enum:
    EARLY = 16                  # create the next segment when the active one is 1/16 full
    PARTS = 64                  # a full-size segment is zero-filled in this many parts
    CATCH_UP = 16               # maximum bytes of zeros per byte appended to the log
    FIRST_PARTS = 4             # parts in the first job, so small segments are filled at once


def segment_name(uint64_t epoch) -> str:
    """Return the file name of a segment, or of the reserve if `epoch` is 0."""
    return f"{epoch:016x}.seg" if epoch else "reserve"


@cython.final
cdef class Supply:
    def __cinit__(self):
        pthread_mutex_init(&self.folder.lock, NULL)

    def __dealloc__(self):
        pthread_mutex_destroy(&self.folder.lock)
        segment_free(self.prepared)
        segment_free(self.reserve)

    cdef int stock(self, const Io *io, bytes directory, uint64_t segment_bytes,
                   Worker preparer) except -1:
        self.io = io
        self.preparer = preparer
        self.maker = Worker()
        self.maker.open(io, NULL, 0)
        self.directory = directory
        self.folder.path = directory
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
        return self.budget.segment(self.next_size)

    cdef int shut(self) except -1:
        if self.prepared != NULL:
            self.io.close(self.io.ctx, self.prepared.fd)
        if self.making != NULL and self.making.fd >= 0 and self.making.error == 0:
            self.io.close(self.io.ctx, self.making.fd)
        if self.reserve != NULL:
            self.io.close(self.io.ctx, self.reserve.fd)
        return 0

    cdef int check(self, int error, str what) except -1:
        if unlikely(error):
            self.error = error
            why = ("another process has truncated one of its files" if error == ENODATA
                   else "its files were deleted while it was open" if error == EIDRM
                   else strerror(error).decode())
            raise StorageError(
                f"{fsdecode(self.directory)}: the log could not be {what}: {why}; the node stops; "
                "acknowledged writes remain on the disks that stored them; repair the disk and "
                "restart the node")
        return 0

    cdef bytes path(self, uint64_t epoch):
        return self.directory + b"/" + segment_name(epoch).encode()

    # ------------------------------------------------------------------------------------- take
    cdef bint is_ready(self, size_t size, const Segment *active) except -1:
        if self.fits(size):
            return True
        self.order(whole_pages(SEGMENT_DATA + size), active)
        if self.making == NULL:                 # cannot create one: `take` uses the reserve
            return True
        if self.stalled_us == 0:
            self.stalls += 1
            self.stalled_us = self.io.now_us(self.io.ctx)
        return False

    cdef bint secure(self, size_t size, const Segment *active) except -1:
        cdef uint64_t start = self.io.now_us(self.io.ctx), took
        cdef bint stalled = (self.making != NULL and self.making.tag + 1 == self.next_epoch
                             and self.making.tag != 0 and self.making.old == NULL
                             and not self.costly and not self.extending
                             and self.maker.run_here())                         # needs no sync
        self.reap()
        if not self.fits(size):
            stalled = active != NULL
            self.prepare_here(whole_pages(SEGMENT_DATA + size), active)
        took = self.io.now_us(self.io.ctx) - start
        self.blocked_us += took
        if stalled:
            self.stalls += 1
            self.stall_us += took
        return self.prepared != NULL

    cdef Segment *take(self, size_t size, const Segment *active) except NULL:
        cdef Segment *s
        if self.secure(size, active):
            self.overwriting |= self.stop_zeros()
            if self.zeroing != NULL and self.zeroing.tag == self.prepared.epoch:
                self.zeroed = self.zeroing.offset       # the job may not have written anything
            s, self.prepared = self.prepared, NULL
        else:
            s = self.take_reserve(whole_pages(SEGMENT_DATA + size))
        assert s.size >= SEGMENT_DATA + size, "the record must fit"
        return s

    cdef bint fits(self, size_t size) except -1:
        """Return whether the prepared file can hold this record. Discard it if it is too small."""
        if self.prepared != NULL and SEGMENT_DATA + size > self.prepared.size:
            self.pass_over()
        return self.prepared != NULL

    cdef int pass_over(self) except -1:
        self.stop_zeros()
        self.discard(self.prepared.epoch, self.prepared.fd)
        segment_free(self.prepared)
        self.prepared = NULL
        return 0

    cdef int discard(self, uint64_t epoch, int fd) except -1:
        if self.preparer.has_slots(1):
            return self.preparer.remove(self.path(epoch), fd)
        self.io.close(self.io.ctx, fd)          # the next start removes it
        return 0

    cdef Worker awaited(self):
        if self.overwriting:
            return self.preparer
        return self.maker if self.naming or self.stalled_us else None

    # ----------------------------------------------------------------------------------- create
    cdef int plan(self, const Segment *active) except -1:
        """Request the next segment once the active one starts to fill. If the log is full, request
        it and the reserve immediately."""
        if unlikely(self.full):
            return self.order(0, active) if self.prepared == NULL or self.reserve == NULL else 0
        if active == NULL:
            return 0
        if self.prepared == NULL:
            return self.order(0, active) if active.end * EARLY >= active.size else 0
        if self.zeroing == NULL and self.zeroed < self.prepared.size:
            return self.zero_more(active)
        return 0

    cdef int order(self, uint64_t least, const Segment *active) except -1:
        """Have the allocator create the reserve if a full log lacks it, else the next segment."""
        cdef uint64_t epoch = 0, size
        if self.making != NULL or self.naming or self.io.now_us(self.io.ctx) < self.again_us:
            return 0
        if self.spent and not self.preparer.idle():         # it would remove the new reserve
            return 0
        self.spent = False
        self.budget.ask()
        if self.full and self.reserve == NULL:
            size = self.reserve_size()
            if not self.budget.allows(size):
                return self.ran_out(ENOSPC, "given its reserve", False)
        else:
            size = max(self.due_size(), least)
            if not self.budget.allows(size + growth(size, active)):
                return self.ran_out(ENOSPC, "given the next segment", False)
            epoch = self.next_epoch
            self.next_epoch += 1
            self.zeroed_from = active.end if active != NULL else 0
        self.making = self.maker.slot()
        self.making_size = size
        self.describe(self.making, epoch, size, None)
        if epoch:                               # the reserve is always zero-filled
            self.making.least = written_size(size, least)
        self.maker.submit()
        return self.extend_reserve() if epoch else 0

    cdef uint64_t reserve_size(self) noexcept:
        return min(max(self.due_size(), <uint64_t>RESERVE_LEAST), <uint64_t>RESERVE)

    cdef int extend_reserve(self) except -1:
        """Extend the reserve in place. Meanwhile the log may still take it at its old size."""
        cdef uint64_t size = self.reserve_size()
        cdef Job *job
        if self.full or self.extending or self.reserve == NULL or self.reserve.size >= size:
            return 0
        job = self.maker.slot()
        job.kind = JOB_EXTEND
        job.fd = self.reserve.fd
        job.offset = self.reserve.size
        job.size = size
        self.extending = True
        self.maker.submit()
        return 0

    cdef int was_extended(self, const Job *job) except -1:
        """Handle a finished EXTEND job. After a failure the reserve is usable at its old size."""
        self.extending = False
        if job.error == 0 and self.reserve != NULL:
            self.reserve.size = job.size
        return 0 if job.error == 0 or is_shortage(job.error) else self.check(
            job.error, "given its reserve")

    cdef bint recycle(self, const Segment *s, const Segment *active) except -1:
        """Recycling keeps a small disk's blocks allocated to the log. The file must be completely
        zero-filled first, which takes too long for large segments."""
        if (self.prepared != NULL or self.making != NULL or s.size != self.due_size()
                or s.size > RESERVE or not self.budget.allows(growth(s.size, active))):
            return False
        assert active == NULL or s.epoch != active.epoch, "cannot recycle the active segment"
        self.making = self.maker.slot()
        self.describe(self.making, self.next_epoch, s.size, self.path(s.epoch))
        self.making.fd = s.fd
        self.making_size = s.size
        self.maker.submit()
        self.next_epoch += 1
        self.recycled += 1
        return True

    cdef int describe(self, Job *job, uint64_t epoch, uint64_t size, bytes old) except -1:
        """Fill in a CREATE job. `old` is the path of a file to reuse, or None."""
        job.kind = JOB_MAKE
        job.fd = -1
        job.tag = epoch
        job.size = size
        job.folder = &self.folder
        return give_paths(job, self.path(epoch) + b".new", self.path(epoch), old)

    cdef int reap(self) except -1:
        cdef Job *job = self.maker.take()
        while job != NULL:
            if job.kind & JOB_NAME:
                self.check(job.error, "given its reserve")
                self.naming = False
            elif job.kind & JOB_EXTEND:
                self.was_extended(job)
            else:
                self.was_made(job)
            self.maker.give_back()
            job = self.maker.take()
        return 0

    cdef int was_made(self, const Job *job) except -1:
        self.making = NULL
        if self.stalled_us:
            self.stall_us += self.io.now_us(self.io.ctx) - self.stalled_us
            self.stalled_us = 0
        if job.error:
            return self.ran_out(job.error, "given the next segment", False)
        self.again_us = 0
        self.costly |= job.tag != 0 and job.least == 0 and job.old == NULL
        if job.tag == 0:
            self.reserve = segment_new(0, job.size, job.fd)
        elif job.tag + 1 == self.next_epoch:
            self.prepared = segment_new(job.tag, job.size, job.fd)
            self.zeroed = 0 if job.least else job.size
        else:                                   # the log has already created a later one
            self.discard(job.tag, job.fd)
        if unlikely(self.full):
            self.full = self.prepared == NULL or self.reserve == NULL
        return 0

    cdef Segment *make_here(self, uint64_t epoch, uint64_t size, uint64_t least,
                            int *error) except? NULL:
        """Create a file in the calling thread. On failure, return NULL and set `error`."""
        cdef Job job
        memset(&job, 0, sizeof(job))
        self.describe(&job, epoch, size, None)
        job.least = least
        run(&job, self.io)
        free(job.owned)
        self.costly |= job.least != least
        error[0] = job.error
        return NULL if job.error else segment_new(epoch, job.size, job.fd)

    # ------------------------------------------------------------------------------------ zeros
    cdef int zero_more(self, const Segment *active) except -1:
        """Zero-fill the next part, paced by the growth of the log. Filling a whole segment at once
        would saturate the disk, on all nodes of the cluster at the same time."""
        cdef Segment *s = self.prepared
        cdef uint64_t due = self.zeroed + FIRST_PARTS * self.part, left
        if self.zeroed_from <= active.end < active.size:
            left = active.size - self.zeroed_from       # finish within half of this
            due = min(due, whole_pages(FIRST_PARTS * self.part
                                       + 2 * s.size * (active.end - self.zeroed_from) // left))
        if self.zeroed and self.zeroed_at <= active.end:    # limit bursts after a quiet period
            due = min(due, self.zeroed + whole_pages(CATCH_UP * (active.end - self.zeroed_at)))
        if due < min(s.size, self.zeroed + self.part) or not self.preparer.has_slots(1):
            return 0
        self.zeroing = self.preparer.slot()
        self.zeroing.kind = JOB_ZEROS
        self.zeroing.tag = s.epoch
        if self.named < s.epoch:                # saves the flusher a directory sync
            self.zeroing.folder = &self.folder
        self.zeroed_at = active.end
        self.zeroing.offset = self.zeroed
        self.zeroing.size = self.zeroed = min(due, s.size)
        give_paths(self.zeroing, self.path(s.epoch), b"", None)
        self.preparer.submit()
        return 0

    cdef bint stop_zeros(self) noexcept:
        """Cancel zero-filling of the prepared file. Return True if a write is still in progress."""
        if self.zeroing == NULL or self.zeroing.tag != self.prepared.epoch:
            return False
        return add_acq_rel(&self.zeroing.claim, CLAIM_TAKEN) & CLAIM_WRITING

    cdef int was_zeroed(self, const Job *job) except -1:
        self.zeroing = NULL
        self.overwriting = False
        if job.folder != NULL:
            self.named = job.tag
        if job.error == 0:
            return 0
        if not job.claim & CLAIM_TAKEN:         # its allocated blocks are not usable
            self.pass_over()
        return self.ran_out(job.error, "given the next segment", False)

    # -------------------------------------------------------------------------------- full disk
    cdef int prepare_here(self, uint64_t least, const Segment *active) except -1:
        """Allocate the next segment in the driver's thread, for records that cannot wait."""
        cdef uint64_t size
        cdef int error = 0
        self.budget.ask()
        size = max(self.due_size(), least)
        if (not self.full and self.reserve != NULL
                and not self.budget.allows(size + growth(size, active))):
            self.ran_out(ENOSPC, "given a new segment", True)
        if self.full:
            return 0
        self.next_epoch += 1
        self.prepared = self.make_here(self.next_epoch - 1, size, written_size(size, least), &error)
        if self.prepared == NULL:
            return self.ran_out(error, "given a new segment", True)
        self.zeroed = self.prepared.size if self.costly else 0
        self.zeroed_from = active.end if active != NULL else 0
        return 0

    cdef bint affords(self, size_t size, const Segment *active) noexcept:
        cdef uint64_t bytes = whole_pages(SEGMENT_DATA + size)
        if (self.full or active == NULL or active.end + size <= active.size
                or (self.prepared != NULL and bytes <= self.prepared.size)
                or (self.making != NULL and bytes <= self.making_size)):
            return True
        self.budget.ask()
        if self.budget.allows(bytes + growth(bytes, active)):
            return True
        self.budget.lacked = True
        self.budget.due_us = 0
        return False

    cdef int overdraw(self, size_t size) except -1:
        cdef uint64_t bytes = max(whole_pages(SEGMENT_DATA + size), <uint64_t>OVERDRAFT)
        cdef int error = 0
        if self.naming or self.budget.ask() < bytes or self.fits(size):
            return 0
        self.budget.due_us = 0                  # take a snapshot while it still fits
        self.next_epoch += 1
        self.prepared = self.make_here(self.next_epoch - 1, bytes, bytes, &error)
        self.zeroed = bytes if self.costly else 0
        return 0 if self.prepared != NULL else self.ran_out(error, "given a new segment", True)

    cdef Segment *take_reserve(self, uint64_t least) except NULL:
        cdef Segment *s = self.reserve
        cdef Job *job
        if s == NULL or s.size < least:
            self.check(self.why, "given a new segment")
        s.epoch = self.next_epoch
        self.next_epoch += 1
        job = self.maker.slot()
        job.kind = JOB_NAME
        job.folder = &self.folder
        give_paths(job, self.path(0), self.path(s.epoch), None)
        self.maker.submit()
        self.naming = True
        self.reserve = NULL
        return s

    cdef int spend_reserve(self) except -1:
        assert self.full, "only a full log may drop its reserve"
        if self.extending or not self.preparer.has_slots(1):
            return 0
        self.preparer.remove(self.path(0), self.reserve.fd)
        segment_free(self.reserve)
        self.reserve = NULL
        self.spent = True
        self.again_us = self.io.now_us(self.io.ctx) + FULL_AGAIN_US     # the snapshot goes first
        return 0

    cdef int ran_out(self, int error, str what, bint needed) except -1:
        """A full disk does not stop the node, which uses its prepared files and retries later.
        A transient lack of descriptors or memory is ignored unless the file is needed now."""
        cdef bint passing = error in (EMFILE, ENFILE, ENOMEM)
        if not is_shortage(error):
            return self.check(error, what)
        self.again_us = self.io.now_us(self.io.ctx) + FULL_AGAIN_US
        if passing and not needed and self.reserve != NULL:
            return 0
        self.full = True
        self.why = error
        self.next_size = min(<uint64_t>RESERVE, self.next_size)
        return 0

    cdef int keep_reserve(self) except -1:
        cdef int error = 0
        cdef int fd = self.io.open(self.io.ctx, self.path(0), O_RDWR | O_CLOEXEC | O_NOFOLLOW, 0)
        cdef int64_t size = self.io.size(self.io.ctx, fd) if fd >= 0 else 0
        if RESERVE_LEAST <= size <= RESERVE and size % PAGE == 0:
            self.io.own(self.io.ctx, fd, 0, size)
            self.reserve = segment_new(0, size, fd)
            return 0
        if fd >= 0:
            self.io.close(self.io.ctx, fd)
        self.reserve = self.make_here(0, self.reserve_size(), 0, &error)
        if self.reserve == NULL:
            self.ran_out(error, "given its reserve", True)
            self.again_us = 0
        return 0


cdef int give_paths(Job *job, bytes path, bytes to, bytes old) except -1:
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


cdef inline uint64_t written_size(uint64_t size, uint64_t least) noexcept:
    """Return the segment size to use without fallocate, when it must be zero-filled up front."""
    return max(min(size, <uint64_t>RESERVE), least)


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
