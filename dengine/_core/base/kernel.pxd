# The production implementation of the Io interface: thin wrappers around system calls.
from dengine._core.base.interfaces cimport Io

cdef const Io *kernel() noexcept nogil
