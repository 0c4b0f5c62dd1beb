# The page in which a node tells attached processes where its store is, and whether to read it.
#
# The store itself is in a memory file (heap.h). Only the node writes to either. shared/table
# creates this page, and shared/direct reads both.
#
# A change to this page, or to the structs of the store, needs a new LAYOUT in _shared/handshake.py.
#
# Hazards, and the rules that meet them (see also shared/direct.pxd):
# - A batch is half applied, or a snapshot half installed. The node holds the sequence lock from its
#   first change until the end of the step, and for good after a failure.
# - Memory is freed during a read. The file is sealed, so a freed page reads as zeros.
# - The node drops a pin during a scan. It clears the pin's serial number before it frees the tree,
#   and a page counts only if the number is still there after the copy.
# - The node is dead, and its successor accepts writes. A read ends by checking a robust futex that
#   the node holds, which the kernel marks before it releases the directory's lock. Only that mark
#   proves death, so the futex is never unlocked. The first reader to see it frees the memory.
# - The kernel does not find the futex. The node registers it itself, with the list's head in this
#   page. A pthread mutex would keep the head in private memory, which an OOM killer may discard
#   before the process exits. glibc also hides that an emulator lacks the system call.
# - Another node accepts writes, or the log is being replayed. Unless it is a single node that has
#   applied its log, the node allows only eventual reads.
# - A paused node does not expire a key. The reader compares the key's lease with its own clock,
#   less one tick. Processes in different time namespaces use the socket.
# - The node forks. The child gets zeros in place of the file and this page, and frees nothing
#   there.
# - A reader is another user. It gets a read-only descriptor, since the node trusts its pointers.
# - A resource limit would kill the process or take its address space. The node then keeps private
#   memory, or the reader maps nothing.
# - A task polls a key. One read in about 1,000 uses the socket under asyncio, and yields under
#   gevent.
# - Layouts differ. Such a reader takes only `applied` and `revision` from this page.
from libc.stdint cimport uint64_t

cdef extern from "seqlock.h" nogil:
    void begin_write(uint64_t *sequence)
    void end_write(uint64_t *sequence)
    uint64_t begin_read(const uint64_t *sequence)
    bint end_read(const uint64_t *sequence, uint64_t begun)
    void withdraw(uint64_t *at)
    void copy_once(void *to, const void *source, size_t n)

cdef enum:
    PIN_SLOTS = 256             # the table must fit in 4 KiB

ctypedef struct Roots:          # addresses are those of the node's process
    uint64_t revision
    uint64_t extent             # the store is in this many bytes at the start of the file
    uint64_t directory
    uint64_t depth
    uint64_t seed[2]
    uint64_t tree
    uint64_t leases
    uint64_t earliest_ms        # no lease has an earlier deadline

ctypedef struct Table:
    # A robust futex that the node holds until it exits. Its first word contains the holder's
    # thread ID, and the kernel marks that word when the thread dies.
    uint64_t mutex[15]
    uint64_t _padding0          # the previous release reads the next two fields at these offsets
    uint64_t applied            # the node's applied index after its latest step
    uint64_t revision           # the store's revision after that step
    uint64_t _padding[22]
    uint64_t alive              # the first word of the mutex while the node is alive
    uint64_t base               # the address of the file in the node's process
    # It is a single node that has applied its log, so no write is acknowledged without it.
    # Otherwise its memory is only good for eventual reads.
    uint64_t authoritative
    uint64_t clock_offset_us    # with CLOCK_BOOTTIME, at least the replicated time; signed
    uint64_t _padding2[4]
    uint64_t sequence           # guards `roots` and all that they lead to
    Roots roots
    # A pin that a process scans gets a serial number, which starts at random for each table. While
    # slot `serial % PIN_SLOTS` contains that number, the node holds the pin, so its tree is intact.
    # Another pin may take the slot, which only sends the reader to the socket for a page.
    uint64_t last_serial
    uint64_t pins[PIN_SLOTS]


cdef inline void hold_readers(Table *table) noexcept nogil:
    """Send readers to the socket until the node's step ends. `table` may be NULL."""
    if table != NULL:
        begin_write(&table.sequence)
