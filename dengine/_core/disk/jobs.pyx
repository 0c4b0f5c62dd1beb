"""Runs disk jobs (writes, syncs, watermarks, file management) without the GIL. See jobs.pxd."""
from libc.errno cimport EDQUOT, EFBIG, EIDRM, EIO, EMFILE, ENFILE, ENODATA, ENOENT, ENOSPC
from libc.string cimport memcmp, memcpy, memset

from dengine._core.base.crc cimport crc32c
from dengine._core.base.fault cimport FAILPOINT
from dengine._core.base.histogram cimport count_shared
from dengine._core.base.interfaces cimport (CACHE_LOST, CLAIM_TAKEN, CLAIM_WRITING, JOB_CREATE,
                                            JOB_EXTEND, JOB_FREE, JOB_META, JOB_READ, JOB_REMOVE,
                                            JOB_RENAME, JOB_SYNC, JOB_UNMAP, JOB_WRITE, JOB_ZEROS,
                                            O_CLOEXEC, O_CREAT, O_NOFOLLOW, O_RDWR, O_TRUNC,
                                            O_WRONLY, Mapping)
from dengine._core.base.native cimport (add_acq_rel, copy_acquire, copy_release, load_acquire,
                                        store_release)

cdef enum:
    MARK_MAGIC = 0x6B72616D     # "mark"
    MODE = 0o600
    # Bytes of zeros per write. Larger writes create large folios, which slow down small writes.
    ZEROS = 16 << 10
    PACE = 1 << 20              # bytes of zeros per sync, which bounds the delay to log syncs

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


cdef void publish(SyncState *m, const Position *p) noexcept nogil:
    # Each word is stored with release, so a reader that sees any of them also sees the odd lock.
    store_release(&m.written_lock, m.written_lock + 1)
    copy_release(&m.written, p, sizeof(Position))
    store_release(&m.written_lock, m.written_lock + 1)


cdef void read_written(SyncState *m, Position *to) noexcept nogil:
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


cdef int write_mark(SyncState *m, const Io *io, int fd) noexcept nogil:
    """Record the last completed sync in the older watermark page of the segment `fd`."""
    cdef char page[PAGE]
    cdef iovec part
    cdef int64_t at = PAGE * (1 + (m.sequence + 1) % 2)
    cdef int64_t newest_at = PAGE * (1 + m.sequence % 2)
    if at == newest_at:
        return violated(m, "the newest watermark is never overwritten")
    mark_encode(page, &m.done, m.sequence + 1)
    part.iov_base = page
    part.iov_len = PAGE
    cdef int error = write_all(io, fd, &part, 1, at)
    if error == 0:
        m.sequence += 1
        m.fresh = False
    return error


cdef uint64_t pages_between(const Position *synced, const Position *to) noexcept nogil:
    """Return the bytes of the pages dirtied between two positions, including a new header."""
    cdef bint same = synced.epoch == to.epoch
    cdef uint64_t start = (synced.offset if same else <uint64_t>SEGMENT_DATA) // PAGE * PAGE
    if to.offset <= start:
        return 0
    return (to.offset - start + PAGE - 1) // PAGE * PAGE + (0 if same else PAGE)


cdef int sync_directory(LogDirectory *log_dir, const Io *io) noexcept nogil:
    """Sync the log directory and return 0 or an errno. A failure to open it is not final."""
    pthread_mutex_lock(&log_dir.lock)
    cdef int error = EIO if log_dir.failed else -io.sync_dir(io.ctx, log_dir.path)
    log_dir.failed = error not in (0, EMFILE, ENFILE, ENOENT)
    pthread_mutex_unlock(&log_dir.lock)
    return error


