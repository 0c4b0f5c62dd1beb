"""Growable arrays and the memory reserve. See memory.pxd."""
from libc.stdlib cimport free, malloc, realloc
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_PRIVATE, PROT_READ, PROT_WRITE, mmap, munmap

from dengine.errors import out_of_memory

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
    cdef size_t new_capacity = capacity[0] if capacity[0] else first
    cdef void *moved
    while new_capacity < needed:
        new_capacity *= 2
    if new_capacity == capacity[0]:
        return array
    moved = realloc(array, new_capacity * size)
    if moved == NULL and release_reserve():
        moved = realloc(array, new_capacity * size)
    if moved == NULL:
        raise out_of_memory()
    capacity[0] = new_capacity
    return moved


cdef bint has_reserve() noexcept nogil:
    cdef void *more
    if not missing(&reserve):
        return True
    more = map_anonymous(MEMORY_RESERVE)
    if more == NULL:
        return False
    more = exchange(&reserve, more)
    if more != NULL:                            # another thread was faster
        munmap(more, MEMORY_RESERVE)
    return True


cdef bint can_allocate(size_t n) noexcept nogil:
    """Try one mapping from the kernel, then the freed memory that malloc has retained."""
    cdef void *pieces[PIECES]
    cdef void *more = map_anonymous(n)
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


cdef bint release_reserve() noexcept nogil:
    cdef void *mapping = exchange(&reserve, NULL)
    return mapping != NULL and munmap(mapping, MEMORY_RESERVE) == 0


cdef void *map_anonymous(size_t n) noexcept nogil:
    cdef void *at = mmap(NULL, n, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
    return NULL if at == MAP_FAILED else at
