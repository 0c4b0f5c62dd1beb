# The Dengine-Cluster header, by which a client keeps to the cluster that it has used.
#
# A cluster's ID will not do, since it is a hash of the name and the node IDs, which many clusters
# share. So the header lists the random IDs of the members' data directories. Members are replaced
# one at a time, so two lists belong to one cluster if they have an entry in common.
cimport cython
from libc.stdint cimport uint64_t

from dengine._core.base.interfaces cimport MAX_MEMBERS
from dengine._core.node.core cimport Core


@cython.final
cdef class ClusterName:
    cdef Core core
    cdef uint64_t checksum              # of the directories that `value` lists
    cdef bytes value                    # empty while this node is not a member of a cluster
    cdef char text[9 * MAX_MEMBERS]     # the same as a C string, which responses may point to

    # Compare a request's header with the current members. Return whether this node may serve it.
    cdef bint accepts(self, bytes given) except -1
    cdef int refresh(self) except -1
