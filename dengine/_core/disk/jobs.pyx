"""Jobs: writes, syncs and marks, outside the GIL. See jobs.pxd.

It decides what a mark says. It knows files and offsets; it knows no threads and no entries.
"""
from libc.errno cimport EDQUOT, EFBIG, EIDRM, EIO, EMFILE, ENFILE, ENODATA, ENOSPC
from libc.string cimport memcmp, memcpy, memset

from dengine._core.base.interfaces cimport (CLAIM_TAKEN, CLAIM_WRITING, JOB_EXTEND, JOB_FREE, JOB_MAKE,
                                         JOB_META, JOB_NAME, JOB_READ, JOB_REMOVE, JOB_SYNC,
                                         JOB_UNMAP, JOB_WRITE, JOB_ZEROS, MEMO_LOST, PAGE, Mapping)
from dengine._core.base.crc cimport crc32c
from dengine._core.base.fault cimport FAILPOINT
from dengine._core.base.histogram cimport count_shared

cdef extern from "<fcntl.h>" nogil:
    int O_WRONLY, O_RDWR, O_CREAT, O_TRUNC, O_CLOEXEC, O_NOFOLLOW

cdef enum:
    MARK_MAGIC = 0x6B72616D     # "mark"
    MODE = 0o600
    # bytes of zeros per write: larger ones make large folios, which each small write walks through
    ZEROS = 16 << 10
    PACE = 1 << 20              # bytes of zeros per sync: syncs of the log wait for no more of them

cdef char BLANK[ZEROS]


cdef void mark_encode(char *page, const Position *p, uint64_t sequence) noexcept nogil:
    cdef MarkPage *m = <MarkPage *>page
    memset(page, 0, PAGE)
    m.magic = MARK_MAGIC
    m.sequence = sequence
    m.epoch = p.epoch
    m.offset = p.offset
    m.index = p.index
    m.term = p.term
    m.commit = p.commit
    m.record_crc = p.crc
    m.shared = p.shared
    m.crc = crc32c(page + 8, sizeof(MarkPage) - 8, 0)


cdef int mark_decode(const char *page, Position *out, uint64_t *sequence) noexcept nogil:
    cdef const MarkPage *m = <const MarkPage *>page
    if m.magic != MARK_MAGIC or m.crc != crc32c(page + 8, sizeof(MarkPage) - 8, 0):
        return -1
    memset(out, 0, sizeof(Position))
    out.epoch = m.epoch
    out.offset = m.offset
    out.index = m.index
    out.term = m.term
    out.commit = m.commit
    out.crc = m.record_crc
    out.shared = m.shared
    sequence[0] = m.sequence
    return 0


cdef void publish(Marks *m, const Position *p) noexcept nogil:
    # A reader that meets a word of this copy sees the odd lock too: each word is a release of it.
    store_release(&m.written_lock, m.written_lock + 1)
    copy_release(&m.written, p, sizeof(Position))
    store_release(&m.written_lock, m.written_lock + 1)


cdef void read_written(Marks *m, Position *to) noexcept nogil:
    cdef uint64_t before
    while True:
        before = load_acquire(&m.written_lock)
        if before & 1:
            continue
        copy_acquire(to, &m.written, sizeof(Position))
        if load_acquire(&m.written_lock) == before:
            return


# ---------------------------------------------------------------------------------------- one job
cdef int write_all(const Io *io, int fd, const iovec *parts, int n, int64_t offset) noexcept nogil:
    cdef iovec rest[4]
    cdef int64_t wrote
    cdef int i, first = 0
    rest[0] = parts[0]
    for i in range(1, n):
        rest[i] = parts[i]
    while first < n:
        wrote = io.pwritev(io.ctx, fd, rest + first, n - first, offset)
        if wrote < 0:
            return <int>-wrote
        if wrote == 0:
            return EIO
        offset += wrote
        while first < n and <size_t>wrote >= rest[first].iov_len:
            wrote -= rest[first].iov_len
            first += 1
        if first < n:
            rest[first].iov_base = <char *>rest[first].iov_base + wrote
            rest[first].iov_len -= wrote
    return 0


