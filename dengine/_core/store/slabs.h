/* A slab allocator for the store, backed by huge pages.
 *
 * malloc scatters items over 4 KiB pages, so with a million keys almost every change causes a TLB
 * miss. Here a slab holds blocks of one size, and an arena is one huge page of slabs. Empty arenas
 * are returned to the kernel, except for one spare. Any thread may allocate and free, with or
 * without the GIL; a single mutex is held for about 20 ns.
 *
 * When value sizes change, half-empty slabs of the old sizes remain. While they waste too much
 * memory, no arenas are added, and allocations that do not fit fall back to malloc.
 *
 * A process that shares its store takes arenas and all other blocks from heap.h instead.
 *
 * Builds that check each block (debug, AddressSanitizer) have no slabs.
 */
#pragma once
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>
#include "heap.h"
#include "native.h"
#include "system.h"

#define SLAB_LARGEST 6272       /* bytes; fits a hash bucket; larger blocks use malloc */
#define SLAB_FINE 1024          /* size classes are 16 bytes apart up to here, then 128 */
#define SLAB_SIZES (SLAB_FINE / 16 + (SLAB_LARGEST - SLAB_FINE) / 128 + 1)
#define SLAB_BYTES (64ul << 10)
#define ARENA_BYTES CHUNK_BYTES /* 32 slabs */
#define ARENA_SPARE (8ul << 20) /* unused bytes allowed, in addition to half of the used bytes */
#define TRIM_BYTES (16ul << 20) /* unused, plus an eighth of what is held, make a trim due */
#define TRIM_ARENAS 4           /* that one step of a trim returns */
_Static_assert(sizeof(void *) == 8, "dengine needs a 64-bit system");
#define ADDRESS_BITS 48         /* width of the addresses that mmap returns by default */

static pthread_mutex_t slab_mutex = PTHREAD_MUTEX_INITIALIZER;      /* guards slabs and heap */
static int slab_was_used;                   /* it is too late to open the heap */

/* Bytes that no trim can return: slabs that have blocks, and the blocks outside of slabs. Also
 * their peak since the last trim. Both are written with the mutex, and read without it. */
static uint64_t slab_held, slab_held_peak;

static void slab_hold(int64_t n) {
    __atomic_store_n(&slab_held, slab_held + n, __ATOMIC_RELAXED);
    if (slab_held > slab_held_peak)
        __atomic_store_n(&slab_held_peak, slab_held, __ATOMIC_RELAXED);
}

/* Return whether enough has been freed since the last trim to be worth another. */
static inline int slab_is_trim_due(void) {
    uint64_t held = __atomic_load_n(&slab_held, __ATOMIC_RELAXED);
    return __atomic_load_n(&slab_held_peak, __ATOMIC_RELAXED) > held + held / 8 + TRIM_BYTES;
}

static void slab_lock(void) { pthread_mutex_lock(&slab_mutex); }
static void slab_unlock(void) { pthread_mutex_unlock(&slab_mutex); }
static void slab_reset(void);

/* Allocate outside of slabs. Attached processes ask the node for what the heap has no room for. */
static void *block_alloc(size_t n) {
    void *p = NULL;
    slab_lock();
    slab_was_used = 1;
    slab_hold((int64_t)n);
    if (heap_fd >= 0)
        p = heap_alloc(n, sizeof(heap_block));
    slab_unlock();
    if (p || (p = malloc(n)))
        return p;
    slab_lock();
    slab_hold(-(int64_t)n);
    slab_unlock();
    return NULL;
}

static void block_free(void *p, size_t n) {
    if (!p)
        return;
    slab_lock();
    slab_hold(n < slab_held ? -(int64_t)n : -(int64_t)slab_held);  /* a fork resets the count */
    if (heap_has(p) && heap_fd >= 0)
        heap_free(p);
    slab_unlock();
    if (!heap_has(p))
        free(p);
}

/* Continue a trim with the heap, and unlock. Return 0 when the trim is complete. */
static int slab_end_trim(void) {
    int has_more = heap_fd >= 0 && heap_trim_step();
    if (!has_more)
        __atomic_store_n(&slab_held_peak, slab_held, __ATOMIC_RELAXED);
    slab_unlock();
    return has_more;
}

static int slab_open_heap(int fd, size_t size, int huge_pages) {
    int result;
    slab_lock();
    result = slab_was_used ? -1 : heap_open(fd, size, huge_pages);
    slab_unlock();
    return result;
}

/* Give up the heap and unlock. A forked child does so, and frees whatever else it inherited. */
static void slab_leave_heap(void) {
    if (heap_fd >= 0) {
        heap_leave();
        slab_held = slab_held_peak = 0;
        slab_reset();
    }
    slab_unlock();
}

static void slab_close_heap(void) {
    slab_lock();
    if (heap_fd >= 0)
        heap_punch(0, heap_size);
    slab_leave_heap();
}

__attribute__((constructor)) static void slab_init(void) {
    slab_reset();
    pthread_atfork(slab_lock, slab_unlock, slab_leave_heap);
}

