"""Loops over single core operations, whose instructions tests/campaigns/guard.py counts.

Each workload repeats one operation exactly n times, with fixed data and seeds. File I/O is stubbed
out, so that the kernel is not measured.
"""
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE

from dengine._core.base.crc cimport crc32c
from dengine._core.base.fields cimport padded
from dengine._core.base.interfaces cimport MEM_FIRST, RECORD_HEADER, Io, Item, iovec
from dengine._core.disk.log cimport Log
from dengine._core.disk.record cimport ENTRY_COMMAND, Record, record_check, record_encode
from dengine._core.disk.recovery cimport Base, recover
from dengine._core.disk.segments cimport Segments
from dengine._core.disk.worker cimport Worker
from dengine._core.raft.messages cimport Message, Options, Run
from dengine._core.raft.quorum cimport Config
from dengine._core.raft.raft cimport Raft
from dengine._core.raft.terms cimport Terms
from dengine._core.raft.wire cimport Frame, frame_check
from dengine._core.store.command cimport encode_put
from dengine._core.store.kv cimport KV, Pin
from dengine._core.store.results cimport Results
from dengine._core.store.state cimport ReplicatedState
from dengine._core.store.tree cimport Cursor, tree_next, tree_seek
from dengine._core.store.writes cimport Writes

from tests.sim.views import build_frame

cdef extern from *:
    """
    /* Callgrind starts and stops counting at this function, so it must not be inlined. */
    __attribute__((noinline)) void dengine_mark(void) { __asm__ volatile(""); }
    """
    void dengine_mark() noexcept nogil

cdef enum:
    KEYS = 1000
    KEY = 16
    BATCH = 30                  # entries per write under load
    PUT = 160                   # bytes of the record of a put
    ROUND = 100                 # entries
    NODES = 3
    MESSAGES = 32               # per node and step; far more than 3 nodes send


def mark():
    dengine_mark()


def crc(bytes data not None, uint64_t n):
    cdef uint64_t _i
    cdef const char *at = data
    cdef size_t size = len(data)
    cdef uint32_t x = 0
    for _i in range(n):
        x = crc32c(at, size, x)
    return x


def encode_records(bytes payload not None, uint64_t n):
    cdef char record[4096]
    cdef uint32_t x = 0
    cdef uint64_t i
    for i in range(n):
        x = record_encode(record, 1, i + 1, ENTRY_COMMAND, payload, len(payload), x)
    return x


def check_records(bytes payload not None, uint64_t n):
    cdef uint64_t _i
    cdef char record[4096]
    cdef size_t size = padded(RECORD_HEADER + len(payload))
    cdef int faults = 0
    record_encode(record, 1, 1, ENTRY_COMMAND, payload, len(payload), 7)
    for _i in range(n):
        faults |= record_check(record, size, 1, 1, 7)
    if faults:
        raise AssertionError("an encoded record was rejected")


def check_frames(bytes body not None, uint64_t n):
    cdef uint64_t _i
    cdef bytes data = build_frame(4, 0, 1, body)
    cdef const char *at = data
    cdef size_t size = len(data), used
    cdef int faults = 0
    cdef Frame f
    for _i in range(n):
        faults |= frame_check(at, size, &f, &used)
    if faults:
        raise AssertionError("an encoded frame was rejected")


def encode_puts(bytes key not None, bytes value not None, uint64_t n):
    cdef uint64_t _i
    # Leave holes in the allocator's pools, so that creating and freeing a pool is not counted.
    cdef list held = [encode_put(key, value) for _ in range(200)]
    del held[::2]
    for _i in range(n):
        encode_put(key, value)


