"""Stores a node's identity and hard state in the file `meta`. See hard_state.pxd."""
from libc.stdint cimport int64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memcpy, memset, strerror

from dengine._core.base.crc cimport crc32c
from dengine._core.base.fault cimport FORMAT
from dengine._core.base.interfaces cimport (CACHE_INTACT, CACHE_LOST, CACHE_UNTRACKED, O_CLOEXEC,
                                            O_CREAT, O_EXCL, O_NOFOLLOW, O_RDWR, iovec)
from dengine._core.base.invariant cimport invariant
from dengine._core.disk.jobs cimport is_disk_full, write_all

from os import fsdecode

from dengine._system.backend import PORTABLE
from dengine.errors import CorruptionError, FormatError, StorageError

cdef enum:
    CRC_FROM = 16
    MODE = 0o600

cdef uint64_t MAGIC = 0x6174656D656E6764    # "dgnemeta"
cdef uint32_t EXTENSION_MAGIC = 0x746E756D  # "munt"

MARKER_DIRECTORY = b"/tmp" if PORTABLE else b"/dev/shm"     # need only outlive the page cache


cdef int slot_decode(const char *page, MetaSlot *out) noexcept nogil:
    memcpy(out, page, sizeof(MetaSlot))
    if out.magic != MAGIC:
        return SLOT_DAMAGED
    if out.format > FORMAT(META_FORMAT):
        return SLOT_NEWER
    if out.crc != crc32c(page + CRC_FROM, sizeof(MetaSlot) - CRC_FROM, 0) or out.format == 0:
        return SLOT_DAMAGED
    return SLOT_NEWER if out.dirty > 1 or out.recovering > 1 or out.zero or out.zero2 else 0


cdef void slot_seal(char *page) noexcept nogil:
    (<MetaSlot *>page).crc = crc32c(page + CRC_FROM, sizeof(MetaSlot) - CRC_FROM, 0)


cdef void slot_set_recovering(char *page) noexcept nogil:
    cdef MetaSlot *slot = <MetaSlot *>page
    slot.sequence += 1
    slot.recovering = 1
    slot_seal(page)


cdef uint32_t extension_crc(const SlotExtension *b) noexcept nogil:
    return crc32c(&b.mount, sizeof(b.mount), 0)


cdef uint32_t refusal_crc(const Refusal *refusal) noexcept nogil:
    return crc32c(<const char *>refusal + sizeof(uint32_t), sizeof(Refusal) - sizeof(uint32_t), 0)


cdef Refusal refusal_in(const char *page) noexcept nogil:
    cdef Refusal refusal
    memcpy(&refusal, page + REFUSAL_AT, sizeof(Refusal))
    if refusal.crc != refusal_crc(&refusal):
        memset(&refusal, 0, sizeof(Refusal))
    return refusal


cdef uint32_t peers_crc(const PeerStarts *peers) noexcept nogil:
    return crc32c(peers.starts, sizeof(peers.starts), 0)


cdef list rivals_in(const Refusal *refusal):
    cdef int i
    return [refusal.rivals[i] for i in range(MAX_MEMBERS) if refusal.rivals[i]]


