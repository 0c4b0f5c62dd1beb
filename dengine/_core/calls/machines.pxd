# Proposing state machine commands. store/machine_log.pxd describes their encoding.
from dengine._core.calls.engine cimport AsyncCall


cdef class NumberCall(AsyncCall):
    # A write that resolves to `Outcome.number` instead of the revision.
    pass
