/* The system calls and constants that differ between Linux and macOS.
 *
 * This is all the C that only macOS runs, apart from the CPU test in crc32c.h. Everything else in
 * the portable backend also runs on Linux; see dengine/_system/backend.py.
 */
#pragma once
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#ifdef __APPLE__
#include <libkern/OSByteOrder.h>
#define be64toh OSSwapBigToHostInt64
#define htobe64 OSSwapHostToBigInt64
#define le64toh OSSwapLittleToHostInt64

/* fsync leaves the data in the drive's cache. Where F_FULLFSYNC is unsupported, the sync fails. */
#define sync_data(fd) fcntl(fd, F_FULLFSYNC)
#define sync_all(fd) fcntl(fd, F_FULLFSYNC)
#define CLOCK_BOOTTIME CLOCK_MONOTONIC      /* which counts sleep here */
#define CONDITION_CLOCK CLOCK_REALTIME      /* the only clock of condition variables */
#define pthread_condattr_setclock(attributes, clock) ((void)0)
#define FILES_EXTRA (1 << 13)               /* a limit above OPEN_MAX may be refused */

/* The portable backend does without these. */
#define is_portable() 1
#define MADV_HUGEPAGE MADV_NORMAL
#define MADV_NOHUGEPAGE MADV_NORMAL
#define MADV_COLLAPSE MADV_NORMAL
#define MADV_DONTDUMP MADV_NORMAL
#define MADV_REMOVE MADV_NORMAL
#define move_mapping(at, size, new_size, to) MAP_FAILED
#define SIOCOUTQ 0

#define sem_init(semaphore, shared, value) ((void)0)
#define sem_destroy(semaphore) ((void)0)
#define sem_post(semaphore) ((void)0)
#define sem_timedwait(semaphore, until) ((void)0)

#else
#include <endian.h>
#include <linux/sockios.h>

#define sync_data fdatasync
#define sync_all fsync
#define CONDITION_CLOCK CLOCK_MONOTONIC
#define FILES_EXTRA (1 << 16)               /* descriptors above the limit; see kernel.pyx */
#define move_mapping(at, size, new_size, to) \
    mremap(at, size, new_size, MREMAP_MAYMOVE | MREMAP_FIXED, to)
#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25                    /* since Linux 6.1; earlier ones refuse it */
#endif

static inline int is_portable(void)         /* PORTABLE of backend.py, for code without Python */
{
    const char *value = getenv("DENGINE_PORTABLE");
    return value && *value && strcmp(value, "0");
}
#endif

/* Map anonymous memory at a multiple of `unit`, as huge pages need. Return NULL on failure. */
static inline char *reserve_aligned(size_t size, size_t unit, int protection)
{
    char *at = mmap(NULL, size + unit, protection, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    size_t before = -(uintptr_t)at % unit;
    if (at == MAP_FAILED)
        return NULL;
    if (before)
        munmap(at, before);
    munmap(at + before + size, unit - before);
    return at + before;
}
