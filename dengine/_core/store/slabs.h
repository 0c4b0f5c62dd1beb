/* Memory of the store: blocks of one size side by side, in huge pages.
 *
 * malloc scatters items over pages of 4 KiB, and with a million keys almost every change waits for
 * the processor to find its page. Here a slab holds blocks of one size, an arena holds slabs and is
 * one huge page. An arena that is empty goes back to the kernel, but for one. Any thread may take
 * and give, with or without the GIL: one mutex guards all, for some 20 ns.
 *
 * Where the sizes of values change, slabs of the old sizes stay behind, half empty. While they hold
 * too much, there are no more arenas, and malloc serves who finds no room.
 *
 * Builds that look at each block (debug, AddressSanitizer) use malloc instead.
 */
#pragma once
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include "native.h"

#define SLAB_LARGEST 6272       /* bytes; a bucket of the table fits, and what is larger is malloc's */
#define SLAB_FINE 1024          /* sizes go up by 16 bytes to here, then by 128 */
#define SLAB_SIZES (SLAB_FINE / 16 + (SLAB_LARGEST - SLAB_FINE) / 128 + 1)
#define SLAB_BYTES (64ul << 10)
#define ARENA_BYTES (2ul << 20) /* 32 slabs */
#define ARENA_SPARE (8ul << 20) /* bytes that may be empty, beside half of what is in use */
#define ADDRESS_BITS 48         /* of what mmap gives a process that asks for no more */

#if defined(DENGINE_DEBUG) || defined(__SANITIZE_ADDRESS__)
static inline void *slab_take(size_t n) { return malloc(n); }
static inline void slab_give(void *p, size_t n) { (void)n; free(p); }
static inline uint64_t slab_blocks(void) { return 0; }
static inline uint64_t slab_unused(void) { return 0; }
#else

typedef struct slab_link { struct slab_link *next, *last; } slab_link;     /* a ring */

typedef struct slab {           /* at the start of each slab: one cache line */
    slab_link link;             /* of those of its size that have room */
    void *given;                /* blocks that were given back, each holds the next */
    uint32_t size, used;        /* bytes of a block, blocks in use */
    uint32_t fresh;             /* offset of what was never used */
    uint32_t empty;             /* first slab of an arena: a bit for each one without blocks */
    slab_link arena;            /* likewise: of the arenas that have some */
} __attribute__((aligned(64))) slab;

static pthread_mutex_t slab_mutex = PTHREAD_MUTEX_INITIALIZER;      /* guards all that follows */
static slab_link slab_rooms[SLAB_SIZES];    /* by size */
static slab_link slab_arenas;
static uint8_t *slab_map;                   /* a bit for each ARENA_BYTES of addresses: an arena? */
static uint64_t slab_arena_count, slab_idle_count;      /* idle: without blocks, one at most */
static uint64_t slab_block_count, slab_used;            /* used: bytes of blocks in arenas */

static void slab_lock(void) { pthread_mutex_lock(&slab_mutex); }
static void slab_unlock(void) { pthread_mutex_unlock(&slab_mutex); }