cdef int write_mark(Marks *m, const Io *io, int fd) noexcept nogil:
    """The older of the two mark pages of the segment behind fd gets the last completed sync."""
    cdef char page[PAGE]
    cdef iovec part
    cdef int64_t at = PAGE * (1 + (m.sequence + 1) % 2)
    assert at != PAGE * (1 + <int64_t>m.sequence % 2), "the newest mark is never written over"
    mark_encode(page, &m.done, m.sequence + 1)
    part.iov_base = page
    part.iov_len = PAGE
    cdef int error = write_all(io, fd, &part, 1, at)
    if error == 0:
        m.sequence += 1
        m.fresh = False
    return error


cdef uint64_t pages_between(const Position *synced, const Position *to) noexcept nogil:
    """Bytes of the whole pages with something new; a new segment has its header page besides."""
    cdef bint same = synced.epoch == to.epoch
    cdef uint64_t start = (synced.offset if same else <uint64_t>SEGMENT_DATA) // PAGE * PAGE
    if to.offset <= start:
        return 0
    return (to.offset - start + PAGE - 1) // PAGE * PAGE + (0 if same else PAGE)


cdef int sync_names(Folder *folder, const Io *io) noexcept nogil:
    """0 or an errno. A sync for which the process had no file left was not begun."""
    pthread_mutex_lock(&folder.lock)
    cdef int error = EIO if folder.failed else -io.sync_dir(io.ctx, folder.path)
    folder.failed = error not in (0, EMFILE, ENFILE)
    pthread_mutex_unlock(&folder.lock)
    return error


cdef int sync(Job *job, const Io *io) noexcept nogil:
    cdef Marks *m = <Marks *>job.state
    cdef Position written
    cdef uint64_t start, epoch = m.done.epoch
    cdef bint marked
    cdef int error = 0, before = m.fd
    cdef Position done = m.done
    if job.late:
        start = io.now_us(io.ctx)
        read_written(m, &written)
        # the segments before it are synced already
        if written.epoch == job.position.epoch:
            job.position = written
            job.from_us = start
        else:                                       # the log rolled, and queued a sync of all of it
            job.kind = 0
            return 0
    assert job.position.epoch >= epoch, "syncs go on from segment to segment"
    assert memcmp(&m.done, &done, sizeof(Position)) == 0, "a mark proves what was synced before it"
    if job.position.epoch > max(epoch, load_acquire(&m.named)):     # its name is not durable yet
        error = FAILPOINT(b"flush.name") or sync_names(m.folder, io)
        if error == EMFILE or error == ENFILE:      # it was not begun
            store_release(&m.stuck, error)
    marked = m.fresh
    if marked and error == 0:
        error = write_mark(m, io, job.fd)
        if says_full(error):
            store_release(&m.stuck, error)
    if error == 0:
        start = io.now_us(io.ctx)
        error = FAILPOINT(b"flush.sync") or -io.fdatasync(io.ctx, job.fd)
        job.took_us = io.now_us(io.ctx) - start
    if error == 0 and job.size and is_truncated(io, job.fd, job.size):
        error = ENODATA                         # a store behind the end of a file may not fault
    if error == 0 and io.is_removed(io.ctx, job.fd):
        error = EIDRM
    if error == 0:
        store_release(&m.sync_bytes, m.sync_bytes + PAGE * marked
                      + pages_between(&m.done, &job.position))
        m.done = job.position
        m.fd = job.fd
        m.fresh = True
        store_release(&m.syncs, m.syncs + 1)
        count_shared(&m.took, job.took_us)
        if job.took_us > m.longest_us:
            store_release(&m.longest_us, job.took_us)
        if epoch != m.done.epoch and before >= 0:
            error = write_mark(m, io, before)       # the segment before names the new one
            m.fresh = True
            if says_full(error):                    # the sync is done again, with this mark
                m.done = done
                m.fd = before
                store_release(&m.stuck, error)
    return error


cdef bint is_truncated(const Io *io, int fd, uint64_t size) noexcept nogil:
    return 0 <= io.size(io.ctx, fd) < <int64_t>size


