# Adds operator actions and disk damage to the simulated cluster.
from tests.campaigns.sim.network cimport Network


cdef class AdminCluster(Network):
    pass