cdef int sync(Job *job, const Io *io) noexcept nogil:
    cdef SyncState *m = <SyncState *>job.state
    cdef Position written
    cdef uint64_t start, epoch = m.done.epoch
    cdef bint marked
    cdef int error = 0, before = m.fd
    cdef Position done = m.done
    if job.late:
        start = io.now_us(io.ctx)
        read_written(m, &written)
        # Earlier segments are already synced.
        if written.epoch == job.position.epoch:
            job.position = written
            job.from_us = start
        else:
            # The log has moved on to a new segment, and has queued a full sync of this one. This
            # job has nothing left to do.
            job.kind = 0
            return 0
    if job.position.epoch < epoch:
        return violated(m, "segments are synced in order")
    if memcmp(&m.done, &done, sizeof(Position)):
        return violated(m, "a watermark covers only completed syncs")
    # The name of a new segment may not be durable yet.
    if job.position.epoch > max(epoch, load_acquire(&m.dir_synced_epoch)):
        error = FAILPOINT(b"flush.name") or sync_directory(m.log_dir, io)
        # Without a descriptor, the directory's sync never started, so it is safe to retry.
        if error == EMFILE or error == ENFILE:
            store_release(&m.stuck, error)
    marked = m.fresh
    if marked and error == 0:
        error = write_mark(m, io, job.fd)
        if is_disk_full(error):
            store_release(&m.stuck, error)
    if error == 0:
        start = io.now_us(io.ctx)
        error = FAILPOINT(b"flush.sync") or -io.fdatasync(io.ctx, job.fd)
        job.took_us = io.now_us(io.ctx) - start
    if error == 0 and job.size and is_truncated(io, job.fd, job.size):
        # Another program has truncated the file. A store past its end through the mapping need not
        # fault, so this check is the only sign that records were lost.
        error = ENODATA
    if error == ENOENT or (error == 0 and io.is_removed(io.ctx, job.fd)):
        # The file has been deleted. The driver writes it again from the open descriptor.
        error = EIDRM
        store_release(&m.stuck, error)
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
            # The previous segment gets a watermark that points into the new one, so that recovery
            # notices if the new file is lost.
            error = write_mark(m, io, before)
            m.fresh = True
            # If there is no space for that watermark, the whole sync is repeated later.
            if is_disk_full(error):
                m.done = done
                m.fd = before
                store_release(&m.stuck, error)
    return error


cdef bint is_truncated(const Io *io, int fd, uint64_t size) noexcept nogil:
    return 0 <= io.size(io.ctx, fd) < <int64_t>size


cdef bint hides_truncation(const Io *io, int fd, uint64_t end, uint64_t size) noexcept nogil:
    return end + PAGE > size and is_truncated(io, fd, size)


cdef bint is_disk_full(int error) noexcept nogil:
    return error == ENOSPC or error == EDQUOT


cdef void fail(SyncState *m, const Io *io, int error) noexcept nogil:
    if m.hard != NULL:
        # The cache state is kept in memory only, so setting it cannot block on the failed disk.
        io.set_cache_state(io.ctx, m.hard.fd, CACHE_LOST)
    store_release(&m.failed, error)


cdef int violated(SyncState *m, const char *rule) noexcept nogil:
    """Stop all later I/O and return an errno. Log.check_flusher then raises InvariantError."""
    m.violated = rule
    store_release(&m.failed, ENOTRECOVERABLE)
    return ENOTRECOVERABLE


cdef void persist_failure(HardState *h, const Io *io) noexcept nogil:
    cdef iovec part
    cdef int slot, fd, error = 0
    if h == NULL or h.failure_saved:
        return
    h.failure_saved = True
    io.set_cache_state(io.ctx, h.fd, CACHE_LOST)
    h.set_recovering(h.page)
    part.iov_base = h.page
    part.iov_len = PAGE
    for slot in range(2):
        if error == 0:
            error = write_all(io, h.fd, &part, 1, slot * PAGE)
        if error == 0:
            error = -io.fdatasync(io.ctx, h.fd)
    if error:
        fd = io.open(io.ctx, h.marker, O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, MODE)
        if fd >= 0:
            io.close(io.ctx, fd)


cdef int create_file(Job *job, const Io *io) noexcept nogil:
    """Create a file. If its blocks can be preallocated, syncing is left to the log's first sync."""
    cdef bint allocated = False
    cdef int error = 0
    if job.old != NULL:
        error = -io.rename(io.ctx, job.old, job.path)
    else:
        job.fd = io.open(io.ctx, job.path, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW,
                         MODE)
        if job.fd < 0:
            return -job.fd
        io.unshare(io.ctx, job.fd, 0, 0)
    if job.fallback_size:
        error = FAILPOINT(b"prepare.write") or -io.allocate(io.ctx, job.fd, 0, job.size)
        allocated = error in (0, ENOSPC, EDQUOT, EFBIG, EIO)
        # Any other error means that this file system does not support allocation.
        if not allocated:
            error = 0
            job.size = job.fallback_size
            job.fallback_size = 0
    if error == 0 and not allocated:
        error = write_zeros(job, io, job.fd)
    error = error or rename_file(job, io, not allocated)
    if error:                                       # clean up now: it may be filling the disk
        io.unlink(io.ctx, job.path)
        if job.old != NULL:
            io.unlink(io.ctx, job.old)
        io.unlink(io.ctx, job.to)
        io.close(io.ctx, job.fd)
    return error


cdef int extend(Job *job, const Io *io) noexcept nogil:
    cdef int error = -io.allocate(io.ctx, job.fd, job.offset, job.size - job.offset)
    return error if error in (0, ENOSPC, EDQUOT, EFBIG, EIO) else write_zeros(job, io, job.fd)


