# The C primitives that several modules use and Cython does not declare.
from libc.stdint cimport int32_t, uint64_t

cdef extern from "native.h" nogil:
    void prefetch(const void *at)
    void prefetch_all(const void *at, size_t n)
    uint64_t load_acquire(const uint64_t *at)
    void store_release(uint64_t *at, uint64_t x)
    int32_t add_relaxed(int32_t *at, int32_t x)
    int32_t add_acq_rel(int32_t *at, int32_t x)
    void fence_full()
    void copy_release(void *to, const void *from_, uint64_t n)
    void copy_acquire(void *to, const void *from_, uint64_t n)

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()
    unsigned long PyThread_get_thread_ident()