__attribute__((constructor)) static void slab_begin(void) {
    for (int i = 0; i < SLAB_SIZES; i++)
        slab_rooms[i].next = slab_rooms[i].last = &slab_rooms[i];
    slab_arenas.next = slab_arenas.last = &slab_arenas;
    slab_map = mmap(NULL, (1ul << ADDRESS_BITS) / ARENA_BYTES / 8, PROT_READ | PROT_WRITE,
                    MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    pthread_atfork(slab_lock, slab_unlock, slab_unlock);    /* a child frees what it inherited */
}

static void slab_join(slab_link *ring, slab_link *x) {
    x->next = ring->next;
    x->last = ring;
    ring->next->last = x;
    ring->next = x;
}
static void slab_leave(slab_link *x) {
    x->last->next = x->next;
    x->next->last = x->last;
}
static int slab_index(size_t n) {
    return (int)(n <= SLAB_FINE ? (n + 15) / 16 : SLAB_FINE / 16 + (n - SLAB_FINE + 127) / 128);
}
static slab *slab_of(void *p, size_t bytes) { return (slab *)((uintptr_t)p & ~(bytes - 1)); }
static int slab_full(const slab *s) { return !s->given && s->fresh + s->size > SLAB_BYTES; }

static uint8_t *arena_byte(const void *p) { return slab_map + (uintptr_t)p / ARENA_BYTES / 8; }
static uint8_t arena_bit(const void *p) { return (uint8_t)(1u << (uintptr_t)p / ARENA_BYTES % 8); }

static slab *arena_new(void) {
    char *at;
    size_t before;
    slab *first;
    if (slab_map == MAP_FAILED
        || slab_arena_count * ARENA_BYTES > slab_used + slab_used / 2 + ARENA_SPARE)
        return NULL;
    at = mmap(NULL, 2 * ARENA_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (at == MAP_FAILED)
        return NULL;
    before = -(uintptr_t)at % ARENA_BYTES;
    first = (slab *)(at + before);
    if (before)
        munmap(at, before);
    munmap(at + before + ARENA_BYTES, ARENA_BYTES - before);
    if (slab_arena_count++)     /* the first takes small pages: most stores are small */
        madvise(first, ARENA_BYTES, MADV_HUGEPAGE);
    *arena_byte(first) |= arena_bit(first);
    first->empty = ~0u;
    slab_idle_count++;
    slab_join(&slab_arenas, &first->arena);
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
    if (!first->empty)
        slab_leave(&first->arena);
    s = (slab *)((char *)first + i * SLAB_BYTES);
    s->given = NULL;
    s->used = 0;
    s->fresh = sizeof(slab);
    s->size = (uint32_t)(n <= SLAB_FINE ? (n + 15) & ~15u : (n + 127) & ~127u);
    slab_join(&slab_rooms[slab_index(n)], &s->link);
    return s;
}

/* n bytes; NULL when memory is out. */
static void *slab_take(size_t n) {
    slab_link *room;
    slab *s;
    void *p = NULL;
    if (n > SLAB_LARGEST)
        return malloc(n);
    room = &slab_rooms[slab_index(n)];
    slab_lock();
    s = room->next != room ? (slab *)room->next : slab_new(n);
    if (s) {
        if ((p = s->given))
            s->given = *(void **)p;
        else {
            p = (char *)s + s->fresh;
            s->fresh += s->size;
            prefetch_all((char *)s + s->fresh, s->size);    /* for the next one */
        }
        s->used++;
        slab_used += s->size;
        if (slab_full(s))
            slab_leave(&s->link);
    } else
        p = malloc(n);
    slab_block_count += p != NULL;
    slab_unlock();
    return p;
}

/* Gives back p, which slab_take gave for n bytes. */
static void slab_give(void *p, size_t n) {
    slab *s = slab_of(p, SLAB_BYTES), *first = slab_of(p, ARENA_BYTES), *unused = NULL;
    if (n > SLAB_LARGEST || p == NULL) {
        free(p);
        return;
    }
    slab_lock();
    slab_block_count--;
    if (slab_map == MAP_FAILED || !(*arena_byte(p) & arena_bit(p))) {
        slab_unlock();
        free(p);
        return;
    }
    slab_used -= s->size;
    if (slab_full(s))
        slab_join(&slab_rooms[slab_index(s->size)], &s->link);
    *(void **)p = s->given;
    s->given = p;
    if (--s->used == 0) {
        slab_leave(&s->link);
        if (first->empty)
            slab_leave(&first->arena);
        first->empty |= 1u << ((char *)s - (char *)first) / SLAB_BYTES;
        if (first->empty != ~0u)
            slab_join(&slab_arenas, &first->arena);
        else if (slab_idle_count == 0) {
            slab_idle_count = 1;
            slab_join(slab_arenas.last, &first->arena);     /* used when the others are full */
        } else {
            slab_arena_count--;
            *arena_byte(first) &= (uint8_t)~arena_bit(first);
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

/* Bytes of arenas that are in no block. */
static uint64_t slab_unused(void) {
    uint64_t n;
    slab_lock();
    n = slab_arena_count * ARENA_BYTES - slab_used;
    slab_unlock();
    return n;
}
#endif