cdef int rename_file(const Job *job, const Io *io, bint durable) noexcept nogil:
    """Rename a file. Unless `durable`, a crash may restore the old name over the new records."""
    cdef int error = -io.rename(io.ctx, job.path, job.to) or FAILPOINT(b"prepare.renamed")
    return sync_directory(<LogDirectory *>job.log_dir, io) if durable and error == 0 else error


cdef int zero_fill(Job *job, const Io *io) noexcept nogil:
    """Zero-fill a file through a separate descriptor.

    The kernel reports a failed sync once per open file, and the flusher must see the error too if
    the log takes the file in the meantime.
    """
    cdef int fd
    cdef int error = sync_directory(<LogDirectory *>job.log_dir, io) if job.log_dir != NULL else 0
    if error:
        job.log_dir = NULL
        return 0 if error == EMFILE or error == ENFILE else error
    fd = io.open(io.ctx, job.path, O_WRONLY | O_CLOEXEC | O_NOFOLLOW, 0)
    if fd < 0:
        # Zero-filling only makes later syncs cheaper. The allocated file reads as zeros anyway.
        return 0
    error = write_zeros(job, io, fd)
    io.close(io.ctx, fd)
    return error


cdef int write_zeros(Job *job, const Io *io, int fd) noexcept nogil:
    """Write zeros from `offset` to `size`, so that later writes and syncs change no metadata."""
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
    """Check that a meta write leaves one valid slot at all times. True for other jobs."""
    cdef const SyncState *m = <const SyncState *>job.state
    if not job.kind & JOB_META or m == NULL or m.hard == NULL:
        return True
    return (memcmp(m.hard.page, job.iov[0].iov_base, PAGE) == 0) == (job.offset == PAGE)


cdef void run(Job *job, const Io *io) noexcept nogil:
    cdef SyncState *m = <SyncState *>job.state
    job.error = <int>(load_acquire(&m.failed) or load_acquire(&m.stuck)) if m != NULL else 0
    if job.error == 0 and not is_in_order(job):
        job.error = violated(m, "the hard state is written to slot 0, and then to slot 1")
    if job.error == 0 and job.kind & JOB_WRITE and job.position.offset and hides_truncation(
            io, job.fd, job.position.offset, job.size):
        job.error = ENODATA
    if job.error == 0 and job.kind & (JOB_WRITE | JOB_META):
        job.error = FAILPOINT(b"flush.write") or write_all(
            io, job.fd, job.iov, job.parts, job.offset)
        if m != NULL and is_disk_full(job.error):
            store_release(&m.stuck, job.error)
    if job.error == 0 and job.kind & JOB_META:
        job.error = -io.fdatasync(io.ctx, job.fd) or FAILPOINT(b"meta.slot")
        if m != NULL and m.hard != NULL:
            memcpy(m.hard.page, job.iov[0].iov_base, PAGE)
    if job.error == 0 and job.kind & JOB_SYNC:
        job.error = ((sync(job, io) or FAILPOINT(b"flush.synced")) if m != NULL
                     else -io.fdatasync(io.ctx, job.fd))
    # Stop after an error: a later sync would claim to cover data that is missing.
    if m != NULL and job.error and load_acquire(&m.stuck) == 0:
        if load_acquire(&m.failed) == 0:
            fail(m, io, job.error)
        if job.error != ENOTRECOVERABLE:        # a violated invariant has lost no data
            persist_failure(m.hard, io)
    if m != NULL and job.error and not (load_acquire(&m.failed) or load_acquire(&m.stuck)):
        job.error = violated(m, "a failed write or sync stops all later ones")
    if job.kind & JOB_CREATE:
        job.error = create_file(job, io)
    if job.kind & JOB_EXTEND:
        job.error = extend(job, io)
    if job.kind & JOB_ZEROS:
        job.error = zero_fill(job, io)
    if job.kind & JOB_RENAME:
        job.error = rename_file(job, io, True)
    if job.kind & JOB_READ:
        job.error = read_all(job, io)
    if job.kind & JOB_REMOVE:                   # errors are ignored: a leftover file is harmless
        FAILPOINT(b"log.remove")
        io.discard(io.ctx, job.path, job.fd)
    if job.kind & JOB_UNMAP:
        io.unmap(io.ctx, <Mapping *>job.owned)
    if job.kind & JOB_FREE:
        job.release(job.owner)
        job.release = NULL


cdef int refresh_mark(SyncState *m, const Io *io) noexcept nogil:
    cdef int error
    if not m.fresh or m.fd < 0 or load_acquire(&m.failed):
        return 0
    error = write_mark(m, io, m.fd)
    if is_disk_full(error):                         # the records are valid without the watermark
        return 0
    error = error or -io.fdatasync(io.ctx, m.fd)
    if error:
        fail(m, io, error)
        persist_failure(m.hard, io)
    return error
