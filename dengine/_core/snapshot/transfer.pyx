"""Sends and receives snapshots piece by piece. See transfer.pxd."""
from libc.errno cimport EDQUOT, ENOSPC
from libc.stdlib cimport malloc
from libc.string cimport memcpy, memset, strerror

from dengine._core.base.fault cimport FAILPOINT
from dengine._core.base.interfaces cimport (JOB_READ, JOB_SYNC, JOB_WRITE, O_CLOEXEC, O_CREAT,
                                            O_NOFOLLOW, O_RDONLY, O_RDWR, O_TRUNC, PAGE)
from dengine._core.base.invariant cimport invariant
from dengine._core.raft.wire cimport PIECE
from dengine._core.snapshot.file cimport SNAPSHOT_RETRY_US, SNAPSHOT_SYNC, SnapshotHeader
from dengine._core.snapshot.window cimport MAX_WINDOW, PieceRequest, note_arrival, request_for
from dengine._core.store.kv cimport DetachedKV, free_detached_kv

import re
from os import fsdecode

from dengine._core.snapshot.file import snapshot_name
from dengine.errors import CorruptionError, FormatError, StorageError

cdef enum:
    PIECE_EVERY_US = 2500       # pacing while the log is being written: 100 MB/s
    CATCH_UP_US = 20000         # of that pacing is made up for, as steps may be so far apart
    PIECE_RETRY_US = 1000000    # minimum request timeout; allows for a slow disk
    SPACE_RETRY_US = 1000000    # interval between checks whether an offered snapshot fits


PART = ".part"                  # suffix of a partially received snapshot
PART_NAME = re.compile(r"[0-9a-f]{16}\.snap\.part")

cdef enum:
    MODE = 0o600
    TIMEOUT_FACTOR = 4          # timeout as a multiple of the last piece's time, for slow links
    WAIT_US = 30000000          # maximum request timeout


cdef class Loader(Work):
    cpdef bint step(self) except -1:
        if self.only_verify and self.kv is not None:
            self.abandon_store()
        if self.reader is None:
            self.begin()
            return True
        try:
            if self.reader.step():
                return True
        except FormatError:
            raise
        # The file is damaged or unreadable, so the transfer has to start over.
        except StorageError:
            self.discard()
            raise
        self.publish()
        return False

    cdef int begin(self) except -1:
        """Open the file, sync it (data received before a restart may be unsynced) and evict it
        from the page cache, so that verification reads the disk."""
        cdef SnapshotReader reader = SnapshotReader()
        cdef SnapshotHeader *h = &reader.header
        cdef int error = 0
        self.kv = None if self.only_verify else KV()
        try:
            reader.open(self.io, self.temporary, self.kv)
            self.reader = reader
            with nogil:
                error = -self.io.fdatasync(self.io.ctx, reader.fd)
                if error == 0:
                    error = -self.io.drop(self.io.ctx, reader.fd, 0, reader.size)
            # After a failed sync, the file's contents on disk are undefined.
            if error:
                self.discard()
            self.check(error, "synced")
            if (h.index != self.offer.index or h.term != self.offer.term
                    or h.last_crc != self.offer.last_crc or h.cluster != self.cluster):
                raise CorruptionError(f"{fsdecode(self.temporary)} is not the snapshot that the "
                                      "leader offered")
        except CorruptionError:
            self.discard()
            raise
        return 0

    cdef int abandon_store(self) except -1:
        """Free what was loaded so far, and start over."""
        cdef DetachedKV *storage = self.kv.detach_storage()
        self.close()
        self.kv = None
        self.reader = None
        with nogil:
            free_detached_kv(storage)
        return 0

    cdef int load(self) except -1:
        self.kv = KV()
        self.reader = SnapshotReader()
        self.reader.open(self.io, self.directory + b"/" + snapshot_name(self.offer.index).encode(),
                         self.kv)
        try:
            while self.reader.step():
                pass
        finally:
            self.reader.close()
        return 0

    cdef int discard(self) except -1:
        """Delete the received file."""
        cdef const char *temporary = self.temporary
        with nogil:
            self.io.unlink(self.io.ctx, temporary)
        return 0

    cdef int publish(self) except -1:
        """Rename the file durably, which must happen before the log it replaces is removed."""
        cdef bytes path = self.directory + b"/" + snapshot_name(self.offer.index).encode()
        cdef const char *name = path
        cdef const char *temporary = self.temporary
        cdef const char *directory = self.directory
        cdef int error
        self.reader.close()
        with nogil:
            error = FAILPOINT(b"transfer.rename") or -self.io.rename(self.io.ctx, temporary, name)
            if error == 0:
                error = (FAILPOINT(b"transfer.renamed")
                         or -self.io.sync_dir(self.io.ctx, directory))
        self.check(error, "renamed")
        self.complete = True
        return 0

    cdef int check(self, int error, str what) except -1:
        if error:
            raise StorageError(f"{fsdecode(self.temporary)} could not be {what}: "
                               f"{strerror(error).decode()}; will retry; free up space or repair "
                               "the disk")
        return 0

    cpdef int close(self) except -1:
        if self.reader is not None:
            self.reader.close()
        return 0


