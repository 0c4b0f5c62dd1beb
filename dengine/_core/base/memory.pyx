"""Growable arrays and the memory reserve. See memory.pxd."""
from libc.stdlib cimport free, malloc, realloc

from dengine.errors import out_of_memory

cdef extern from "<sys/mman.h>" nogil:
    void *mmap(void *at, size_t n, int protection, int flags, int fd, long offset)
    int munmap(void *at, size_t n)
    int PROT_READ, PROT_WRITE, MAP_PRIVATE, MAP_ANONYMOUS
    void *MAP_FAILED

cdef extern from * nogil:
    """
    static void *exchange(void **at, void *value)
    { return __atomic_exchange_n(at, value, __ATOMIC_ACQ_REL); }
    static int missing(void **at)
    { return __atomic_load_n(at, __ATOMIC_ACQUIRE) == 0; }
    """
    void *exchange(void **at, void *value)
    bint missing(void **at)

cdef enum:
    PIECES = 32                 # number of malloc calls that can_allocate probes with

cdef void *reserve = NULL


cdef void *grown(void *array, size_t needed, size_t *capacity, size_t size,
                 size_t first) except NULL:
    cdef size_t wider = capacity[0] if capacity[0] else first
    cdef void *moved
    while wider < needed:
        wider *= 2
    if wider == capacity[0]:
        return array
    moved = realloc(array, wider * size)
    if moved == NULL and give_up_reserve():
        moved = realloc(array, wider * size)
    if moved == NULL:
        raise out_of_memory()
    capacity[0] = wider
    return moved


cdef bint has_reserve() noexcept nogil:
    cdef void *more
    if not missing(&reserve):
        return True
    more = addresses(HELD_BACK)
    if more == NULL:
        return False
    more = exchange(&reserve, more)
    if more != NULL:                            # another thread was faster
        munmap(more, HELD_BACK)
    return True


cdef bint has_more(size_t n) noexcept nogil:
    """Try one mapping from the kernel, then the freed memory that malloc has retained."""
    cdef void *pieces[PIECES]
    cdef void *more = addresses(n)
    cdef int i, got = 0
    if more != NULL:
        munmap(more, n)
        return True
    while got < PIECES:
        pieces[got] = malloc(n // PIECES)
        if pieces[got] == NULL:
            break
        got += 1
    for i in range(got):
        free(pieces[i])
    return got == PIECES


cdef bint give_up_reserve() noexcept nogil:
    cdef void *given = exchange(&reserve, NULL)
    return given != NULL and munmap(given, HELD_BACK) == 0


cdef void *addresses(size_t n) noexcept nogil:
    cdef void *at = mmap(NULL, n, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
    return NULL if at == MAP_FAILED else at
