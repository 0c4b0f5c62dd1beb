# A simulated disk: implements the interface Io on memfs.pxd, and lets tests inject faults.
from dengine._core.base.interfaces cimport Io
from tests.sim.memfs cimport State


cdef class Disk:
    cdef State *state
    cdef Io io                  # passed to the core; valid as long as the disk lives

    cdef int file_of(self, str path) except -1
