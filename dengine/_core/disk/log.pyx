"""Appends to the log and tracks what is written and synced. See log.pxd.

The driver appends records and calls `write` once per batch. In MemFirst it writes them itself
unless the batch is large. In DiskFirst the flusher writes and syncs. For startup, see recovery.pyx.
"""
cimport cython
from libc.errno cimport EIDRM, ENODATA
from libc.stdlib cimport calloc, free
from libc.string cimport memcmp, memcpy

from dengine._core.base.fault cimport FAILPOINT
from dengine._core.base.interfaces cimport (DISK_FIRST, JOB_SYNC, JOB_WRITE, MEM_FIRST, PAGE,
                                            SPACE_AMPLE, SPACE_RESERVE, SPACE_SPENT, iovec,
                                            unlikely)
from dengine._core.base.invariant cimport invariant
from dengine._core.base.memory cimport grown
from dengine._core.base.native cimport load_acquire, store_release
from dengine._core.base.stopwatch cimport coarse_us
from dengine._core.disk.jobs cimport (ENOTRECOVERABLE, SEGMENT_DATA, hides_truncation, is_disk_full,
                                      is_truncated, publish, refresh_mark, write_all)
from dengine._core.disk.record cimport ENTRY_CONFIG, ENTRY_NOOP, Record, record_encode
from dengine._core.disk.recovery cimport remove_stale, repair
from dengine._core.disk.segments cimport header_encode, measure, offset_of, segment_add_record

from dengine.errors import InvariantError

cdef enum:
    RESERVE_NOOPS = 64 << 10    # bytes of the reserve kept for the no-ops of later terms
    NEW_TERM = 4096             # bytes for a new leader's first no-op and configuration
    WRITE_MAPPED = 16 << 10     # bytes; one pwrite costs less than the faults of a larger batch
    WRITE_INLINE = 512 << 10    # bytes; larger batches go to the flusher even in MemFirst

cdef enum:
    TAIL_FIRST = 64 << 10       # initial capacity of a tail, in bytes
    TAIL_MAX_IDLE = 4 << 20     # a larger buffer is freed once its records are written
    SLOTS = 16                  # jobs that one write may submit

cdef char ZEROS[PAGE]


