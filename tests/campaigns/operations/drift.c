/* An LD_PRELOAD library that speeds up or slows down all clocks except the wall clock. $DRIFT is
   the rate, such as 1.09. Wake-up deadlines are converted back to real time. Built and used by
   locks.py. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define WALL_S 1000000000               /* larger deadlines are wall clock times */

typedef int (*on_cond)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);
typedef int (*on_semaphore)(sem_t *, clockid_t, const struct timespec *);

static double rate = 1;
static on_cond wait_for_cond;
static on_semaphore wait_for_semaphore;

__attribute__((constructor)) static void begin(void)
{
    const char *text = getenv("DRIFT");
    if (text)
        rate = atof(text);
    wait_for_cond = (on_cond)dlvsym(RTLD_NEXT, "pthread_cond_timedwait", "GLIBC_2.3.2");
    if (!wait_for_cond)
        wait_for_cond = (on_cond)dlsym(RTLD_NEXT, "pthread_cond_timedwait");
    wait_for_semaphore = (on_semaphore)dlsym(RTLD_NEXT, "sem_clockwait");
}

static struct timespec scaled(const struct timespec *from, double by)
{
    double seconds = from->tv_sec * by, nanoseconds = from->tv_nsec * by;
    struct timespec to = {(time_t)seconds, 0};
    nanoseconds += (seconds - to.tv_sec) * 1e9;
    to.tv_sec += (time_t)(nanoseconds / 1e9);
    to.tv_nsec = (long)(nanoseconds - (time_t)(nanoseconds / 1e9) * 1e9);
    return to;
}

int clock_gettime(clockid_t which, struct timespec *out)
{
    int failed = (int)syscall(SYS_clock_gettime, which, out);
    if (!failed && (which == CLOCK_MONOTONIC || which == CLOCK_BOOTTIME
                    || which == CLOCK_MONOTONIC_RAW || which == CLOCK_MONOTONIC_COARSE))
        *out = scaled(out, rate);
    return failed;
}

static struct timespec real(const struct timespec *until)
{
    return until->tv_sec < WALL_S ? scaled(until, 1 / rate) : *until;
}

int pthread_cond_timedwait(pthread_cond_t *restrict cond, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict until)
{
    struct timespec at = real(until);
    return wait_for_cond(cond, mutex, &at);
}

int sem_clockwait(sem_t *restrict semaphore, clockid_t which, const struct timespec *restrict until)
{
    struct timespec at = real(until);
    return wait_for_semaphore(semaphore, which, &at);
}

int clock_nanosleep(clockid_t which, int flags, const struct timespec *until, struct timespec *left)
{
    struct timespec at = flags & TIMER_ABSTIME ? real(until) : scaled(until, 1 / rate);
    return syscall(SYS_clock_nanosleep, which, flags, &at, left) ? errno : 0;
}
