from dengine._core.raft.wire cimport Frame

cdef str describe(const Frame *f)
