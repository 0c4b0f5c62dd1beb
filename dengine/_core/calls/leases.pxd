# What other modules need of the lookups in leases.pyx.
from dengine._core.node.core cimport Core


cdef tuple item_of(Core core, bytes key)
