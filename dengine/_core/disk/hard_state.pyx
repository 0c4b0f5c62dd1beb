"""Stores a node's identity and hard state in the file `meta`. See hard_state.pxd."""
from libc.stdint cimport int64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memcpy, memset, strerror

from dengine._core.base.interfaces cimport MEMO_INTACT, MEMO_LOST, iovec
from dengine._core.base.crc cimport crc32c
from dengine._core.base.fault cimport FORMAT
from dengine._core.disk.jobs cimport says_full, write_all

from os import fsdecode

from dengine.errors import CorruptionError, FormatError, StorageError

cdef extern from "<fcntl.h>" nogil:
    int O_RDWR, O_CREAT, O_EXCL, O_CLOEXEC, O_NOFOLLOW

cdef enum:
    CRC_FROM = 16
    MODE = 0o600

cdef uint64_t MAGIC = 0x6174656D656E6764    # "dgnemeta"
cdef uint32_t BESIDE_MAGIC = 0x746E756D     # "munt"

NOTICES = b"/dev/shm"           # lost on reboot, like the page cache


cdef int slot_decode(const char *page, MetaSlot *out) noexcept nogil:
    memcpy(out, page, sizeof(MetaSlot))
    if out.magic != MAGIC:
        return 1
    if out.format > FORMAT(META_FORMAT):
        return 2
    if out.crc != crc32c(page + CRC_FROM, sizeof(MetaSlot) - CRC_FROM, 0) or out.format == 0:
        return 1
    return 2 if out.dirty > 1 or out.doubt > 1 or out.zero or out.zero2 else 0


cdef void slot_seal(char *page) noexcept nogil:
    (<MetaSlot *>page).crc = crc32c(page + CRC_FROM, sizeof(MetaSlot) - CRC_FROM, 0)


cdef void slot_doubt(char *page) noexcept nogil:
    cdef MetaSlot *slot = <MetaSlot *>page
    slot.sequence += 1
    slot.doubt = 1
    slot_seal(page)


cdef uint32_t beside_crc(const Beside *b) noexcept nogil:
    return crc32c(&b.mount, sizeof(b.mount), 0)


