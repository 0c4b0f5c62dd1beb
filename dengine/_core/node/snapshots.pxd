# Decides when to take, offer and install snapshots, and how far to compact the log. The file format
# and the transfer itself are in the snapshot package. node/space asks for the snapshots that free
# disk space.
from libc.stdint cimport uint32_t, uint64_t

from dengine._core.base.interfaces cimport Job, Work
from dengine._core.node.core cimport Core
from dengine._core.node.membership cimport Membership
from dengine._core.snapshot.items cimport ITEM_HEADER
from dengine._core.snapshot.transfer cimport Loader
from dengine._core.store.idempotency cimport CachedResult

cdef enum:
    NEW_FILE = 1 << 20          # free bytes that a file system may need to create a file


cdef class Snapshots:
    cdef Core core
    cdef Membership membership
    cdef uint64_t keep_bytes                # log bytes kept beyond snapshots for lagging peers
    cdef uint64_t unreadable                # last log entry that could not be read back
    cdef uint64_t retake_us                 # earliest time to retake a snapshot that was unusable
    # Optional callback. It starts a thread that steps the given Work and then calls snapshot_ended.
    # It runs after the step, because starting a thread blocks and releases the GIL.
    cdef public object on_snapshot
    cdef list unstarted                     # Works not yet passed to on_snapshot

    cdef uint64_t next_snapshot(self) noexcept      # estimated maximum size of a snapshot taken now
    cdef uint64_t segment_size(self) noexcept       # size of the largest segment to expect
    cdef int begin_snapshot(self) except -1
    cdef int compact(self, uint64_t now_us) except -1
    cdef int skip_to_snapshot(self, uint64_t to) except -1
    cdef int retake(self, uint64_t now_us) except -1
    cdef int request_newer(self) except -1
    cdef int append_noop(self) except -1
    cdef bint is_fetching(self, int slot, uint64_t now_us) noexcept
    cdef int offer_snapshot(self, int slot) except -1
    cdef int fetch_pieces(self, uint64_t now_us) except -1
    cdef int serve_pieces(self, uint64_t now_us) except -1
    cdef int send_piece(self, const Job *job) except -1
    cdef int queue_piece(self, int slot, uint64_t number, uint64_t index, uint32_t header_crc,
                         uint64_t offset, const char *bytes, size_t n) except -1
    cdef int begin_load(self) except -1
    cdef int start_threads(self) except -1
    cdef int install(self, uint64_t now_us) except -1
    cdef int load_in_place(self, Loader loader) except -1


cdef inline uint64_t live_bytes(Core core) noexcept:
    """Return the uncompressed size of the keys and the idempotency results in a snapshot."""
    return core.kv.bytes + ITEM_HEADER * core.kv.count + sizeof(CachedResult) * (
        core.state.idempotency.next - core.state.idempotency.first)
