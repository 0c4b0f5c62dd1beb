/* An allocator over one sparse memory file, which other processes map to read the store.
 *
 * Each block begins with a tag, so that free neighbours merge at once. Free blocks are listed by
 * size, in eight classes per power of two. The file gets memory a chunk at a time, as a huge page
 * if possible, and free chunks are returned to the kernel except for a few.
 *
 * The caller (slabs.h) provides the mutual exclusion.
 */
#pragma once
#include <stdint.h>
#include <sys/mman.h>
#include <unistd.h>
#include "system.h"

#define CHUNK_BYTES (2ul << 20)     /* a huge page */
#define HEAP_MAX_CHUNKS (1ul << 21) /* 4 TiB */
#define HEAP_SMALL_CHUNKS 2         /* these get no huge page, as most stores are small */
#define HEAP_IDLE_CHUNKS 8
#define HEAP_CLASSES (8 * 43)
#define HEAP_TRIES 8                /* blocks of one class that an allocation looks at */
#define HEAP_TRIM_BLOCKS 8          /* that one step of a trim returns */
#define HEAP_TAG 16                 /* bytes: the first two fields of a block */

typedef struct heap_block {
    uint64_t before;                /* size of the previous block if that is free, or 0 */
    uint64_t size : 63, is_free : 1;        /* a multiple of sizeof(heap_block) */
    struct heap_block *next, **link;        /* a free block's list, and the pointer to it there */
} heap_block;

enum { CHUNK_ABSENT, CHUNK_USED, CHUNK_IDLE };      /* idle: free, but still in memory */

static char *heap_base;
static size_t heap_size;            /* 0: there has never been a heap */
static uint64_t heap_extent;        /* no block has ever ended beyond this offset; atomic */
static uint64_t heap_used;          /* bytes in allocated blocks */
static int heap_fd = -1;            /* -1: the heap is not in use */
static int heap_huge_pages;
static heap_block *heap_lists[HEAP_CLASSES];
static uint8_t heap_chunks[HEAP_MAX_CHUNKS];
static size_t heap_idle_count;
/* The progress of `heap_trim_step`: the next list, and the next block of the one before it. */
static int heap_trim_class;
static heap_block *heap_trim_next;

static size_t round_up(size_t n, size_t unit) { return (n + unit - 1) & ~(unit - 1); }
static int heap_has(const void *p) { return (uintptr_t)p - (uintptr_t)heap_base < heap_size; }
static size_t heap_offset(const void *p) { return (size_t)((const char *)p - heap_base); }
static heap_block *heap_at(size_t offset) { return (heap_block *)(heap_base + offset); }

static int heap_class(size_t n) {
    int bits = 63 - __builtin_clzl(n);
    return 8 * bits + (int)(n >> (bits - 3) & 7);
}

static void heap_unlist(heap_block *b) {
    if (b == heap_trim_next)
        heap_trim_next = b->next;
    if ((*b->link = b->next))
        b->next->link = b->link;
}

/* Make [start, end) a block, and tell the next one whether it is free. */
static void heap_mark(size_t start, size_t end, int is_free) {
    heap_block *b = heap_at(start);
    b->size = end - start;
    b->is_free = is_free;
    if (end < heap_size)
        heap_at(end)->before = is_free ? end - start : 0;
    if (is_free) {
        b->link = &heap_lists[heap_class(end - start)];
        if ((b->next = *b->link))
            b->next->link = &b->next;
        *b->link = b;
    }
}

/* Return the memory of the whole pages in [start, end) to the kernel. */
static void heap_punch(size_t start, size_t end) {
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    start = round_up(start, page);
    if (start + page <= end)
        madvise(heap_base + start, (end - start) & ~(page - 1), MADV_REMOVE);
}

static void heap_use_chunks(size_t start, size_t end) {
    for (size_t i = start / CHUNK_BYTES; i * CHUNK_BYTES < end; i++) {
        heap_idle_count -= heap_chunks[i] == CHUNK_IDLE;
        if (heap_chunks[i] == CHUNK_ABSENT && heap_huge_pages && i >= HEAP_SMALL_CHUNKS) {
            /* Unlike MADV_HUGEPAGE, this works for a memory file. It needs one page to exist. */
            (void)*(volatile char *)(heap_base + i * CHUNK_BYTES);
            madvise(heap_base + i * CHUNK_BYTES, CHUNK_BYTES, MADV_COLLAPSE);
        }
        heap_chunks[i] = CHUNK_USED;
    }
    if (end > heap_extent)
        __atomic_store_n(&heap_extent, round_up(end, CHUNK_BYTES), __ATOMIC_RELAXED);
}

