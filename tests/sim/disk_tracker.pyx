"""Tracks which entries are on which disk, without changing the nodes. See disk_tracker.pxd."""
from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memcmp

from dengine._core.base.crc cimport crc32c
from dengine._core.base.interfaces cimport MEM_FIRST, PAGE
from dengine._core.disk.preallocation cimport Segment
from dengine._core.disk.segments cimport offset_of
from dengine._core.raft.quorum cimport quorum_has
from dengine._core.store.command cimport BATCH, REGISTER, Command, command_decode
from tests.sim.maps cimport Map, push
from tests.sim.memfs cimport File, Name, State, file_at, file_named, name_of

cdef enum:
    META_CRC_FROM = 16


class Violation(AssertionError):
    """A safety invariant was violated."""


cdef const Record *entry_of(Log log, uint64_t index) except NULL:
    cdef Segment *s = log.segments.containing(index)
    cdef const char *at
    cdef size_t room
    if s == NULL:
        raise LookupError(f"entry {index} is not in the log, which ends at {log.last}")
    at = log.in_memory(s, offset_of(s, index), &room)
    if at == NULL:
        at = file_at(<State *>log.io.ctx, s.fd).cache + offset_of(s, index)
    return <const Record *>at


cdef uint32_t crc_of(Log log, uint64_t index) except? 0xFFFFFFFF:
    if index == log.last:
        return log.last_crc
    if index + 1 == log.first():
        return log.segments.live[0].anchor_crc
    return entry_of(log, index).crc