#if defined(DENGINE_DEBUG) || defined(__SANITIZE_ADDRESS__)
static void slab_reset(void) {}
static inline void *slab_alloc(size_t n) { return block_alloc(n); }
static inline void slab_free(void *p, size_t n) { block_free(p, n); }
static inline uint64_t slab_blocks(void) { return 0; }
static inline uint64_t slab_unused(void) { return 0; }
static inline uint64_t slab_reusable(void) { return 0; }
static inline int slab_trim_step(void) {
    slab_lock();
    return slab_end_trim();
}
#else

typedef struct slab_link { struct slab_link *next, *prev; } slab_link;     /* circular list */

typedef struct slab {           /* at the start of each slab */
    char tag[HEAP_TAG];         /* an arena's first slab only: used by heap.h */
    slab_link link;             /* list of the slabs of this size that are not full */
    void *free_list;            /* freed blocks, each pointing to the next */
    uint32_t size, used;        /* block size in bytes, blocks in use */
    uint32_t fresh;             /* offset of the first never-used block */
    uint32_t empty;             /* an arena's first slab only: bitmap of its unused slabs */
    uint32_t trimmed;           /* an arena's first slab only: those of them that use no memory */
    slab_link arena;            /* an arena's first slab only: list of arenas with unused slabs */
} __attribute__((aligned(64))) slab;

static slab_link slab_partial[SLAB_SIZES];  /* slabs that are not full, by size class */
static slab_link slab_arenas;
static uint8_t *slab_map;                   /* bitmap of the address ranges that are arenas */
static uint64_t slab_arena_count, slab_idle_count;      /* idle: has no blocks; at most one */
static uint64_t slab_block_count, slab_used;            /* used: bytes of blocks in arenas */
static uint64_t slab_count;                 /* slabs that have blocks */
static int slab_huge_pages;

