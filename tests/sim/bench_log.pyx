"""Test harnesses that drive the log and the hard state step by step, as the driver does.

They run on a simulated Disk, or on real files if `disk` is None. The workers have no threads until
`start` is called.
"""
import os

from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memset
from libc.stdlib cimport free

from dengine._core.base.interfaces cimport (CLAIM_WRITING, JOB_META, JOB_SYNC, JOB_WRITE, JOB_ZEROS,
                                            PAGE, Io, Job)
from dengine._core.base.fields cimport padded
from dengine._core.base.kernel cimport kernel
from dengine._core.base.native cimport load_acquire
from dengine._core.disk.hard_state cimport Meta
from dengine._core.disk.jobs cimport SyncState, persist_failure, refresh_mark
from dengine._core.disk.log cimport Log, has_file_for
from dengine._core.disk.record cimport Record
from dengine._core.disk.recovery cimport Base, RecoveredLog, recover
from dengine._core.disk.segments cimport Segments
from dengine._core.disk.worker cimport Worker
from dengine._core.raft.terms cimport Terms
from tests.sim.disk cimport Disk

from dengine.errors import CorruptionError

cdef enum:
    IDLE_US = 10000
    WAIT_US = 10000000


cdef RecoveredLog find(Segments segments, list names):
    """Recover the log of a node that has no snapshot."""
    cdef Base base
    memset(&base, 0, sizeof(base))
    return recover(segments, names, &base, 0, NULL, None)


def found(Disk disk not None, str directory="log") -> RecoveredLog:
    """Run only the recovery scan, and return its result."""
    cdef Segments segments = Segments()
    segments.open(&disk.io, directory.encode(), 7, 9, 1 << 14, Worker())
    cdef RecoveredLog result = find(segments, disk.names(directory))
    segments.close()
    return result


def discard(bytes path not None, int fd=-1) -> int:
    """Remove a real file the way a worker does."""
    return kernel().discard(NULL, path, fd)


