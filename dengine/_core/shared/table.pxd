# A mapping of the memory that a node shares with attached processes (store/changes.pxd).
#
# The memory is a sealed anonymous file, which the node passes over its socket. It takes no disk
# space, cannot be truncated under a reader, and disappears with its last user. The portable
# backend uses an unlinked temporary file instead.
from dengine._core.store.changes cimport ChangeTable


cdef class MappedTable:
    cdef ChangeTable *table     # NULL if nothing is mapped

    cdef int map(self, int fd, bint writable) except -1
