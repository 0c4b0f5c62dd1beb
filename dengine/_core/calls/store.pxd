# The blocking interface of a single-node cluster, with no event loop or thread hand-off. The
# calling thread runs the node's steps. A write that has to wait for the disk releases the GIL, and
# one waiting thread at a time drives the node for all of them.
from libc.stdint cimport uint8_t, uint64_t

from dengine._core.base.interfaces cimport Outcome, Waiter
from dengine._core.calls.writes cimport WriteCalls
from dengine._core.disk.worker cimport Worker
from dengine._core.node.core cimport Core
from dengine._core.node.driver cimport Driver

cdef extern from "<semaphore.h>" nogil:
    ctypedef struct sem_t:
        pass


cdef class Call(Waiter):
    # One blocking write. `wakeup` is posted when it finishes, or when its thread should drive.
    cdef bint finished
    cdef bint sleeping              # its thread may be blocked on `wakeup`
    cdef bint has_timeout           # if set, its thread must not block in an fsync
    cdef Outcome outcome
    cdef sem_t wakeup


cdef class LocalStore(WriteCalls):
    cdef Driver driver
    cdef Core core              # the driver's core
    cdef bint usable            # False if closed, failed or forked; see `raise_unusable`
    cdef bint forked
    cdef bint is_read_only
    cdef bint syncs             # DiskFirst: each write waits for the disk
    cdef uint64_t check_due_us  # when a write next calls `_after_write`
    # The revision before the first write that had to wait after `check_due_us`, or None.
    cdef object idle_revision
    cdef public bint _ticking   # a background thread runs steps; see `needs_ticks`
    cdef object active_call     # the Call whose thread drives and waits for the flusher
    cdef unsigned long active_thread    # that thread's ID
    cdef Call last              # reused if nothing else references it
    cdef list waiting           # Calls that wait without driving
    cdef readonly dict _deferred        # see _api/base.py

    cdef Call write(self, uint8_t op, bytes command, object timeout=*)
    cdef int wait(self, Call call, uint64_t timeout_us) except -1
    cdef int drive(self, Call call) except -1
    cdef int wait_ticking(self, Call call) except -1        # for a call that completes on a tick
    cdef bint flush_inline(self) except -1
    cdef int wait_for_worker(self, Worker worker, uint64_t for_us) except -1
    cdef int wait_for_space(self, uint64_t timeout_us) except -1
    cdef int pause(self) except -1
    cdef int shorten_waits(self, Call call) except -1
    cdef bint needs_ticks(self) noexcept
    cdef int raise_failure(self, Call call) except -1
    cdef int raise_unusable(self) except -1