cdef class LogBench:
    """An open log with its workers. After a simulated crash, drop it instead of closing it."""
    cdef readonly Disk disk
    cdef const Io *io
    cdef Log log
    cdef Worker flusher
    cdef Worker background
    cdef readonly RecoveredLog found
    cdef str directory

    def __init__(self, Disk disk, str directory="log", *, int strategy=0, int segment_bytes=1 << 14,
                 int threshold=100, int interval_us=20000, int max_unflushed_us=200000,
                 uint64_t cluster=7, uint64_t incarnation=9, bint single_node=True, int mmap=1,
                 int first=0):
        self.disk = disk
        self.io = kernel() if disk is None else &disk.io
        self.directory = directory
        self.flusher = Worker()
        self.background = Worker()
        self.log = Log()
        self.log.strategy = strategy
        self.log.threshold = threshold
        self.log.interval_us = interval_us
        self.log.max_unflushed_us = max_unflushed_us
        self.flusher.open(self.io, &self.log.sync_state, IDLE_US)
        self.background.open(self.io, NULL, 0)
        cdef Segments segments = Segments()
        segments.open(self.io, directory.encode(), cluster, incarnation, segment_bytes,
                      self.background)
        segments.prealloc.grow(first // 2)        # the size of a new log's first segment
        self.found = find(segments, sorted(os.listdir(directory)) if disk is None else
                          disk.names(directory))
        self.log.open(self.found)
        if single_node and self.found.corrupt:
            raise CorruptionError(self.found.fault)
        self.log.activate(self.found)
        segments.begin_mapping(mmap)

    # ------------------------------------------------------------------------------- changes
    def append(self, uint64_t term, uint8_t kind, bytes payload not None) -> int:
        return self.log.append(term, kind, payload, len(payload))

    def append_record(self, bytes record not None):
        self.log.append_record(record)

    def cut(self, uint64_t to):
        self.log.truncate(to)

    def write(self, uint64_t commit=0):
        """Write the appended entries, inline or as jobs, and plan the next segment."""
        self.log.write(self.flusher, commit, self.io.now_us(self.io.ctx))
        self.log.segments.plan()

    def run(self, int n=1 << 30) -> int:
        """Run up to n flusher jobs, and return how many ran."""
        cdef int i
        for i in range(n):
            if not self.flusher.run_one():
                return i
        return n

    def run_preparer(self) -> int:
        """Run one allocator job or, if there is none, one background job."""
        return self.log.prealloc.allocator.run_one() or self.background.run_one()

    def write_zeros(self, bint inside):
        """Pretend that the background worker is entering or leaving a write of zeros."""
        self.log.prealloc.zeroing.claim += CLAIM_WRITING if inside else -<int>CLAIM_WRITING

    def has_file_for(self, size_t payload) -> bool:
        return has_file_for(self.log, payload)

    def takes(self, size_t size, bint cut=False) -> bool:
        return self.log.can_append(size, cut)

    def retract(self) -> bool:
        return self.log.retract()

    def keep_reserve(self):
        self.log.prealloc.open_reserve()

    def is_stuck(self) -> bool:
        return self.log.is_stuck(self.flusher, self.io.now_us(self.io.ctx))

    def reap(self) -> int:
        """Process the jobs that the workers have finished, and return their number."""
        cdef Job *job = self.flusher.take()
        cdef uint64_t now = self.io.now_us(self.io.ctx)
        cdef int n = 0
        while job != NULL:
            self.log.finished(job, now)
            self.flusher.free_slot()
            n += 1
            job = self.flusher.take()
        if load_acquire(&self.flusher.ring.failed):
            self.log.prealloc.check(<int>self.flusher.ring.failed, "synced")
        self.log.prealloc.reap()
        job = self.background.take()
        while job != NULL:
            if job.kind & JOB_ZEROS:
                self.log.prealloc.on_zeroed(job)
            self.background.free_slot()
            n += 1
            job = self.background.take()
        return n

    def settle(self, uint64_t commit=0):
        """Write and sync all entries and update the watermarks, as a clean shutdown does."""
        while self.log.synced < self.log.last:
            self.write(commit)
            self.flusher.hurry()
            self.finish_jobs()
        self.refresh()

    def finish_jobs(self, uint64_t but=0):
        """Wait for the flusher's jobs, except the newest `but`, and reap them.

        If the flusher has no thread, run all its jobs here.
        """
        cdef uint64_t number = self.flusher.ring.head - but
        if self.flusher.started:
            with nogil:
                self.flusher.wait(number, WAIT_US)
        else:
            self.run()
        self.reap()

    def refresh(self) -> int:
        """Write the watermark of the last sync, as an idle flusher does."""
        return refresh_mark(&self.log.sync_state, self.io)

    def start(self, int event_fd=-1):
        self.flusher.start("flusher", event_fd)
        self.background.start("background", -1)
        self.log.prealloc.allocator.start("allocator", -1)

    def stop(self):
        self.flusher.stop()
        self.background.stop()
        self.log.prealloc.allocator.stop()

    def bury(self):
        self.log.segments.remove_dead(self.log.marked_epoch)

    def hurry(self):
        self.flusher.hurry()

    def close(self):
        self.stop()
        self.log.close()

    # --------------------------------------------------------------------------------- state
    def durable(self) -> int:
        return self.log.durable(self.io.now_us(self.io.ctx))

    @property
    def last(self) -> int:
        return self.log.last

    @property
    def last_term(self) -> int:
        return self.log.last_term

    @property
    def last_crc(self) -> int:
        return self.log.last_crc

    @property
    def written(self) -> int:
        return self.log.written

    @property
    def synced(self) -> int:
        return self.log.synced

    @property
    def stalls(self) -> int:
        return self.log.prealloc.stalls

    @property
    def full(self) -> bool:
        return self.log.prealloc.full

    @property
    def unsynced_us(self) -> int:
        return self.log.unsynced_us

    @property
    def jobs(self) -> int:
        """The number of pending flusher jobs."""
        return self.flusher.ring.head - load_acquire(&self.flusher.ring.done)

    @property
    def next_job(self) -> tuple | None:
        """(kind, late, index, epoch) of the oldest pending job."""
        if not self.jobs:
            return None
        cdef Job *job = &self.flusher.ring.jobs[self.flusher.ring.done % 64]
        return job.kind, bool(job.late), job.position.index, job.position.epoch

    @property
    def terms(self) -> Terms:
        return self.found.terms

    @property
    def segments(self) -> list[tuple[int, int, int, int, int]]:
        """(epoch, size, first, count, end) of the live segments."""
        cdef Segments all = self.log.segments
        return [(all.live[i].epoch, all.live[i].size, all.live[i].first, all.live[i].count,
                 all.live[i].end) for i in range(all.count)]

    @property
    def tails(self) -> int:
        """The number of tail buffers in memory."""
        cdef int n = 0
        t = self.log.oldest
        while t != NULL:
            n += 1
            t = t.next
        return n

    # --------------------------------------------------------------------------------- reads
    def record(self, uint64_t index) -> bytes:
        """The record with its padding."""
        cdef const char *at = self.log.record(index)
        return at[:padded((<const Record *>at).length)]

    def records(self) -> list[bytes]:
        cdef uint64_t first = self.segments[0][2] if self.log.segments.count else 1
        return [self.record(i) for i in range(first, self.log.last + 1)]

    def crc_at(self, uint64_t index) -> int:
        return self.log.crc_at(index)

    def span(self, uint64_t first, uint64_t last, size_t max_bytes) -> tuple[bytes, int] | None:
        """Return (bytes, record count) for a range in memory, or None."""
        cdef const char *at
        cdef uint64_t count
        cdef size_t n = self.log.span(first, last, max_bytes, &at, &count)
        return (at[:n], count) if n else None

    def place(self, uint64_t first, uint64_t last, size_t max_bytes):
        """Return (epoch, offset, size, record count) for a range in its file, or None."""
        cdef int fd, i
        cdef int64_t offset
        cdef uint64_t count
        cdef size_t n = self.log.locate(first, last, max_bytes, &fd, &offset, &count)
        for i in range(self.log.segments.count):
            if n and self.log.segments.live[i].fd == fd:
                return self.log.segments.live[i].epoch, offset, n, count
        return None


cdef class MetaBench:
    """The file `meta`, saved one job at a time with the same jobs that a node submits."""
    cdef readonly Disk disk
    cdef Meta meta
    cdef SyncState marks
    cdef Worker flusher
    cdef readonly uint64_t version
    cdef readonly uint64_t saved        # newest version that messages may rely on

    def __init__(self, Disk disk not None, str directory="node", *, bint create=False,
                 uint64_t cluster=7, uint64_t node=1, uint64_t incarnation=9,
                 bytes boot_id=bytes(16), bint mem_first=False):
        self.disk = disk
        self.meta = Meta()
        self.flusher = Worker()
        self.marks.fd = -1
        self.marks.hard = &self.meta.hard
        self.flusher.open(&disk.io, &self.marks, 0)
        if create:
            self.meta.create(&disk.io, directory.encode(), cluster, node, incarnation, boot_id,
                             mem_first)
        else:
            self.meta.open(&disk.io, directory.encode())

    def __dealloc__(self):
        cdef uint64_t i
        if self.flusher is not None:
            for i in range(self.flusher.ring.taken, self.flusher.ring.head):
                free(self.flusher.ring.jobs[i % 64].owner)

    def save(self, uint64_t term, uint64_t vote) -> int:
        """Submit both writes. Return the version that `saved` reaches once the save is durable."""
        cdef char *page = self.meta.page(term, vote)
        cdef Job *job
        cdef int slot
        self.version += 1
        for slot in range(2):
            job = self.flusher.slot()
            job.kind = JOB_META
            job.fd = self.meta.fd
            job.iov[0].iov_base = page
            job.iov[0].iov_len = PAGE
            job.parts = 1
            job.offset = slot * PAGE
            job.version = self.version
            job.owner = page if slot else NULL
            self.flusher.submit()
        return self.version

    def run(self) -> int:
        """Run one job and return its errno."""
        cdef Job *job
        cdef int error = 0
        self.flusher.run_one()
        job = self.flusher.take()
        if job == NULL:
            return 0
        error = job.error
        if job.owner != NULL:
            free(job.owner)
        elif error == 0:
            self.saved = job.version
        self.flusher.free_slot()
        return error

    def save_now(self):
        self.meta.save_now()

    def begin(self, bytes boot_id not None, bint mem_first):
        self.meta.begin(boot_id, mem_first, True)

    def doubt(self):
        self.meta.mark_recovering()

    def end(self, uint64_t known=0):
        self.meta.end(known)

    def lie(self):
        """Record a failed sync of the log for the next start, as the flusher does."""
        persist_failure(self.marks.hard, &self.disk.io)

    def close(self):
        self.meta.close()

    @property
    def state(self) -> dict[str, int]:
        return {"cluster": self.meta.state.cluster, "node": self.meta.state.node,
                "incarnation": self.meta.state.incarnation, "term": self.meta.state.term,
                "vote": self.meta.state.vote, "sequence": self.meta.state.sequence,
                "dirty": self.meta.state.dirty, "doubt": self.meta.state.recovering,
                "known": self.meta.state.known}


WRITE, SYNC = JOB_WRITE, JOB_SYNC