/* Allocate n bytes, whose tag is aligned to `unit`. Return NULL if the file has no room. */
static void *heap_alloc(size_t n, size_t unit) {
    n = round_up(n + HEAP_TAG, sizeof(heap_block));
    for (int i = heap_class(n); i < HEAP_CLASSES; i++) {
        heap_block *b = heap_lists[i];
        for (int tries = 0; b && tries < HEAP_TRIES; tries++, b = b->next) {
            size_t first = heap_offset(b), start = round_up(first, unit), end = first + b->size;
            if (start + n > end)
                continue;
            heap_unlist(b);
            heap_use_chunks(start, start + n);
            heap_used += n;
            if (first < start)
                heap_mark(first, start, 1);
            heap_mark(start, start + n, 0);
            if (start + n < end)
                heap_mark(start + n, end, 1);
            return heap_base + start + HEAP_TAG;
        }
    }
    return NULL;
}

static void heap_free(void *p) {
    size_t start = heap_offset(p) - HEAP_TAG, end = start + heap_at(start)->size;
    size_t first = start - heap_at(start)->before, last = end;      /* with its free neighbours */
    heap_used -= end - start;
    if (first < start)
        heap_unlist(heap_at(first));
    if (end < heap_size && heap_at(end)->is_free) {
        heap_unlist(heap_at(end));
        last += heap_at(end)->size;
    }
    heap_mark(first, last, 1);
    for (size_t at = start & ~(CHUNK_BYTES - 1); at < end; at += CHUNK_BYTES) {
        if (at < first || at + CHUNK_BYTES > last)
            continue;
        if (heap_idle_count < HEAP_IDLE_CHUNKS) {
            heap_chunks[at / CHUNK_BYTES] = CHUNK_IDLE;
            heap_idle_count++;
        } else {
            heap_chunks[at / CHUNK_BYTES] = CHUNK_ABSENT;
            heap_punch(at == first ? at + sizeof(heap_block) : at, at + CHUNK_BYTES);
        }
    }
}

/* Return the memory of a few free blocks to the kernel. Return 0 at the end of a pass over all. */
static int heap_trim_step(void) {
    if (!heap_trim_class)
        heap_trim_class = heap_class((size_t)sysconf(_SC_PAGESIZE));
    while (!heap_trim_next && heap_trim_class < HEAP_CLASSES)
        heap_trim_next = heap_lists[heap_trim_class++];
    if (heap_trim_next) {
        heap_block *b = heap_trim_next;
        for (int n = 0; b && n < HEAP_TRIM_BLOCKS; n++, b = b->next)
            heap_punch(heap_offset(b + 1), heap_offset(b) + b->size);
        heap_trim_next = b;
        return 1;
    }
    heap_trim_class = 0;
    for (size_t i = 0; heap_idle_count; i++)
        if (heap_chunks[i] == CHUNK_IDLE) {
            heap_chunks[i] = CHUNK_ABSENT;
            heap_idle_count--;
        }
    return 0;
}

/* Map over a range. Unlocking comes first, since mlockall would fill all of it. Return 0 or -1. */
static int heap_map(char *at, size_t size, int flags, int fd) {
    if (mmap(at, size, PROT_NONE, flags | MAP_FIXED, fd, 0) == MAP_FAILED)
        return -1;
    munlock(at, size);
    madvise(at, size, MADV_DONTDUMP);       /* and so would a core dump */
    return mprotect(at, size, PROT_READ | PROT_WRITE);
}

/* Allocate from the empty file `fd` from now on, and take it over. Return 0, or -1 on failure. */
static int heap_open(int fd, size_t size, int huge_pages) {
    char *at;
    if (heap_size || size % CHUNK_BYTES || size / CHUNK_BYTES > HEAP_MAX_CHUNKS
        || !(at = reserve_aligned(size, CHUNK_BYTES, PROT_NONE)))
        return -1;
    if (heap_map(at, size, MAP_SHARED, fd)) {
        munmap(at, size);
        return -1;
    }
    heap_base = at;
    heap_size = size;
    heap_fd = fd;
    heap_huge_pages = huge_pages;
    heap_mark(0, size, 1);
    return 0;
}

/* Let go of the file without changing it. Objects that are freed later find zeros in its place. */
static void heap_leave(void) {
    if (heap_map(heap_base, heap_size, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1))
        munmap(heap_base, heap_size);
    close(heap_fd);
    heap_fd = -1;
    heap_used = heap_extent;
}
