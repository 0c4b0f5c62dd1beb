"""Creates what a node shares with attached processes: its table, and the file for its store.

Both are sealed anonymous files, which the node passes over its socket. They take no disk space, and
cannot be truncated under a reader. For its table, the portable backend uses an unlinked file.
"""
from libc.errno cimport errno
from posix.mman cimport (MAP_ANONYMOUS, MAP_FAILED, MAP_FIXED, MAP_PRIVATE, MAP_SHARED, PROT_READ,
                         PROT_WRITE, mmap)

from dengine._core.node.driver cimport Driver
from dengine._core.store.published cimport PIN_SLOTS, Table, hold_readers, withdraw
from dengine._core.store.tree cimport close_heap, heap_address, heap_file, open_heap

import os

from dengine import _later as later
from dengine._system.backend import PORTABLE

if not PORTABLE:
    from dengine._core.base.linux import hold_until_exit, sealed_memory

cdef extern from "<pthread.h>" nogil:
    int pthread_atfork(void *prepare, void *parent, void (*child)() noexcept nogil)

cdef Table *newest = NULL


cdef void after_fork() noexcept nogil:
    """Give a forked child a table of its own, in case it stops its copy of the node."""
    if newest != NULL:
        mmap(newest, sizeof(Table), PROT_READ | PROT_WRITE,
             MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0)


if pthread_atfork(NULL, NULL, after_fork):
    raise MemoryError


def share_stores(size_t size, bint huge_pages):
    cdef int fd = sealed_memory(size)
    # gVisor reports a sparse file as full, and does not free parts of it.
    if os.fstat(fd).st_blocks or open_heap(fd, size, huge_pages) < 0:
        os.close(fd)


def discard_stores():
    close_heap()


cdef class NodeTable:
    """It stays mapped and locked, since only the kernel can tell readers that its owner is gone."""
    cdef Driver driver          # None once closed
    cdef readonly list fds

    def __init__(self, Driver driver not None):
        global newest
        cdef int fd = temporary_file() if PORTABLE else sealed_memory(sizeof(Table))
        cdef Table *table = <Table *>mmap(NULL, sizeof(Table), PROT_READ | PROT_WRITE, MAP_SHARED,
                                          fd, 0)
        if <void *>table == MAP_FAILED:
            raise OSError(errno, os.strerror(errno))
        # Without robust futexes (macOS, emulators) the node never looks alive.
        cdef bint locked = not PORTABLE and hold_until_exit(<size_t>&table.mutex[0])
        table.alive = table.mutex[0] if locked else ~table.mutex[0]
        table.base = heap_address()
        # Seven random bytes leave room in 64 bits for the serial numbers that follow.
        table.last_serial = int.from_bytes(os.urandom(7))
        hold_readers(table)
        self.fds = [fd, heap_file()] if locked and heap_file() >= 0 else [fd]
        self.driver = driver
        driver.core.table = newest = table
        driver.core.publish(driver.core.io.now_us(driver.core.io.ctx))

    def close(self):
        cdef int slot
        if self.driver is not None:
            hold_readers(self.driver.core.table)
            # Withdraw all pins from the readers, since `discard_stores` frees even pinned trees.
            for slot in range(PIN_SLOTS):
                withdraw(&self.driver.core.table.pins[slot])
            self.driver.core.table = NULL
            self.driver = None
            os.close(self.fds[0])

    def __del__(self):
        self.close()


cdef int temporary_file() except -1:
    """Write the zeros, since a store into a hole would raise SIGBUS on a full disk."""
    with later.tempfile.TemporaryFile() as file:
        file.write(bytes(sizeof(Table)))
        file.flush()
        return os.dup(file.fileno())
