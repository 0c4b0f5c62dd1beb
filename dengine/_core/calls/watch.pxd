# The watchers behind Store.watch (for threads) and Engine.watch (for asyncio tasks).
from libc.stdint cimport uint64_t

from dengine._core.calls.engine cimport EngineBase
from dengine._core.calls.store cimport LocalStore
from dengine._core.store.watchers cimport Watcher


cdef class ThreadWatcher(Watcher):
    cdef LocalStore store
    cdef uint64_t timeout_us    # per `next` call
    cdef list sleepers          # the lock that each waiting thread is blocked on

    cdef object next_event(self, uint64_t until_us)
    cdef bint sleep(self, uint64_t until_us) except -1


cdef class TaskWatcher(Watcher):
    cdef EngineBase engine
    cdef list waiters           # (mailbox, future) of each waiting task
