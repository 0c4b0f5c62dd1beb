# The snapshot file: one generation of the store plus the engine's replicated state.
#
# Layout of snapshot/<last included index, 16 hex digits>.snap, little-endian, formats 1 to 5:
#   header   page 0: SnapshotHeader, padded with zeros
#   frames   each a SnapshotFrame followed by `stored` bytes. With the LZ4 flag they are an lz4
#            block of `raw` bytes; incompressible frames are stored uncompressed. In this order:
#     ENGINE     engine metadata (metadata.pxd), in chunks
#     RESPONSES  results stored under an Idempotency-Key (store/idempotency.pxd), oldest first;
#                format 1 omits their `number` field
#     LEASES     leases ordered by id (leases.pxd)
#     STATES     state of the user's state machines (store/machine_log.pxd), in chunks
#     COMMANDS   commands to apply after that state, each a u32 length and its bytes
#     TOKENS     HTTP access tokens (store/tokens.pxd), in chunks
#     CLIENTS    sessions of attached processes (store/clients.pxd), in chunks
#     MACHINE    items of the store in key order (items.pxd)
#     FOOTER     SnapshotFooter, which ends the file
# A lease, command or item never spans two frames.
#
# Each frame's checksum is seeded with the previous frame's, and the first with the header's, so the
# footer's checksum covers the whole file. A file without a footer is invalid.
#
# Only format 5 is written. Format 2 added the cluster version and more state (metadata.pxd), format
# 3 values above 1 MiB and CLIENTS, and format 5 any number of idempotency results.
#
# The writer and reader process about one frame per `step`, release the GIL for slow operations, and
# buffer only a few frames. Only one thread at a time may call `step`.
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io, Item, Work
from dengine._core.snapshot.items cimport ItemFields
from dengine._core.store.idempotency cimport Idempotency, PinnedResults
from dengine._core.store.kv cimport KV, BulkLoad, Pin
from dengine._core.store.leases cimport Leases, PinnedLeases
from dengine._core.store.machine_log cimport PinnedMachineLog
from dengine._core.store.tree cimport Cursor, Node

cdef enum:
    SNAPSHOT_ENGINE = 2 << 20   # bytes: 16 sessions of 4,096 25-byte results, and a configuration
    SNAPSHOT_SYNC = 8 << 20     # bytes between syncs, which bounds the delay to log syncs
    SNAPSHOTS_KEPT = 3          # at most; see checkpoint.pxd
    SNAPSHOT_RETRY_US = 10000000    # delay after a failure; the disk may stay full for long

cdef enum:
    SNAPSHOT_FORMAT = 5         # the latest format

cdef enum FrameKind:
    ENGINE = 1
    MACHINE = 2
    FOOTER = 3
    RESPONSES = 4
    LEASES = 5
    STATES = 6
    COMMANDS = 7
    TOKENS = 8
    CLIENTS = 9

cdef enum:
    LZ4 = 1                     # flag: the stored bytes are an lz4 block

cdef packed struct SnapshotHeader:
    uint64_t magic
    uint32_t format
    uint32_t crc                # of the rest of the page, seeded with the format; in all formats
    uint64_t cluster
    uint64_t incarnation        # of the data directory that wrote it
    uint64_t index              # of the last included entry
    uint64_t term               # of that entry
    uint32_t last_crc           # of its record
    uint32_t zero
    uint64_t revision           # of the store
    uint64_t keys
    uint64_t engine_bytes

cdef packed struct SnapshotFrame:
    uint32_t crc                # of the other fields and the data, seeded with the previous crc
    uint32_t stored             # bytes in the file, at most `raw`
    uint32_t raw                # uncompressed bytes, at most SNAPSHOT_FRAME_MAX
    uint8_t kind
    uint8_t flags
    uint16_t zero

cdef packed struct SnapshotFooter:
    uint64_t frames             # number of frames before the footer
    uint64_t raw_bytes          # their total uncompressed size
    uint64_t keys