cdef class Transfer:
    def __cinit__(self):
        cdef int i
        self.fd = -1
        self.unwritten = []
        self.wait_us = PIECE_RETRY_US
        for i in range(MAX_MEMBERS):
            self.sources[i].fd = -1

    cdef int open(self, const Io *io, bytes directory, list names, uint64_t cluster,
                  Worker background) except -1:
        self.io = io
        self.directory = directory
        self.cluster = cluster
        self.background = background
        self.parts = [n for n in names if PART_NAME.fullmatch(n)]
        return 0

    cdef int close(self) except -1:
        for fd in [self.sources[i].fd for i in range(MAX_MEMBERS)] + [self.fd]:
            if fd >= 0:
                self.io.close(self.io.ctx, fd)
        return 0

    cdef int close_file(self, int fd) except -1:
        """Close in the background if possible: closing an unlinked file frees it, which is slow."""
        if fd >= 0 and self.background.has_slots(1):
            self.background.close(fd)
        elif fd >= 0:
            self.io.close(self.io.ctx, fd)
        return 0

    # -------------------------------------------------------------------------------- the leader
    cdef int on_request(self, int slot, uint64_t number, const PieceFields *request,
                        uint64_t now_us) noexcept:
        cdef Source *s = &self.sources[slot]
        s.requested_us = now_us
        if self.requesting >> slot & 1 and s.number == number and continues(s, request):
            s.queued += 1
            return 0
        if s.number != number:
            s.sent = 0
        elif s.sent >= 2 and request.offset == 0:
            # The follower has received this file twice and starts over again. One retry may be due
            # to the network, but two suggest that the file is damaged.
            self.mark_unusable(request)
        s.number = number
        s.queued = 0
        s.request = request[0]
        s.request.bytes = NULL                          # a request has no data
        self.requesting |= <uint32_t>1 << slot
        return 0

    cdef int mark_unusable(self, const PieceFields *request) noexcept:
        self.unusable.index = request.index
        self.unusable.header_crc = request.header_crc
        return 0

    cdef int serve(self, uint64_t now_us, uint64_t last) except -2:
        """Reading a piece costs as much as many writes, so pace pieces while the log is growing."""
        cdef int slot = self.served_slot
        cdef Source *s
        if now_us < self.next_us and last != self.last:
            return -1
        for _ in range(MAX_MEMBERS):
            slot = (slot + 1) % MAX_MEMBERS
            s = &self.sources[slot]
            if not self.requesting >> slot & 1 or s.reading or not self.background.has_slots(1):
                continue
            self.served_slot = slot
            self.last = last
            self.next_us = now_us + PIECE_EVERY_US - min(
                now_us - min(self.next_us, now_us), <uint64_t>CATCH_UP_US)
            exists = self.read(slot)
            if exists and s.queued:
                s.queued -= 1
                s.request.offset += PIECE
            else:
                self.requesting &= ~(<uint32_t>1 << slot)
            return -1 if exists else slot
        return -1

    cdef bint read(self, int slot) except -1:
        """Start reading the requested piece. Return False if the file does not exist."""
        cdef Source *s = &self.sources[slot]
        cdef Piece *p
        cdef Job *job
        cdef uint64_t size
        if not self.find(slot) or s.request.offset >= s.size:
            return False
        size = min(<uint64_t>PIECE, s.size - s.request.offset)
        p = <Piece *>malloc(sizeof(Piece) + size)
        if p == NULL:
            raise MemoryError
        p.slot = slot
        p.number = s.number
        p.index = s.index
        p.header_crc = s.header_crc
        p.offset = s.request.offset
        p.size = size
        job = self.background.slot()
        job.kind = JOB_READ
        job.tag = TRANSFER
        job.fd = s.fd
        job.offset = p.offset
        job.iov[0].iov_base = p.bytes
        job.iov[0].iov_len = size
        job.owned = p
        s.reading = True
        self.background.submit()
        return True

    cdef bint find(self, int slot) except -1:
        """Open the requested file and return whether that succeeded. It may then be unlinked."""
        cdef Source *s = &self.sources[slot]
        cdef SnapshotHeader h
        cdef int64_t size
        cdef bytes path
        if s.index != s.request.index or s.header_crc != s.request.header_crc:
            self.close_source(slot)
        if s.fd >= 0:
            return True
        path = self.directory + b"/" + snapshot_name(s.request.index).encode()
        s.fd = self.io.open(self.io.ctx, path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW, 0)
        size = self.io.size(self.io.ctx, s.fd) if s.fd >= 0 else -1
        if (size < <int64_t>PAGE
                or self.io.pread(self.io.ctx, s.fd, &h, sizeof(h), 0) != sizeof(h)
                or h.crc != s.request.header_crc):
            # The file is missing or unreadable, or it has the same index but is not the file that
            # the follower began to fetch from another node.
            self.mark_unusable(&s.request)
            self.close_source(slot)
            return False
        s.index = s.request.index
        s.header_crc = h.crc
        s.size = <uint64_t>size
        return True

    cdef Piece *on_read(self, const Job *job) except? NULL:
        cdef Piece *p = <Piece *>job.owned
        self.sources[p.slot].reading = False
        if p.offset + p.size == self.sources[p.slot].size:
            self.sources[p.slot].sent += 1
        if job.error:
            self.mark_unusable(&self.sources[p.slot].request)
            self.close_source(p.slot)
        return NULL if job.error else p

    cdef int close_source(self, int slot) except -1:
        cdef Source *s = &self.sources[slot]
        if s.reading:
            return 0
        self.close_file(s.fd)
        s.fd = -1
        s.index = 0
        s.sent = 0
        return 0

    # ------------------------------------------------------------------------------ the follower
    cdef bytes part(self, uint64_t index):
        return self.directory + b"/" + (snapshot_name(index) + PART).encode()

    cdef int reconnected(self) noexcept:
        self.due_us = 0
        self.wait_us = PIECE_RETRY_US
        return 0

    cdef bint on_offer(self, const Offer *offer, uint64_t commit, uint64_t now_us) except -1:
        cdef int error
        if now_us < self.retry_us or self.loader is not None or self.writing:
            return False
        if self.offer.index <= commit:
            self.reset()
            error = self.begin(offer)
            if self.failed(error, now_us) and error == ENOSPC:
                self.retry_us = now_us + SPACE_RETRY_US
        # A piece may still be waiting to be written, if the worker had no room for it.
        self.write_next()
        if self.arrived == self.offer.size or now_us < self.due_us:
            return False
        if self.due_us == 0:
            memset(&self.window, 0, sizeof(self.window))
        self.window.pieces = 1
        self.requested = self.arrived
        self.due_us = now_us + self.wait_us
        self.wait_us = min(2 * self.wait_us, <uint64_t>WAIT_US)
        return True

    cdef int64_t next_request(self, uint64_t now_us) noexcept:
        cdef uint64_t offset = self.requested
        cdef uint64_t in_flight = (offset - self.arrived) // PIECE
        cdef PieceRequest *request = request_for(&self.window, offset)
        if (offset >= self.offer.size or offset - self.written >= MAX_WINDOW * PIECE
                or in_flight >= self.window.pieces):
            return -1
        if request.in_flight == 0:              # a slow piece is timed from its first request
            request.sent_us = now_us
            request.in_flight = in_flight + 1
        # This request may have been held up by the local disk, so the leader gets time to respond.
        if in_flight == 0:
            self.due_us = max(self.due_us, now_us + self.wait_us // 2)
        self.requested += PIECE
        return <int64_t>offset

    cdef int begin(self, const Offer *offer) except -1:
        """Resume or create the offered file's .part and remove others. Return 0 or an errno."""
        cdef str own = snapshot_name(offer.index) + PART
        invariant(self.loader is None and not self.writing,
                  "only one snapshot is received at a time")
        for name in self.parts:
            if name != own and self.background.has_slots(1):
                self.background.remove(self.directory + b"/" + name.encode(), -1)
        self.parts = [own]
        self.offer = offer[0]
        self.fd = self.io.open(self.io.ctx, self.part(offer.index),
                               O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, MODE)
        if self.fd < 0:
            return -self.fd
        self.written = self.arrived = self.requested = self.resume_offset()
        # There is nothing to resume, so truncate whatever another node may have sent before.
        if self.written == 0:
            self.io.close(self.io.ctx, self.fd)
            self.fd = self.io.open(self.io.ctx, self.part(offer.index),
                                   O_RDWR | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, MODE)
            if self.fd < 0:
                return -self.fd
        return 0 if self.has_space is None or self.has_space(offer.size - self.written) else ENOSPC

    cdef uint64_t resume_offset(self) noexcept:
        """Return how many bytes of the offered file the .part file already holds."""
        cdef SnapshotHeader h
        cdef int64_t size = self.io.size(self.io.ctx, self.fd)
        if size < PAGE or self.io.pread(self.io.ctx, self.fd, &h, sizeof(h), 0) != sizeof(h):
            return 0
        if h.crc != self.offer.header_crc or h.index != self.offer.index:
            return 0
        return min(<uint64_t>size, self.offer.size)

    cdef object on_piece(self, uint64_t index, uint32_t header_crc, uint64_t offset,
                         const char *bytes, size_t n, uint64_t now_us):
        cdef uint64_t took_us
        if (index != self.offer.index or header_crc != self.offer.header_crc or self.fd < 0
                or offset != self.arrived or offset == self.offer.size
                or len(self.unwritten) >= MAX_WINDOW):
            # Ignore a piece that is a duplicate, follows a lost one, or was never requested.
            return None
        if n == 0:
            # An empty piece means that the sender's file is gone. The local file cannot be closed
            # during a write, so in that case the piece is requested again and handled later.
            if self.writing:
                self.reconnected()
            else:
                self.reset()
            return None
        if n > PIECE or n > self.offer.size - self.arrived:
            return "a snapshot piece with an unexpected length"
        self.unwritten.append(bytes[:n])
        self.arrived += n
        self.requested = max(self.requested, self.arrived)
        took_us = note_arrival(&self.window, offset, now_us)
        self.wait_us = min(max(<uint64_t>PIECE_RETRY_US, TIMEOUT_FACTOR * took_us),
                           <uint64_t>WAIT_US)
        self.due_us = now_us + self.wait_us
        self.write_next()
        return None

    cdef int write_next(self) except -1:
        """One write at a time: a later one that succeeded after a failure would leave a hole."""
        if self.writing or not self.unwritten or not self.background.has_slots(1):
            return 0
        cdef bytes piece = self.unwritten.pop(0)
        cdef size_t n = len(piece)
        cdef char *copy = <char *>malloc(n)
        cdef Job *job
        if copy == NULL:
            raise MemoryError
        memcpy(copy, <const char *>piece, n)
        job = self.background.slot()
        job.kind = JOB_WRITE
        self.unsynced += n
        # Sync at intervals. What remains at the end is synced before the snapshot is loaded.
        if self.unsynced >= SNAPSHOT_SYNC:
            job.kind |= JOB_SYNC
            self.unsynced = 0
        job.tag = TRANSFER
        job.fd = self.fd
        job.offset = self.written
        job.parts = 1
        job.iov[0].iov_base = copy
        job.iov[0].iov_len = n
        job.owned = copy
        self.writing = True
        FAILPOINT(b"transfer.write")
        self.background.submit()
        return 0

    cdef bint on_written(self, const Job *job, uint64_t now_us) except -1:
        self.writing = False
        if self.failed(job.error, now_us):
            return False
        self.written += job.iov[0].iov_len
        invariant(self.written <= self.offer.size,
                  "no more of a snapshot is written than was offered")
        self.received += job.iov[0].iov_len
        self.write_next()
        return not self.complete()

    cdef bint failed(self, int error, uint64_t now_us) except -1:
        """Report a disk error, if any, and schedule a retry. Return whether there was one."""
        if error:
            # On a full disk, remove the partial file, because the log needs the space more.
            if error in (ENOSPC, EDQUOT):
                self.remove()
            self.warnings.append(
                f"{fsdecode(self.part(self.offer.index))}, the snapshot from the leader, could not "
                f"be written: {strerror(error).decode()}; this node will lag until a retry "
                "succeeds; free up space or repair the disk")
            self.on_loaded(False, now_us)
            # Any other error may be transient, so the partial file is kept and retried soon.
            if error not in (ENOSPC, EDQUOT):
                self.pause_us = min(2 * self.pause_us or SNAPSHOT_RETRY_US // 16,
                                    <uint64_t>SNAPSHOT_RETRY_US)
                self.retry_us = now_us + self.pause_us
        return error != 0

    cdef int cancel(self) except -1:
        self.remove()
        return self.reset()

    cdef int remove(self) except -1:
        # If the worker has no room for the job, the file stays until the next transfer removes it.
        if self.background.has_slots(1):
            self.background.remove(self.part(self.offer.index), -1)
        return 0

    cdef bint complete(self) noexcept:
        return self.offer.index != 0 and self.written == self.offer.size

    cdef Loader load(self):
        cdef Loader loader = Loader()
        loader.io = self.io
        loader.directory = self.directory
        loader.temporary = self.part(self.offer.index)
        loader.cluster = self.cluster
        loader.offer = self.offer
        loader.index = self.offer.index
        loader.size = self.offer.size
        self.loader = loader
        return loader

    cdef int on_loaded(self, bint complete, uint64_t now_us) except -1:
        if not complete:
            self.retry_us = now_us + SNAPSHOT_RETRY_US
        else:
            self.pause_us = 0
        return self.reset()

    cdef int reset(self) except -1:
        self.close_file(self.fd)
        self.fd = -1
        self.loader = None
        memset(&self.offer, 0, sizeof(self.offer))
        self.written = self.arrived = self.requested = self.unsynced = 0
        self.unwritten.clear()
        return self.reconnected()


cdef bint continues(const Source *s, const PieceFields *request) noexcept:
    """Return whether a request is for the piece after the pending ones. Any other replaces them."""
    return (request.index == s.request.index and request.header_crc == s.request.header_crc
            and request.offset == s.request.offset + (s.queued + 1) * PIECE
            and s.queued < MAX_WINDOW)
