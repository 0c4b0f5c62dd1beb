# Adds operator actions and disk damage to the simulated cluster.
from tests.sim.network cimport Network


cdef class AdminCluster(Network):
    pass
