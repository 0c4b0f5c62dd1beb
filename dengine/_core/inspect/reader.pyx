"""Reads the meta slots, headers, watermarks and records of a data directory. See reader.pxd."""
from libc.stdlib cimport free, malloc
from libc.string cimport memset, strerror

from dengine._core.base cimport fields
from dengine._core.base.crc cimport crc32c
from dengine._core.base.fields cimport NEWER_FORMAT, padded
from dengine._core.base.interfaces cimport (MAX_RECORD, O_CLOEXEC, O_NOFOLLOW, O_NONBLOCK, O_RDONLY,
                                            PAGE as PAGE_BYTES, RECORD_HEADER, Position)
from dengine._core.base.kernel cimport kernel
from dengine._core.disk.hard_state cimport (EXTENSION_AT, FILE_ID_AT, MetaSlot, Refusal,
                                            refusal_in, rivals_in, slot_decode)
from dengine._core.disk.jobs cimport SEGMENT_DATA as DATA_AT, MarkPage, mark_decode
from dengine._core.disk.record cimport (ENTRY_COMMAND, ENTRY_CONFIG, ENTRY_RENEWAL, ENTRY_TICK,
                                        RECORD_END, RECORD_OK, Record, is_switch, record_check)
from dengine._core.disk.segments cimport UNIT, SegmentHeader, header_decode
from dengine._core.raft.members cimport VOTER, VOTER_OLD, members_decode
from dengine._core.snapshot.file cimport SnapshotReader
from dengine._core.store.command cimport (BATCH, COMPACT, GRANT, LOCK, MACHINE_COMMAND, PUT, PUT_IF,
                                          REGISTER, REVOKE, TOKEN, TXN, UPGRADE, Command,
                                          command_decode, jump_decode, renewal_decode,
                                          switch_decode, take_change, tick_decode)
from dengine._core.store.versions cimport LIVE_VERSION

from os import fsdecode

cdef enum:
    WINDOW = 4 << 20            # bytes read at once, or one record that is larger

ctypedef struct Payload:        # decoded; the record's kind says which fields are set
    Command command
    Members members
    uint64_t jump, clock_ms, horizon_ms
    const char *renewed_ids
    size_t renewed
    uint32_t version

PAGE = PAGE_BYTES
SEGMENT_DATA = DATA_AT
# Size of each struct. No checksum covers the rest of its page.
SLOT_BYTES = sizeof(MetaSlot)
HEADER_BYTES = sizeof(SegmentHeader)
MARK_BYTES = sizeof(MarkPage)
# Where the optional extensions lie within a meta slot.
EXTENSION_START = EXTENSION_AT
EXTENSION_END = FILE_ID_AT + sizeof(uint64_t)
# These names appear in the output of `dengine log`, so they must not change.
KINDS = {1: "noop", 2: "command", 3: "config", 4: "tick", 5: "switch", 6: "renewal", 7: "switch",
         8: "switch", 9: "switch"}
OPS = {1: "put", 2: "delete", 3: "put_if", 4: "delete_if", 5: "batch", 6: "txn", 7: "grant",
       8: "revoke", 9: "compact", 10: "order", 11: "token", 12: "lock", 15: "rise",
       16: "register"}


