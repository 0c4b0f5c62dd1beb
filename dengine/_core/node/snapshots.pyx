"""Decides when to take, offer and install snapshots. See snapshots.pxd."""
cimport cython
from os import fsdecode

from libc.string cimport memset

from dengine._core.base.fault cimport FAILPOINT
from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.base.invariant cimport invariant
from dengine._core.disk.log cimport SMALL
from dengine._core.disk.record cimport ENTRY_NOOP
from dengine._core.raft.members cimport ConfigEntry
from dengine._core.raft.messages cimport LEADER
from dengine._core.raft.wire cimport (FRAME_FETCH, FRAME_OFFER, FRAME_PIECE, PIPELINED, Outbox,
                                      PieceFields)
from dengine._core.snapshot.file cimport CLIENTS, SNAPSHOT_ENGINE, TOKENS, SnapshotHeader
from dengine._core.snapshot.leases cimport LEASE_BYTES
from dengine._core.snapshot.metadata cimport engine_decode, engine_encode
from dengine._core.snapshot.transfer cimport Offer, Piece, Source
from dengine._core.store.idempotency cimport Idempotency
from dengine._core.store.kv cimport KV, DetachedKV, free_detached_kv
from dengine._core.store.leases cimport Leases, free_detached_leases
from dengine._core.store.published cimport hold_readers
from dengine._core.store.tree cimport trim

from dengine.errors import StorageError


cdef enum:
    SLOTS = 6                   # worker jobs for an install: the store, its leases, the snapshots
    ABANDON_US = 60000000       # abandon a transfer this long after the last piece request
    RETAKE_US = 600000000       # minimum interval between retakes of an unusable snapshot
    LEASE_SIZE = 2 * LEASE_BYTES    # approximate size of a lease in a snapshot; some have a key
    FIXED_SIZE = 16 << 10       # snapshot overhead: header, configuration and padding
    RATIO_MIN_BYTES = 1 << 20   # minimum snapshot size for a reliable compression ratio


