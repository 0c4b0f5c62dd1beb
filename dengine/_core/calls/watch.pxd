# Watchers of users: one that a thread waits for, and one that tasks of asyncio wait for.
from libc.stdint cimport uint64_t

from dengine._core.calls.engine cimport Gate
from dengine._core.calls.store cimport LocalStore
from dengine._core.store.watchers cimport Watcher


cdef class ThreadWatcher(Watcher):
    cdef LocalStore store
    cdef uint64_t timeout_us    # of each `next`
    cdef list sleepers          # for each thread that waits, the lock that it is blocked on

    cdef object next_event(self, uint64_t until_us)
    cdef bint sleep(self, uint64_t until_us) except -1


cdef class TaskWatcher(Watcher):
    cdef Gate gate
    cdef list waiters           # (mailbox, future) of each task that waits
