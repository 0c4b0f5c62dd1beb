# Orders to the state machines of a program. Their bytes: see store/machine_log.pxd.
from dengine._core.calls.engine cimport Task


cdef class Numbered(Task):
    # A write of whose outcome the number is told, not the revision.
    pass
