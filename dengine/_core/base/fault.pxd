# Fault injection and simulated format upgrades for tests. See fault.h.
cdef extern from "fault.h" nogil:
    unsigned FORMAT(int n)              # file format version n
    int FAILPOINT(const char *name)     # 0 or an injected errno; always 0 in a release build