cdef class Reader:
    """Reads data files, with a cursor over one segment's records. Methods may raise OSError."""

    def __cinit__(self):
        self.io = kernel()
        self.window = <char *>malloc(MAX_RECORD + UNIT)     # untouched pages cost no memory
        if self.window == NULL:
            raise MemoryError

    def __dealloc__(self):
        free(self.window)

    # -------------------------------------------------------------------------------------- files
    def open(self, bytes path not None) -> int:
        """Open a file read-only, without following symlinks or blocking. Return its descriptor."""
        cdef int fd = self.io.open(self.io.ctx, path,
                                   O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK, 0)
        if fd < 0:
            raise OSError(-fd, strerror(-fd).decode(), fsdecode(path))
        return fd

    def close(self, int fd):
        self.io.close(self.io.ctx, fd)

    def file_size(self, int fd) -> int:
        """Return the file's size in bytes."""
        cdef int64_t size = self.io.size(self.io.ctx, fd)
        if size < 0:
            raise OSError(-size, strerror(-size).decode())
        return size

    def drop(self, int fd, uint64_t size):
        """Evict the file's clean pages from the page cache, so that reads come from the disk."""
        self.io.drop(self.io.ctx, fd, 0, size)

    def snapshot(self, bytes path not None, progress) -> dict:
        """Verify a whole snapshot and return its metadata. Raise StorageError or a subclass."""
        cdef SnapshotReader r = SnapshotReader()
        cdef fields.Reader metadata             # see snapshot/metadata.pxd
        cdef const char *payload
        cdef uint32_t size
        cdef uint64_t at = 0
        r.open(self.io, path, None)
        try:
            self.io.drop(self.io.ctx, r.fd, 0, r.size)
            while r.step():
                progress(r.at - at)
                at = r.at
            progress(r.size - at)
        finally:
            r.close()
        fields.read_from(&metadata, <const char *>r.engine, len(r.engine))
        self.config = fields.take_u64(&metadata)
        size = fields.take_u32(&metadata)
        payload = fields.take_bytes(&metadata, size)
        if metadata.bad or members_decode(payload, size, &self.members):
            self.config = 0
        return {"cluster": r.header.cluster, "index": r.header.index, "term": r.header.term,
                "crc": r.header.last_crc, "revision": r.header.revision, "keys": r.header.keys,
                "size": r.size}

    def voters(self) -> set:
        """Return the incarnations of the voters in the configuration `config`."""
        cdef int i
        return {self.members.incarnation[i] for i in range(self.members.count)
                if self.members.flags[i] & (VOTER | VOTER_OLD)}

    def read(self, int fd, size_t n, uint64_t offset) -> bytes:
        """Return n bytes (at most 4 MiB), padded with zeros past the end of the file."""
        if n > WINDOW:
            raise ValueError(f"cannot read {n} bytes at once; the limit is {WINDOW}")
        self.have = self.base = 0
        self.get(fd, self.window, n, offset)
        return self.window[:n]

    def first_not_zero(self, int fd, uint64_t at, uint64_t end) -> int:
        """Return the offset of the first non-zero byte in [at, end), or -1."""
        cdef size_t n, i
        self.have = self.base = 0
        while at < end:
            n = min(<uint64_t>WINDOW, end - at)
            self.get(fd, self.window, n, at)
            with nogil:
                for i in range(n):
                    if self.window[i]:
                        break
                else:
                    i = n
            if i < n:
                return at + i
            at += n
        return -1

    cdef int get(self, int fd, char *to, size_t n, uint64_t offset) except -1:
        cdef int64_t got = 1
        cdef size_t have = 0
        while have < n and got:
            with nogil:
                got = self.io.pread(self.io.ctx, fd, to + have, n - have, offset + have)
            if got < 0:
                raise OSError(-got, f"{strerror(<int>-got).decode()}, at offset {offset + have}")
            have += got
        memset(to + have, 0, n - have)
        return 0

    # ------------------------------------------------------------------------------------ records
    def find(self, int fd, uint64_t size, uint64_t index, uint64_t term, uint32_t crc) -> int:
        """Search the file for the record that follows this entry. Return its offset, or 0."""
        cdef uint64_t at
        self.start(fd, size, index, term, crc)
        for at in range(DATA_AT, size, UNIT):
            self.offset = at
            if at + RECORD_HEADER > self.base + self.have and self.needs_refill():
                self.fill()
            if (<const Record *>(self.window + (at - self.base))).index == index + 1:
                if self.needs_refill():
                    self.fill()
                if self.take() == RECORD_OK:
                    return at
        return 0

    def start(self, int fd, uint64_t size, uint64_t index, uint64_t term, uint32_t crc,
              uint64_t offset=DATA_AT):
        """Move the cursor to `offset` in a segment of `size` bytes anchored at this entry."""
        self.fd = fd
        self.size = size
        self.base = self.have = 0
        self.fault = RECORD_OK
        self.offset = offset
        self.index = index
        self.term = term
        self.crc = crc
        self.padding = self.bad_payload = self.bad_payload_at = self.config = 0
        self.newer = False

    def follow(self, uint64_t until, uint64_t budget) -> bool:
        """Verify records up to entry `until` or about `budget` bytes. Return False on a `fault`."""
        cdef uint64_t stop = self.offset + budget
        while self.index < until and self.offset < stop and self.fault == RECORD_OK:
            if self.needs_refill():
                self.fill()
            with nogil:
                while (self.index < until and self.offset < stop and not self.needs_refill()
                       and self.take() == RECORD_OK):
                    pass
        return self.fault == RECORD_OK

    def next(self) -> dict | None:
        """Decode and return the next record, or return None and set `fault`."""
        cdef uint64_t at = self.offset
        if self.needs_refill():
            self.fill()
        if self.take() != RECORD_OK:
            return None
        return decoded(self.window + (at - self.base), at)

    cdef bint needs_refill(self) noexcept nogil:
        """Return whether the next record may extend beyond the window."""
        return (self.offset + self.needed() > self.base + self.have
                and self.base + self.have < self.size)

    cdef size_t needed(self) noexcept nogil:
        """Return the size of the next record, or of its header while that is not in the window."""
        cdef const Record *r = <const Record *>(self.window + (self.offset - self.base))
        if self.offset + RECORD_HEADER > self.base + self.have or r.length > MAX_RECORD:
            return RECORD_HEADER
        return max(padded(r.length), <size_t>RECORD_HEADER)

    cdef int fill(self) except -1:
        self.have = 0
        self.base = self.offset
        if self.base < self.size:
            self.have = min(<uint64_t>WINDOW, self.size - self.base)
            self.get(self.fd, self.window, self.have, self.base)
        if self.needs_refill():
            self.have = min(self.needed(), self.size - self.base)
            self.get(self.fd, self.window, self.have, self.base)
        return 0

    cdef int take(self) noexcept nogil:
        """Advance past the next record if it continues the chain. Return its RecordFault."""
        cdef const char *at = self.window + (self.offset - self.base)
        cdef const Record *r = <const Record *>at
        cdef size_t i
        cdef int bad
        cdef Payload payload
        if self.offset + sizeof(r.length) > self.size:
            self.fault = RECORD_END
            return self.fault
        self.fault = record_check(at, self.base + self.have - self.offset, self.index + 1,
                                  self.term, self.crc)
        if self.fault != RECORD_OK:
            return self.fault
        bad = payload_decode(at, &payload)
        if bad and not self.bad_payload:
            self.bad_payload = r.index
            self.bad_payload_at = self.offset
            self.newer = bad == NEWER_FORMAT
        if r.kind == ENTRY_CONFIG and not bad:
            self.config = r.index
            members_decode(at + RECORD_HEADER, r.length - RECORD_HEADER, &self.members)
        for i in range(r.length, padded(r.length)):
            if at[i] and not self.padding:
                self.padding = self.offset
        self.index = r.index
        self.term = r.term
        self.crc = r.crc
        self.offset = self.offset + padded(r.length)
        return RECORD_OK


