# What other modules need of the lookups in leases.pyx.
from dengine._core.store.state cimport ReplicatedState


cdef tuple item_of(ReplicatedState state, bytes key)
