# The real kernel behind the border Io: one thin function per system call.
from dengine._core.base.interfaces cimport Io

cdef const Io *kernel() noexcept nogil
