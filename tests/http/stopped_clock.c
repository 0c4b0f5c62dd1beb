/* An LD_PRELOAD library that sets the monotonic clocks back by the nanoseconds in the file
   $PAUSED_NS, as if the machine had been paused for that long. Built and used by paused.py. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000LL

static const volatile int64_t *paused_ns;

__attribute__((constructor)) static void map_file(void)
{
    int fd = open(getenv("PAUSED_NS"), O_RDONLY);
    paused_ns = mmap(NULL, sizeof *paused_ns, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
}

int clock_gettime(clockid_t which, struct timespec *out)
{
    int64_t before = paused_ns ? *paused_ns : 0, ns;
    int failed = (int)syscall(SYS_clock_gettime, which, out);
    if (failed || !paused_ns
        || (which != CLOCK_MONOTONIC && which != CLOCK_BOOTTIME && which != CLOCK_MONOTONIC_COARSE))
        return failed;
    if (before != *paused_ns)           /* the pause began inside this call */
        return clock_gettime(which, out);
    ns = out->tv_sec * SECOND + out->tv_nsec - before;
    *out = (struct timespec){ns / SECOND, ns % SECOND};
    return 0;
}