cdef int payload_decode(const char *record, Payload *p) noexcept nogil:
    """Return 0 if the payload is valid, -1 if it is malformed, or NEWER_FORMAT."""
    cdef const Record *r = <const Record *>record
    cdef const char *data = record + RECORD_HEADER
    cdef size_t n = r.length - RECORD_HEADER
    if is_switch(r.kind):
        return switch_decode(data, n, &p.version) or (
            NEWER_FORMAT if p.version > LIVE_VERSION else 0)
    if r.kind == ENTRY_TICK:
        return tick_decode(data, n, &p.clock_ms, &p.horizon_ms)
    if r.kind == ENTRY_RENEWAL:
        return renewal_decode(data, n, &p.clock_ms, &p.horizon_ms, &p.renewed_ids, &p.renewed)
    if r.kind == ENTRY_COMMAND:
        return command_decode(data, n, &p.command)
    if r.kind == ENTRY_CONFIG:
        return members_decode(data, n, &p.members)
    return jump_decode(data, n, &p.jump) if n else 0


cdef dict decoded(const char *record, uint64_t offset):
    """Return a record's fields. Keys and addresses are bytes; values are omitted."""
    cdef const Record *r = <const Record *>record
    cdef Payload p
    cdef Command *c = &p.command
    cdef const Members *m = &p.members
    out = {"index": r.index, "term": r.term, "kind": KINDS[r.kind], "flags": r.flags,
           "length": r.length, "offset": offset}
    if payload_decode(record, &p):
        out["payload"] = "cannot be decoded"
    elif r.kind == ENTRY_COMMAND:
        out.update(op=OPS[c.op], session=c.session, sequence=c.sequence, floor=c.floor)
        if c.op == REGISTER:
            out.update(node=c.node, incarnation=c.incarnation, nonce=c.nonce)
        elif c.op == BATCH:
            out["changes"] = changes_of(c)
        elif c.op == GRANT:
            out.update(lease=c.lease, ttl_ms=c.ttl, clock_ms=c.time_ms)
        elif c.op == LOCK:
            out.update(change_of(c), lease=c.lease, ttl_ms=c.ttl, clock_ms=c.time_ms)
        elif c.op == REVOKE:
            out["lease"] = c.lease
        elif c.op == COMPACT:
            out["revision"] = c.revision - 1
        elif c.op == TXN:
            out["clock_ms"] = c.time_ms
        elif c.op == MACHINE_COMMAND:
            out["bytes"] = c.value_size
        elif c.op == TOKEN:
            out.update(token=c.key[:c.key_size], bytes=c.value_size)
        elif c.op != UPGRADE:
            out.update(change_of(c))
        if c.keyed and not c.in_session:
            out["idempotency"] = f"{c.idempotency[0]:016x}{c.idempotency[1]:016x}"
    elif r.kind == ENTRY_CONFIG:
        out["promise_ms"] = m.min_timeout_ms
        out["members"] = [
            {"id": m.id[i], "incarnation": m.incarnation[i], "flags": m.flags[i],
             "address": m.address[i][:m.address_size[i]]} for i in range(m.count)]
    elif r.kind == ENTRY_TICK:
        out.update(clock_ms=p.clock_ms, horizon_ms=p.horizon_ms)
    elif r.kind == ENTRY_RENEWAL:
        out.update(clock_ms=p.clock_ms, horizon_ms=p.horizon_ms, renewed=p.renewed)
    elif is_switch(r.kind):
        out["level"] = p.version
    elif r.length > RECORD_HEADER:
        out["jump"] = p.jump
    return out