# ------------------------------------------------------------------------------------- the store
cdef class StoreWork:
    """A store of KEYS keys, with a fixed hash seed."""
    cdef KV kv
    cdef Pin pin
    cdef char value[64]

    def __init__(self):
        cdef char key[KEY]
        cdef uint64_t i
        self.kv = KV()
        self.kv.seed[0], self.kv.seed[1] = 1, 2
        memset(self.value, 7, sizeof(self.value))
        for i in range(<uint64_t>KEYS):
            key_of(i, key)
            self.kv.put(key, KEY, self.value, sizeof(self.value), 0)
        self.pin = self.kv.pin()

    def get(self, uint64_t n):
        cdef char key[KEY]
        cdef uint64_t i
        for i in range(n):
            key_of(i % KEYS, key)
            self.kv.get(key, KEY)

    def put(self, uint64_t n):
        cdef char key[KEY]
        cdef uint64_t i
        for i in range(n):
            key_of(i % KEYS, key)
            self.kv.put(key, KEY, self.value, sizeof(self.value), 0)

    def put_and_delete(self, uint64_t n):
        """Put and then delete a new key, n times."""
        cdef char key[KEY]
        cdef uint64_t i
        for i in range(n):
            key_of(KEYS + i % KEYS, key)
            self.kv.put(key, KEY, self.value, sizeof(self.value), 0)
            self.kv.delete(key, KEY)

    def scan(self, uint64_t n):
        cdef uint64_t _i
        cdef Cursor at
        cdef const Item *item = NULL
        for _i in range(n):
            item = tree_seek(self.pin.root, &at, NULL, 0) if item == NULL else tree_next(&at)


cdef void key_of(uint64_t i, char *to) noexcept:
    """Generate unordered keys with a common prefix, like those of real users."""
    cdef uint64_t mixed = i * 0x9E3779B97F4A7C15ULL
    memcpy(to, b"account:", 8)
    memcpy(to + 8, &mixed, 8)


cdef class ApplyWork:
    """A single node's state machine, which applies the same batch repeatedly."""
    cdef ReplicatedState state
    cdef Results results
    cdef char records[BATCH][PUT]

    def __init__(self, size_t history_bytes=0):
        cdef bytes command = encode_put(b"k" * KEY, b"v" * 64)
        cdef int i
        self.state = ReplicatedState(KV(), Writes(1, 1, 1, 0, True))
        self.state.kv.seed[0], self.state.kv.seed[1] = 1, 2
        self.state.history.open(history_bytes, 0)
        self.results = Results()
        for i in range(<int>BATCH):
            record_encode(self.records[i], 1, 1, ENTRY_COMMAND, command, len(command), 0)

    def puts(self, uint64_t n):
        cdef uint64_t i, count
        while n:
            count = min(n, <uint64_t>BATCH)
            for i in range(count):
                (<Record *>self.records[i]).index = self.state.applied + i + 1
            self.state.apply_all(self.records[0], count, BATCH, self.results)
            n -= count


# --------------------------------------------------------------------------------------- the log
cdef int no_open(void *ctx, const char *path, int flags, int mode) noexcept nogil:
    return 3


cdef int no_close(void *ctx, int fd) noexcept nogil:
    return 0


cdef int64_t no_write(void *ctx, int fd, const iovec *parts, int n, int64_t offset) noexcept nogil:
    cdef int64_t total = 0
    cdef int i
    for i in range(n):
        total += parts[i].iov_len
    return total


cdef int no_rename(void *ctx, const char *old, const char *new) noexcept nogil:
    return 0