cdef class SnapshotWriter(Work):
    cdef const Io *io
    cdef bytes directory
    cdef bytes path                         # the final name
    cdef bytes temporary                    # `path`.new, used until the file is synced and verified
    cdef int fd                             # -1: closed
    cdef int stage                          # Stage
    cdef object violation                   # an InvariantError of `step`, which stops the node
    cdef bytes engine                       # written up to offset `engine_at`
    cdef size_t engine_at
    cdef PinnedResults cached_results       # or None
    cdef PinnedLeases leases                # or None; the caller sets it after `open`
    cdef PinnedMachineLog commands          # or None; the caller sets it after `open`
    # The (FrameKind, bytes) that are yet to be written. The caller sets them after `open`.
    cdef list tables
    cdef size_t table_at                    # bytes written of the first one
    cdef Node *root                         # held until close
    cdef Cursor at
    cdef const Item *item                   # the next item to write, borrowed from `root`
    cdef char *raw                          # buffer for one frame
    cdef size_t capacity                    # bytes of `raw`; it grows for a large value
    cdef uint32_t crc                       # of the newest frame
    cdef uint64_t synced                    # bytes synced so far
    cdef SnapshotFooter counted             # so far
    cdef SnapshotReader reader              # verifies the written file; None until then
    cdef uint64_t term                      # as in the header
    cdef uint32_t last_crc
    cdef uint32_t header_crc
    cdef list old                           # files to remove on completion; set by the caller

    # Prepare to write snapshot `header.index` in `directory`. The caller fills in cluster,
    # incarnation, index, term and last_crc, and may drop `pin` afterwards. Makes no system call:
    # the first step creates the file, replacing any leftover temporary file.
    cdef int open(self, const Io *io, bytes directory, const SnapshotHeader *header, bytes engine,
                  PinnedResults cached_results, Pin pin) except -1
    # Write or verify one frame. Return False once the snapshot is complete and durable. Raise
    # StorageError, or CorruptionError if verification fails, after removing the file.
    cpdef bint step(self) except -1
    # Release resources and remove an unfinished file. Safe to call at any time, and repeatedly.
    cpdef int close(self) except -1

    # private
    cdef int create(self) except -1
    cdef int write_next(self) except -1
    cdef int write_frame(self, uint8_t kind, const char *raw, size_t n) except -1
    cdef int finish(self) except -1
    cdef int sync(self) except -1
    cdef int publish(self) except -1
    cdef int check(self, int error, str what) except -1


cdef class SnapshotReader:
    cdef const Io *io
    cdef bytes path
    # The latest decompressed frame. If it were freed at once, malloc would return its pages to the
    # kernel after every frame.
    cdef bytes unpacked
    cdef SnapshotHeader header
    cdef bytes engine                       # after the last step; only a load keeps all chunks
    cdef Idempotency idempotency            # likewise
    cdef Leases leases                      # likewise
    cdef list states                        # chunks in file order
    cdef list commands
    cdef list tokens
    cdef list clients
    cdef uint64_t last_lease                # id of the last lease read
    cdef int64_t pending_lease_keys         # keys of single-key leases not yet seen
    cdef KV into                            # None: only verify
    cdef BulkLoad bulk_load                 # of `into`, from the first item on
    cdef uint64_t size                      # file size in bytes
    cdef uint64_t at                        # offset of the next frame
    cdef uint32_t crc                       # of the newest frame
    cdef char *stored                       # buffer for one frame
    cdef size_t capacity                    # bytes of `stored`; it grows for a large value
    cdef list parts                         # chunks of `engine`
    cdef uint64_t engine_bytes              # so far
    cdef SnapshotFooter counted             # so far
    cdef char *last_key                     # key of the last item read; a MAX_KEY buffer
    cdef uint32_t last_size
    cdef int fd                             # -1: closed

    # Open a file and check its header. `into` is an empty store to load it into, or None; discard
    # that store after an error. May raise StorageError, CorruptionError or FormatError.
    cdef int open(self, const Io *io, bytes path, KV into) except -1
    # Process one frame. Return False after verifying the footer. Loading a frame's items holds the
    # GIL for about a millisecond.
    cpdef bint step(self) except -1
    cpdef int close(self) except -1

    # private
    cdef int read_header(self) except -1
    cdef int read_frame(self, SnapshotFrame *f) except -1
    cdef bytes unpack(self, const SnapshotFrame *f)
    cdef int items(self, const char *raw, size_t n) except -1
    cdef int load(self, const char *raw, size_t n) except -1
    cdef int load_results(self, const char *raw, size_t n) except -1
    cdef int load_leases(self, const char *raw, size_t n) except -1
    cdef int attach_lease(self, const ItemFields *x) except -1
    cdef int finish(self, const SnapshotFrame *f, const char *raw) except -1
    cdef int read(self, void *to, size_t n, uint64_t offset) except -1
    cdef int corrupt(self, str what) except -1
    cdef int raise_newer(self, str what) except -1
    cdef int check(self, int error, str what) except -1


# Unlink `names` in `directory`. Errors are ignored, leaving the file for a later attempt.
cdef int remove(const Io *io, bytes directory, list names) except -1
