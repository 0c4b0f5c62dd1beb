# Orders to the state machines of a program, and their bytes.
#
# u8 size of the key, key, u64 time in ms, u64 random number, u8 flags, [SETTLED: u64 number],
# arguments. The key says which command of which machine.
from dengine._core.calls.engine cimport Task

cdef enum:
    HEAD = 18                   # bytes without key, number and arguments

cdef enum:                      # flags
    KEPT = 1                    # the result is kept for retries
    # From cluster level 3 on. The number says up to which order the outcomes were final on the node
    # that made this one: see dengine/verdicts.py.
    SETTLED = 2


cdef class Numbered(Task):
    # A write of whose outcome the number is told, not the revision.
    pass
