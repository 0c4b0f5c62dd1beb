"""Creates and maps the change counters of a node. See table.pxd."""
from libc.errno cimport errno
from posix.mman cimport MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap

from dengine._core.node.driver cimport Driver
from dengine._core.store.changes cimport invalidate_all, publish

import os

from dengine._system.backend import PORTABLE

if not PORTABLE:
    from dengine._core.base.linux import sealed_memory

cdef extern from "system.h" nogil:
    ctypedef struct pthread_mutex_t:
        pass
    ctypedef struct pthread_mutexattr_t:
        pass
    int PTHREAD_PROCESS_SHARED, PTHREAD_MUTEX_ROBUST
    int pthread_mutexattr_init(pthread_mutexattr_t *)
    int pthread_mutexattr_setpshared(pthread_mutexattr_t *, int)
    int pthread_mutexattr_setrobust(pthread_mutexattr_t *, int)
    int pthread_mutex_init(pthread_mutex_t *, const pthread_mutexattr_t *)
    int pthread_mutex_lock(pthread_mutex_t *)
    int pthread_mutex_unlock(pthread_mutex_t *)


cdef class MappedTable:
    cdef int map(self, int fd, bint writable) except -1:
        cdef void *at = mmap(NULL, sizeof(ChangeTable), PROT_READ | (PROT_WRITE if writable else 0),
                             MAP_SHARED, fd, 0)
        if at == MAP_FAILED:
            raise OSError(errno, os.strerror(errno))
        self.table = <ChangeTable *>at
        return 0

    def __dealloc__(self):
        if self.table != NULL:
            munmap(self.table, sizeof(ChangeTable))


cdef class NodeTable(MappedTable):
    """The node's side. Create and close it in the thread that runs the node."""
    cdef Driver driver          # None once closed
    cdef bint locked
    cdef readonly int fd

    def __init__(self, Driver driver not None):
        cdef pthread_mutexattr_t kind
        cdef pthread_mutex_t *mutex
        self.fd = temporary_file() if PORTABLE else sealed_memory(sizeof(ChangeTable))
        self.map(self.fd, True)
        mutex = <pthread_mutex_t *>self.table.mutex
        self.locked = not (PORTABLE or pthread_mutexattr_init(&kind)
                           or pthread_mutexattr_setpshared(&kind, PTHREAD_PROCESS_SHARED)
                           or pthread_mutexattr_setrobust(&kind, PTHREAD_MUTEX_ROBUST)
                           or pthread_mutex_init(mutex, &kind) or pthread_mutex_lock(mutex))
        # Without robust mutexes (macOS, emulators) the node never looks alive: nothing is cached.
        self.table.held = self.table.mutex[0] if self.locked else ~self.table.mutex[0]
        publish(self.table, driver.core.state.applied, driver.core.kv.revision)
        self.driver = driver
        driver.core.state.changes = self.table

    def close(self):
        """Invalidate all caches for good. Call this before the directory is unlocked."""
        if self.driver is not None:
            self.driver.core.state.changes = NULL
            self.driver = None
            invalidate_all(self.table)
            if self.locked:
                pthread_mutex_unlock(<pthread_mutex_t *>self.table.mutex)
            os.close(self.fd)

    def __del__(self):
        self.close()


cdef int temporary_file() except -1:
    """Write the zeros, since a store into a hole would raise SIGBUS on a full disk."""
    from tempfile import TemporaryFile

    with TemporaryFile() as file:
        file.write(bytes(sizeof(ChangeTable)))
        file.flush()
        return os.dup(file.fileno())