cdef class DiskTracker:
    def __cinit__(self, int nodes, int strategy):
        self.nodes = self.directory_count = nodes
        self.owners = {}
        self.members = {}
        for i in range(nodes):
            self.directory[i] = i
        self.mem_first = strategy == MEM_FIRST
        self.drivers = [None] * nodes
        self.votes, self.full_votes = Map(), Map()

    def __dealloc__(self):
        cdef int i
        for i in range(<int>DIRECTORIES):
            free(self.logs[i].at)
            free(self.lost[i].at)
            free(self.corrupted[i].at)
        free(self.committed.at)

    cdef int on_cache_lost(self, int node) except -1:
        cdef int h = self.directory[node]
        if self.mem_first:
            self.record_loss(node, self.synced[h])
        self.cached[h] = self.synced[h]
        return 0

    cdef int damaged(self, int node, uint64_t index) except -1:
        cdef int h = self.directory[node]
        cdef uint64_t i
        for i in range(index - 1, self.synced[h]):
            push(&self.corrupted[h], i + 1)
            push(&self.corrupted[h], self.logs[h].at[i])
        self.record_loss(node, index - 1)
        self.synced[h] = min(self.synced[h], index - 1)
        self.cached[h] = self.synced[h]
        return 0

    cdef int record_loss(self, int node, uint64_t after) except -1:
        cdef int h = self.directory[node]
        cdef uint64_t i
        for i in range(after, self.cached[h]):
            push(&self.lost[h], i + 1)
            push(&self.lost[h], self.logs[h].at[i])
        return 0

    cdef bint contains(self, const Words *w, uint64_t index, uint64_t entry) noexcept:
        """Return whether the (index, entry) pairs in `w` include this one."""
        cdef size_t i
        for i in range(0, w.count, 2):
            if w.at[i] == index and w.at[i + 1] == entry:
                return True
        return False

    cdef uint64_t first_lost_commit(self, int node) noexcept:
        """Return the first committed entry that the node lost and has not regained, or 0."""
        cdef int h = self.directory[node]
        cdef Words *lost = &self.lost[h]
        cdef size_t i
        cdef uint64_t at
        for i in range(0, lost.count, 2):
            at = lost.at[i]
            if at <= self.committed.count and self.committed.at[at - 1] == lost.at[i + 1] and (
                    self.logs[h].count < at or self.logs[h].at[at - 1] != lost.at[i + 1]):
                return at
        return 0

    cdef int register(self, int node, uint64_t incarnation) except -1:
        """Register the incarnation of the node's current directory."""
        self.owners[incarnation] = self.directory[node]
        return 0

    cdef bint anything_lost(self) except -1:
        cdef int i
        for i in range(self.nodes):
            if self.drivers[i] is not None and self.first_lost_commit(i):
                return True
        return False

    cdef int restore_directory(self, int node, uint64_t incarnation) except -1:
        self.directory[node] = self.owners[incarnation]
        return 0

    cdef uint64_t directory_of(self, const Members *m, int slot) except? 0:
        """Return the directory number of the member in `slot`, or HOMES - 1 if it is unknown."""
        return self.owners.get(m.incarnation[slot], <int>DIRECTORIES - 1)

    cdef bint is_member(self, uint64_t incarnation) except? False:
        """Return whether the newest committed configuration lists it; True if there is none."""
        return not self.members or incarnation in self.members

    cdef int replace_directory(self, int node) except -1:
        """Replace the node's directory. It may have acknowledged the entries that it held."""
        if self.directory_count == <int>DIRECTORIES - 1:
            raise ValueError("too many directories were lost")
        self.record_loss(node, 0)
        self.directory[node] = self.directory_count
        self.directory_count += 1
        return 0

    cdef int on_rejoin(self, int node, uint64_t term) except -1:
        """Reset the hard state after a rejoin. The lost term may be higher than the new one."""
        cdef int h = self.directory[node]
        self.term[h] = term
        self.vote[h] = node + 1
        return 0

    cdef int check_snapshot(self, int node, Driver driver) except -1:
        """Check that a durable snapshot covers everything before the start of the log."""
        cdef int h = self.directory[node]
        cdef uint64_t base = driver.core.raft.terms.base
        if base > self.synced[h]:
            if not self.has_snapshot(node, base):
                raise Violation(f"node {node + 1} drops its log up to {base} without a durable "
                                "snapshot")
            self.synced[h] = base
            self.cached[h] = max(self.cached[h], base)
        return 0

    cdef bint has_snapshot(self, int node, uint64_t index) except -1:
        """Return whether the snapshot's name and all its bytes are in stable storage."""
        cdef bytes path = (<bytes>self.meta_paths[node]).replace(
            b"meta", b"snapshot/%016x.snap" % index)
        cdef Name *n = name_of(self.disks[node], path)
        cdef File *f
        if n == NULL or n.synced_file < 0 or n.file != n.synced_file:
            return False
        f = &self.disks[node].files[n.file]
        return f.size == f.synced_size and memcmp(f.cache, f.stable, f.size) == 0

    cdef bint is_stored(self, int node, Driver driver, uint64_t index, bint stable) noexcept:
        """Return whether the entry is in the page cache and, if `stable`, in stable storage."""
        cdef int h = self.directory[node]
        cdef const Segment *s = driver.core.log.segments.containing(index)
        cdef File *f = NULL if s == NULL else file_at(self.disks[node], s.fd)
        cdef const Record *r
        cdef uint64_t at
        if f == NULL:
            return False
        at = offset_of(s, index)
        r = <const Record *>(f.cache + at)
        if r.length < sizeof(Record) or at + r.length > f.size:     # a torn store
            return False
        if r.index != index or r.crc != <uint32_t>self.logs[h].at[index - 1] or (
                r.crc != crc32c(f.cache + at + 8, r.length - 8,
                                crc_of(driver.core.log, index - 1))):
            return False
        return not stable or (at + r.length <= f.synced_size
                              and has_durable_name(self.disks[node], f)
                              and memcmp(f.cache, f.stable, PAGE) == 0  # its header
                              and memcmp(f.cache + at, f.stable + at, r.length) == 0)

    cdef int scan_disk(self, int node, Driver driver) except -1:
        """Advance `cached` and `synced` by comparing the bytes on the disk."""
        cdef int h = self.directory[node]
        cdef uint64_t last = self.logs[h].count
        self.check_snapshot(node, driver)
        while self.synced[h] < last and self.is_stored(node, driver, self.synced[h] + 1, True):
            self.synced[h] += 1
        if self.cached[h] < self.synced[h]:
            self.cached[h] = self.synced[h]
        while self.cached[h] < last and self.is_stored(node, driver, self.cached[h] + 1, False):
            self.cached[h] += 1
        return 0

    cdef bint quorum_holds(self, const Members *m, const Config *c, uint64_t index, uint64_t entry,
                           bint stable) except -1:
        """Return whether a quorum has, or once had, the entry after `index`.

        With MemFirst the page cache counts, unless `stable` is set. A lost entry counts because
        the node may have acknowledged it.
        """
        cdef uint32_t holders = 0, syncers = 0
        cdef uint64_t h
        cdef bint same
        cdef int i
        for i in range(m.count):
            h = self.directory_of(m, i)
            same = self.logs[h].count > index and self.logs[h].at[index] == entry
            holders |= (same and (self.cached[h] if self.mem_first else self.synced[h]) > index
                        or self.contains(&self.lost[h], index + 1, entry)) << i
            syncers |= (same and self.synced[h] > index
                        or self.contains(&self.corrupted[h], index + 1, entry)) << i
        return quorum_has(c, holders) and (not stable or quorum_has(c, syncers))

    cdef int on_meta_synced(self, int node) except -1:
        """Record the newest valid durable slot, and check that term and vote did not regress."""
        cdef int h = self.directory[node]
        cdef File *f = file_named(self.disks[node], self.meta_paths[node])
        cdef const MetaSlot *slot
        cdef const MetaSlot *best = NULL
        cdef int i
        if f == NULL:
            return 0
        for i in range(2):
            slot = <const MetaSlot *>(f.stable + i * PAGE)
            if slot.crc == crc32c(<const char *>slot + META_CRC_FROM,
                                  sizeof(MetaSlot) - META_CRC_FROM, 0) and slot.format and (
                    best == NULL or slot.sequence > best.sequence):
                best = slot
        if best == NULL:
            raise Violation(f"node {node + 1} has no valid durable copy of its hard state")
        if best.term < self.term[h] or (best.term == self.term[h] and self.vote[h]
                                        and best.vote != self.vote[h]):
            raise Violation(f"node {node + 1} saves term {best.term} and vote {best.vote} over "
                            f"term {self.term[h]} and vote {self.vote[h]}")
        self.term[h] = best.term
        self.vote[h] = best.vote
        if best.vote:
            self.votes.put(best.term << 16 | h, best.vote)
            if best.recovering == 0:
                self.full_votes.put(best.term << 16 | h, best.vote)
        return 0

    cdef int check_meta_copies(self, int node, bint broken) except -1:
        """Check that both copies of the hard state are equal, so that either can be lost."""
        cdef File *f = file_named(self.disks[node], self.meta_paths[node])
        if f != NULL and not broken and memcmp(f.stable, f.stable + PAGE, sizeof(MetaSlot)):
            raise Violation(f"node {node + 1}: the two copies of its hard state differ at rest")
        return 0


cdef bint has_durable_name(const State *d, const File *f) noexcept:
    """Return whether the file's current name is durable."""
    cdef int i
    for i in range(d.change_count):
        if d.changes[i].file == f - d.files:
            return False
    return True


cdef bint needs_switch(const char *p, size_t n) noexcept:
    cdef Command c
    return not command_decode(p, n, &c) and (BATCH < c.op < REGISTER or c.keyed and c.in_session)
