"""Recreates a node's `meta` file. See restore.pyx."""
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport Io


cdef int recreate_meta(const Io *io, bytes directory, object setup, uint64_t term,
                       uint64_t start) except -1
