# The production implementation of the Io interface: thin wrappers around system calls.
from dengine._core.base.interfaces cimport Io

cdef const Io *kernel() noexcept nogil
# The same for an open directory (_system/files.Files). Paths that begin with its path are resolved
# through its descriptor, so they stay fit for messages. Use them only while it is open.
cdef const Io *kernel_at(object files) except NULL