cdef class Meta:
    def __cinit__(self):
        self.fd = -1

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
        # Sync the file and drop it from the page cache, so that the read shows what is on disk.
        self.check(-io.fdatasync(io.ctx, self.fd), "synced")
        io.unshare(io.ctx, self.fd, 0, sizeof(pages))
        io.drop(io.ctx, self.fd, 0, sizeof(pages))
        memset(pages, 0, sizeof(pages))
        got = io.pread(io.ctx, self.fd, pages, sizeof(pages), 0)
        self.check(<int>-got if got < 0 else 0, "read")
        for i in range(2):
            faults[i] = slot_decode(pages + i * PAGE, &slots[i])
            if faults[i] == 0 and (best < 0 or slots[i].sequence > slots[best].sequence):
                best = i
        for i in range(2):
            if faults[i] == SLOT_NEWER and (best < 0 or slots[i].sequence > slots[best].sequence):
                raise FormatError(f"{fsdecode(self.path)} has a newer format; nothing was changed; "
                                  "use the dengine version that wrote it, or a later one")
        if best < 0:
            raise CorruptionError(
                f"{fsdecode(self.path)}: both copies of the hard state are damaged, so this node's "
                "vote is lost; run `dengine repair` for a single-node cluster, or `dengine rejoin` "
                "for a member of a larger one")
        self.state = slots[best]
        invariant(faults[1 - best] or slots[1 - best].sequence <= self.state.sequence,
                  "the newest valid hard state is used")
        memcpy(&self.extension, pages + best * PAGE + EXTENSION_AT, sizeof(SlotExtension))
        if (self.extension.magic != EXTENSION_MAGIC
                or self.extension.crc != extension_crc(&self.extension)):
            memset(&self.extension, 0, sizeof(SlotExtension))
        self.refusal = refusal_in(pages + best * PAGE)
        memcpy(&self.file_id, pages + best * PAGE + FILE_ID_AT, sizeof(self.file_id))
        memcpy(&self.peers, pages + best * PAGE + PEER_STARTS_AT, sizeof(PeerStarts))
        if self.peers.crc != peers_crc(&self.peers):
            memset(&self.peers, 0, sizeof(PeerStarts))
        if not self.read_only and (
                faults[1 - best] or slots[1 - best].sequence != self.state.sequence):
            # Repair the other slot. A save overwrites one slot at a time, and survives a torn write
            # only if it starts from two valid ones.
            self.write(pages + best * PAGE, 1 - best)
        memcpy(self.hard.page, pages + best * PAGE, PAGE)
        return self.init_hard_state()

    cdef int init_hard_state(self) except -1:
        self.marker = b"%s/dengine-%016x.doubt" % (MARKER_DIRECTORY, self.state.incarnation)
        self.hard.marker = self.marker
        self.hard.set_recovering = slot_set_recovering
        self.hard.failure_saved = False
        self.hard.fd = self.fd
        return 0

    cdef int create(self, const Io *io, bytes directory, uint64_t cluster, uint64_t node,
                    uint64_t incarnation, bytes boot_id, bint mem_first) except -1:
        self.io = io
        self.path = directory + b"/meta"
        self.state.magic = MAGIC
        self.state.format = FORMAT(META_FORMAT)
        self.state.cluster = cluster
        self.state.node = node
        self.state.incarnation = incarnation
        memcpy(self.state.boot_id, <const char *>boot_id, sizeof(self.state.boot_id))
        self.state.dirty = mem_first
        self.save_as_new()
        self.start = self.state.sequence
        return self.init_hard_state()

    cdef int save_as_new(self) except -1:
        cdef const Io *io = self.io
        cdef bytes new = self.path + b".new"
        cdef int old = self.fd
        io.unlink(io.ctx, new)
        self.fd = io.open(io.ctx, new, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC | O_NOFOLLOW, MODE)
        try:
            self.check(-self.fd if self.fd < 0 else 0, "created")
            io.unshare(io.ctx, self.fd, 0, 0)
            self.set_mount(io.mount(io.ctx, self.fd))
            self.file_id = io.file_id(io.ctx, self.fd)
            self.save_now()
            self.check(-io.rename(io.ctx, new, self.path), "created")
        except StorageError:
            self.close()
            self.fd = old
            raise
        self.hard.fd = self.fd
        return self.check(-io.sync_dir(io.ctx, self.path.rpartition(b"/")[0]), "created")

    cdef int begin(self, bytes boot_id, bint mem_first, bint single_node) except -1:
        """Start a run, as recovering if acknowledged writes may be missing."""
        cdef MetaSlot previous = self.state
        cdef uint64_t mount = self.io.mount(self.io.ctx, self.fd)
        cdef uint64_t file_id = self.io.file_id(self.io.ctx, self.fd)
        cdef bint remounted = mount != self.extension.mount or self.extension.magic == 0
        cdef int cache_state = self.io.get_cache_state(self.io.ctx, self.fd)
        cdef int marker = self.io.open(self.io.ctx, self.marker, O_RDWR | O_CLOEXEC | O_NOFOLLOW, 0)
        if marker >= 0:
            self.io.close(self.io.ctx, marker)
        if marker >= 0 or cache_state == CACHE_LOST:
            self.recovery_reason = "a write or a sync failed"
        elif not single_node and file_id and self.file_id not in (0, file_id):
            self.recovery_reason = "its files are a copy"
        elif previous.dirty:
            self.recovery_reason = self.cache_loss_reason(boot_id, mount, cache_state)
        if self.recovery_reason is not None:
            self.state.recovering = 1
        memcpy(self.state.boot_id, <const char *>boot_id, sizeof(previous.boot_id))
        self.state.dirty = mem_first
        self.state.format = FORMAT(META_FORMAT)
        self.set_mount(mount)
        self.file_id = file_id
        if ((not single_node and self.start == 0) or (remounted and mem_first)
                or memcmp(&previous, &self.state, sizeof(previous))):
            self.save_now()
        self.start = self.state.sequence
        invariant(self.recovery_reason is None or (<MetaSlot *>self.hard.page).recovering,
                  "the recovering flag is saved before a run begins")
        # Only now that the recovering flag is on disk: from here on, the next start trusts the
        # cache state of this run.
        self.io.set_cache_state(self.io.ctx, self.fd, CACHE_INTACT)
        if marker >= 0:
            self.io.unlink(self.io.ctx, self.marker)
        return 0

    cdef int set_mount(self, uint64_t mount) except -1:
        self.extension.magic = EXTENSION_MAGIC
        self.extension.mount = mount
        self.extension.crc = extension_crc(&self.extension)
        return 0

    cdef str cache_loss_reason(self, const char *boot_id, uint64_t mount, int cache_state):
        """Return why the page cache may be lost after an unclean shutdown, or None if intact."""
        # If `start` is already set, this run has just created the file, so nothing can be lost.
        if cache_state == CACHE_INTACT or self.start:
            return None
        if cache_state == CACHE_UNTRACKED:
            return "it was not shut down, and this system cannot tell whether the power failed"
        if memcmp(self.state.boot_id, boot_id, sizeof(self.state.boot_id)):
            return "the boot id changed: the machine or its container was restarted"
        if cache_state < 0 or self.extension.magic == 0:
            return None
        # The file system is still mounted, so the kernel has only evicted the inode, and with it
        # the cache state.
        if mount and mount == self.extension.mount:
            return None
        return "its file system was remounted"

    cdef int mark_recovering(self) except -1:
        self.state.recovering = 1
        return self.save_now()

    cdef int mark_outdated(self, uint64_t witness) except -1:
        self.refusal.witness = witness
        # An earlier release does not know this refusal, but does honor the recovering flag.
        return self.mark_recovering()

    cdef int set_rivals(self, list nodes) except -1:
        cdef int i
        for i in range(MAX_MEMBERS):
            self.refusal.rivals[i] = nodes[i] if i < len(nodes) else 0
        return self.save_now()

    cdef object outdated_error(self, uint64_t witness):
        return CorruptionError(
            f"{fsdecode(self.path)} and the files next to it are an outdated copy: node {witness} "
            "has seen a later state of this directory, so it may lack votes and acknowledged "
            "writes, and will not start again; if this node is not running elsewhere, put its "
            "latest directory back, or run `dengine rejoin`, or start it with an empty directory "
            f"and `join = true` and run `dengine member replace {self.state.node}`; if a majority "
            "is lost for good, see `dengine recover`")

    cdef int end(self, uint64_t known) except -1:
        cdef bint recovering = self.state.recovering
        if not self.state.dirty and known <= self.state.known and not self.is_unsaved:
            return 0
        self.state.dirty = 0
        self.state.known = max(known, self.state.known)
        invariant(self.state.recovering == recovering, "a clean shutdown keeps the recovering flag")
        try:
            return self.save_now()
        except StorageError:
            if not is_disk_full(self.error):
                raise
            # A full disk must not make the shutdown fail. The next start treats it as unclean.
            return 0

    cdef char *page(self, uint64_t term, uint64_t vote) except NULL:
        cdef char *page = <char *>malloc(PAGE)
        if page == NULL:
            raise MemoryError
        self.state.sequence += 1
        self.state.term = term
        self.state.vote = vote
        memset(page, 0, PAGE)
        memcpy(page, &self.state, sizeof(MetaSlot))
        memcpy(page + EXTENSION_AT, &self.extension, sizeof(SlotExtension))
        memcpy(page + FILE_ID_AT, &self.file_id, sizeof(self.file_id))
        if self.refusal.is_restored or self.refusal.witness or self.refusal.rivals[0]:
            self.refusal.crc = refusal_crc(&self.refusal)
            memcpy(page + REFUSAL_AT, &self.refusal, sizeof(Refusal))
        if self.peers.starts[0].incarnation:
            self.peers.crc = peers_crc(&self.peers)
            memcpy(page + PEER_STARTS_AT, &self.peers, sizeof(PeerStarts))
        self.is_unsaved = False
        slot_seal(page)
        return page

    cdef Start latest_start(self, uint64_t incarnation) noexcept:
        cdef int i
        for i in range(MAX_MEMBERS):
            if self.peers.starts[i].incarnation == incarnation:
                return self.peers.starts[i]
        return Start(0, 0, 0)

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