/* Forget all arenas. */
static void slab_reset(void) {
    for (int i = 0; i < SLAB_SIZES; i++)
        slab_partial[i].next = slab_partial[i].prev = &slab_partial[i];
    slab_arenas.next = slab_arenas.prev = &slab_arenas;
    slab_arena_count = slab_idle_count = slab_used = slab_count = 0;
    slab_huge_pages = !is_portable();
    slab_map = mmap(NULL, (1ul << ADDRESS_BITS) / ARENA_BYTES / 8, PROT_READ | PROT_WRITE,
                    MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
}

static void slab_list_insert(slab_link *ring, slab_link *x) {
    x->next = ring->next;
    x->prev = ring;
    ring->next->prev = x;
    ring->next = x;
}
static void slab_list_remove(slab_link *x) {
    x->prev->next = x->next;
    x->next->prev = x->prev;
}
static int slab_index(size_t n) {
    return (int)(n <= SLAB_FINE ? (n + 15) / 16 : SLAB_FINE / 16 + (n - SLAB_FINE + 127) / 128);
}
static slab *slab_of(void *p, size_t bytes) { return (slab *)((uintptr_t)p & ~(bytes - 1)); }
static int slab_full(const slab *s) { return !s->free_list && s->fresh + s->size > SLAB_BYTES; }

static uint8_t *arena_byte(const void *p) { return slab_map + (uintptr_t)p / ARENA_BYTES / 8; }
static uint8_t arena_bit(const void *p) { return (uint8_t)(1u << (uintptr_t)p / ARENA_BYTES % 8); }

static slab *arena_new(void) {
    char *at;
    slab *first;
    slab_was_used = 1;
    if (slab_map == MAP_FAILED
        || slab_arena_count * ARENA_BYTES > slab_used + slab_used / 2 + ARENA_SPARE)
        return NULL;
    at = heap_fd >= 0 ? heap_alloc(ARENA_BYTES - HEAP_TAG, ARENA_BYTES)
                      : reserve_aligned(ARENA_BYTES, ARENA_BYTES, PROT_READ | PROT_WRITE);
    if (!at)
        return NULL;
    first = slab_of(at, ARENA_BYTES);
    /* Not for the first, as most stores are small. */
    if (slab_arena_count++ && slab_huge_pages && heap_fd < 0)
        madvise(first, ARENA_BYTES, MADV_HUGEPAGE);
    first->trimmed = 0;
    *arena_byte(first) |= arena_bit(first);
    first->empty = ~0u;
    slab_idle_count++;
    slab_list_insert(&slab_arenas, &first->arena);
    return first;
}

static slab *slab_new(size_t n) {
    slab *first, *s;
    int i;
    if (slab_arenas.next == &slab_arenas && !arena_new())
        return NULL;
    first = slab_of(slab_arenas.next, ARENA_BYTES);
    i = __builtin_ctz(first->empty);
    slab_idle_count -= first->empty == ~0u;
    first->empty &= first->empty - 1;
    first->trimmed &= first->empty;
    slab_count++;
    slab_hold(SLAB_BYTES);
    if (!first->empty)
        slab_list_remove(&first->arena);
    s = (slab *)((char *)first + i * SLAB_BYTES);
    s->free_list = NULL;
    s->used = 0;
    s->fresh = sizeof(slab);
    s->size = (uint32_t)(n <= SLAB_FINE ? (n + 15) & ~15u : (n + 127) & ~127u);
    slab_list_insert(&slab_partial[slab_index(n)], &s->link);
    return s;
}

/* Allocate n bytes. Return NULL if out of memory. */
static void *slab_alloc(size_t n) {
    slab_link *partial;
    slab *s;
    void *p = NULL;
    if (n > SLAB_LARGEST)
        return block_alloc(n);
    partial = &slab_partial[slab_index(n)];
    slab_lock();
    s = partial->next != partial ? slab_of(partial->next, SLAB_BYTES) : slab_new(n);
    if (s) {
        if ((p = s->free_list))
            s->free_list = *(void **)p;
        else {
            p = (char *)s + s->fresh;
            s->fresh += s->size;
            prefetch_all((char *)s + s->fresh, s->size);    /* for the next one */
        }
        s->used++;
        slab_used += s->size;
        if (slab_full(s))
            slab_list_remove(&s->link);
    } else {
        slab_unlock();
        p = block_alloc(n);
        slab_lock();
    }
    slab_block_count += p != NULL;
    slab_unlock();
    return p;
}

/* Free p, which slab_alloc(n) returned. */
static void slab_free(void *p, size_t n) {
    slab *s = slab_of(p, SLAB_BYTES), *first = slab_of(p, ARENA_BYTES), *unused = NULL;
    if (n > SLAB_LARGEST || p == NULL) {
        block_free(p, n);
        return;
    }
    slab_lock();
    slab_block_count--;
    if (slab_map == MAP_FAILED || !(*arena_byte(p) & arena_bit(p))) {
        slab_unlock();
        block_free(p, n);
        return;
    }
    slab_used -= s->size;
    if (slab_full(s))
        slab_list_insert(&slab_partial[slab_index(s->size)], &s->link);
    *(void **)p = s->free_list;
    s->free_list = p;
    if (--s->used == 0) {
        slab_count--;
        slab_hold(-(int64_t)SLAB_BYTES);
        slab_list_remove(&s->link);
        if (first->empty)
            slab_list_remove(&first->arena);
        first->empty |= 1u << ((char *)s - (char *)first) / SLAB_BYTES;
        if (first->empty != ~0u)
            slab_list_insert(&slab_arenas, &first->arena);
        else if (slab_idle_count == 0) {
            slab_idle_count = 1;
            slab_list_insert(slab_arenas.prev, &first->arena);  /* used after the others */
        } else {
            slab_arena_count--;
            *arena_byte(first) &= (uint8_t)~arena_bit(first);
            if (heap_has(first))
                heap_free((char *)first + HEAP_TAG);
            else
                unused = first;
        }
    }
    slab_unlock();
    if (unused)
        munmap(unused, ARENA_BYTES);
}

static uint64_t slab_blocks(void) {
    uint64_t n;
    slab_lock();
    n = slab_block_count;
    slab_unlock();
    return n;
}

/* Return the bytes of arenas and of the heap's used part that are not in any allocated block. */
static uint64_t slab_unused(void) {
    uint64_t n;
    slab_lock();
    n = slab_arena_count * ARENA_BYTES - slab_used + (heap_extent - heap_used);
    slab_unlock();
    return n;
}

/* Return the free bytes in slabs that have blocks. Only blocks of the same sizes can use them. */
static uint64_t slab_reusable(void) {
    uint64_t n;
    slab_lock();
    n = slab_count * SLAB_BYTES - slab_used;
    slab_unlock();
    return n;
}

/* Return the memory of an arena's unused slabs to the kernel. One block keeps an arena mapped. */
static void arena_trim(slab *first) {
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    uint64_t left = first->empty & ~first->trimmed;
    if (slab_huge_pages && heap_fd < 0)             /* or the kernel would fill the holes */
        madvise(first, ARENA_BYTES, MADV_NOHUGEPAGE);
    while (left) {
        size_t i = (size_t)__builtin_ctzl(left), run = (size_t)__builtin_ctzl(~(left >> i));
        size_t kept = i ? 0 : page;                 /* the arena's header */
        madvise((char *)first + i * SLAB_BYTES + kept, run * SLAB_BYTES - kept,
                heap_fd < 0 ? MADV_DONTNEED : MADV_REMOVE);
        left &= ~0ul << (i + run);
    }
    first->trimmed = first->empty;
}

/* Return a few MiB of unused memory to the kernel. Return 0 when there is no more. */
static int slab_trim_step(void) {
    int count = 0;
    slab_lock();
    for (slab_link *x = slab_arenas.next; x != &slab_arenas; x = x->next) {
        slab *first = slab_of(x, ARENA_BYTES);
        if (first->empty & ~first->trimmed) {
            arena_trim(first);
            if (++count == TRIM_ARENAS) {
                slab_unlock();
                return 1;
            }
        }
    }
    return slab_end_trim();
}
#endif
