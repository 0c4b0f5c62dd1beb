# Compares the memory in use with the node's limit: a cgroup's, the setting's, or the address space.
#
# Only anonymous memory and the memory file of a shared store count, because the kernel can reclaim
# the page cache. A cgroup's other processes count too, as does the application around an embedded
# node. The node keeps a margin free: as much as its data takes, which a snapshot can double, but at
# most a quarter of the limit. So a small store still works in an application that uses most of the
# memory itself.
#
# With or without a limit, it returns the memory of deleted data to the kernel.
#
# This runs within a step, so it neither releases the GIL nor runs Python code. What a shortage
# means for a write is decided in node/space.
#
# A snapshot may use half of the margin. Beyond that, a leader rejects new data and a follower stops
# applying entries until the snapshot is written. Aborting it could let the log grow for ever.
from libc.stdint cimport int64_t, uint64_t

from dengine._core.base.interfaces cimport Io
from dengine._core.store.kv cimport KV

cdef enum:
    CHECK_BYTES = 1 << 20       # log bytes written between checks


cdef class MemoryLimit:
    # The state at the last check.
    cdef readonly bint full                 # the margin is reached: no room for new data
    cdef readonly bint critical             # half of the margin is gone too
    cdef bint nearly_full                   # less than half a margin is left until `full`
    cdef readonly int64_t limit             # bytes; 0: none
    cdef readonly int64_t used              # bytes, without those that the store can reuse
    cdef int64_t spare                      # bytes left until `critical`

    cdef uint64_t due_us                    # the next check is at this time,
    cdef uint64_t due_bytes                 # or when the log has written this much
    cdef bint has_news                      # `report` has something to say
    cdef public object on_warning           # called with each message for the operator, or None

    cdef bint enabled                       # otherwise only the address space is checked
    cdef int64_t configured                 # the setting, or -1 to use the cgroups
    cdef list cgroups                       # the paths of each: (usage file, limit files)
    cdef bytes machine                      # the path of meminfo
    cdef int64_t others                     # bytes that other processes in the cgroup use
    cdef uint64_t cgroups_due_us
    cdef uint64_t trim_due_us
    cdef int64_t most_data                  # peak size of the data since the last trim
    cdef uint64_t unused_since_us           # since when much memory has been unused, or 0
    cdef bint machine_low
    cdef bint reported_full, reported_low

    cdef int check(self, const Io *io, KV kv, uint64_t written, uint64_t now_us) except -1
    cdef bint fits(self, size_t n) noexcept         # n more bytes can be used for a moment
    cdef int report(self) except -1                 # call outside a step

    # private
    cdef void return_unused(self, const Io *io, uint64_t now_us) noexcept
    cdef int measure(self, const Io *io, int64_t data, uint64_t now_us) except -1
    cdef int read_cgroups(self, int64_t own) except -1
    cdef int read_machine(self) except -1
