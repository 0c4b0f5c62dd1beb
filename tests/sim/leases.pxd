from libc.stdint cimport uint64_t

from dengine._core.store.leases cimport Leases
from dengine._core.store.tree cimport Node


cdef class Table:
    cdef Leases leases


cdef size_t node_bytes(const Node *node) noexcept
cdef uint64_t leases_digest(Leases leases) noexcept