cdef dict change_of(const Command *c):
    out = {"key": c.key[:c.key_size]}
    if c.op == PUT or c.op == PUT_IF:
        out["value_size"] = c.value_size
    return out


cdef list changes_of(Command *batch):
    cdef Command c
    out = []
    while take_change(&batch.changes, &c) == 0:
        out.append({"op": OPS[c.op], **change_of(&c)})
    return out


# ------------------------------------------------------------------------------------------- pages
def slot(bytes page not None) -> tuple:
    """Decode a `meta` slot as (status, fields). Status 0: valid, 1: damaged, 2: newer format."""
    cdef MetaSlot s
    cdef Refusal refusal
    if len(page) != PAGE_BYTES:
        raise ValueError("expected exactly one page")
    fault = slot_decode(page, &s)
    refusal = refusal_in(page)
    return fault, {"sequence": s.sequence, "cluster": s.cluster, "node": s.node,
                   "incarnation": s.incarnation, "term": s.term, "vote": s.vote,
                   "dirty": s.dirty, "doubt": s.recovering, "known": s.known,
                   "witness": refusal.witness, "rivals": len(rivals_in(&refusal))}


def header(bytes page not None) -> tuple:
    """Decode a segment header as (status, fields). 0: valid, 1: blank, 2: damaged, 3: newer."""
    cdef SegmentHeader h
    if len(page) != PAGE_BYTES:
        raise ValueError("expected exactly one page")
    fault = header_decode(page, &h)
    return fault, {"size": h.size, "cluster": h.cluster, "incarnation": h.incarnation,
                   "epoch": h.epoch, "anchor_index": h.anchor_index, "anchor_term": h.anchor_term,
                   "anchor_crc": h.anchor_crc}


def mark(bytes page not None) -> dict | None:
    """Return the fields of a sync watermark, or None if it is invalid."""
    cdef Position p
    cdef uint64_t sequence
    if len(page) != PAGE_BYTES:
        raise ValueError("expected exactly one page")
    if mark_decode(page, &p, &sequence):
        return None
    return {"sequence": sequence, "epoch": p.epoch, "offset": p.offset, "index": p.index,
            "term": p.term, "commit": p.commit, "crc": p.crc,
            "shared": p.shared}


def first_crc(uint64_t cluster) -> int:
    """Return the checksum that seeds the first record of a cluster's log."""
    return crc32c(&cluster, sizeof(cluster), 0)