cdef bint hides_truncation(const Io *io, int fd, uint64_t end, uint64_t size) noexcept nogil:
    return end + PAGE > size and is_truncated(io, fd, size)


cdef bint says_full(int error) noexcept nogil:
    return error == ENOSPC or error == EDQUOT


cdef void fail(Marks *m, const Io *io, int error) noexcept nogil:
    if m.hard != NULL:
        io.remember(io.ctx, m.hard.fd, MEMO_LOST)       # this takes no disk, and no time
    store_release(&m.failed, error)


cdef void lied(HardState *h, const Io *io) noexcept nogil:
    cdef iovec part
    cdef int slot, fd, error = 0
    if h == NULL or h.told:
        return
    h.told = True
    io.remember(io.ctx, h.fd, MEMO_LOST)
    h.doubt(h.page)
    part.iov_base = h.page
    part.iov_len = PAGE
    for slot in range(2):
        if error == 0:
            error = write_all(io, h.fd, &part, 1, slot * PAGE)
        if error == 0:
            error = -io.fdatasync(io.ctx, h.fd)
    if error:
        fd = io.open(io.ctx, h.notice, O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, MODE)
        if fd >= 0:
            io.close(io.ctx, fd)


cdef int make(Job *job, const Io *io) noexcept nogil:
    """A new file whose blocks are allocated needs no sync: the log's first one completes it."""
    cdef bint allocated = False
    cdef int error = 0
    if job.old != NULL:
        error = -io.rename(io.ctx, job.old, job.path)
    else:
        job.fd = io.open(io.ctx, job.path, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW,
                         MODE)
        if job.fd < 0:
            return -job.fd
        io.own(io.ctx, job.fd, 0, 0)
    if job.least:
        error = FAILPOINT(b"prepare.write") or -io.allocate(io.ctx, job.fd, 0, job.size)
        allocated = error in (0, ENOSPC, EDQUOT, EFBIG, EIO)
        if not allocated:                           # not every file system can
            error, job.size, job.least = 0, job.least, 0
    if error == 0 and not allocated:
        error = write_zeros(job, io, job.fd)
    error = error or give_name(job, io, not allocated)
    if error:                                       # at once: the disk may be full of it
        io.unlink(io.ctx, job.path)
        if job.old != NULL:
            io.unlink(io.ctx, job.old)
        io.unlink(io.ctx, job.to)
        io.close(io.ctx, job.fd)
    return error


cdef int extend(Job *job, const Io *io) noexcept nogil:
    cdef int error = -io.allocate(io.ctx, job.fd, job.offset, job.size - job.offset)
    return error if error in (0, ENOSPC, EDQUOT, EFBIG, EIO) else write_zeros(job, io, job.fd)


cdef int give_name(const Job *job, const Io *io, bint durable) noexcept nogil:
    """`durable`: else an earlier name could come back, with records that do not belong to it."""
    cdef int error = -io.rename(io.ctx, job.path, job.to) or FAILPOINT(b"prepare.renamed")
    return sync_names(<Folder *>job.folder, io) if durable and error == 0 else error


cdef int fill(Job *job, const Io *io) noexcept nogil:
    """It opens the file for itself. The kernel tells a failed sync once to each who has a file
    open, and the flusher has to hear of it too if the log takes the file meanwhile."""
    cdef int fd, error = sync_names(<Folder *>job.folder, io) if job.folder != NULL else 0
    if error:
        job.folder = NULL
        return 0 if error == EMFILE or error == ENFILE else error
    fd = io.open(io.ctx, job.path, O_WRONLY | O_CLOEXEC | O_NOFOLLOW, 0)
    if fd < 0:
        return 0                                    # it reads as zeros all the same
    error = write_zeros(job, io, fd)
    io.close(io.ctx, fd)
    return error


cdef int write_zeros(Job *job, const Io *io, int fd) noexcept nogil:
    """From offset to size: later writes and syncs then change no metadata of the file."""
    cdef iovec part
    cdef uint64_t at = job.offset
    cdef int error = 0
    part.iov_base = BLANK
    while at < job.size and error == 0:
        part.iov_len = ZEROS if job.size - at > ZEROS else job.size - at
        if not add_acq_rel(&job.claim, CLAIM_WRITING) & CLAIM_TAKEN:
            error = FAILPOINT(b"prepare.write") or write_all(io, fd, &part, 1, at)
        if add_acq_rel(&job.claim, -<int>CLAIM_WRITING) & CLAIM_TAKEN:
            break
        at += part.iov_len
        if error == 0 and (at % PACE == 0 or at == job.size):
            error = -io.fdatasync(io.ctx, fd)
    return error


