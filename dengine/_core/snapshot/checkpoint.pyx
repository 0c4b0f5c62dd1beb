"""Selects the snapshot to start from and schedules new ones. See checkpoint.pxd."""
from os import fsdecode

from libc.stdint cimport int64_t
from libc.string cimport strerror

from dengine._core.base.interfaces cimport O_CLOEXEC, O_NOFOLLOW, O_RDONLY
from dengine._core.base.invariant cimport invariant
from dengine._core.snapshot.file cimport SNAPSHOT_RETRY_US, SNAPSHOTS_KEPT, remove as remove_now

from dengine._core.snapshot.file import snapshot_name, sort_names
from dengine.errors import CorruptionError, FormatError, StorageError


cdef class Checkpoint:
    cdef KV open(self, const Io *io, bytes directory, list names, uint64_t cluster,
                 Worker background, list warnings, object progress):
        cdef KV kv = KV()
        self.io = io
        self.directory = directory
        self.background = background
        self.damaged = []
        found, self.stale = sort_names(names)
        self.base.newest = index_of(found[0]) if found else 0
        for name in found:
            try:
                self.load(name, cluster, kv, progress)
            except FormatError:
                raise
            except StorageError as error:       # skip unreadable files too
                if name == found[len(found) - 1] and not isinstance(error, CorruptionError):
                    raise
                warnings.append(f"skipping a snapshot: {error}")
                self.damaged.append(name)
                kv = KV()
            else:
                break
        self.indexes = [index_of(n) for n in found if n not in self.damaged]
        return kv

    def load(self, str name not None, uint64_t cluster, KV kv not None, progress):
        cdef SnapshotReader reader = SnapshotReader()
        cdef uint64_t at = 0
        reader.open(self.io, self.directory + b"/" + name.encode(), kv)
        try:
            if reader.header.cluster != cluster:
                raise FormatError(f"{fsdecode(self.directory)}/{name} belongs to another cluster; "
                                  "nothing was changed; move it out of the directory")
            while reader.step():
                if progress is not None:
                    progress(reader.at - at)
                at = reader.at
            self.base.index = reader.header.index
            self.base.term = reader.header.term
            self.base.crc = reader.header.last_crc
            self.size = reader.size
            self.raw = reader.counted.raw_bytes
            self.header_crc = reader.header.crc
            self.loaded = reader
        finally:
            reader.close()

    cdef int sync_directory(self) except -1:
        """The previous process may have been killed between the rename and the directory sync."""
        cdef int error
        if self.base.index == 0:
            return 0
        error = -self.io.sync_dir(self.io.ctx, self.directory)
        if error:
            raise StorageError(f"{fsdecode(self.directory)} could not be synced: "
                               f"{strerror(error).decode()}; check the disk")
        return 0

    cdef int clean_up(self, Segments segments, uint64_t first) except -1:
        cdef bytes path
        cdef uint64_t index
        cdef list kept, usable = [i for i in self.indexes if i + 1 >= first or i == self.base.index]
        self.wait = WHOLE + self.stagger
        for index in reversed(usable):
            # The log no longer begins with the empty store, so the oldest usable snapshot is where
            # the past begins, and counts as regular.
            if self.regular == 0 and first > 1:
                self.keep = index
            elif was_regular(self, segments, index):
                self.keep = self.regular
                self.wait = WHOLE
            else:
                continue
            self.regular = index
            self.regular_size = self.file_size(index)
        kept = [i for i in usable if i in (self.base.index, self.regular, self.keep)]
        for name in self.damaged:
            path = self.directory + b"/" + name.encode()
            self.io.rename(self.io.ctx, path, path + b".corrupt")
        invariant(self.base.index == 0 or self.base.index in kept,
                  "the loaded snapshot is not removed")
        remove_now(self.io, self.directory,
                   self.stale + [snapshot_name(i) for i in self.indexes if i not in kept])
        self.indexes = kept
        return 0

    cdef bint has_grown(self, uint64_t applied, uint64_t grown) noexcept:
        if grown >= max(self.bytes, self.regular_size) * self.wait // WHOLE:
            return True
        return applied - self.regular >= self.entries * self.wait // WHOLE and (
            not self.entries_wait or grown >= self.regular_size // 2 * self.wait // WHOLE)

    cdef bint due(self, uint64_t applied, uint64_t last, uint64_t written,
                  uint64_t now_us) noexcept:
        if self.writer is not None or now_us < self.retry_us:
            return False
        if self.requested:
            return applied != self.base.index or self.is_missing
        if applied == self.base.index or applied < min(self.replayed, last):
            return False
        return 0 < self.shrunk_due_us <= now_us or self.has_grown(applied, written - self.written)

    cdef int begin(self, SnapshotHeader *header, KV kv, bytes engine, PinnedResults cached_results,
                   uint64_t written, uint64_t live) except -1:
        cdef SnapshotWriter writer = SnapshotWriter()
        self.begun = written
        self.begun_live = live
        self.begun_regular = self.needs_space or self.has_grown(header.index,
                                                                written - self.written)
        self.requested = False
        kept = header.index, self.regular, self.regular if self.begun_regular else self.keep
        writer.open(self.io, self.directory, header, engine, cached_results, kv.pin())
        writer.old = [snapshot_name(i) for i in self.indexes if i not in kept]
        self.writer = writer
        return 0

    cdef int end(self, uint64_t now_us) except -1:
        cdef SnapshotWriter writer = self.writer
        self.writer = None
        if writer.complete and writer.index + self.is_missing <= self.base.index:
            # A snapshot that is at least as new was installed while this one was being written.
            return self.discard(writer.index)
        if not writer.complete:
            self.failed += 1
            self.retry_us = now_us + SNAPSHOT_RETRY_US
            # A snapshot that is due because the store has shrunk is not urgent. It waits for the
            # whole retry interval, even if a full disk shortens that interval for others.
            if self.shrunk_due_us:
                self.shrunk_due_us = self.retry_us
            return 0
        self.taken += 1
        self.peak = self.begun_live
        self.shrunk_due_us = 0
        self.indexes = [writer.index] + [
            i for i in self.indexes if i != writer.index and snapshot_name(i) not in writer.old
            and not (self.is_missing and self.file_size(i) == 0)]
        self.is_missing = False
        self.base.index = self.base.newest = writer.index
        self.base.term = writer.term
        self.base.crc = writer.last_crc
        self.base_written = self.begun
        self.size = writer.size
        self.raw = writer.counted.raw_bytes
        self.header_crc = writer.header_crc
        if self.begun_regular:
            if self.regular != writer.index:
                self.keep = self.regular
            make_newest_regular(self)
            self.wait = WHOLE
        elif self.regular and self.regular not in self.indexes:
            # The newest regular snapshot is gone: another program has deleted it, or the node has
            # just dropped its past. This snapshot takes its place.
            make_newest_regular(self)
        if self.keep and self.keep not in self.indexes:
            self.keep = min(self.indexes)
        invariant(self.keep <= self.regular <= self.base.index,
                  "the log after each kept snapshot is kept")
        return 0

    cdef int keep_newest_only(self) except -1:
        if self.keep == self.base.index or not self.background.has_slots(SNAPSHOTS_KEPT):
            return 0
        # If the newest file has vanished, the next start needs the older ones.
        if self.file_size(self.base.index) == 0:
            return 0
        for index in self.indexes[1:]:
            self.remove(index)
        self.indexes = self.indexes[:1]
        self.keep = self.base.index
        # All nodes may have taken this snapshot at the same entry, so stagger the next one again.
        if self.regular != self.base.index:
            self.wait = WHOLE + self.stagger
        make_newest_regular(self)
        return 0

    cdef int replace(self, const Offer *offer, uint64_t written) except -1:
        invariant(offer.index > self.base.index, "only older snapshots are replaced")
        for index in self.indexes:
            self.remove(index)
        # Delay the next snapshot, so that this node does not take it together with the leader.
        self.wait = WHOLE + (self.stagger or WHOLE // 2)
        self.indexes = [offer.index]
        self.keep = offer.index
        self.base.index = self.base.newest = offer.index
        self.base.term = offer.term
        self.base.crc = offer.last_crc
        self.size = offer.size
        self.raw = 0
        self.header_crc = offer.header_crc
        self.base_written = written
        make_newest_regular(self)
        self.peak = self.shrunk_due_us = 0
        self.is_missing = False
        return 0

    cdef int discard(self, uint64_t index) except -1:
        return self.remove(index) if index not in self.indexes else 0

    cdef int remove(self, uint64_t index) except -1:
        # If the worker has no room for the job, the file stays until the next start removes it.
        if self.background.has_slots(1):
            self.background.remove(self.directory + b"/" + snapshot_name(index).encode(), -1)
        return 0

    cdef bint offer(self, Offer *out) noexcept:
        out.index = self.base.index
        out.term = self.base.term
        out.last_crc = self.base.crc
        out.header_crc = self.header_crc
        out.size = self.size
        return out.index != 0

    cdef uint64_t file_size(self, uint64_t index) except? 0:
        cdef bytes path = self.directory + b"/" + snapshot_name(index).encode()
        cdef int fd = self.io.open(self.io.ctx, path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW, 0)
        cdef int64_t size
        if fd < 0:
            return 0
        size = self.io.size(self.io.ctx, fd)
        self.io.close(self.io.ctx, fd)
        return max(size, 0)


cdef bint was_regular(Checkpoint self, Segments segments, uint64_t index) noexcept:
    """Return whether the snapshot at `index` is the regular one that follows `regular`.

    That may come up to half an interval early, since unapplied entries count as growth, and a
    single node keeps its log within a bound. It shows in a log that has gone on without another.
    """
    cdef uint64_t interval = max(self.bytes, self.regular_size) * self.wait // WHOLE
    cdef uint64_t total = segments.bytes_after(self.regular)
    cdef uint64_t grown = total - segments.bytes_after(index)
    return self.has_grown(index, grown) or (total >= interval and grown >= interval // 2)


cdef void make_newest_regular(Checkpoint self) noexcept:
    self.regular = self.base.index
    self.regular_size = self.size
    self.written = self.base_written


def index_of(str name not None) -> int:
    """Return the index of the last entry in the snapshot with this file name."""
    return int(name.removesuffix(".snap"), 16)
