"""The Dengine-Cluster header. See cluster.pxd."""
cimport cython
from libc.string cimport strcpy

from dengine._core.raft.members cimport Members


@cython.final
cdef class ClusterName:
    def __cinit__(self, Core core not None):
        self.core = core
        self.value = b""

    cdef bint accepts(self, bytes given) except -1:
        self.refresh()
        if given == self.value or given == b"any":
            return True
        return not set(self.value.split(b".")).isdisjoint(given.split(b"."))

    cdef int refresh(self) except -1:
        cdef const Members *m = &self.core.members
        cdef uint64_t checksum = 0
        cdef int i, count = m.count if self.core.raft.config_index else 0
        for i in range(count):
            if m.flags[i]:
                checksum += m.incarnation[i]
        if checksum != self.checksum:
            self.checksum = checksum
            self.value = b".".join(sorted([b"%08x" % (m.incarnation[i] >> 32) for i in range(count)
                                           if m.flags[i] and m.incarnation[i]]))
            strcpy(self.text, self.value)
        return 0
