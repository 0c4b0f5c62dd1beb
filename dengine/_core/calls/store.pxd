# The blocking store of one voter: no loop, no hand-over. The calling thread runs the turn; where a
# write must wait for the disk it waits without the GIL, and one of the waiting threads at a time
# drives the turn for all.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport Item, Outcome, Waiter
from dengine._core.disk.worker cimport Worker
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver
from dengine._core.store.batch cimport Changes

cdef extern from "<semaphore.h>" nogil:
    ctypedef struct sem_t:
        pass


cdef class Call(Waiter):
    # One blocking write. `told` is posted when it is done, and to pass on the driving.
    cdef bint finished
    cdef bint sleeps            # its thread may wait for `told`
    cdef Outcome outcome
    cdef sem_t told


cdef class LocalStore:
    cdef readonly Driver driver
    cdef Core core             # of the turn
    cdef bint usable            # False: closed, failed or forked; `refuse` says which
    cdef bint forked
    cdef bint syncs             # DiskFirst: each write waits for the disk
    cdef public bint ticking           # a thread runs turns, see `needs_ticks`
    cdef object syncer          # the Call whose thread waits for the flusher
    cdef unsigned long driving  # that thread
    cdef Call last              # used again, once nobody else refers to it
    cdef list waiting           # Calls that wait and do not drive

    cdef int find(self, object key, const Item **item) except -1
    cdef Call write(self, uint8_t op, bytes command)
    cdef Call write_if(self, uint8_t op, bytes command, bytes key, object revision)
    cdef int wait(self, Call call) except -1
    cdef int drive(self, Call call) except -1
    cdef int rest(self, Call call) except -1        # until time has gone on for this one
    cdef bint flush_alone(self) except -1
    cdef int sleep_for(self, Worker worker, uint64_t for_us) except -1
    cdef int look_for_room(self) except -1
    cdef int pause(self) except -1
    cdef int shorten_waits(self, Call call) except -1
    cdef bint needs_ticks(self) noexcept
    cdef int failed(self, Call call) except -1
    cdef int refuse(self) except -1


cdef class Batch(Changes):
    cdef LocalStore store
    cdef object if_revisions    # None: no condition
    cdef object fence           # likewise