@cython.final
cdef class Snapshots:
    def __cinit__(self, Core core not None, Membership membership not None):
        self.core = core
        self.membership = membership
        self.unstarted = []

    cdef uint64_t next_snapshot(self) noexcept:
        """Assume the compression ratio of the latest snapshot, plus a safety margin."""
        cdef Core core = self.core
        cdef uint64_t raw = (
            live_bytes(core) + LEASE_SIZE * core.state.leases.count
            + len(core.state.machine_log.state) + core.state.machine_log.size
            + core.state.tokens.size + core.state.clients.encoded_size()
            + SNAPSHOT_ENGINE // MAX_MEMBERS * core.state.sessions.count + FIXED_SIZE)
        if core.checkpoint.raw < RATIO_MIN_BYTES or core.checkpoint.size > core.checkpoint.raw:
            return raw
        return min(raw, <uint64_t>(<double>raw * core.checkpoint.size / core.checkpoint.raw)
                   + raw // 8 + FIXED_SIZE)

    cdef uint64_t segment_size(self) noexcept:
        return self.core.prealloc.budget.segment_size(self.core.prealloc.segment_bytes)

    cdef int begin_snapshot(self) except -1:
        """Pin the applied state, so that a thread can write it while the node keeps serving."""
        cdef Core core = self.core
        cdef SnapshotHeader h
        cdef uint64_t index = core.state.applied
        if self.on_snapshot is None or index < core.raft.config_index or (
                core.raft.config_index == 0 or core.transfer.loader is not None):
            # A downloaded snapshot that is being loaded might have the same file name as this one.
            return 0
        if core.raft.version != core.raft.saved:
            return 0                            # save the term before its snapshot
        if (not core.background.idle()
                and self.next_snapshot() + NEW_FILE > core.prealloc.budget.refresh()):
            # The snapshot does not fit yet, but obsolete files are still being deleted.
            return 0
        memset(&h, 0, sizeof(h))
        h.cluster = core.meta.state.cluster
        h.incarnation = core.meta.state.incarnation
        h.index = index
        h.term = core.raft.terms.at(index)
        invariant(index <= core.raft.commit, "a snapshot contains only committed entries")
        invariant(h.term <= core.raft.saved_term, "a term is saved before its snapshot is written")
        try:
            h.last_crc = core.log.crc_at(index)
        except StorageError:
            # The entry is in a bad block of the disk. Try again at a later entry.
            return 0
        core.checkpoint.begin(&h, core.kv, engine_encode(self.membership.newest(), core.state),
                              core.state.idempotency.pin(), core.log.bytes_written,
                              live_bytes(core))
        core.checkpoint.writer.leases = core.state.leases.pin()
        core.checkpoint.writer.commands = core.state.machine_log.pin()
        core.checkpoint.writer.tables = [(TOKENS, core.state.tokens.encode()),
                                         (CLIENTS, core.state.clients.encode())]
        self.unstarted.append(core.checkpoint.writer)
        return 0

    cdef int start_threads(self) except -1:
        cdef Work work
        while self.unstarted:
            work = self.unstarted.pop(0)
            # The node may have been closed since the work was queued.
            if work.ended or self.on_snapshot is None:
                continue
            try:
                self.on_snapshot(work)
            except BaseException:
                # A signal handler may have raised before the thread started, so keep the work.
                self.unstarted.append(work)
                raise
        return 0

    cdef int compact(self, uint64_t now_us) except -1:
        """Delete the log segments that the snapshots cover, except those a lagging follower needs.

        A follower that is fetching a snapshot needs the entries after it. At most the snapshot's
        size is kept for that, since a follower that needs more cannot keep up with the writes.
        """
        cdef Core core = self.core
        cdef uint64_t needed = <uint64_t>-1 if core.single_node else 0
        cdef uint64_t spare = min(self.keep_bytes, core.prealloc.budget.free // 4), match
        cdef Source *s
        cdef int i
        for i in range(MAX_MEMBERS):
            s = &core.transfer.sources[i]
            if s.index and not self.is_fetching(i, now_us):
                core.transfer.close_source(i)
        if core.raft.role == LEADER and not core.single_node:
            needed = core.raft.last
            for i in range(core.raft.config.count):
                if not core.members.flags[i] or core.raft.config.id[i] == core.raft.opt.id:
                    continue
                match = core.raft.peers[i].match
                s = &core.transfer.sources[i]
                if s.index:
                    match = max(match, s.index)
                    spare = max(spare, s.size)
                needed = min(needed, match)
        if core.log.compact(core.checkpoint.keep, needed, 0 if core.prealloc.full else spare):
            core.raft.compact(core.log.first() - 1)
            invariant(core.log.first() <= core.checkpoint.keep + 1,
                      "only entries that all snapshots cover are compacted")
        return 0

    cdef int skip_to_snapshot(self, uint64_t to) except -1:
        """Stop replicating entries up to `to`, and send a snapshot once one covers them."""
        cdef Core core = self.core
        self.unreadable = max(self.unreadable, to)
        if self.unreadable <= core.raft.terms.base:
            return 0
        # The snapshot must end after the unreadable entries, because the CRC chain of the next
        # append starts from its last entry.
        if core.checkpoint.base.index <= self.unreadable:
            return self.request_newer()
        return core.raft.compact(core.checkpoint.base.index)

    cdef int retake(self, uint64_t now_us) except -1:
        """Retake the latest snapshot because it reaches a follower corrupted.

        The follower's disk may be at fault instead of this one, so retakes are rate-limited.
        """
        cdef Core core = self.core
        cdef bint newest = (core.transfer.unusable.index == core.checkpoint.base.index
                            and core.transfer.unusable.header_crc == core.checkpoint.header_crc)
        core.transfer.unusable.index = 0
        if not newest or core.raft.role != LEADER or now_us < self.retake_us:
            return 0
        self.retake_us = now_us + RETAKE_US
        core.warnings.append(
            f"{fsdecode(core.checkpoint.directory)}: the snapshot at entry "
            f"{core.checkpoint.base.index} reaches a follower corrupted; taking a new one; check "
            "the disks of both nodes")
        return self.request_newer()

    cdef int request_newer(self) except -1:
        """Request a new snapshot, and append a no-op for it to end with.

        If the disk has failed altogether, that write stops the node, so that another can lead.
        """
        cdef Core core = self.core
        if not core.checkpoint.requested or core.log.last == core.checkpoint.base.index:
            self.append_noop()
        core.checkpoint.requested = True
        return 0

    cdef int append_noop(self) except -1:
        """On the leader, append an empty entry."""
        cdef Core core = self.core
        if (core.log.can_append(SMALL, False)
                and core.raft.accepts_writes(core.io.now_us(core.io.ctx))):
            core.log.append(core.raft.term, ENTRY_NOOP, b"", 0)
            core.raft.propose(1)
        return 0

    cdef bint is_fetching(self, int slot, uint64_t now_us) noexcept:
        """Return whether the peer still needs the snapshot and was connected recently.

        Always False on a full disk, which needs the space of deleted files that are still open.
        """
        cdef Core core = self.core
        return (core.raft.role == LEADER and not core.prealloc.full
                and slot < core.raft.config.count and core.members.flags[slot] != 0
                and core.raft.peers[slot].match < core.checkpoint.base.index
                and (core.raft.peers[slot].up
                     or now_us < core.transfer.sources[slot].requested_us + ABANDON_US))

    cdef int offer_snapshot(self, int slot) except -1:
        cdef Core core = self.core
        cdef Outbox box = <Outbox>core.boxes[slot]
        cdef Offer o
        if not core.checkpoint.offer(&o) or o.index < core.raft.terms.base:
            return 0
        box.begin(FRAME_OFFER, PIPELINED, core.raft.term)
        box.put_u64(o.index)
        box.put_u64(o.term)
        box.put_u32(o.last_crc)
        box.put_u32(o.header_crc)
        box.put_u64(o.size)
        return box.end()

    cdef int fetch_pieces(self, uint64_t now_us) except -1:
        """Request the next pieces of the offered snapshot from the leader."""
        cdef Core core = self.core
        cdef int slot = core.slot_by_id(core.raft.leader)
        cdef Outbox box
        if slot < 0 or core.bulks[slot] is None:
            return 0
        if core.contacts[slot].bulk_incarnation != core.leader_incarnation:
            return 0
        box = <Outbox>core.bulk_boxes[slot]
        while (offset := core.transfer.next_request(now_us)) >= 0:
            box.begin(FRAME_FETCH, 0, core.raft.term)
            box.put_u64(core.transfer.offer.index)
            box.put_u32(core.transfer.offer.header_crc)
            box.put_u64(offset)
            box.end()
        return 0

    cdef int serve_pieces(self, uint64_t now_us) except -1:
        cdef Core core = self.core
        cdef int slot = core.transfer.serve(now_us, core.raft.last)
        cdef PieceFields *request
        if slot < 0:
            return 0
        request = &core.transfer.sources[slot].request
        return self.queue_piece(slot, core.transfer.sources[slot].number, request.index,
                                request.header_crc, request.offset, b"", 0)

    cdef int send_piece(self, const Job *job) except -1:
        cdef Piece *p = self.core.transfer.on_read(job)
        if p == NULL:
            return 0
        return self.queue_piece(p.slot, p.number, p.index, p.header_crc, p.offset, p.bytes, p.size)

    cdef int queue_piece(self, int slot, uint64_t number, uint64_t index, uint32_t header_crc,
                         uint64_t offset, const char *bytes, size_t n) except -1:
        cdef Core core = self.core
        cdef Outbox box = <Outbox>core.bulk_boxes[slot]
        if core.contacts[slot].bulk_number != number:
            return 0
        box.begin(FRAME_PIECE, 0, core.raft.term)
        box.put_u64(index)
        box.put_u32(header_crc)
        box.put_u64(offset)
        box.put(bytes, n)
        return box.end()

    cdef int begin_load(self) except -1:
        """Verify and load the fully downloaded snapshot in a thread."""
        cdef Core core = self.core
        if core.transfer.offer.index <= core.raft.commit:
            return core.transfer.cancel()       # the log has caught up in the meantime
        if self.on_snapshot is not None:
            self.unstarted.append(core.transfer.load())
        return 0

    cdef int install(self, uint64_t now_us) except -1:
        """Replace the store and the log with the leader's snapshot."""
        cdef Core core = self.core
        cdef Loader loader = core.transfer.loader
        cdef Offer *o = &core.transfer.offer
        cdef ConfigEntry config
        cdef KV old
        cdef Leases leases
        if (loader.complete and core.raft.role != LEADER and o.index > core.raft.commit
                and core.raft.terms.at(o.index) != o.term):
            # Wait for writes to the old log, and for worker slots to free the old store.
            if not core.flusher.is_drained() or not core.background.has_slots(SLOTS):
                core.flusher.hurry()
                return 0
            if loader.kv is None and core.checkpoint.writer is not None:
                # Wait for the snapshot that is being written, whose pin keeps the old store in
                # memory.
                return 0
            hold_readers(core.table)
            if loader.kv is None:
                self.load_in_place(loader)
            leases = core.state.leases
            config = engine_decode(loader.reader, core.state)
            invariant(o.index > core.raft.commit,
                      "an installed snapshot is newer than the commit index")
            FAILPOINT(b"install.log")
            core.log.restart(o.index, o.term, o.last_crc)
            core.checkpoint.replace(o, core.log.bytes_written)
            old = core.kv
            core.kv = core.state.kv = loader.kv
            core.state.applied = o.index
            core.state.history.reset(core.kv.revision)
            core.background.release(old.detach_storage(), free_detached_kv)
            core.state.leases.expired = leases.expired
            core.state.leases.renewed = leases.renewed
            core.background.release(leases.detach_storage(), free_detached_leases)
            core.writes.restore_session(core.state.sessions, core.results)
            core.raft.restart(o.index, o.term)
            self.membership.configs = []
            self.membership.adopt(config)
            core.transfer.installed += 1
            FAILPOINT(b"install.done")
        else:
            if loader.complete:
                core.checkpoint.discard(o.index)        # the log has caught up in the meantime
            if loader.kv is not None and core.background.has_slots(1):
                core.background.release(loader.kv.detach_storage(), free_detached_kv)
        return core.transfer.on_loaded(loader.complete, now_us)

    cdef int load_in_place(self, Loader loader) except -1:
        """Free the old state before loading the new one, because memory does not hold both.

        This blocks the step for as long as a restart would take, so only other threads can see the
        gap, and `torn` turns them away. If loading fails, the node stops with the file in place.
        """
        cdef Core core = self.core
        cdef Leases old = core.state.leases
        cdef DetachedKV *storage
        cdef KV empty = KV()
        core.warnings.append(f"paused to load the snapshot at entry {loader.index} in place of the "
                             "old data, because memory does not hold both")
        empty.torn = True
        empty.revision = core.kv.revision
        storage = core.kv.detach_storage()
        core.kv = core.state.kv = empty
        core.state.idempotency = Idempotency()
        core.state.leases = Leases()
        core.state.leases.expired = old.expired
        core.state.leases.renewed = old.renewed
        core.state.history.reset(empty.revision)
        old = None
        loader.reader = None
        with nogil:
            free_detached_kv(storage)
            trim()
        return loader.load()
