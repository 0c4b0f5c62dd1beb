# The node's identity and Raft hard state, stored in the file `meta`.
#
# The file has two slots in separate pages. A save writes and syncs slot 0 (after which messages may
# rely on it), then writes and syncs slot 1. At rest both are equal, so one bad slot is harmless.
# This module encodes the slots, the driver schedules saves, and the flusher writes them.
#
# A MemFirst node acknowledges writes from the page cache, so losing the cache can lose them.
# `begin` detects that:
#   - After a clean shutdown everything was synced.
#   - Otherwise it reads the cache state that the previous run set on this file
#     (Io.set_cache_state). That lasts as long as the file system's page cache, regardless of
#     containers, mounts and boot ids.
#   - If the state is gone but the boot id and mount id are unchanged, the inode was merely evicted.
#   - In any other case the node starts as recovering.
# If the kernel cannot store the state (gVisor, or a container's overlay file system), the boot id
# alone decides. The portable backend has neither, and assumes a loss after every unclean shutdown.
#
# A copy of the file may be older than the node's last run, so a member of a cluster that finds one
# starts as recovering too. A copy is recognized by the inode number and birth time of the file. The
# number alone is reused, and the device changes between boots.
#
# Peers notice a copy from before a start that they have seen, on any file system. A run tells them
# the sequence of its first save, they keep it in their own `meta`, and any other run must have a
# higher one. A copy would get there by restarting while no peer responds. So a run that has met a
# peer skips START_GAP sequences, saves that, and then tells its peers the last one that it skipped.
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS, PAGE, Io
from dengine._core.disk.jobs cimport HardState

cdef enum:
    META_FORMAT = 1

cdef packed struct MetaSlot:
    uint64_t magic
    uint32_t format
    uint32_t crc                # of the remaining fields
    uint64_t sequence           # incremented by each save
    uint64_t cluster
    uint64_t node
    uint64_t incarnation        # random id of this data directory
    uint8_t boot_id[16]         # kernel boot id at the node's last start
    uint8_t dirty               # 1: that run may acknowledge writes from the page cache
    uint8_t recovering          # 1: the node may have lost entries that it acknowledged
    uint16_t zero
    uint32_t zero2
    uint64_t term
    uint64_t vote
    uint64_t known              # an index that was committed and on this disk; never truncated

cdef enum:
    EXTENSION_AT = 256          # offset of SlotExtension in the slot, within its first sector
    REFUSAL_AT = 272            # offset of Refusal, right behind it
    FILE_ID_AT = 416            # offset of Meta.file_id. Releases before 0.10 write it as zero
    PEER_STARTS_AT = 512        # offset of PeerStarts. Releases before 0.11 write it as zero
    START_GAP = 1024            # far below the margin that `dengine rejoin` adds to a sequence

cdef packed struct SlotExtension:
    # Optional fields. Released versions ignore them when reading format 1 and write them as zero.
    uint32_t magic
    uint32_t crc                # of the remaining fields
    uint64_t mount              # Io.mount of the run identified by `boot_id`; 0: unknown

cdef packed struct Refusal:
    # Why the node must not serve, even if no peer responds at its next start. Normally all zero.
    # Releases before 0.8 ignore these bytes and write them as zero.
    uint32_t crc                # of the remaining fields
    uint32_t is_restored        # 1: it has not served with a configuration since its restore
    uint64_t witness            # a node that knew a later state of this directory, or 0
    uint64_t rivals[MAX_MEMBERS]    # peers that ran another cluster when this one was restored

cdef packed struct Start:       # one run of a data directory; see Hello
    uint64_t incarnation        # 0: unused
    uint64_t number             # a later run has a higher one
    uint64_t nonce

cdef packed struct PeerStarts:
    # The latest known start of each peer. It lies within the slot's second sector, so a torn save
    # leaves the old starts or the new ones, and both are true.
    uint64_t crc                # of the remaining fields
    Start starts[MAX_MEMBERS]

cdef enum SlotFault:
    SLOT_DAMAGED = 1
    SLOT_NEWER = 2              # it has a newer format

# Return 0 or a SlotFault.
cdef int slot_decode(const char *page, MetaSlot *out) noexcept nogil
cdef Refusal refusal_in(const char *page) noexcept nogil
cdef list rivals_in(const Refusal *refusal)


cdef class Meta:
    cdef const Io *io
    cdef int fd
    cdef int error                      # errno of the latest StorageError
    cdef MetaSlot state
    cdef SlotExtension extension        # magic is 0 if absent
    cdef Refusal refusal
    cdef uint64_t file_id               # Io.file_id of this file at its last save; 0: unknown
    cdef readonly str recovery_reason   # why this run started as recovering, or None
    cdef bint read_only                 # set before `open`: do not repair a bad slot
    cdef uint64_t start                 # sequence of this run's first save; 0: not yet
    cdef PeerStarts peers
    cdef uint64_t skipped_to            # the last sequence that this run has skipped; 0: none yet
    cdef bint is_skip_saved             # the skip is in both slots, so peers may be told
    cdef bint is_unsaved                # `peers` or `skipped_to` has changed since the last save
    cdef HardState hard                                 # for the flusher
    cdef bytes path
    cdef bytes marker                                   # owns hard.marker

    # Open or create the file. Raise FormatError, CorruptionError (both slots bad) or StorageError.
    cdef int open(self, const Io *io, bytes directory) except -1
    cdef int create(self, const Io *io, bytes directory, uint64_t cluster, uint64_t node,
                    uint64_t incarnation, bytes boot_id, bint mem_first) except -1
    # Save the state in a new file. The caller closes any previous `fd`, which jobs may still use.
    cdef int save_as_new(self) except -1
    # The next five save both slots in the calling thread; no worker may be writing.
    # Call `begin` before sending any message. In a single-node cluster, the run needs no
    # unique `start`, so an unchanged state is not saved.
    cdef int begin(self, bytes boot_id, bint mem_first, bint single_node) except -1
    cdef int mark_recovering(self) except -1            # before corrupt data is overwritten
    cdef int mark_outdated(self, uint64_t witness) except -1
    cdef int set_rivals(self, list nodes) except -1
    cdef int end(self, uint64_t known) except -1        # clean shutdown: everything is synced
    # Return a malloced slot for `term` and `vote`. The caller frees it after writing both slots.
    cdef char *page(self, uint64_t term, uint64_t vote) except NULL
    cdef int save_now(self) except -1
    cdef object outdated_error(self, uint64_t witness)
    cdef int close(self) except -1
    # Return the latest known start of a peer's directory, or zeros.
    cdef Start latest_start(self, uint64_t incarnation) noexcept

    # private
    cdef int set_mount(self, uint64_t mount) except -1
    cdef str cache_loss_reason(self, const char *boot_id, uint64_t mount, int cache_state)
    cdef int init_hard_state(self) except -1
    cdef int write(self, char *page, int slot) except -1
    cdef int check(self, int error, str what) except -1
