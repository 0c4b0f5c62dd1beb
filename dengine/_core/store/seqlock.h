/* A sequence lock for one writer, and readers in other processes that write nothing.
 *
 * The sequence is odd while the writer changes the data. A reader copies what it needs, and uses
 * the copy only if the sequence was even before and is the same afterwards.
 */
#pragma once
#include <stdatomic.h>
#include <stdint.h>
#include <string.h>

#define SEQUENCE(at) ((_Atomic uint64_t *)(at))

/* Take the lock, unless it is held. The fence keeps later stores behind the odd sequence. */
static inline void begin_write(uint64_t *at) {
    uint64_t held = atomic_load_explicit(SEQUENCE(at), memory_order_relaxed) | 1;
    atomic_store_explicit(SEQUENCE(at), held, memory_order_relaxed);
    atomic_thread_fence(memory_order_release);
}

/* Release the lock, which is held. */
static inline void end_write(uint64_t *at) {
    uint64_t held = atomic_load_explicit(SEQUENCE(at), memory_order_relaxed);
    atomic_store_explicit(SEQUENCE(at), held + 1, memory_order_release);
}

static inline uint64_t begin_read(const uint64_t *at) {
    return atomic_load_explicit(SEQUENCE(at), memory_order_acquire);
}

/* Return whether nothing was written since `begin_read`. The fence keeps earlier loads ahead. */
static inline int end_read(const uint64_t *at, uint64_t begun) {
    atomic_thread_fence(memory_order_acquire);
    return atomic_load_explicit(SEQUENCE(at), memory_order_relaxed) == begun;
}

/* Tell readers that the data which `at` guards is about to be freed. `end_read` then fails. */
static inline void withdraw(uint64_t *at) {
    atomic_store_explicit(SEQUENCE(at), 0, memory_order_relaxed);
    atomic_thread_fence(memory_order_release);
}

/* Copy data that may be changing. The compiler must not load it again once it has been checked. */
static inline void copy_once(void *to, const void *from, size_t n) {
    memcpy(to, from, n);
    __asm__ volatile("" : : "r"(to) : "memory");
}
