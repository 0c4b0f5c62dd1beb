# Identity and hard state: who this node is, and what it may never forget.
#
# The file `meta` has two slots in separate blocks. A save writes slot 0, syncs (messages may now
# rely on it), writes slot 1, syncs: at rest both are equal, so one bad slot is always covered. This
# module decides the bytes; the turn decides when, and the flusher writes.
#
# In MemFirst a node acknowledges from the page cache. It may have forgotten what it acknowledged
# where that cache was lost since, which `begin` finds out. A run that ended well left nothing
# there. Else the kernel is asked for the memo that the run left with this file (Io.remember): it is
# there as long as the page cache of this file system is, whatever containers, mounts and boot ids
# came and went. Where it is gone, the kernel may just have needed the memory: the boot is the same
# and so is the mount. Anything else is doubt. Where a kernel keeps no memo (that of gVisor; the
# layers of a container, which have no memory of their own) the boot id alone decides.
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

from dengine._core.base.interfaces cimport Io, PAGE
from dengine._core.disk.jobs cimport HardState

cdef enum:
    META_FORMAT = 1

cdef packed struct MetaSlot:
    uint64_t magic
    uint32_t format
    uint32_t crc                # of what follows
    uint64_t sequence           # of the save; grows by one
    uint64_t cluster
    uint64_t node
    uint64_t incarnation        # random, of this data directory
    uint8_t boot_id[16]         # of the kernel that ran the node at its last start
    uint8_t dirty               # 1: that run acknowledged from the page cache
    uint8_t doubt               # 1: it may have forgotten what it acknowledged
    uint16_t zero
    uint32_t zero2
    uint64_t term
    uint64_t vote
    uint64_t known              # an entry that was committed and on this disk: never cut again

cdef enum:
    BESIDE = 256                # offset in the slot, in its first sector

cdef packed struct Beside:
    # What the released readers of format 1 pass over, and their writers set to zero: not there.
    uint32_t magic
    uint32_t crc                # of what follows
    uint64_t mount              # Io.mount of the run in `boot_id`; 0: not known

# 0; 1: damaged; 2: a newer format.
cdef int slot_decode(const char *page, MetaSlot *out) noexcept nogil


cdef class Meta:
    cdef const Io *io
    cdef int fd
    cdef int error                      # errno of the newest StorageError
    cdef MetaSlot state
    cdef Beside beside                  # magic 0: not there
    cdef readonly str why               # doubt that began with this run: the reason; None
    cdef bint only_read                 # set before `open`: a bad slot is not mended
    cdef uint64_t start                 # sequence of the save that began this run; 0: not yet
    cdef HardState hard                                 # for the flusher
    cdef bytes path
    cdef bytes notice                                   # path of hard.notice

    # Opens or creates. Raises FormatError, CorruptionError (both slots bad), StorageError.
    cdef int open(self, const Io *io, bytes directory) except -1
    cdef int create(self, const Io *io, bytes directory, uint64_t cluster, uint64_t node,
                    uint64_t incarnation, bytes boot_id, bint mem_first) except -1
    # All three save both slots in the calling thread, while no worker writes.
    # before the first message; `alone`: nobody asks which start this is
    cdef int begin(self, bytes boot_id, bint mem_first, bint alone) except -1
    cdef int doubt(self) except -1                      # before what is corrupt is written over
    cdef int end(self, uint64_t known) except -1        # a clean stop: all is synced
    # A new page for `term` and `vote`, malloced: the caller frees it once both slots are written.
    cdef char *page(self, uint64_t term, uint64_t vote) except NULL
    cdef int save_now(self) except -1
    cdef int close(self) except -1

    # private
    cdef int note_mount(self, uint64_t mount) except -1
    cdef str lost(self, const char *boot_id, uint64_t mount, int memo)
    cdef int ready(self) except -1
    cdef int write(self, char *page, int slot) except -1
    cdef int check(self, int error, str what) except -1