cdef int read_all(Job *job, const Io *io) noexcept nogil:
    cdef size_t got = 0
    cdef int64_t n
    while got < job.iov[0].iov_len:
        n = io.pread(io.ctx, job.fd, <char *>job.iov[0].iov_base + got, job.iov[0].iov_len - got,
                     job.offset + got)
        if n < 0:
            return <int>-n
        if n == 0:
            return EIO
        got += n
    return 0


cdef inline bint is_in_order(const Job *job) noexcept nogil:
    """One of both slots is good at any time. True also for jobs that write none."""
    cdef const Marks *m = <const Marks *>job.state
    if not job.kind & JOB_META or m == NULL or m.hard == NULL:
        return True
    return (memcmp(m.hard.page, job.iov[0].iov_base, PAGE) == 0) == (job.offset == PAGE)


cdef void run(Job *job, const Io *io) noexcept nogil:
    cdef Marks *m = <Marks *>job.state
    job.error = <int>(load_acquire(&m.failed) or load_acquire(&m.stuck)) if m != NULL else 0
    assert job.error or is_in_order(job), "a save writes slot 0, then the same into slot 1"
    if job.error == 0 and job.kind & JOB_WRITE and job.position.offset and hides_truncation(
            io, job.fd, job.position.offset, job.size):
        job.error = ENODATA
    if job.error == 0 and job.kind & (JOB_WRITE | JOB_META):
        job.error = FAILPOINT(b"flush.write") or write_all(
            io, job.fd, job.iov, job.parts, job.offset)
        if m != NULL and says_full(job.error):
            store_release(&m.stuck, job.error)
    if job.error == 0 and job.kind & JOB_META:
        job.error = -io.fdatasync(io.ctx, job.fd) or FAILPOINT(b"meta.slot")
        if m != NULL and m.hard != NULL:
            memcpy(m.hard.page, job.iov[0].iov_base, PAGE)
    if job.error == 0 and job.kind & JOB_SYNC:
        job.error = ((sync(job, io) or FAILPOINT(b"flush.synced")) if m != NULL
                     else -io.fdatasync(io.ctx, job.fd))
    # a sync behind it would cover what is not there
    if m != NULL and job.error and load_acquire(&m.stuck) == 0:
        if load_acquire(&m.failed) == 0:
            fail(m, io, job.error)
        lied(m.hard, io)
        assert m.hard == NULL or m.hard.told, "the next start hears of what failed"
    assert m == NULL or job.error == 0 or m.failed or m.stuck, "nothing goes on behind what failed"
    if job.kind & JOB_MAKE:
        job.error = make(job, io)
    if job.kind & JOB_EXTEND:
        job.error = extend(job, io)
    if job.kind & JOB_ZEROS:
        job.error = fill(job, io)
    if job.kind & JOB_NAME:
        job.error = give_name(job, io, True)
    if job.kind & JOB_READ:
        job.error = read_all(job, io)
    if job.kind & JOB_REMOVE:                   # one that stays does no harm
        FAILPOINT(b"log.remove")
        io.discard(io.ctx, job.path, job.fd)
    if job.kind & JOB_UNMAP:
        io.unmap(io.ctx, <Mapping *>job.owned)
    if job.kind & JOB_FREE:
        job.release(job.owner)
        job.release = NULL


cdef int refresh(Marks *m, const Io *io) noexcept nogil:
    cdef int error
    if not m.fresh or m.fd < 0 or load_acquire(&m.failed):
        return 0
    error = write_mark(m, io, m.fd)
    if says_full(error):                            # what it says is proven by the records too
        return 0
    error = error or -io.fdatasync(io.ctx, m.fd)
    if error:
        fail(m, io, error)
        lied(m.hard, io)
    return error