cdef class Meta:
    def __cinit__(self):
        self.fd = -1
        memset(&self.state, 0, sizeof(self.state))

    cdef int open(self, const Io *io, bytes directory) except -1:
        cdef char pages[2 * PAGE]
        cdef MetaSlot slots[2]
        cdef int faults[2]
        cdef int i, best = -1
        cdef int64_t got
        self.io = io
        self.path = directory + b"/meta"
        self.fd = io.open(io.ctx, self.path, O_RDWR | O_CLOEXEC | O_NOFOLLOW, 0)
        self.check(-self.fd if self.fd < 0 else 0, "opened")
        self.check(-io.fdatasync(io.ctx, self.fd), "synced")    # so that we read what is on disk
        io.own(io.ctx, self.fd, 0, sizeof(pages))
        io.drop(io.ctx, self.fd, 0, sizeof(pages))
        memset(pages, 0, sizeof(pages))
        got = io.pread(io.ctx, self.fd, pages, sizeof(pages), 0)
        self.check(<int>-got if got < 0 else 0, "read")
        for i in range(2):
            faults[i] = slot_decode(pages + i * PAGE, &slots[i])
            if faults[i] == 0 and (best < 0 or slots[i].sequence > slots[best].sequence):
                best = i
        for i in range(2):
            if faults[i] == 2 and (best < 0 or slots[i].sequence > slots[best].sequence):
                raise FormatError(f"{fsdecode(self.path)} has a newer format; use the dengine "
                                  "version that wrote it, or a later one")
        if best < 0:
            raise CorruptionError(
                f"{fsdecode(self.path)}: both copies of the hard state are damaged, so this node's "
                "vote is lost; run `dengine repair` for a single-node cluster, or `dengine rejoin` "
                "for a member of a larger one")
        self.state = slots[best]
        assert faults[1 - best] or slots[1 - best].sequence <= self.state.sequence, (
            "the newest valid slot must be used")
        memcpy(&self.beside, pages + best * PAGE + BESIDE, sizeof(Beside))
        if self.beside.magic != BESIDE_MAGIC or self.beside.crc != beside_crc(&self.beside):
            memset(&self.beside, 0, sizeof(Beside))
        if not self.only_read and (
                faults[1 - best] or slots[1 - best].sequence != self.state.sequence):
            self.write(pages + best * PAGE, 1 - best)   # a save must start from two valid slots
        memcpy(self.hard.page, pages + best * PAGE, PAGE)
        return self.ready()

    cdef int ready(self) except -1:
        self.notice = b"%s/dengine-%016x.doubt" % (NOTICES, self.state.incarnation)
        self.hard.notice = self.notice
        self.hard.doubt = slot_doubt
        self.hard.told = False
        self.hard.fd = self.fd
        return 0

    cdef int create(self, const Io *io, bytes directory, uint64_t cluster, uint64_t node,
                    uint64_t incarnation, bytes boot_id, bint mem_first) except -1:
        self.io = io
        self.path = directory + b"/meta"
        cdef bytes new = self.path + b".new"
        io.unlink(io.ctx, new)
        self.fd = io.open(io.ctx, new, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC | O_NOFOLLOW, MODE)
        self.check(-self.fd if self.fd < 0 else 0, "created")
        io.own(io.ctx, self.fd, 0, 0)
        self.state.magic = MAGIC
        self.state.format = FORMAT(META_FORMAT)
        self.state.cluster = cluster
        self.state.node = node
        self.state.incarnation = incarnation
        memcpy(self.state.boot_id, <const char *>boot_id, sizeof(self.state.boot_id))
        self.state.dirty = mem_first
        self.note_mount(io.mount(io.ctx, self.fd))
        self.save_now()
        self.check(-io.rename(io.ctx, new, self.path), "created")
        self.check(-io.sync_dir(io.ctx, directory), "created")
        self.start = self.state.sequence
        return self.ready()

    cdef int begin(self, bytes boot_id, bint mem_first, bint alone) except -1:
        """Start a run, as recovering if the previous run's page cache may have been lost."""
        cdef MetaSlot was = self.state
        cdef uint64_t mount = self.io.mount(self.io.ctx, self.fd)
        cdef bint moved = mount != self.beside.mount or self.beside.magic == 0
        cdef int memo = self.io.recall(self.io.ctx, self.fd)
        cdef int notice = self.io.open(self.io.ctx, self.notice, O_RDWR | O_CLOEXEC | O_NOFOLLOW, 0)
        if notice >= 0:
            self.io.close(self.io.ctx, notice)
        if notice >= 0 or memo == MEMO_LOST:
            self.why = "a write or a sync failed"
        elif was.dirty:
            self.why = self.lost(boot_id, mount, memo)
        if self.why is not None:
            self.state.doubt = 1
        memcpy(self.state.boot_id, <const char *>boot_id, sizeof(was.boot_id))
        self.state.dirty = mem_first
        self.state.format = FORMAT(META_FORMAT)
        self.note_mount(mount)
        if ((not alone and self.start == 0) or (moved and mem_first)
                or memcmp(&was, &self.state, sizeof(was))):
            self.save_now()
        self.start = self.state.sequence
        assert self.recovery_reason is None or (<MetaSlot *>self.hard.page).recovering, (
            "the recovering flag must be saved first")
        # Only now that the recovering flag is on disk: from here on, the next start trusts the
        # cache state of this run.
        self.io.remember(self.io.ctx, self.fd, MEMO_INTACT)
        if notice >= 0:
            self.io.unlink(self.io.ctx, self.notice)
        return 0

    cdef int note_mount(self, uint64_t mount) except -1:
        self.beside.magic = BESIDE_MAGIC
        self.beside.mount = mount
        self.beside.crc = beside_crc(&self.beside)
        return 0

    cdef str lost(self, const char *boot_id, uint64_t mount, int memo):
        """Return why the page cache may be lost after an unclean shutdown, or None if intact."""
        if memo == MEMO_INTACT:
            return None
        if memcmp(self.state.boot_id, boot_id, sizeof(self.state.boot_id)):
            return "the boot id changed: the machine or its container was restarted"
        if memo < 0 or self.beside.magic == 0:
            return None
        if mount and mount == self.beside.mount:        # the inode was only evicted
            return None
        return "its file system was remounted"

    cdef int doubt(self) except -1:
        self.state.doubt = 1
        return self.save_now()

    cdef int end(self, uint64_t known) except -1:
        cdef bint doubt = self.state.doubt
        if not self.state.dirty and known <= self.state.known:
            return 0
        self.state.dirty = 0
        self.state.known = max(known, self.state.known)
        assert self.state.doubt == doubt, "a clean shutdown must keep the flag"
        try:
            return self.save_now()
        except StorageError:
            if not says_full(self.error):
                raise
            return 0                        # the next start sees an unclean shutdown

    cdef char *page(self, uint64_t term, uint64_t vote) except NULL:
        cdef char *page = <char *>malloc(PAGE)
        if page == NULL:
            raise MemoryError
        self.state.sequence += 1
        self.state.term = term
        self.state.vote = vote
        memset(page, 0, PAGE)
        memcpy(page, &self.state, sizeof(MetaSlot))
        memcpy(page + BESIDE, &self.beside, sizeof(Beside))
        slot_seal(page)
        return page

    cdef int save_now(self) except -1:
        cdef char *page = self.page(self.state.term, self.state.vote)
        cdef int slot
        try:
            for slot in range(2):
                self.write(page, slot)
            memcpy(self.hard.page, page, PAGE)
        finally:
            free(page)
        return 0

    cdef int write(self, char *page, int slot) except -1:
        """Write and sync one slot."""
        cdef iovec part
        part.iov_base = page
        part.iov_len = PAGE
        self.check(write_all(self.io, self.fd, &part, 1, slot * PAGE), "written")
        return self.check(-self.io.fdatasync(self.io.ctx, self.fd), "synced")

    cdef int close(self) except -1:
        if self.fd >= 0:
            self.io.close(self.io.ctx, self.fd)
            self.fd = -1
        return 0

    cdef int check(self, int error, str what) except -1:
        if error:
            self.error = error
            raise StorageError(
                f"{fsdecode(self.path)} could not be {what}: {strerror(error).decode()}; the node "
                "cannot run without its hard state; no acknowledged write is lost")
        return 0