@cython.final
cdef class Log:
    def __cinit__(self):
        self.must_roll = True
        self.sync_state.fd = -1

    def __dealloc__(self):
        cdef Tail *t = self.oldest
        cdef Tail *next
        while t != NULL:
            next = t.next
            tail_free(t)
            t = next
        tail_free(self.spare)

    cdef int open(self, RecoveredLog found) except -1:
        self.segments = found.segments
        self.prealloc = self.segments.prealloc
        self.io = self.segments.io
        self.last = self.written = self.synced = found.last
        self.last_term = found.last_term
        self.last_crc = found.last_crc
        self.sync_state.sequence = found.sequence
        self.sync_state.log_dir = &self.prealloc.log_dir
        return 0

    cdef int activate(self, RecoveredLog found) except -1:
        cdef Segment *s = self.segments.active()
        cdef Position end
        if s != NULL:
            if repair(found):
                self.must_roll = False
                self.open_tail(s)
            self.end_of(s, found.commit, &end)
            self.sync_state.done = self.sync_state.written = end
            self.sync_state.fd = s.fd
            self.sync_state.fresh = True
            self.synced_epoch = s.epoch
        # A stale file may hold the newest watermark, or be the segment that it names. A new
        # watermark must be on disk before such a file is removed.
        if found.stale:
            self.prealloc.check(refresh_mark(&self.sync_state, self.io), "synced")
        return remove_stale(found)

    cdef void end_of(self, const Segment *s, uint64_t commit, Position *to) noexcept:
        """Set `to` to the end of the log, which must be fully synced."""
        to.epoch = s.epoch
        to.offset = s.end
        to.index = self.last
        to.term = self.last_term
        to.commit = commit
        to.crc = self.last_crc
        to.shared = self.shared

    cdef int close(self) except -1:
        return self.segments.close() if self.segments is not None else 0

    cdef uint64_t first(self) noexcept:
        return self.segments.live[0].first if self.segments.count else self.last + 1

    # ----------------------------------------------------------------------------------- append
    cdef uint64_t append(self, uint64_t term, uint8_t kind, const char *payload,
                         size_t n) except 0:
        cdef size_t size = padded(RECORD_HEADER + n)
        cdef char *at = self.reserve_record(size)
        cdef uint32_t crc = record_encode(at, term, self.last + 1, kind, payload, n, self.last_crc)
        self.appended(size, term, crc)
        if kind == ENTRY_NOOP or kind == ENTRY_CONFIG:
            self.track_noop()
        return self.last

    cdef int append_record(self, const char *record) except -1:
        cdef const Record *r = <const Record *>record
        cdef size_t size = padded(r.length)
        if unlikely(r.index != self.last + 1):
            raise InvariantError(f"record {r.index} appended after {self.last}")
        memcpy(self.reserve_record(size), record, size)
        self.appended(size, r.term, r.crc)
        if r.kind == ENTRY_NOOP or r.kind == ENTRY_CONFIG:
            self.track_noop()
        return 0

    cdef void track_noop(self) noexcept:
        if self.noop <= self.synced:
            self.first_noop = self.last
        self.noop = self.last

    cdef char *reserve_record(self, size_t size) except NULL:
        """Return space for one record at the end of the tail, rolling to a new segment if full."""
        cdef Tail *t = self.filling
        if not fits_in_active(self, size):
            self.roll(size)
            t = self.filling
        elif t.in_flight:
            self.open_tail(t.segment)
            t = self.filling
        elif t.written == t.size:               # fully written: reuse the buffer
            t.offset += t.size
            t.size = 0
            t.written = 0
            if unlikely(t.capacity > TAIL_MAX_IDLE):
                free(t.data)
                t.data = NULL
                t.capacity = 0
        if unlikely(t.size + size > t.capacity):
            t.data = <char *>grown(t.data, t.size + size, &t.capacity, 1, TAIL_FIRST)
        return t.data + t.size

    cdef int appended(self, size_t size, uint64_t term, uint32_t crc) except -1:
        cdef Tail *t = self.filling
        segment_add_record(t.segment, t.segment.end)
        t.segment.end += size
        t.size += size
        invariant(t.segment.end <= t.segment.size, "a record fits in its segment")
        invariant(term >= self.last_term, "the terms in the log never decrease")
        self.last += 1
        self.last_term = term
        self.last_crc = crc
        t.last = self.last
        t.term = term
        t.crc = crc
        return 0

    cdef int roll(self, size_t size) except -1:
        """Switch to the next segment. Its header is written with its first batch."""
        cdef Segment *s = self.segments.roll_to(size, self.last, self.last_term, self.last_crc)
        cdef char *page
        store_release(&self.sync_state.dir_synced_epoch, self.prealloc.dir_synced_epoch)
        self.must_roll = False
        self.open_tail(s)
        page = <char *>calloc(1, PAGE)
        if page == NULL:
            raise MemoryError
        header_encode(page, s, self.segments.cluster, self.segments.incarnation)
        self.filling.page = page
        return 0

    cdef int open_tail(self, Segment *s) except -1:
        cdef Tail *t = self.spare
        self.spare = NULL
        if t == NULL:
            t = <Tail *>calloc(1, sizeof(Tail))
            if t == NULL:
                raise MemoryError
        t.segment = s
        t.offset = s.end
        t.size = 0
        t.written = 0
        t.last = 0
        t.in_flight = False
        # A reused tail still has its header page if no record ever followed that header.
        free(t.page)
        t.page = NULL
        t.next = NULL
        if self.oldest == NULL:
            self.oldest = t
        else:
            self.filling.next = t
        self.filling = t
        return 0

    # --------------------------------------------------------------------------------- truncate
    cdef int truncate(self, uint64_t to) except -1:
        """Discard entries after `to`. Opens a new segment, so no valid record is overwritten."""
        self.discard_after(to)
        return self.roll(0)

    cdef bint retract(self) except -1:
        cdef Tail *t = self.oldest
        while t != NULL and t.written == t.size:
            t = t.next
        if t == NULL or self.noop > self.written or may_be_in_file(self.io, t):
            return False
        self.discard_after(self.written)
        # The first dropped record may be partly in the file, so continue in a new segment.
        self.must_roll = True
        return True

    cdef int discard_after(self, uint64_t to) except -1:
        cdef uint32_t crc = self.crc_at(to)
        cdef uint64_t term = self.term_of(to)
        cdef Tail *t
        cdef uint64_t end
        self.segments.truncate(to)
        t = self.oldest
        while t != NULL:
            # Cut the discarded records out of the buffer, so that they are never written.
            if not t.in_flight and t.last > to:
                end = t.segment.end if t.segment.count else t.offset
                t.size = end - t.offset if end > t.offset else 0
                if t.written > t.size:
                    t.written = t.size
                if t.size == 0:
                    free(t.page)
                    t.page = NULL
                t.last = to
                t.term = term
                t.crc = crc
            t = t.next
        self.last = to
        self.last_crc = crc
        self.last_term = term
        self.written = min(self.written, to)
        self.synced = min(self.synced, to)
        if self.synced == to:
            self.unsynced_us = 0
        invariant(self.synced <= self.written <= self.last,
                  "truncated entries count as neither written nor synced")
        # The newest no-op was discarded, but an older one may remain and still be unsynced.
        if self.noop > to:
            self.noop = to if self.first_noop <= to else 0
        return 0

    cdef uint64_t term_of(self, uint64_t index) except? 0:
        cdef Segment *s
        if index == 0:
            return 0
        s = self.segments.containing(index)
        if s == NULL:
            return self.segments.live[0].anchor_term
        return (<const Record *>self.record(index)).term

    # ---------------------------------------------------------------------------------- compact
    cdef bint compact(self, uint64_t to, uint64_t needed, uint64_t spare) except -1:
        cdef uint64_t bytes = 0
        cdef Segment *s
        cdef int _, n = 0
        cdef bint removed = False
        while n + 1 < self.segments.count and self.segments.live[n + 1].first <= to + 1:
            bytes += self.segments.live[n].size
            n += 1
        for _ in range(n):
            s = self.segments.live[0]
            # The flusher may still use the file of the newest sync, and the tail serves reads.
            if (s.epoch >= self.synced_epoch or not self.segments.background.has_slots(SLOTS)
                    or (self.oldest != NULL and self.oldest.segment.epoch <= s.epoch)):
                break
            if self.segments.live[1].first - 1 > needed and bytes <= spare:
                break
            bytes -= s.size
            if self.prealloc.full:
                self.prealloc.retry_us = 0      # space is being freed: retry now
            invariant(self.segments.live[1].first <= to + 1,
                      "a snapshot covers every removed entry")
            invariant(s.epoch < self.synced_epoch, "no watermark refers to a removed segment")
            self.segments.drop_oldest()
            removed = True
        return removed

    cdef int restart(self, uint64_t index, uint64_t term, uint32_t crc) except -1:
        cdef Tail *t
        while self.oldest != NULL:
            t = self.oldest
            self.oldest = t.next
            invariant(not t.in_flight, "discarded records are not being written")
            tail_free(t)
        self.filling = NULL
        while self.segments.count:
            self.segments.drop_newest()
        self.last = self.written = self.synced = index
        self.last_term = term
        self.last_crc = crc
        self.noop = self.first_noop = self.unsynced_us = 0
        self.must_roll = True
        return 0

    # ------------------------------------------------------------------------------------ write
    cdef int write(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1:
        cdef Tail *t = self.oldest
        cdef size_t size = 0
        if not flusher.has_slots(SLOTS):
            return 0
        while t != NULL:
            if t.in_flight:
                # Tails must reach the file in order, so the later ones wait for this one.
                return 0
            size += t.size - t.written
            t = t.next
        if unlikely(self.skipped) and self.sync_skipped(flusher, commit, now_us):
            return 0
        if size == 0:
            if self.strategy == MEM_FIRST and self.written > self.synced:
                return self.request_sync(flusher, commit, now_us)
            # Dead files are only removed after the next watermark. On an idle node or a full disk,
            # no write will trigger one, so request a sync.
            if (unlikely(self.segments.dead_count) and flusher.is_drained()
                    and self.marked_epoch < self.synced_epoch == self.sync_state.written.epoch):
                return self.request_sync(flusher, commit, now_us)
            return 0
        if self.unsynced_us == 0:
            self.unsynced_us = now_us
        if unlikely(self.prealloc.overwriting or self.prealloc.renaming):
            return 0
        if self.strategy == DISK_FIRST or size > WRITE_INLINE:
            return self.submit(flusher, commit, now_us)
        t = self.oldest
        # Each pass may need two job slots: one for sync_before_roll and one for request_sync.
        while t != NULL and flusher.has_slots(2):
            if t.size > t.written:
                if unlikely(t.page != NULL):
                    self.sync_before_roll(flusher, t, commit, now_us)
                if unlikely(not self.write_inline(t, commit, now_us)):
                    return 0
            t = t.next
        self.retire()
        return self.request_sync(flusher, commit, now_us)

    cdef int unshare(self) except -1:
        """Errors are ignored: if the disk is full, later writes will report it."""
        cdef Segment *s = self.segments.active()
        if s != NULL:
            self.io.unshare(self.io.ctx, s.fd, 0, s.size)
        if self.prealloc.prepared != NULL:
            self.io.unshare(self.io.ctx, self.prealloc.prepared.fd, 0, self.prealloc.prepared.size)
        return 0

    cdef bint is_stuck(self, Worker flusher, uint64_t now_us) except -1:
        if load_acquire(&self.sync_state.stuck) == 0:
            return False
        if now_us < self.prealloc.retry_us or not flusher.is_drained():
            return True
        if load_acquire(&self.sync_state.stuck) == EIDRM and not self.segments.rewrite_missing(
                self.synced_epoch):
            return True
        store_release(&self.sync_state.stuck, 0)
        return False

    cdef int failed(self, int error) except -1:
        """Handle a write error. If the disk is full, the same range is rewritten later; none of
        it has been acknowledged."""
        if not is_disk_full(error):
            self.prealloc.check(error, "written")
        store_release(&self.sync_state.stuck, error)
        return self.prealloc.on_shortage(error, "written", True)

    cdef int write_records(self, const Tail *t, uint64_t now_us) noexcept:
        """Return 0 or an errno. A fault in the mapping has no errno, so fall back to pwrite, after
        checking for a truncated file, where pwrite would succeed."""
        cdef Segment *s = t.segment
        cdef iovec parts[2]
        if likely(s.map.at != NULL and t.size - t.written <= WRITE_MAPPED):
            if likely(self.io.store(self.io.ctx, &s.map, t.offset + t.written, t.data + t.written,
                                    t.size - t.written, now_us) == 0):
                return 0
            if is_truncated(self.io, s.fd, s.size):
                return ENODATA
        if hides_truncation(self.io, s.fd, t.offset + t.size, s.size):
            return ENODATA
        return write_all(self.io, s.fd, parts, unwritten(t, parts), t.offset + t.written)

    cdef bint write_inline(self, Tail *t, uint64_t commit, uint64_t now_us) except -1:
        cdef iovec part
        cdef int error
        cdef Position p
        cdef uint64_t start = coarse_us(self.io)
        if t.page != NULL:                      # the header goes first
            part.iov_base = t.page
            part.iov_len = PAGE
            error = write_all(self.io, t.segment.fd, &part, 1, 0)
            if unlikely(error):
                return self.failed(error)
        error = FAILPOINT(b"log.write") or self.write_records(t, now_us)
        if unlikely(error):
            return self.failed(error)
        # The header is freed only after the records are written, since a retry must rewrite it.
        if unlikely(t.page != NULL):
            free(t.page)
            t.page = NULL
        self.prealloc.blocked_us += coarse_us(self.io) - start
        self.bytes_written += t.size - t.written
        t.written = t.size
        self.written = t.last
        self.position(t, commit, &p)
        publish(&self.sync_state, &p)
        return True

    cdef int submit(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1:
        """Submit one job per tail, in order. DiskFirst syncs each before writing the next."""
        cdef Tail *t = self.oldest
        cdef Job *job
        # A tail needs up to three jobs: the previous segment's sync, the header and the records.
        while t != NULL and flusher.has_slots(3):
            if t.size > t.written:
                self.sync_before_roll(flusher, t, commit, now_us)
                # The header gets a job of its own, since it is not adjacent to the records.
                if t.page != NULL:
                    job = flusher.slot()
                    job.kind = JOB_WRITE
                    job.fd = t.segment.fd
                    job.iov[0].iov_base = t.page
                    job.iov[0].iov_len = PAGE
                    job.parts = 1
                    flusher.submit()
                job = flusher.slot()
                job.kind = JOB_WRITE
                if self.strategy == DISK_FIRST:
                    job.kind |= JOB_SYNC
                job.fd = t.segment.fd
                job.parts = unwritten(t, job.iov)
                job.offset = t.offset + t.written
                job.size = t.segment.size
                job.owner = t
                job.from_us = now_us
                self.position(t, commit, &job.position)
                t.in_flight = True
                flusher.submit()
            t = t.next
        return 0

    cdef int sync_before_roll(self, Worker flusher, Tail *t, uint64_t commit,
                              uint64_t now_us) except -1:
        """In MemFirst, sync the previous segment before the first batch of a new one."""
        cdef Position before = self.sync_state.written
        cdef Tail *earlier = self.oldest
        cdef Segment *s
        cdef Job *job
        if t.page == NULL or self.strategy == DISK_FIRST:
            return 0
        # Earlier tails of this batch are submitted but not written yet. The sync must cover them.
        while earlier != t:
            if earlier.size > earlier.written:
                self.position(earlier, commit, &before)
            earlier = earlier.next
        s = self.segments.segment_of(before.epoch)
        # No sync is needed if a truncation has removed that segment, or if it is already synced.
        if s == NULL or before.index <= self.synced:
            return 0
        # A later segment has been synced, so this one was too. The later one was then truncated.
        if before.epoch < self.synced_epoch:
            return 0
        job = flusher.slot()
        job.kind = JOB_SYNC
        job.fd = s.fd
        job.size = s.size
        job.from_us = now_us
        job.position = before
        flusher.submit()
        return 0

    cdef int sync_skipped(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1:
        """In MemFirst, redo syncs before a roll that had no space for their watermark.

        Segments are synced one at a time and in order. Return 1 while other writes must wait.
        """
        cdef Segment *s = self.segments.containing(self.synced + 1)
        cdef Job *job
        if s == NULL or s.epoch >= self.sync_state.written.epoch:
            self.skipped = False
            return 0
        if flusher.is_drained():
            job = flusher.slot()
            job.kind = JOB_SYNC
            job.fd = s.fd
            job.from_us = self.unsynced_us or now_us
            job.position.epoch = s.epoch
            job.position.offset = s.end
            job.position.index = s.first + s.count - 1
            job.position.term = self.term_of(job.position.index)
            job.position.crc = self.crc_at(job.position.index)
            job.position.commit = min(commit, job.position.index)
            job.position.shared = self.shared
            flusher.submit()
        return 1

    cdef int request_sync(self, Worker flusher, uint64_t commit, uint64_t now_us) except -1:
        """In MemFirst, make sure that a sync is queued and not yet started for unsynced data."""
        cdef bint urgent = (self.noop > self.synced or self.interval_us == 0
                            or self.written - self.synced >= self.threshold)
        cdef Job *job
        cdef Segment *s
        if (self.late and self.late_epoch == self.sync_state.written.epoch
                and not flusher.has_started(self.late)):
            if urgent:
                flusher.hurry()
            return 0
        s = self.segments.segment_of(self.sync_state.written.epoch)
        if s == NULL:
            return 0
        job = flusher.slot()
        job.kind = JOB_SYNC
        job.late = True
        job.fd = s.fd
        job.size = s.size
        job.not_before_us = now_us if urgent else now_us + self.interval_us
        job.from_us = now_us
        job.position = self.sync_state.written
        # A delayed sync covers only this segment, so its epoch is recorded with it.
        self.late_epoch = self.sync_state.written.epoch
        self.late = flusher.submit()
        return 0

    cdef int finished(self, const Job *job, uint64_t now_us) except -1:
        cdef Tail *t = <Tail *>job.owner
        cdef uint64_t index = job.position.index
        if unlikely(job.error and load_acquire(&self.sync_state.stuck)):
            if t != NULL:
                t.in_flight = False
            self.skipped |= job.kind == JOB_SYNC
            return self.prealloc.on_shortage(job.error, "written", True)
        self.prealloc.check(job.error, "synced" if job.kind & JOB_SYNC else "written")
        invariant(job.error == 0, "a failed write or sync does not count")
        if index:
            index = min(index, self.segments.live_until(job.position.epoch))
        invariant(index <= min(self.last, job.position.index),
                  "a write or sync counts only for the entries that it covered")
        if job.kind & JOB_WRITE and t != NULL:
            t.in_flight = False
            t.written = t.size
            free(t.page)
            t.page = NULL
            self.bytes_written += job.iov[0].iov_len
            if index > self.written:
                self.written = index
            if self.segments.segment_of(job.position.epoch) != NULL:
                publish(&self.sync_state, &job.position)
            self.retire()
        if job.kind & JOB_SYNC:
            invariant(is_next(self, job), "segments are synced in order")
            if self.synced_epoch == job.position.epoch:
                self.marked_epoch = job.position.epoch
            self.synced_epoch = job.position.epoch
            if index > self.synced:
                self.synced = index
            self.unsynced_us = job.from_us if self.last > self.synced else 0
        invariant(self.synced <= self.written <= self.last,
                  "an entry is written before it is synced")
        return 0

    cdef int check_flusher(self) except -1:
        if load_acquire(&self.sync_state.failed) == ENOTRECOVERABLE and self.sync_state.violated:
            invariant(False, self.sync_state.violated)
        return 0

    cdef bint can_append(self, size_t size, bint cut) except -1:
        cdef Preallocator prealloc = self.prealloc
        if likely(not prealloc.full):
            if likely(not cut and fits_in_active(self, size)) or self.has_space_for(size, cut):
                return True
            if prealloc.ensure_prepared(size, self.segments.active()):
                return True
        return self.has_space_for(size, cut) and load_acquire(&self.sync_state.stuck) == 0

    cdef bint can_append_urgent(self, size_t size, bint cut) except -1:
        if load_acquire(&self.sync_state.stuck):
            return False
        if not self.has_space_for(size, cut):
            self.prealloc.overdraw(size + RESERVE_NOOPS)
        return self.has_space_for(size, cut)

    cdef bint has_space_for(self, size_t size, bint cut) noexcept:
        """Return whether the existing files can hold `size` bytes plus later no-ops."""
        cdef Preallocator prealloc = self.prealloc
        cdef const Segment *active = self.segments.active()
        cdef uint64_t here = 0, next = 0, last = 0
        cdef uint64_t noops = 0 if size <= SMALL else RESERVE_NOOPS
        if not cut and active != NULL and not self.must_roll:
            here = active.size - active.end
        if prealloc.reserve != NULL:
            next = last = prealloc.reserve.size - SEGMENT_DATA
        if prealloc.prepared != NULL:
            next = prealloc.prepared.size - SEGMENT_DATA
        if prealloc.prepared != NULL and prealloc.reserve != NULL:
            return size <= max(here, next) or size + noops <= last
        return size + noops <= max(here, next) or (size <= here and noops <= next)

    cdef DiskSpace update_disk_space(self) except? SPACE_NONE:
        cdef Preallocator prealloc = self.prealloc
        cdef bint stuck = load_acquire(&self.sync_state.stuck) != 0
        if (prealloc.full and prealloc.prepared != NULL and prealloc.reserve != NULL
                and self.written == self.last and not stuck):
            # Both files exist, so the log was full only because an overwrite had failed.
            prealloc.full = False
        assert prealloc.full or prealloc.reserve != NULL, "the reserve must exist unless full"
        if not prealloc.full:
            return SPACE_AMPLE
        if stuck:
            return SPACE_NONE
        return SPACE_RESERVE if self.has_space_for(NEW_TERM, False) else SPACE_SPENT

    cdef uint64_t durable(self, uint64_t now_us) except? 0:
        cdef uint64_t index
        if self.strategy == DISK_FIRST:
            return self.synced
        index = self.written
        # No-ops and configurations count only once they are synced, even in MemFirst. Otherwise a
        # power failure could make this node forget that other voters exist.
        if self.noop > self.synced:
            index = min(index, max(self.first_noop - 1, self.synced))
        if self.unsynced_us and now_us > self.unsynced_us + self.max_unflushed_us:
            index = min(index, self.synced)
        invariant(index <= self.written, "only a written entry counts as durable")
        invariant(index <= self.synced or self.noop <= self.synced or index < self.first_noop,
                  "a no-op counts as durable only once it is synced")
        invariant(index <= self.synced or self.unsynced_us == 0
                  or (now_us <= self.unsynced_us + self.max_unflushed_us),
                  "an entry whose sync is overdue does not count as durable")
        return index

    cdef void position(self, const Tail *t, uint64_t commit, Position *to) noexcept:
        to.epoch = t.segment.epoch
        to.offset = t.offset + t.size
        to.index = t.last
        to.term = t.term
        to.crc = t.crc
        to.shared = self.shared
        to.commit = min(commit, t.last)

    cdef void retire(self) noexcept:
        """Drop fully written tails, except the newest of them, which serves reads."""
        cdef Tail *t
        while (self.oldest.next != NULL and self.oldest.written == self.oldest.size
               and not self.oldest.in_flight and not self.oldest.next.in_flight
               and self.oldest.next.written == self.oldest.next.size):
            t = self.oldest
            self.oldest = t.next
            if self.spare == NULL and t.capacity <= WRITE_INLINE:
                self.spare = t
            else:
                tail_free(t)

    # ------------------------------------------------------------------------------------ reads
    cdef char *in_memory(self, Segment *s, uint64_t offset, size_t *left) noexcept:
        """Return the bytes at `offset`, or NULL if only on disk. Set `left` to their length."""
        cdef Tail *t = self.oldest
        cdef uint64_t limit = s.end
        while t != NULL:
            if t.segment == s and t.size:
                if t.offset <= offset < t.offset + t.size:
                    left[0] = t.offset + t.size - offset
                    return t.data + (offset - t.offset)
                if t.offset > offset and t.offset < limit:
                    limit = t.offset
            t = t.next
        left[0] = limit - offset
        return self.segments.find_slice(s, offset, left)

    cdef size_t locate(self, uint64_t first, uint64_t last, size_t max_bytes, int *fd,
                       int64_t *offset, uint64_t *count) except? 0:
        last = max(first, min(last, self.written))
        invariant(last == first or last <= self.written, "only written records are read from disk")
        return self.segments.locate(first, last, max_bytes, fd, offset, count)

    cdef size_t span(self, uint64_t first, uint64_t last, size_t max_bytes, const char **at,
                     uint64_t *count) noexcept:
        cdef Segment *s = self.segments.containing(first)
        cdef size_t left, size
        if s == NULL:
            return 0
        at[0] = self.in_memory(s, offset_of(s, first), &left)
        if at[0] == NULL and not self.segments.is_recent(s):
            return 0
        size = measure(s, first, last, min(left, max_bytes), count)
        if at[0] == NULL:
            at[0] = self.segments.read_slice(s, first, size)
        return size if at[0] != NULL else 0

    cdef const char *record(self, uint64_t index) except NULL:
        cdef const Tail *t = self.filling
        # Fast path: the record is the only one in the newest tail.
        if (t != NULL and t.size and t.last == index
                and (<const Record *>t.data).index == index):
            return t.data
        return self.find_record(index)

    cdef const char *find_record(self, uint64_t index) except NULL:
        cdef Segment *s = self.segments.containing(index)
        cdef size_t left
        cdef char *at
        if unlikely(s == NULL):
            raise InvariantError(f"entry {index} is not in the log, which ends at {self.last}")
        at = self.in_memory(s, offset_of(s, index), &left)
        if at == NULL:
            return self.segments.from_file(s, index, self.written)
        return at

    cdef uint32_t crc_at(self, uint64_t index) except? 0xFFFFFFFF:
        cdef Segment *s
        cdef size_t left
        cdef char *at
        if index == self.last:
            return self.last_crc
        s = self.segments.containing(index)
        if s == NULL:
            return self.segments.crc_at(index)
        # Common case: replication continues from the end of the last written batch.
        if index == self.sync_state.written.index and s.epoch == self.sync_state.written.epoch:
            return self.sync_state.written.crc
        at = self.in_memory(s, offset_of(s, index), &left)
        if at != NULL:
            return (<const Record *>at).crc
        return self.segments.crc_at(index)


cdef inline bint is_next(Log log, const Job *job) noexcept:
    """Return whether this sync continues from the synced index and targets the right file."""
    cdef const Segment *s = log.segments.segment_of(job.position.epoch)
    return s == NULL or (s.fd == job.fd and s.first <= log.synced + 1)


cdef inline int unwritten(const Tail *t, iovec *parts) noexcept:
    """Fill `parts` with the tail's unwritten records and return the number of parts.

    If the records start a new page, pad it with zeros. The kernel need not read a page that is
    written whole, even if it was evicted from the cache.
    """
    cdef uint64_t begin = t.offset + t.written, end = t.offset + t.size
    cdef uint64_t page = (end - 1) // PAGE * PAGE
    parts[0].iov_base = t.data + t.written
    parts[0].iov_len = end - begin
    if begin > page or end == page + PAGE:
        return 1
    parts[1].iov_base = ZEROS
    parts[1].iov_len = page + PAGE - end
    return 2


cdef bint may_be_in_file(const Io *io, const Tail *t) noexcept:
    """Return False only if the file certainly lacks some byte of the first unwritten record."""
    cdef char page[PAGE]
    cdef size_t at = t.written, n
    cdef size_t end = at + (<const Record *>(t.data + at)).length
    while at < end:
        n = min(<size_t>PAGE, end - at)
        if io.pread(io.ctx, t.segment.fd, page, n, t.offset + at) != <int64_t>n:
            return True
        if memcmp(page, t.data + at, n):
            return False
        at += n
    return True


cdef void tail_free(Tail *t) noexcept:
    if t != NULL:
        free(t.data)
        free(t.page)
        free(t)