cdef int no_blocks(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    return 0


cdef int no_path(void *ctx, const char *path) noexcept nogil:
    return 0


cdef int64_t ample_space(void *ctx, const char *path) noexcept nogil:
    return <int64_t>1 << 40


cdef int64_t any_size(void *ctx, int fd) noexcept nogil:
    return <int64_t>1 << 40


cdef int no_unshare(void *ctx, int fd, int64_t offset, int64_t n) noexcept nogil:
    return 0


cdef uint64_t no_time(void *ctx) noexcept nogil:
    return 1


cdef class LogWork:
    """The log of a MemFirst node whose flusher never runs its one delayed sync."""
    cdef Io io
    cdef Log log
    cdef Worker flusher
    cdef Worker background

    def __init__(self):
        cdef Segments segments = Segments()
        cdef Base base
        memset(&base, 0, sizeof(base))
        memset(&self.io, 0, sizeof(self.io))
        self.io.open = no_open
        self.io.close = no_close
        self.io.pwritev = no_write
        self.io.allocate = no_blocks
        self.io.fdatasync = no_close
        self.io.rename = no_rename
        self.io.unlink = no_path
        self.io.sync_dir = no_path
        self.io.free_space = ample_space
        self.io.size = any_size
        self.io.unshare = no_unshare
        self.io.now_us = no_time
        self.log = Log()
        self.flusher = Worker()
        self.background = Worker()
        segments.open(&self.io, b"log", 7, 9, 64 << 20, self.background)
        self.log.open(recover(segments, [], &base, 0, NULL, None))
        self.log.strategy = MEM_FIRST
        self.log.threshold = 1 << 62
        self.log.interval_us = 1 << 40
        self.log.max_unflushed_us = 1 << 62
        self.flusher.open(&self.io, &self.log.sync_state, 0)
        self.background.open(&self.io, NULL, 0)

    def append(self, bytes payload not None, uint64_t n):
        """Append n entries, writing them in batches."""
        cdef uint64_t i
        for i in range(n):
            self.log.append(1, ENTRY_COMMAND, PyBytes_AS_STRING(payload), PyBytes_GET_SIZE(payload))
            if i % BATCH == BATCH - 1:
                self.log.write(self.flusher, self.log.last - 1, 1)


# --------------------------------------------------------------------------------------- consensus
cdef class RaftWork:
    """Three Raft instances without a log or network. Messages are delivered instantly."""
    cdef list rafts
    cdef uint64_t now

    def __init__(self):
        cdef Options o
        cdef Config c
        cdef Raft raft
        cdef int i
        memset(&o, 0, sizeof(o))
        memset(&c, 0, sizeof(c))
        o.heartbeat_us, o.min_timeout_us = 100_000, 600_000
        o.timeout_us, o.lease_us = 1_200_000, 500_000
        c.count = NODES
        c.voters = (1 << NODES) - 1
        self.now = 10_000_000
        self.rafts = [Raft() for _i in range(NODES)]
        for i in range(NODES):
            c.id[i] = i + 1
        for i in range(NODES):
            o.id = o.seed = i + 1
            raft = self.rafts[i]
            raft.open(&o, Terms(), 0, 0, 0, self.now)
            raft.adopt(&c, 1, self.now)
            for j in range(NODES):
                if j != i:
                    raft.link_up(j + 1, self.now)
        raft = self.rafts[0]
        self.now += 700_000                     # past the no-vote period after a start
        while raft.role != 3:
            self.now += 100_000
            raft.tick(self.now)
            self.deliver()

    cdef int deliver(self) except -1:
        """Deliver messages until none are left."""
        cdef bint sent = True
        cdef int i
        while sent:
            sent = False
            for i in range(NODES):
                sent |= self.process_ready(i)
        return 0

    cdef bint process_ready(self, int i) except -1:
        """Process one node's Ready as the driver does. Return whether it sent anything."""
        cdef Raft raft = <Raft>self.rafts[i]
        cdef Message out[MESSAGES]
        cdef Message m
        cdef Run entries
        cdef int n, slot
        cdef bint sent = False
        if raft.begin:
            raft.term_begun(1)
            raft.persisted(0, raft.term, raft.last, self.now)
        if raft.save:
            raft.save = False
            raft.persisted(raft.version, 0, 0, self.now)
        raft.start_round(self.now)
        n = raft.out_count
        if n > MESSAGES:
            raise ValueError("more messages than three nodes send")
        memcpy(out, raft.out, n * sizeof(Message))
        raft.clear_ready()
        for slot in range(n):
            sent = True
            self.receive(i, &out[slot])
        for slot in range(NODES):
            while raft.next_append(slot, &m):
                entries.term, entries.count = raft.term, m.count
                m.runs = &entries
                m.run_count = m.count > 0
                raft.sent(slot, m.count, m.count * 100)
                sent = True
                self.receive(i, &m)
                if m.count == 0:
                    break
        return sent

    cdef int receive(self, int sender, Message *m) except -1:
        cdef Raft raft = <Raft>self.rafts[m.peer - 1]
        m.peer = sender + 1
        raft.step(m, self.now)
        if raft.append_from:
            raft.persisted(0, raft.terms.at(raft.last), raft.last, self.now)
        return 0

    def rounds(self, uint64_t n):
        """Run n rounds in which the leader proposes and commits a batch of entries."""
        cdef uint64_t _i
        cdef Raft leader = <Raft>self.rafts[0]
        for _i in range(n):
            self.now += 1000
            leader.propose(ROUND)
            leader.persisted(0, leader.term, leader.last, self.now)
            self.deliver()
            if leader.commit != leader.last:
                raise AssertionError("a round did not commit")
