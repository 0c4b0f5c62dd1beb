/* Primitives that Cython lacks: branch hints, prefetching, and atomics with a memory order. */
#pragma once
#include <stdint.h>
#include "live.h"

/* A release build omits assertions, which leaves Cython's temporaries for them unused. */
#ifdef CYTHON_WITHOUT_ASSERTIONS
#pragma GCC diagnostic ignored "-Wunused-variable"
#pragma GCC diagnostic ignored "-Wunused-but-set-variable"
#endif

#ifndef likely
#define likely(x) __builtin_expect(!!(x), 1)
#define unlikely(x) __builtin_expect(!!(x), 0)
#endif

/* The empty asm stops GCC 12 from treating the function as having no effect and dropping it. */
static inline void prefetch(const void *at) {
    __builtin_prefetch(at);
    __asm__ volatile("");
}

/* Prefetches the first cache lines of n bytes (`at` may be NULL). The CPU continues from there. */
static inline void prefetch_all(const void *at, uint64_t n) {
    enum { LINE = 64, LIMIT = 12 * LINE };
    uintptr_t end = (uintptr_t)at + (n < LIMIT ? n : LIMIT);
    for (uintptr_t line = (uintptr_t)at & -(uintptr_t)LINE; at && line < end; line += LINE)
        prefetch((const void *)line);
}

static inline uint64_t load_acquire(const uint64_t *at) {
    return __atomic_load_n(at, __ATOMIC_ACQUIRE);
}
static inline void store_release(uint64_t *at, uint64_t x) {
    __atomic_store_n(at, x, __ATOMIC_RELEASE);
}
static inline int32_t add_relaxed(int32_t *at, int32_t x) {
    return __atomic_add_fetch(at, x, __ATOMIC_RELAXED);
}
static inline int32_t add_acq_rel(int32_t *at, int32_t x) {
    return __atomic_add_fetch(at, x, __ATOMIC_ACQ_REL);
}
static inline void fence_full(void) { __atomic_thread_fence(__ATOMIC_SEQ_CST); }

/* Copy a struct protected by a seqlock, one atomic word at a time. A torn copy is discarded, but it
   must not be a data race. n is in bytes and a multiple of 8. */
typedef uint64_t __attribute__((may_alias)) any_word;

static inline void copy_release(void *to, const void *from, uint64_t n) {
#pragma GCC unroll 8
    for (uint64_t i = 0; i < n / sizeof(any_word); i++)
        __atomic_store_n((any_word *)to + i, ((const any_word *)from)[i], __ATOMIC_RELEASE);
}
static inline void copy_acquire(void *to, const void *from, uint64_t n) {
    for (uint64_t i = 0; i < n / sizeof(any_word); i++)
        ((any_word *)to)[i] = __atomic_load_n((const any_word *)from + i, __ATOMIC_ACQUIRE);
}
